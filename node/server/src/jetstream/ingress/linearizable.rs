//! Direct gets from a stream with `headwater.linearizable_reads`.
//!
//! A get that needs a read index is held like any other request, so the limits, the order and the timeout of held
//! requests apply to it. The oldest get of the queue requests one read index for all of them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use headwater_broker::Inbound;
use headwater_core::ids::{Account, StreamId};
use headwater_core::read_batch::WaitingRead;
use headwater_core::read_lease::ReadFrom;
use headwater_protocol::api::linearizable_reads::{KEY, ON};
use headwater_protocol::status::Status;
use headwater_replica::Replica;

use super::Ingress;
use super::call::Origin;
use crate::shard::held::{Attempt, Lane};
use crate::shard::routes::LeaderLocation;

/// SDKs report 404 as a missing key and 503 as "no responders", without its text. They pass this code and text on.
const UNCONFIRMED: Status = Status::new(504, "Read Index Not Confirmed");

impl Ingress {
    /// Numbers a get that is about to be held. The numbers belong to the node, so that they stay valid if the replica
    /// is reopened or the key is set meanwhile.
    pub(super) fn number_held_read(&self) -> u64 {
        self.held_reads.fetch_add(1, Relaxed) + 1
    }

    /// One attempt of a get. It has a `number` if it is held.
    pub(super) fn read_linearizably(
        self: &Arc<Self>,
        account: &Account,
        replica: &Replica,
        origin: &Origin,
        number: Option<u64>,
        msg: &Inbound<'_>,
    ) -> Attempt {
        let serves =
            replica.is_configured() && (replica.leads() || (replica.is_replicated() && replica.serves_reads()));
        if serves {
            let waiting = number.map(|number| WaitingRead { number, newest: self.held_reads.load(Relaxed) });
            match replica.linearizable_read_from(waiting) {
                ReadFrom::Replica => return self.get_directly(account, replica, origin, msg),
                // A stopping node holds no requests, so it leaves the get to the leader.
                ReadFrom::Nobody if !self.shutdown.requested.is_cancelled() => return Attempt::Later,
                ReadFrom::Nobody | ReadFrom::Leader => {}
            }
        }
        let stream = replica.spec().stream;
        match self.streams.leader(stream) {
            LeaderLocation::Here(_) => Attempt::Later,
            LeaderLocation::Node(node) if self.forward(account, (stream, Lane::Read), node, origin, msg) => {
                Attempt::Taken
            }
            _ if serves => Attempt::Later,
            LeaderLocation::Node(_) | LeaderLocation::Unavailable => self.call_without_leader(stream, origin),
        }
    }

    /// Whether this node's catalog has the key, even if the rest of the configuration cannot be read.
    pub(super) fn is_linearizable(&self, stream: StreamId) -> bool {
        self.meta.read(|c| c.stream(stream).is_some_and(|entry| entry.config["metadata"][KEY] == ON))
    }

    /// Answers a rejected get with [`UNCONFIRMED`]. False if the stream has no linearizable direct gets, and "no
    /// responders" is due instead.
    pub(super) fn report_unconfirmed(&self, account: &Account, stream: StreamId, msg: &Inbound<'_>) -> bool {
        let applies = self.is_linearizable(stream)
            && self.meta.read(|c| c.stream(stream).is_some_and(|entry| entry.config["allow_direct"] == true));
        if let Some(reply) = msg.reply.filter(|_| applies) {
            let headers = UNCONFIRMED.block();
            self.broker.router(account).publish(&Inbound {
                subject: reply,
                reply: None,
                headers: &headers,
                payload: &[],
            });
        }
        applies
    }
}
