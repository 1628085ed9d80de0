//! The form in which every layer passes a message on.

/// A message on its way through the broker.
#[derive(Debug, Clone, Copy)]
pub struct Inbound<'a> {
    pub subject: &'a [u8],
    pub reply: Option<&'a [u8]>,
    /// The whole `NATS/1.0` block, or empty.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

impl Inbound<'_> {
    pub(crate) fn size(&self) -> usize {
        self.subject.len() + self.reply.map_or(0, <[u8]>::len) + self.headers.len() + self.payload.len()
    }
}

/// Where a message came from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// `muted` is its connection if it has turned echo off.
    Client {
        muted: Option<u64>,
    },
    Node,
    /// The peer has chosen which subscribers this node serves.
    Peer {
        plain: bool,
        /// How many nodes have passed it on, because the queue members that it was meant for had left.
        reroutes: u8,
    },
}

/// A message and where it goes.
#[derive(Clone, Copy)]
pub(crate) struct Envelope<'a> {
    pub(crate) to: &'a [u8],
    pub(crate) msg: &'a Inbound<'a>,
    pub(crate) source: Source,
    /// The queue groups that a peer chose, in wire format.
    pub(crate) queues: &'a [u8],
}
