//! What must hold at every moment, on all nodes together: one file for each invariant that a simulation can break.

mod confirmed;
mod leaders;
mod loss;
mod one_history;
mod removed;
mod watermarks;

use std::collections::BTreeMap;
use std::fmt::Display;

use headwater_core::ids::LogPosition;
use parking_lot::Mutex;

use self::confirmed::Confirmed;
use self::leaders::Leaders;
use self::loss::Loss;
pub(super) use self::one_history::Applied;
use self::one_history::History;
use self::removed::Removed;
pub(super) use self::watermarks::check as check_watermarks;

/// What a node holds of the stream: its bounds, and the live messages, oldest first.
pub(super) type Content = (u64, u64, Vec<(u64, String)>);

#[derive(Default)]
struct Seen {
    history: History,
    leaders: Leaders,
    loss: Loss,
    confirmed: Confirmed,
    removed: Removed,
    broken: Vec<String>,
    /// Hash over everything that was applied, in order: two runs of a seed have the same.
    trace: u64,
    /// How often something happened that a run is to be good for.
    counts: BTreeMap<&'static str, usize>,
    /// What befell the cluster, for whoever looks into a failure.
    events: Vec<String>,
}

/// A failure shows this many of the last things that happened.
const EVENTS_SHOWN: usize = 40;

/// Sees everything, and says what is broken.
#[derive(Default)]
pub(super) struct Watch(Mutex<Seen>);

impl Watch {
    pub(super) fn broken(&self, why: String) {
        self.0.lock().broken.push(why);
    }

    pub(super) fn first_broken(&self) -> Option<String> {
        self.0.lock().broken.first().cloned()
    }

    fn note(&self, check: impl FnOnce(&mut Seen) -> Result<(), String>) {
        let mut seen = self.0.lock();
        if let Err(why) = check(&mut seen) {
            seen.broken.push(why);
        }
    }

    pub(super) fn happened(&self, at_ms: u64, what: impl Display) {
        self.0.lock().events.push(format!("  {at_ms:6} ms  {what}"));
    }

    pub(super) fn events(&self) -> String {
        let seen = self.0.lock();
        seen.events[seen.events.len().saturating_sub(EVENTS_SHOWN)..].join("\n")
    }

    pub(super) fn count(&self, what: &'static str) {
        *self.0.lock().counts.entry(what).or_default() += 1;
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, usize> {
        self.0.lock().counts.clone()
    }

    /// Node `node` has applied an entry.
    pub(super) fn applied(&self, node: usize, at: LogPosition, applied: Applied) {
        let mut seen = self.0.lock();
        let entry = [at.index.get(), at.term.get(), u64::from(applied.crc), applied.digest];
        for n in [node as u64].into_iter().chain(entry) {
            seen.trace = (seen.trace ^ n).wrapping_mul(0x0100_0000_01b3).rotate_left(5);
        }
        let Seen { history, loss, confirmed, removed, broken, counts, .. } = &mut *seen;
        if let Err(why) = history.applied(node, at, applied) {
            // Another entry than before: all from there on is lost, if that may be.
            if let Err(not_allowed) = loss.begins_at(at.index.get()) {
                broken.push(format!("{why}; {not_allowed}"));
                return;
            }
            let kept = history.cut(at.index.get());
            *counts.entry("messages-lost").or_default() += confirmed.cut(kept.last_seq);
            removed.cut(kept.first_seq);
            history.applied(node, at, applied).expect("nothing is there");
        }
        loss.applied(at.term.get());
    }

    /// Files that a node was opened on, or has installed, hold this state.
    pub(super) fn state(&self, node: usize, at: LogPosition, digest: u64) -> Result<(), String> {
        self.0.lock().history.state(node, at, digest)
    }

    pub(super) fn leader(&self, term: u64, raft_id: u64) {
        self.note(|seen| seen.leaders.leads(term, raft_id));
    }

    /// Node `node` has applied up to here, and has its log synced that far.
    pub(super) fn on_disk(&self, node: usize, index: u64) {
        self.0.lock().loss.on_disk(node, index);
    }

    /// What node `node` had on disk is gone, and it is somebody new.
    pub(super) fn disk_gone(&self, node: usize) {
        self.0.lock().loss.disk_gone(node);
    }

    /// Most replicas may have lost what they confirmed, and all go on from what is left.
    pub(super) fn goes_on_from_what_is_left(&self) {
        self.0.lock().loss.may_begin();
    }

    pub(super) fn acked(&self, id: &str, seq: u64) {
        self.note(|seen| seen.confirmed.acked(id, seq));
    }

    pub(super) fn purging(&self, below: u64) {
        self.0.lock().removed.purging(below);
    }

    pub(super) fn purged(&self, below: u64) {
        self.0.lock().removed.purged(below);
    }

    pub(super) fn deleting(&self, seq: u64) {
        self.0.lock().removed.deleting(seq);
    }

    /// Everything confirmed is there, nothing confirmed as removed is, and every message once.
    pub(super) fn content(&self, node: usize, content: &Content) -> Result<(), String> {
        let seen = self.0.lock();
        seen.confirmed.check(node, content, &seen.removed)?;
        seen.removed.check(node, content)
    }

    pub(super) fn confirmed(&self) -> usize {
        self.0.lock().confirmed.total()
    }

    pub(super) fn leader_count(&self) -> usize {
        self.0.lock().leaders.terms()
    }

    pub(super) fn trace(&self) -> u64 {
        self.0.lock().trace
    }
}
