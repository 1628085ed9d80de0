//! One-way messages. All integers are little endian.

use std::fmt::Debug;

use bytes::Bytes;
use headwater_core::cluster::admission::WalSynced;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, NodeId, StreamId, Term};
use headwater_core::memory::Reading;
use headwater_transport::Kind;

use super::{Malformed, Message, Payload, words};

/// `stream u64 | term u64 | group u64 | is_r1 u64`: the sender leads this stream. Builds without format level 4 neither
/// send nor read the group, and those without level 5 the last word.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Leads {
    pub(crate) stream: StreamId,
    pub(crate) term: Term,
    pub(crate) group: Option<GroupId>,
    pub(crate) is_r1: bool,
}

impl Message for Leads {
    const KIND: Kind = Kind::Leads;
}

impl Payload for Leads {
    fn encode(&self) -> Bytes {
        words([self.stream.get(), self.term.get(), self.group.map_or(0, GroupId::get), self.is_r1.into()])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        let (stream, term) = (StreamId::new(body.u64()?), Term::new(body.u64()?));
        Ok(Self { stream, term, group: last_group(&mut body), is_r1: last_flag(&mut body) })
    }
}

/// The sender is about to stop, and must not be given leadership.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Leaving;

impl Message for Leaving {
    const KIND: Kind = Kind::Leaving;
}

impl Payload for Leaving {
    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_body: Bytes) -> Result<Self, Malformed> {
        Ok(Self)
    }
}

/// `boot epoch u64 | segment u64 | offset u64`.
impl Message for WalSynced {
    const KIND: Kind = Kind::Synced;
}

impl Payload for WalSynced {
    fn encode(&self) -> Bytes {
        words([self.boot_epoch, self.segment, self.offset])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        Ok(Self { boot_epoch: body.u64()?, segment: body.u64()?, offset: body.u64()? })
    }
}

/// `u8`: 1 while the sender is low on disk space. A [`Reading`] follows, which older builds neither send nor read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LowSpace(pub(crate) bool, pub(crate) Option<Reading>);

impl Message for LowSpace {
    const KIND: Kind = Kind::LowSpace;
}

impl Payload for LowSpace {
    fn encode(&self) -> Bytes {
        let mut body = vec![u8::from(self.0)];
        if let Some(reading) = &self.1 {
            reading.encode(&mut body);
        }
        body.into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(Self(body.first() == Some(&1), body.get(1..).and_then(Reading::decode)))
    }
}

/// The sender's usage of the accounts that have limits.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AccountUsage {
    /// The number of the sender's client connections, for some accounts.
    Connections(std::collections::BTreeMap<String, u64>),
    /// The sizes of some of the streams that the sender leads.
    Sizes(Vec<headwater_core::account::storage::StreamSize>),
}

impl Message for AccountUsage {
    const KIND: Kind = Kind::AccountUsage;
}

impl super::JsonPayload for AccountUsage {}

/// A node's announcement that it leads a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderAnnouncement {
    pub(crate) term: Term,
    pub(crate) node: NodeId,
    pub(crate) group: Option<GroupId>,
    /// It has no Raft group, or is about to reopen without one. The catalog may say otherwise at that time.
    pub(crate) is_r1: bool,
}

impl LeaderAnnouncement {
    /// Whether this replaces `known`. A stream's later group has a higher id, but may begin with a lower term.
    pub(crate) fn supersedes(self, known: Self) -> bool {
        match self.group.zip(known.group) {
            Some((group, known_group)) => (known_group, known.term) <= (group, self.term),
            None => known.term <= self.term,
        }
    }
}

/// Reads the group that may end a message. No stream's group has the id 0.
fn last_group(body: &mut SharedReader) -> Option<GroupId> {
    body.u64().ok().filter(|group| *group != 0).map(GroupId::new)
}

fn last_flag(body: &mut SharedReader) -> bool {
    body.u64().is_ok_and(|flag| flag != 0)
}

/// Distinguishes the pauses of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PauseId(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseStep {
    /// Hold the stream's requests.
    Pause = 0,
    /// Everything that the sender forwarded before has been sent.
    Paused = 1,
    Resume = 2,
}

/// `step u64 | stream u64 | pause u64 | term u64 | leader u64 | group u64 | is_r1 u64`, around a leadership transfer.
/// Format level 3, and the last two words as in [`Leads`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransferStep {
    pub(crate) step: PauseStep,
    pub(crate) stream: StreamId,
    pub(crate) pause: PauseId,
    /// The newest leader announcement that the sender knows. `None` is encoded as zeros.
    pub(crate) announcement: Option<LeaderAnnouncement>,
}

impl Message for TransferStep {
    const KIND: Kind = Kind::TransferStep;
}

impl Payload for TransferStep {
    fn encode(&self) -> Bytes {
        let (term, leader) =
            self.announcement.map_or((0, 0), |announcement| (announcement.term.get(), announcement.node.get()));
        let group = self.announcement.and_then(|announcement| announcement.group).map_or(0, GroupId::get);
        let is_r1 = self.announcement.is_some_and(|announcement| announcement.is_r1);
        words([self.step as u64, self.stream.get(), self.pause.0, term, leader, group, is_r1.into()])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        let step = match body.u64()? {
            0 => PauseStep::Pause,
            1 => PauseStep::Paused,
            2 => PauseStep::Resume,
            _ => return Err(Malformed::Not("a transfer step")),
        };
        let (stream, pause) = (StreamId::new(body.u64()?), PauseId(body.u64()?));
        let (term, node) = (Term::new(body.u64()?), NodeId::new(body.u64()?));
        let announcement = LeaderAnnouncement { term, node, group: last_group(&mut body), is_r1: last_flag(&mut body) };
        Ok(Self { step, stream, pause, announcement: (announcement.node.get() != 0).then_some(announcement) })
    }
}
