//! Takes a corrupt replica out of its group, so that it can rejoin as a new member.
//!
//! A replica with a corrupt block can still vote and serve its other messages. It therefore keeps running until the
//! group can spare it. Then it fails, and its supervisor has it discard its files and rejoin (see `set::rejoin`).

use std::sync::Arc;
use std::time::Duration;

use headwater_core::rejoin::{Next, Standing, decide};
use headwater_core::replica::lifecycle::Failure;

use super::Driver;
use crate::Replica;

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
            let is_next =
                !others.range(..own).any(|(_, other)| matches!(other, Some(Standing::Sound { repairing: true, .. })));
            // Only a healthy majority will do, so the replica asks as a voter (`true`). During a membership change,
            // counting healthy peers does not prove a quorum.
            if is_next && decide(own, Standing::Damaged, true, &others) == Next::Rejoin && !entry.members_change(own) {
                return self.fail(self.read(|machine| Failure::permanent(machine.corruption().unwrap_or_default())));
            }
        }
    }
}
