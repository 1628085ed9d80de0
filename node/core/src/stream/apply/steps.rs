//! The resumable steps of an entry. A step that stops keeps its position, and continues there when it is run again.

use std::collections::VecDeque;
use std::iter::Peekable;

use roaring::RoaringTreemap;
use roaring::treemap::IntoIter;
use smallvec::SmallVec;

use super::{Done, StreamEvent};
use crate::consumer::letters::{Cause, Reason};
use crate::ids::{Generation, StreamSeq, Timestamp};
use crate::stream::consumers::{Backfill, Operations};
use crate::stream::remove::Removals;
use crate::stream::slice::{Source, Stop};
use crate::stream::superseded::Predecessors;
use crate::stream::{FRAME_COUNT_MAX, StreamState, headers};
use crate::subject_index::{Selection, SubjectSlot};

/// The steps that are left, in order.
pub(in crate::stream) type Steps = SmallVec<[Step; 3]>;

pub(in crate::stream) enum Step {
    /// Stores the frame's messages from `next` on. If `slot` is set, message `next` is already stored, but its limits
    /// are not enforced yet.
    Store { next: u32, slot: Option<SubjectSlot> },
    /// Removes the frame's messages from `next` on that no consumer wants, in an entry from before format level 4.
    DropUnwanted { next: u32 },
    /// Forgets the ids that have left the duplicate window.
    ExpireIds,
    /// Lists the cold messages in the subject index again.
    Warm,
    /// Removes messages by TTL, until the entry has removed `most`.
    ExpireByTtl { most: u64 },
    /// Removes messages from `next` on by age, until the entry has removed `most`.
    ExpireByAge { next: StreamSeq, most: u64 },
    /// Removes the oldest messages until `remaining` are left.
    TrimTo { remaining: u64 },
    /// Removes all messages, after it has retained those from `next` on that dead letters refer to.
    Clear { next: StreamSeq },
    /// Makes dead letters of the messages that consumers have given up.
    HoldLetters(VecDeque<(StreamSeq, Cause)>),
    /// Enforces `max_msgs` and `max_bytes`.
    EnforceTotals,
    /// Finds the messages to remove, except the newest `keep`, and becomes [`Step::Remove`].
    Select { selection: Box<Selection>, which: Which, keep: u64 },
    /// Keeps the predecessors of messages that are about to be removed out of the consumers' initial sets.
    Supersede(Box<Predecessors>),
    /// Removes the listed messages that are live. They ascend, so the store is read sequentially.
    Remove { seqs: Box<Peekable<IntoIter>>, which: Which },
    /// Applies consumer operations, and adds the steps that retention needs.
    Consumers(Box<Operations>),
    /// Finds the messages that a work queue's consumer has passed and that its new filters match.
    Backfill(Box<Backfill>),
    /// Makes a new configuration visible, after the earlier steps have enforced its limits.
    Configure { config_json: String, generation: Generation },
}

/// Which of a step's messages are removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::stream) enum Which {
    All,
    /// Those that no consumer needs.
    Unneeded,
    /// Those that no dead letter refers to.
    WithoutLetter,
    /// All, as messages above the limit of their subject, until that limit must pause.
    Excess,
    /// All, as expired messages. The leader has listed no more than the held dead letters allow.
    Expired,
}

impl Step {
    pub(in crate::stream) fn select(selection: Selection, which: Which, keep: u64) -> Self {
        Self::Select { selection: Box::new(selection), which, keep }
    }

    pub(in crate::stream) fn remove(seqs: RoaringTreemap, which: Which) -> Self {
        Self::Remove { seqs: Box::new(seqs.into_iter().peekable()), which }
    }
}

impl StreamState {
    pub(super) fn run_steps(&mut self, steps: &mut Steps, source: &Source<'_>, done: &mut Done) -> Result<(), Stop> {
        while let Some(step) = steps.first_mut() {
            let removals = &mut done.removals;
            match step {
                Step::Store { next, slot } => done.stored = self.store_messages(next, slot, source, removals)?,
                Step::DropUnwanted { next } => self.drop_unwanted(next, source, removals)?,
                Step::ExpireIds => {
                    let window_ns = self.settings.duplicate_window_ns;
                    source.run(|budget| self.dedup.expire_within(self.log_time, window_ns, budget).then_some(()))?;
                }
                Step::Warm => self.warm(source)?,
                Step::ExpireByTtl { most } => self.expire_by_ttl(*most, source, removals)?,
                Step::ExpireByAge { next, most } => self.expire_by_age(next, *most, source, removals)?,
                Step::TrimTo { remaining } => {
                    self.remove_front(self.last_seq, None, source, removals, |state| state.messages > *remaining)?;
                }
                Step::Clear { next } => {
                    self.retain_all(next, source)?;
                    self.remove_all(removals);
                }
                Step::HoldLetters(letters) => {
                    while let Some((seq, cause)) = letters.front() {
                        self.hold_letter(*seq, cause, source)?;
                        letters.pop_front();
                    }
                }
                Step::EnforceTotals => self.enforce_totals(self.last_seq, source, removals)?,
                Step::Select { selection, which, keep } => {
                    let selected = if *which == Which::Unneeded { Which::All } else { *which };
                    *step = Step::remove(self.select_removals(selection, *which, *keep, source)?, selected);
                    continue;
                }
                Step::Supersede(search) => self.supersede_predecessors(search, source)?,
                Step::Remove { seqs, which } => self.remove_listed(seqs, *which, source, removals)?,
                Step::Consumers(operations) => {
                    let retention = self.apply_operations(operations, source, &mut done.events)?;
                    steps.extend(retention);
                }
                Step::Backfill(backfill) => self.find_backfill(backfill, source)?,
                Step::Configure { config_json, generation } => {
                    (self.config_json, self.generation) = (std::mem::take(config_json), *generation);
                    done.events.push(StreamEvent::Configured(*generation));
                }
            }
            steps.remove(0);
        }
        self.notify_consumers(source, &mut done.removals)
    }

    fn select_removals(
        &self,
        selection: &mut Selection,
        which: Which,
        keep: u64,
        source: &Source<'_>,
    ) -> Result<RoaringTreemap, Stop> {
        let mut seqs = source.read_history(self.first_seq, |load, budget| {
            self.advance_selection(selection, load, budget, |seq, subject, budget| {
                which != Which::Unneeded || {
                    budget.spend(self.consumers.needs_cost());
                    !self.consumers.needs(seq, subject)
                }
            })
        })?;
        if let Some(first_kept) = seqs.select(seqs.len().saturating_sub(keep)) {
            seqs.remove_range(first_kept..);
        }
        Ok(seqs)
    }

    fn remove_listed(
        &mut self,
        seqs: &mut Peekable<IntoIter>,
        which: Which,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        let cost = if which == Which::Unneeded { self.consumers.needs_cost() } else { 1 };
        while let Some(seq) = seqs.peek().copied().map(StreamSeq::new) {
            source.check()?;
            let continues = match which {
                _ if !self.is_live(seq) => true,
                Which::Unneeded if self.is_needed(seq, source)? => true,
                Which::WithoutLetter if self.consumers.letters.refers_to(seq) => true,
                Which::Excess => self.remove_for(seq, Some(Reason::MaxMessagesPerSubject), source, removals)?,
                Which::Expired if self.consumers.makes_letters() => {
                    self.evict(seq, Reason::Expired, false, source, removals)?
                }
                _ => self.remove_for(seq, None, source, removals)?,
            };
            if !continues {
                break;
            }
            source.spend(cost);
            seqs.next();
        }
        Ok(())
    }

    fn expire_by_ttl(&mut self, most: u64, source: &Source<'_>, removals: &mut Removals) -> Result<(), Stop> {
        while removals.count < most
            && let Some(&(deadline, seq)) = self.ttls.first().filter(|(deadline, _)| *deadline <= self.log_time)
        {
            if self.is_live(seq) && !self.remove_for(seq, Some(Reason::Expired), source, removals)? {
                break;
            }
            self.ttls.remove(&(deadline, seq));
        }
        Ok(())
    }

    /// An unreadable message takes the timestamp of the next readable one, which is loaded first.
    pub(in crate::stream) fn time_of_unreadable(&self, seq: StreamSeq, source: &Source<'_>) -> Result<Timestamp, Stop> {
        for near in self.live_from(seq).take(FRAME_COUNT_MAX as usize) {
            match source.with(near, |_| ()) {
                Ok(()) => break,
                Err(Stop::Damaged(_)) => {}
                Err(stop) => return Err(stop),
            }
        }
        Ok(self.time_of(seq, source.records))
    }

    fn expire_by_age(
        &mut self,
        next: &mut StreamSeq,
        most: u64,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        let Some(max_age_ns) = self.settings.limits.max_age_ns else { return Ok(()) };
        while removals.count < most
            && let Some(seq) = self.next_live(*next)
        {
            source.check()?;
            let (ts, is_exempt) = match source.with(seq, |record| (record.ts, headers::never_expires(record))) {
                Err(Stop::Damaged(_)) if source.records.outline(seq).is_some() => {
                    (self.time_of_unreadable(seq, source)?, false)
                }
                read => read?,
            };
            // Times never go back, so the first message that is young enough ends the search.
            if ts.plus_ns(max_age_ns) > self.log_time {
                break;
            }
            if !is_exempt && !self.remove_for(seq, Some(Reason::Expired), source, removals)? {
                break;
            }
            source.spend(2);
            *next = seq.next();
        }
        Ok(())
    }
}
