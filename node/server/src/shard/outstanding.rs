//! What this node's clients have asked of a leader, and still wait for (ADR 82).
//!
//! A leader that fails answers nothing. But the answers to a client pass through its node, which therefore knows what is
//! missing, and asks the next leader for it. [`super::forwards`] does the same for publishes.

pub(crate) mod acks;
mod inboxes;
pub(crate) mod pulls;
pub(crate) mod requests;

use std::sync::Arc;

use headwater_broker::Inbound;
use headwater_core::ids::{Account, NodeId};
use headwater_core::memory::MemoryBudget;
use headwater_protocol::ack;

use self::acks::RecentAcks;
use self::pulls::Pulls;
use self::requests::Requests;
use super::routes::Routes;

pub(crate) struct Outstanding {
    pub(crate) pulls: Pulls,
    pub(crate) requests: Requests,
    pub(crate) acks: RecentAcks,
}

impl Outstanding {
    pub(crate) fn new(own: NodeId, routes: &Arc<Routes>, budget: &Arc<MemoryBudget>) -> Self {
        Self { pulls: Pulls::new(own, routes, budget), requests: Requests::new(budget), acks: RecentAcks::new(budget) }
    }

    /// Sees a message of the node `from` on its way to the subscribers of `to`. False if they must not get it.
    pub(crate) fn passes(&self, account: &Account, from: NodeId, to: &[u8], msg: &Inbound<'_>) -> bool {
        match msg.reply {
            Some(reply) => !reply.starts_with(ack::PREFIX.as_bytes()) || self.pulls.on_delivery(account, from, to, msg),
            None => {
                self.requests.on_answer(account, to);
                !msg.payload.is_empty()
                    || msg.headers.is_empty()
                    || self.pulls.on_status(account, from, to, msg.headers)
            }
        }
    }
}
