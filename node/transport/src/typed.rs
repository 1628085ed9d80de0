//! The transport for code that also handles Raft ids.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{Account, NodeId};

use crate::hello::Hello;
use crate::{Asked, Kind, RequestError, Socket, Transport, Unreachable};

/// A [`Transport`] that cannot be given a member's Raft id in place of its node. Each method here shadows the one of
/// the same name, and the others are reached through `Deref`.
#[derive(Clone, derive_more::Deref)]
pub struct NodeTransport(Transport);

impl NodeTransport {
    pub fn new(transport: Transport) -> Self {
        Self(transport)
    }

    #[inline]
    pub fn send(&self, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<(), Unreachable> {
        self.0.send(to.untyped(), kind, parts)
    }

    #[inline]
    pub fn send_in(&self, account: &Account, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<(), Unreachable> {
        self.0.send_in(account, to.untyped(), kind, parts)
    }

    #[inline]
    pub fn ask(&self, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<Asked, RequestError> {
        self.0.ask(to.untyped(), kind, parts)
    }

    #[inline]
    pub fn ask_in(&self, account: &Account, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<Asked, RequestError> {
        self.0.ask_in(account, to.untyped(), kind, parts)
    }

    #[inline]
    pub fn ping(&self, to: NodeId) -> Result<Asked, RequestError> {
        self.0.ping(to.untyped())
    }

    #[inline]
    pub fn request(
        &self,
        to: NodeId,
        kind: Kind,
        parts: &[Bytes],
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, RequestError>> {
        self.0.request(to.untyped(), kind, parts, timeout)
    }

    #[inline]
    pub fn open_bulk(&self, to: NodeId, header: Bytes) -> impl Future<Output = io::Result<Socket>> {
        self.0.open_bulk(to.untyped(), header)
    }

    #[inline]
    pub fn open_direct(&self, to: NodeId, header: Bytes) -> impl Future<Output = io::Result<Socket>> {
        self.0.open_direct(to.untyped(), header)
    }

    #[inline]
    pub fn first_hop(&self, to: NodeId) -> Option<NodeId> {
        self.0.first_hop(to.untyped()).map(NodeId::from_untyped)
    }

    #[inline]
    pub fn is_relaying(&self, node: NodeId) -> bool {
        self.0.is_relaying(node.untyped())
    }

    #[inline]
    pub fn relayed_caller_age(&self, from: NodeId) -> Option<Duration> {
        self.0.relayed_caller_age(from.untyped())
    }

    #[inline]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.0.is_up(node.untyped())
    }

    pub fn one_way_peers(&self) -> Vec<NodeId> {
        self.0.one_way_peers().into_iter().map(NodeId::from_untyped).collect()
    }

    #[inline]
    pub fn is_too_large_for(&self, node: NodeId, bytes: usize) -> bool {
        self.0.is_too_large_for(node.untyped(), bytes)
    }

    #[inline]
    pub fn queued_bytes(&self, to: NodeId) -> usize {
        self.0.queued_bytes(to.untyped())
    }

    #[inline]
    pub fn hang_up(&self, from: NodeId) {
        self.0.hang_up(from.untyped());
    }
}

impl Hello {
    /// The node that sent it.
    #[doc(hidden)]
    pub fn node(&self) -> NodeId {
        NodeId::from_untyped(self.node_id)
    }
}
