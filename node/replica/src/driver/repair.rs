//! Takes a corrupt replica out of its group, so that it can rejoin as a new member.
//!
//! A replica with a corrupt block can still vote and serve its other messages. It therefore keeps running until the
//! group can spare it. Then it fails, and its supervisor has it discard its files and rejoin (see `set::rejoin`).
//!
//! A group of two can spare neither voter. Its corrupt replica moves to another node instead, and votes until its
//! successor has copied the intact one. If no node can take it, it fails once the intact one has offered to refill it
//! (see `set::refill`). That is the second choice, because the stream is unavailable during a refill.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide};
use headwater_core::replica::lifecycle::Failure;

use super::Driver;
use crate::Replica;
use crate::set::has_offer;

const POLL: Duration = Duration::from_millis(500);

impl Driver {
    /// Waits until enough other replicas are healthy to form a quorum, and then fails this one. Corrupt replicas leave
    /// one at a time, lowest id first, so the stream keeps its quorum unless a corrupt message is needed meanwhile.
    pub(super) async fn stop_when_spare(self: Arc<Self>) {
        let (env, own) = (&self.env, self.spec.raft_id);
        while !self.status.has_ended() && !env.stopping.is_cancelled() {
            tokio::time::sleep(POLL).await;
            let Some(entry) = env.entry(self.spec.stream) else { continue };
            let others = env.ask_standings(&entry, own).await;
            let is_intact = |id| matches!(others.get(&id), Some(Some(Standing::Sound { repairing: false, .. })));
            let intact = entry.members().find(|other| is_intact(other.raft_id)).map(|other| entry.node_of(other));
            if let Some(node) = intact.filter(|_| self.status.leads()) {
                // A rejoining member copies everything from the leader, so an intact replica must lead.
                let _retried = env.transfer_leadership(Replica(Arc::clone(&self)), vec![node]).await;
            }
            if intact.is_some() && is_settled_pair(&entry, own) && env.catalog.is_current() {
                if !self.move_away(entry.clone()).await && self.can_be_refilled(&entry).await {
                    return self.fail_as_corrupt();
                }
                continue;
            }
            let is_next =
                !others.range(..own).any(|(_, other)| matches!(other, Some(Standing::Sound { repairing: true, .. })));
            // Only a healthy majority will do, so the replica asks as a voter (`true`). During a membership change,
            // counting healthy peers does not prove a quorum.
            if is_next && decide(own, Standing::Damaged, true, &others) == Next::Rejoin && !entry.members_change(own) {
                return self.fail_as_corrupt();
            }
        }
    }

    fn fail_as_corrupt(self: &Arc<Self>) {
        self.fail(self.read(|machine| Failure::permanent(machine.corruption().unwrap_or_default())));
    }

    async fn can_be_refilled(&self, entry: &StreamEntry) -> bool {
        let applied = self.read(|machine| machine.state().applied());
        self.recovery.has_repairs_left() && has_offer(&self.env, entry, self.spec.raft_id, applied).await
    }

    /// Asks the catalog to replace this replica of a pair with one on the node that a third would get. False if
    /// there is none, or if the catalog rejects the move. A request without an answer may have succeeded.
    async fn move_away(&self, mut entry: StreamEntry) -> bool {
        let (catalog, stream) = (&self.env.catalog, &self.spec.name);
        entry.config["num_replicas"] = 3.into();
        let footprint = self.read(|machine| machine.footprint());
        let three = catalog.next_replicas_for(&entry, footprint).ok().flatten().filter(|replicas| replicas.len() == 3);
        let Some(mut replicas) = three else { return false };
        replicas.retain(|replica| replica.raft_id != self.spec.raft_id);
        match catalog.propose(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }).await {
            Ok(CatalogResponse::Refused(why)) => {
                tracing::debug!(stream, ?why, "the catalog rejects the move of this corrupt replica");
                return false;
            }
            Ok(_) => tracing::warn!(stream, "this replica of an R2 stream is corrupt, so another node takes its place"),
            Err(error) => tracing::debug!(stream, %error, "the move of this corrupt replica is in doubt"),
        }
        true
    }
}

/// Whether the stream has the two voters that it is meant to have, and `own` is one of them.
fn is_settled_pair(entry: &StreamEntry, own: RaftNodeId) -> bool {
    let is_voter = entry.replicas.iter().any(|replica| replica.raft_id == own) && entry.votes(own);
    entry.wanted_replicas() == 2 && entry.replicas.len() == 2 && is_voter && !entry.members_change(own)
}
