//! Applies one Raft entry to a stream's state. The leader has made the admission checks, so this only checks the [void
//! rule](super#the-void-rule) first. Replicas must not diverge, so the result depends only on the state, the entry and
//! the stored messages, and never on a clock or on where a slice ends (I-10).
//!
//! An entry is planned as a list of resumable steps, so it can be applied in *slices*: bounded amounts of work between
//! which other tasks run (ADR 0026). All of this happens in memory. A crash loses a partly applied entry, which is
//! replayed from the last checkpoint.

mod commands;
mod messages;
pub(super) mod steps;

use std::cell::Cell;

use smallvec::smallvec;

use self::steps::{Step, Steps};
use super::Records;
use super::command::{BeginBody, decode_command};
use super::remove::Removals;
use super::slice::{Source, Stop};
use super::state::{StreamState, Summary};
use crate::budget::Budget;
use crate::consumer::ConsumerEffects;
use crate::durability::DurabilityOutcome;
use crate::frame::{Frame, FrameKind};
use crate::ids::{Generation, LogPosition, RaftNodeId, StreamSeq};

/// Budget units that every slice costs besides its steps, so that entries that change nothing use up the budget too.
const ENTRY_COST: u64 = 32;

/// Sequences from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeqRange {
    /// Lowest.
    pub first: StreamSeq,
    /// Highest.
    pub last: StreamSeq,
}

/// Why an entry was void. Every replica reaches the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Void {
    /// Its index was already applied, so replaying it changes nothing.
    AlreadyApplied,
    /// The frame belongs to another stream.
    OtherStream,
    /// The term in the frame differs from the Raft entry's, or that term has no effective `Begin` yet.
    Term,
    /// Its ordinal (its number within the term) does not follow that of the last effective (not void) entry.
    Ordinal,
    /// It is a `Begin` whose sequencer (the leader's [`super::Admission`]) started from a different state.
    Fence,
    /// Its first message does not have the next sequence, or is older than the stream's last message. A mirror may skip
    /// sequences.
    Sequence,
    /// The stream is removed.
    Removed,
}

/// Why a command was rejected, by the sequencer or by `apply`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The command's body cannot be decoded.
    #[error("the command is malformed")]
    Malformed,
    /// There is no such message.
    #[error("no message found")]
    NotFound,
    /// A newer configuration is in force.
    #[error("generation {given} is older than {current}")]
    Stale {
        /// Generation in the command.
        given: Generation,
        /// Generation in force.
        current: Generation,
    },
    /// The durability state rejected the command; see [`DurabilityOutcome`].
    #[error("durability: {0}")]
    Durability(DurabilityOutcome),
    /// Single deletes are denied.
    #[error("message delete not permitted")]
    DeleteDenied,
    /// Purges are denied.
    #[error("stream purge not permitted")]
    PurgeDenied,
    /// The stream is sealed.
    #[error("invalid operation on sealed stream")]
    Sealed,
    /// The stream is removed.
    #[error("stream not found")]
    Removed,
    /// The sequencer waits for the state to catch up with the log.
    #[error("JetStream system temporarily unavailable")]
    NotReady,
    /// A frame cannot hold the command.
    #[error("the command is too large")]
    TooLarge,
}

/// The outcome of applying an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The entry was void: it changed nothing but the applied position.
    Void(Void),
    /// The entry took effect.
    Done,
    /// The entry used its ordinal, but its command was rejected and changed nothing.
    Rejected(Rejection),
}

/// An effect of an entry other than storing or removing messages.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamEvent {
    /// A leader's sequencer started.
    Began,
    /// Settings or configuration changed.
    Configured(Generation),
    /// The bytes of a removed message must be erased from the disk.
    Erase(StreamSeq),
    /// Durability state changed; see [`StreamState::durability`].
    Durability,
    /// Consumer operations were applied.
    Consumers(ConsumerEffects),
    /// The stream is removed.
    Removed,
}

/// Result of [`StreamState::apply`].
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The entry's outcome.
    pub outcome: Outcome,
    /// The messages that the entry stored. The caller appends the frame to the store if and only if this is set.
    pub stored: Option<SeqRange>,
    /// The sequences that the entry removed. A range may include some that were already removed.
    ///
    /// [`StreamState::apply_slice`] lists a bounded number of ranges, which includes the highest.
    pub removed: Vec<SeqRange>,
    /// The number of live messages that the entry removed.
    pub removed_count: u64,
    /// The entry's other effects.
    pub events: Vec<StreamEvent>,
}

/// Result of [`StreamState::apply_slice`].
#[derive(Clone, Debug, PartialEq)]
pub enum Progress {
    /// The entry is applied.
    Done(Applied),
    /// The budget is spent. Continue after other tasks have run.
    Yielded,
    /// Continue when this record is [ready](Records::is_ready).
    Reading(StreamSeq),
}

/// A live message that was needed could not be read. If `apply` returns this, the entry may be partly applied and
/// cannot be undone, so the state is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("message {seq} is live and cannot be read")]
pub struct Damaged {
    /// The message.
    pub seq: StreamSeq,
}

impl StreamState {
    /// Applies the entry at `at`. The result depends only on the state, the entry and the live records.
    ///
    /// # Errors
    /// [`Damaged`] if a live message cannot be read; every later call then fails the same way.
    ///
    /// # Panics
    /// If the state came from an image and [`StreamState::finish_rebuild`] was not called.
    pub fn apply(&mut self, at: LogPosition, frame: &Frame, records: &dyn Records) -> Result<Applied, Damaged> {
        let progress = self.advance(at, frame, records, None)?;
        self.garbage.clear();
        match progress {
            Progress::Done(applied) => Ok(applied),
            paused => unreachable!("entry {} has no budget and ended as {paused:?}", at.index),
        }
    }

    /// Applies as much of an entry as the budget and the records in memory allow. Call it with the same entry until it
    /// is done. The state is then the one that [`apply`](Self::apply) reaches, wherever the slices ended.
    ///
    /// See [`is_applying`](Self::is_applying) for the time between slices, and call
    /// [`take_garbage`](Self::take_garbage) afterwards.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    ///
    /// # Panics
    /// As [`apply`](Self::apply), and if another entry is unfinished.
    pub fn apply_slice(
        &mut self,
        at: LogPosition,
        frame: &Frame,
        records: &dyn Records,
        budget: &mut Budget,
    ) -> Result<Progress, Damaged> {
        let progress = self.advance(at, frame, records, Some(budget));
        budget.spend(ENTRY_COST);
        progress
    }

    /// Whether an entry is partly applied.
    ///
    /// Positions, counts and the digest then describe the state before that entry, and [`super::Admission`] treats the
    /// entry as in flight. Anything that reads messages, subjects or consumers must wait, and so must checkpoints.
    pub fn is_applying(&self) -> bool {
        self.applying.is_some()
    }

    fn advance(
        &mut self,
        at: LogPosition,
        frame: &Frame,
        records: &dyn Records,
        budget: Option<&mut Budget>,
    ) -> Result<Progress, Damaged> {
        assert!(self.rebuild.is_none(), "apply at {} before finish_rebuild", at.index);
        if let Some(seq) = self.damaged {
            return Err(Damaged { seq });
        }
        if at.index <= self.applied.index {
            return Ok(Progress::Done(Applied::void(Void::AlreadyApplied)));
        }
        let mut entry = if let Some(entry) = self.applying.take() {
            assert_eq!(entry.at, at, "an unfinished entry is continued first");
            *entry
        } else if let Some(void) = self.void_reason(at, frame) {
            self.applied = at;
            return Ok(Progress::Done(Applied::void(void)));
        } else {
            self.plan(at, frame)
        };
        let header = frame.header();
        let source = Source {
            frame: (header.kind == FrameKind::Messages).then_some(frame),
            records,
            now: header.base_ts,
            budget: Cell::new(budget.as_deref().copied().unwrap_or_else(Budget::unlimited)),
            is_sliced: budget.is_some(),
        };
        let result = self.run_steps(&mut entry.steps, &source, &mut entry.done);
        if let Some(budget) = budget {
            *budget = source.budget.get();
        }
        let paused = match result {
            Err(Stop::Yield) => Progress::Yielded,
            Err(Stop::Read(seq)) => Progress::Reading(seq),
            Err(Stop::Damaged(damaged)) => {
                (self.applied, self.damaged) = (at, Some(damaged.seq));
                return Err(damaged);
            }
            Ok(()) => {
                (self.applied, self.term, self.ordinal) = (at, header.term, header.ordinal);
                return Ok(Progress::Done(self.finish(entry)));
            }
        };
        self.applying = Some(Box::new(entry));
        Ok(paused)
    }

    fn plan(&mut self, at: LogPosition, frame: &Frame) -> Applying {
        let (before, mut done) = (self.summary(), Done::default());
        self.consumers.clear_abandoned();
        let planned = match frame.header().kind {
            FrameKind::Messages if frame.header().count == 0 => Ok(Steps::new()),
            FrameKind::Messages => {
                if frame.is_copied() {
                    self.begin_copied(frame);
                }
                let mut steps: Steps = smallvec![Step::Store { next: 0, slot: None }, Step::ExpireIds];
                // From format level 4 on, `Store` does this itself, before it enforces the limits. The frame says which
                // rule applies, so an old entry has the same result when it is replayed.
                if !frame.has_level_4_rules() {
                    steps.push(Step::DropUnwanted { next: 0 });
                }
                Ok(steps)
            }
            FrameKind::Begin => {
                // A `Begin` may also set the stream's time back, after a wrong clock has moved it into the future.
                if let Some(to) = frame.body().and_then(|body| BeginBody::split_rewind(body).1) {
                    (self.last_ts, self.log_time) = (self.last_ts.min(to), self.log_time.min(to));
                    self.rewound_at = self.last_seq;
                    self.dedup.rewind(to);
                }
                done.events.push(StreamEvent::Began);
                Ok(Steps::new())
            }
            kind => match frame.body().map(|body| decode_command(kind, body)) {
                Some(Ok(command)) => self.plan_command(at, command, frame, &mut done),
                _ => Err(Rejection::Malformed),
            },
        };
        let outcome = planned.as_ref().map_or_else(|why| Outcome::Rejected(*why), |_| Outcome::Done);
        Applying { at, before, outcome, steps: planned.unwrap_or_default(), done }
    }

    fn finish(&mut self, entry: Applying) -> Applied {
        let Done { stored, removals, events } = entry.done;
        if removals.count > 0 {
            self.consumers.set_removed((!removals.is_unlisted).then_some(removals.matches));
        }
        Applied { outcome: entry.outcome, stored, removed: removals.ranges, removed_count: removals.count, events }
    }

    /// Frees the lists of what the last entry removed from the consumers. The leader's pumps must have seen them.
    #[doc(hidden)]
    pub fn forget_removals(&mut self) {
        if !self.is_applying() {
            self.consumers.set_removed(None);
            self.consumers.clear_abandoned();
        }
    }

    /// Advances the applied position past a Raft entry that has no frame.
    pub fn skip(&mut self, at: LogPosition) {
        assert!(at <= self.applied || !self.is_applying(), "entry {} follows an unfinished one", at.index);
        self.applied = self.applied.max(at);
    }

    /// Applies the membership entry at `at`, which drops former members from the durability state.
    pub fn members_changed(&mut self, at: LogPosition, is_member: impl Fn(RaftNodeId) -> bool) {
        if at > self.applied {
            self.durability.keep_members(is_member);
        }
        self.skip(at);
    }

    /// Checks the [void rule](super#the-void-rule).
    fn void_reason(&self, at: LogPosition, frame: &Frame) -> Option<Void> {
        let header = frame.header();
        if header.stream != self.id {
            return Some(Void::OtherStream);
        }
        if self.removed {
            return Some(Void::Removed);
        }
        if header.term != at.term {
            return Some(Void::Term);
        }
        if header.kind == FrameKind::Begin {
            let built_on = frame.body().and_then(|body| BeginBody::decode(BeginBody::split_rewind(body).0).ok());
            let here = BeginBody { after_term: self.term, after_ordinal: self.ordinal };
            if built_on != Some(here) || header.base_seq != self.last_seq.next() {
                return Some(Void::Fence);
            }
        } else {
            if header.term != self.term {
                return Some(Void::Term);
            }
            if header.ordinal != self.ordinal.next() {
                return Some(Void::Ordinal);
            }
            // A mirror keeps its origin's sequences, so it skips those that it does not copy.
            let follows_gap = || {
                frame.is_copied()
                    && header.base_seq > self.last_seq
                    && self.can_skip_through(StreamSeq::new(header.base_seq.get() - 1))
            };
            if header.kind == FrameKind::Messages
                && (!(header.base_seq == self.last_seq.next() || follows_gap()) || header.base_ts < self.last_ts)
            {
                return Some(Void::Sequence);
            }
        }
        None
    }
}

/// An entry that is partly applied.
#[derive(derive_more::Debug)]
#[debug("Applying {{ at: {at:?}, .. }}")]
pub(super) struct Applying {
    at: LogPosition,
    pub(super) before: Summary,
    outcome: Outcome,
    steps: Steps,
    done: Done,
}

/// What an entry has done so far.
#[derive(Debug, Default)]
pub(super) struct Done {
    pub(super) stored: Option<SeqRange>,
    pub(super) removals: Removals,
    pub(super) events: Vec<StreamEvent>,
}

impl Applied {
    /// The message whose bytes must be erased from the disk.
    pub fn erased(&self) -> Option<StreamSeq> {
        self.events.iter().find_map(|event| if let StreamEvent::Erase(seq) = event { Some(*seq) } else { None })
    }

    fn void(why: Void) -> Self {
        Self { outcome: Outcome::Void(why), stored: None, removed: Vec::new(), removed_count: 0, events: Vec::new() }
    }

    /// Whether the entry had no effect.
    pub fn is_void(&self) -> bool {
        matches!(self.outcome, Outcome::Void(_))
    }
}
