//! Returns a resumed replica to its quarantine if its group can no longer elect the member that was chosen to lead.
//!
//! Only that member may campaign (see `set::rejoin`). If it stops, turns out to be corrupt or loses its store before it
//! is elected, the others must compare their logs again, or report what they wait for. They do so by reopening, which
//! is as safe as a restart: the quarantine's flag stays on disk until a leader has readmitted the replica.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide_by_leader};
use tokio::time::Instant;

use super::Driver;

/// Longer than [`decide_by_leader`] allows for an election.
const POLL: Duration = Duration::from_secs(10);

impl Driver {
    /// Polls the peers until this replica is readmitted. Stops it if the group has no leader, and would not resume from
    /// the log of `chosen` any more.
    pub(crate) async fn await_election_of(self: Arc<Self>, chosen: RaftNodeId) {
        let (env, own, resumed) = (&self.env, self.spec.raft_id, Instant::now());
        loop {
            env.pause(POLL).await;
            let Some(entry) = env.entry(self.spec.stream).filter(|_| self.unreadmitted().is_some()) else { return };
            let others = env.ask_standings(&entry, own).await;
            let Some(standing) = self.unreadmitted() else { return };
            let is_hopeless = match decide_by_leader(own, standing, &others, resumed.elapsed()) {
                // A peer leads.
                Next::Rejoin | Next::RejoinWithout(_) => false,
                Next::Resume { leader, .. } => leader != chosen,
                // The election needs only a majority, whereas a new quarantine would wait for every replica.
                Next::Wait { .. } => chosen != own && others.get(&chosen).is_none_or(Option::is_none),
                Next::Stuck => true,
            };
            if is_hopeless && !self.log.state().is_some_and(|group| group.has_leader()) {
                return self.turn(|machine, fx| {
                    machine.show_quarantined("it may have lost acknowledged entries; asking the other replicas again");
                    machine.stop_to_reopen("its group has resumed, but has elected no leader", fx);
                });
            }
        }
    }

    /// What this replica tells its peers. `None` once it is readmitted or has ended.
    fn unreadmitted(&self) -> Option<Standing> {
        let (_, standing) = (*self.recovery.quarantine.lock())?;
        let is_running = !self.status.has_ended() && !self.env.stopping.is_cancelled();
        is_running.then(|| standing.with_log(Some(self.log_end())))
    }
}
