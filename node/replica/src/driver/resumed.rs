//! Returns a resumed replica to its quarantine if its group can no longer elect the member that was chosen to lead.
//!
//! Only that member may campaign (see `set::rejoin`). If it stops, turns out to be corrupt or loses its store before it
//! is elected, the others must compare their logs again, or report what they wait for. They do so by reopening, which
//! is as safe as a restart: the quarantine's flag stays on disk until a leader has readmitted the replica.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide_by_leader};
use headwater_raft::GroupState;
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
            // A removed member stays open, because only its Raft task knows that it must not be chosen.
            let Some(standing) = self.unreadmitted().filter(|_| !self.has_lost_its_vote()) else { return };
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

    /// Whether this leaving member has applied the membership that takes its vote, and so can never be elected. Most of
    /// the remaining voters have fsynced that entry, and can elect a leader without it. While it still leads, its peers
    /// must wait for it like for any leader.
    ///
    /// An in-memory stream needs no election to continue from a log, so this is never true of its members.
    pub(crate) fn has_lost_its_vote(&self) -> bool {
        let own = self.spec.raft_id;
        let has_no_vote = |group: GroupState| {
            group.members.at.is_some_and(|at| at.index <= group.applied)
                && !group.members.voters().contains(&own)
                && !group.leads_a_majority()
        };
        let is_leaving = |entry: &StreamEntry| entry.leaving.iter().any(|member| member.raft_id == own);
        !self.env.is_in_memory()
            && self.env.read_catalog(|catalog| catalog.stream(self.spec.stream).is_some_and(is_leaving))
            && self.log.state().is_some_and(has_no_vote)
    }

    /// What this replica tells its peers. `None` once it is readmitted or has ended.
    fn unreadmitted(&self) -> Option<Standing> {
        let (_, standing) = (*self.recovery.quarantine.lock())?;
        let is_running = !self.status.has_ended() && !self.env.stopping.is_cancelled();
        is_running.then(|| standing.with_log(Some(self.log_end())))
    }
}
