//! A stream's *cold* messages: old ones that the subject index counts but does not list (ADR 66). A query that needs
//! their subjects reads the indexes and summaries of their blocks, which the store loads on demand.
//!
//! Which messages are cold differs between replicas and over time. It changes what a query costs, never its result.
//! Rules that act on a subject's oldest messages at every publish need the whole index, so a stream that has one has no
//! cold messages.

mod queries;

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) use self::queries::Halt;
use super::slice::{Source, Stop};
use super::{BlockIndex, BlockSummary, Damaged, Live, Settings, StreamState};
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::subject_index::{HotCopy, SubjectIndex};

/// Messages turn cold only once there are this many for each subject. Every subject stays in memory, so fewer would
/// free little, and they would not pay for the visit to each subject.
const MESSAGES_PER_SUBJECT_MIN: u64 = 8;

/// The indexes and summaries of a stream's closed blocks. The store implements this.
pub trait History: Debug + Send + Sync {
    /// The block that holds this live message.
    ///
    /// # Errors
    /// If its index is not in memory, and `load` does not bring it there.
    fn block(&self, seq: StreamSeq, load: Load) -> Result<ClosedBlock, Unavailable>;

    /// The summary whose range has this sequence, if there is one and `is_wanted` accepts its range and its number of
    /// messages.
    ///
    /// # Errors
    /// As [`block`](Self::block).
    fn summary(
        &self,
        seq: StreamSeq,
        is_wanted: &dyn Fn(RangeInclusive<StreamSeq>, u64) -> bool,
        load: Load,
    ) -> Result<Option<Arc<BlockSummary>>, Unavailable>;

    /// How often [`block`](Self::block) has returned [`Unavailable::Failed`].
    fn failures(&self) -> u64;
}

/// What to do if an index or a summary is not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Load {
    /// Nothing.
    Never,
    /// Start to load it. The caller tries again when the store has finished a read.
    Start,
    /// Wait for the disk.
    Wait,
}

/// Why the store has returned no index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unavailable {
    /// It is not in memory yet.
    Loading,
    /// Neither it nor its block can be read. The store reports why.
    Failed,
}

/// The index of a closed block.
#[derive(Clone, Debug)]
pub struct ClosedBlock {
    index: Arc<BlockIndex>,
    seqs: RangeInclusive<StreamSeq>,
}

impl ClosedBlock {
    /// `seqs` runs from the block's first message to its last. The index of an R1 stream lacks the messages that are
    /// corrupt in both the block and its index file.
    pub fn new(index: Arc<BlockIndex>, seqs: RangeInclusive<StreamSeq>) -> Self {
        Self { index, seqs }
    }
}

/// The state's access to its history, and the progress of the entry that is reading it.
#[derive(Debug, Default)]
pub(super) struct HistoryReader {
    history: Option<Arc<dyn History>>,
    /// The anchor that is being removed, and the sequence at which the search for its predecessor continues.
    predecessor: Option<(StreamSeq, StreamSeq)>,
    warming: Option<Box<Warming>>,
}

/// An index of all messages, while it is built.
#[derive(Debug, Default)]
struct Warming {
    index: SubjectIndex,
    /// The cold messages below this sequence are in it.
    next: StreamSeq,
    hot: HotCopy,
}

impl Settings {
    /// Whether a rule needs all messages of each subject to be listed.
    pub(super) fn needs_whole_index(&self) -> bool {
        self.limits.max_msgs_per_subject.is_some()
            || self.allow_rollup
            || self.allow_msg_ttl
            || self.allow_msg_schedules
    }
}

impl Source<'_> {
    /// Runs one step that reads the history on behalf of message `seq`.
    pub(super) fn read_history<T, E: Into<Halt>>(
        &self,
        seq: StreamSeq,
        step: impl FnOnce(Load, &mut Budget) -> Result<T, E>,
    ) -> Result<T, Stop> {
        let load = if self.is_sliced { Load::Start } else { Load::Wait };
        self.run(|budget| Some(step(load, budget)))?.map_err(|halt| match halt.into() {
            Halt::Yield => Stop::Yield,
            Halt::Index(Unavailable::Loading) => Stop::Read(seq),
            Halt::Index(Unavailable::Failed) => Stop::Damaged(Damaged { seq }),
        })
    }
}

impl StreamState {
    /// Lets old messages turn cold. [`subjects`](Self::subjects) then lists only some of them.
    #[doc(hidden)]
    pub fn set_history(&mut self, history: Arc<dyn History>) {
        self.history.history = Some(history);
    }

    /// Whether the settings rule out cold messages.
    #[doc(hidden)]
    pub fn needs_whole_index(&self) -> bool {
        self.settings.needs_whole_index()
    }

    /// The sequence below which messages are cold, if any are.
    #[doc(hidden)]
    pub fn cold_end(&self) -> Option<StreamSeq> {
        self.subjects.cold_end()
    }

    /// How often a search has met a cold block that cannot be read. If a slice has no result and this has grown
    /// meanwhile, its search waits for an error to pass, not for a read to finish.
    #[doc(hidden)]
    pub fn failed_searches(&self) -> u64 {
        self.history.history.as_ref().map_or(0, |history| history.failures())
    }

    /// Makes the messages below `end` cold if that is worthwhile, and continues to free the memory of cold messages.
    /// The history must have all blocks up to `end`.
    #[doc(hidden)]
    pub fn cool(&mut self, end: StreamSeq, budget: &mut Budget) {
        if self.is_applying() || self.history.history.is_none() {
            return;
        }
        let start = self.cold_end().unwrap_or(self.first_seq);
        let messages = if start < end { self.live_count(start..=StreamSeq::new(end.get() - 1)) } else { 0 };
        if messages > 0 && self.is_worth_cooling(messages, self.subjects.subject_count()) {
            self.subjects.cool(end);
        }
        self.subjects.sweep(budget);
    }

    pub(super) fn is_worth_cooling(&self, messages: u64, subjects: u64) -> bool {
        !self.needs_whole_index() && messages >= MESSAGES_PER_SUBJECT_MIN * subjects
    }

    fn history(&self) -> Result<&dyn History, Unavailable> {
        self.history.history.as_deref().ok_or(Unavailable::Failed)
    }

    /// Call before a cold message is removed. If it is the anchor of omitted messages, lists the newest of those.
    pub(super) fn list_predecessor(&mut self, seq: StreamSeq, source: &Source<'_>) -> Result<(), Stop> {
        let block = source.read_history(seq, |load, _| self.history()?.block(seq, load))?;
        let subject = block.index.subject_of(seq).filter(|subject| self.subjects.is_needed_anchor(subject, seq));
        let Some(subject) = subject else { return Ok(()) };
        loop {
            let resumed = self.history.predecessor.filter(|(anchor, _)| *anchor == seq);
            let up_to = resumed.map_or(StreamSeq::new(seq.get() - 1), |(_, up_to)| up_to);
            let mut found = None;
            let take = |last, _: &[u8]| found.replace(last).is_some();
            let rest = source.read_history(seq, |load, budget| {
                self.lasts_step(up_to, load, budget, |other| other == subject, take)
            })?;
            self.history.predecessor = rest.map(|up_to| (seq, up_to));
            if rest.is_none() {
                self.subjects.relist(subject, found);
                return Ok(());
            }
            source.check()?;
        }
    }

    /// Lists all cold messages again. The new index is built beside the old one, which admission keeps using.
    #[cold]
    pub(super) fn warm(&mut self, source: &Source<'_>) -> Result<(), Stop> {
        let Some(end) = self.cold_end() else { return Ok(()) };
        let mut warming = self.history.warming.take().unwrap_or_default();
        if let Err(stop) = self.fill(&mut warming, end, source) {
            self.history.warming = Some(warming);
            return Err(stop);
        }
        let old = std::mem::replace(&mut self.subjects, warming.index);
        self.garbage.push((old, Default::default(), Default::default()));
        Ok(())
    }

    fn fill(
        &self,
        Warming { index, next, hot }: &mut Warming,
        end: StreamSeq,
        source: &Source<'_>,
    ) -> Result<(), Stop> {
        while let Some(from) = self.next_live(*next).filter(|from| *from < end) {
            source.check()?;
            let push = |seq, subject: &[u8], budget: &mut Budget| {
                if seq < end {
                    index.push_back(subject, seq);
                }
                budget.spend(3);
                seq < end && !budget.is_spent()
            };
            *next = source.read_history(from, |load, budget| {
                Ok::<_, Unavailable>(self.scan(&self.history()?.block(from, load)?, from, budget, |_| true, push))
            })?;
        }
        source.run(|budget| self.subjects.copy_hot(hot, index, budget).then_some(()))
    }
}
