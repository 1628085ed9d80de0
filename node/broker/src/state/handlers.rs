//! How the broker reaches streams and the handler of system requests.

use futures::future::BoxFuture;
use headwater_core::ids::{Account, StreamId};
use headwater_transport::NodeId;

use super::conn::ConnHandle;
use crate::message::Inbound;

/// What the broker asks of JetStream. Called on any data thread, with no lock of the broker held.
pub trait JetStream: Send + Sync + 'static {
    /// Handles a subject that starts with `$JS.`: an API request, an ack or flow control. False if nothing will.
    fn service(&self, turn: &mut Turn, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) -> bool;
    /// Handles a message that `stream` captures; `from` is `None` if the node itself published it. True if it is
    /// accepted and will be answered later. False counts as no responder.
    fn publish(
        &self,
        turn: &mut Turn,
        account: &Account,
        from: Option<&ConnHandle>,
        stream: StreamId,
        msg: &Inbound<'_>,
    ) -> bool;
    /// Called after the last `service` or `publish` of a turn.
    fn turn_end(&self);
    /// What the publisher must wait for before its next turn, if anything.
    fn backpressure(&self, turn: Turn) -> Option<BoxFuture<'static, ()>>;
    /// Sees a message of the peer `from`, or of this node, before the subscribers of `to` get it. False drops it. Unlike
    /// the other methods, it may be called under a replica's lock.
    #[doc(hidden)]
    fn passes(&self, _account: &Account, _from: Option<NodeId>, _to: &[u8], _msg: &Inbound<'_>) -> bool {
        true
    }
    /// Sees a publish from a client of a leaving node, before `publish`. True if it is kept until the client has
    /// reconnected. `is_late` says that the connection will not stay open for its answer.
    #[doc(hidden)]
    fn defer_publish(&self, _from: &ConnHandle, _stream: StreamId, _msg: &Inbound<'_>, _is_late: bool) -> bool {
        false
    }
}

/// The backpressure that one publisher has met in a turn, which is one batch of operations from its socket.
#[derive(Debug, Default)]
pub struct Turn {
    pub wrote_wal: bool,
    pub blocked_on: Vec<Bottleneck>,
    /// The turn must end now, so operations that were already read wait too.
    pub is_over: bool,
}

/// A full queue that a publisher has to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bottleneck {
    Replica(StreamId),
    Link(NodeId),
    /// The queue of the thread with this index.
    Shard(usize),
    HeldPublishes(StreamId),
    HeldReads(StreamId),
    HeldConsumerInput(StreamId),
}

/// Answers subjects that start with `$SYS.REQ.`. Called on any data thread, with no lock of the broker held.
pub trait SystemRequests: Send + Sync + 'static {
    /// False if nothing will answer.
    fn serve(&self, from: &ConnHandle, msg: &Inbound<'_>) -> bool;
}
