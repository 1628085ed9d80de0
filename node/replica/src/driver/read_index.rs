//! Gets the read indexes for linearizable reads, as [`headwater_core::read_batch`] asks for them.
//!
//! A leader names its own. A follower asks its leader, with one request in flight at a time.

use std::sync::Arc;

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::{LogIndex, LogPosition, Term};
use headwater_core::read_batch::{ReadStep, WaitingRead};
use headwater_core::read_lease::ReadFrom;
use headwater_protocol::api::linearizable_reads::{KEY, ON};

use super::Driver;
use super::log::LogDriver;
use super::reads::RETRY;
use crate::env::decode_numbers;

impl Driver {
    /// Makes reads linearizable as soon as the catalog asks for it. An update is answered once it is in the catalog of
    /// every connected node, and a follower may apply the new configuration later than that.
    pub(super) fn note_read_consistency(self: &Arc<Self>, entry: &StreamEntry) {
        let is_on = entry.config["metadata"][KEY] == ON;
        if self.read(|machine| machine.reads.is_linearizable_in_catalog) != is_on {
            self.turn_without_tick(|machine, _| machine.reads.is_linearizable_in_catalog = is_on);
        }
    }

    /// A position that covers everything that any replica has applied. Only a leader with its lease knows one.
    pub(crate) fn read_index(&self) -> Option<LogPosition> {
        if !self.status.leads() || !self.has_leader_lease() {
            return None;
        }
        // A replica leads only once it has applied the entries of earlier terms.
        let (term, applied) = self.read(|machine| Some((machine.leader()?.term, machine.state().applied())))?;
        let LogDriver::Raft(member) = &self.log else { return Some(applied) };
        let group = member.group.lock();
        // The lease must be that of the term in which the machine leads.
        let group = group.as_ref().filter(|group| !group.has_given_up_lease(term))?;
        // A follower can apply an entry, and show it to a reader, before its leader does.
        Some(LogPosition { index: applied.index.max(group.sent_commit()), ..applied })
    }

    /// Who answers a linearizable read. `waiting` is `None` for one that has just arrived and is not queued.
    pub(crate) fn linearizable_read_from(self: &Arc<Self>, waiting: Option<WaitingRead>) -> ReadFrom {
        let Some(WaitingRead { number, newest }) = waiting else {
            let is_current =
                self.read_index().is_some_and(|index| self.read(|machine| machine.state().applied()) >= index);
            return if is_current { ReadFrom::Replica } else { ReadFrom::Nobody };
        };
        let mut step = self.read_step(number);
        if step == ReadStep::Confirm {
            self.request_read_index(newest);
            step = self.read_step(number);
        }
        match step {
            ReadStep::Answer => ReadFrom::Replica,
            ReadStep::Forward => ReadFrom::Leader,
            ReadStep::Confirm | ReadStep::Apply => ReadFrom::Nobody,
        }
    }

    fn read_step(self: &Arc<Self>, read: u64) -> ReadStep {
        let now = self.env.node.started.elapsed();
        self.turn_without_tick(|machine, _| {
            let applied = machine.state().applied();
            machine.reads.batches.step(read, applied, now)
        })
    }

    /// Requests a read index for the reads up to `last_read`, which have all arrived.
    fn request_read_index(self: &Arc<Self>, last_read: u64) {
        if self.status.leads() {
            if let Some(index) = self.read_index() {
                self.confirm_reads(last_read, index);
            }
        } else if !self.turn_without_tick(|machine, _| std::mem::replace(&mut machine.reads.is_confirming, true)) {
            self.spawn(Arc::clone(self).confirm_with_leader(last_read));
        }
    }

    async fn confirm_with_leader(self: Arc<Self>, last_read: u64) {
        // After a forced recovery, the leader's positions are those of another log.
        match self.ask_leader_for_position().await.and_then(|answer| decode_numbers::<5>(&answer)) {
            Some([_, _, group, term, index]) if group == self.spec.group.get() => {
                self.confirm_reads(last_read, LogPosition { term: Term::new(term), index: LogIndex::new(index) });
            }
            _ => tokio::time::sleep(RETRY).await,
        }
        self.turn_without_tick(|machine, _| machine.reads.is_confirming = false);
        self.env.routing.progressed(self.spec.stream);
    }

    fn confirm_reads(self: &Arc<Self>, last_read: u64, index: LogPosition) {
        let now = self.env.node.started.elapsed();
        self.turn_without_tick(|machine, _| machine.reads.batches.confirm(last_read, index, now));
    }
}
