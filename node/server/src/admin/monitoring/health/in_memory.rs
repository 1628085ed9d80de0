//! Finds the in-memory streams that cannot count on this node's replica yet.
//!
//! A restart takes the replica's whole copy, and the stream survives the next node's restart only once that is back.
//! Only this node's own replicas are considered, so a node never waits for the health of another.

use headwater_core::catalog::StreamKey;
use headwater_replica::Replica;

use super::Probes;

pub(super) const NOT_REFILLED: &str =
    "its in-memory replica is not refilled yet, so stopping another node could lose the stream";

impl Probes {
    /// The replicated in-memory streams whose replica here is not a recovered voter. They come from the catalog, which
    /// lists them before any replica is opened.
    pub(super) async fn unfilled_streams(&self) -> Vec<StreamKey> {
        let placed = self.meta.scan_streams(|_, entry| {
            let member = entry.replica_on(self.nodes.own_name())?.raft_id;
            let voter = entry.votes(member).then_some(member);
            (entry.is_replicated() && entry.is_in_memory()).then(|| (entry.id, voter, entry.key.clone()))
        });
        let is_refilled = |replica: Replica, voter| {
            Some(replica.spec().raft_id) == voter && replica.is_recovered() && !replica.is_stopped()
        };
        let unfilled = placed.await.into_iter().filter(|(stream, voter, _)| {
            !self.streams.replicas().get(*stream).is_some_and(|replica| is_refilled(replica, *voter))
        });
        unfilled.map(|(_, _, key)| key).collect()
    }
}
