//! Which blocks a checkpoint deletes, compacts or merges, and how the store adopts the result.
//!
//! A message is *live* until it is removed. Here that includes a removed message that is retained for a dead letter.
//! A closed block without live messages is *dead*: the next checkpoint leaves it out and then deletes it. A block is
//! *sparse* if compaction, which copies its live messages to a new file (`rewrite.rs`), would free enough. Liveness is
//! judged in the state that the checkpoint saves, and files are deleted only after that checkpoint is durable, so
//! recovery never needs a deleted message.

use headwater_core::ids::StreamSeq;
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{Kept, Live};

use super::format::HEADER_PAGE;
use super::rewrite::{Compacted, Replaced, Rewrite, Rewritten, Source};
use super::spans::Span;
use super::{BLOCK_MESSAGES_MAX, BLOCK_SUBJECT_BYTES_MAX, Block, StoreLog, StreamStore, passes};
use crate::checkpoint::BlockNumber;
use crate::envelope::FileError;

/// Compaction must free at least this fraction of a full block.
const GAIN_PART: u64 = 16;
/// The same for an idle stream.
const IDLE_GAIN_PART: u64 = 64;
/// While memory is short, compaction in RAM must free only this fraction of the block that it copies.
const TIGHT_GAIN_PART: u64 = 16;
/// Adjacent blocks are merged if each would be smaller than this fraction of a full block.
const SMALL_PART: u64 = 8;
/// Blocks merged by one checkpoint.
const MERGED_MAX: usize = 64;

/// What was live in a block when it was last measured.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The block's length at that time.
    measured_len: u64,
    pub(super) messages: u64,
    /// Estimated length of the file after compaction.
    compacted_len: u64,
}

impl Block {
    fn measure(&mut self, live: &dyn Live) {
        let messages = self.messages.map_or(0, |(first, last)| live.live_count(first..=last));
        if (self.usage.measured_len, self.usage.messages) != (self.len, messages) {
            let samples = self.samples.get().map_or(self.summary.samples(), |samples| samples);
            let compacted_len = HEADER_PAGE + self.summary.live_bytes(messages, samples, live);
            self.usage = Usage { measured_len: self.len, messages, compacted_len };
        }
    }

    /// Whether compaction would free more than it copies, and at least `gain_min` bytes.
    fn is_sparse(&self, gain_min: u64) -> bool {
        let gain = self.len.saturating_sub(self.usage.compacted_len);
        gain >= gain_min && gain + HEADER_PAGE > self.usage.compacted_len && !self.compaction_failed
    }

    /// Whether compaction would free a small share of it, and at least `gain_min` bytes.
    fn has_slack(&self, gain_min: u64) -> bool {
        let gain = self.len.saturating_sub(self.usage.compacted_len);
        gain >= gain_min.max(self.len / TIGHT_GAIN_PART) && !self.compaction_failed
    }

    /// Whether its live messages are all near its end, as when they are removed roughly in order.
    fn is_draining(&self, live: &dyn Live) -> bool {
        self.messages.is_some_and(|(first, last)| {
            let tail = first.max(StreamSeq::new(last.get().saturating_sub(2 * self.usage.messages)));
            first < tail && live.live_count(tail..=last) == self.usage.messages
        })
    }

    /// The most bytes of subjects that compaction is expected to keep.
    fn compacted_subject_bytes(&self) -> u64 {
        self.summary.subject_bytes().min(self.usage.compacted_len)
    }

    /// Whether the block may be compacted. A durable checkpoint must list a newer block, which `indexed` implies.
    /// Otherwise, after a crash, the new file would sort after the checkpoint's last block, and an R1 (single-replica)
    /// stream, which replays such files, would mistake it for a part of its log.
    fn can_be_rewritten(&self) -> bool {
        self.indexed && !self.compaction_failed
    }
}

impl StreamStore {
    /// Called when the stream has become empty. Closes the newest block unless it is small, so that the next checkpoint
    /// deletes it.
    pub fn emptied(&mut self) {
        let least = self.options.block_bytes_max / GAIN_PART;
        if let Some(block) = self.blocks.back_mut().filter(|block| block.len >= least) {
            block.sealed = true;
        }
    }

    /// Whether another checkpoint would free space or merge files. Each checkpoint compacts into at most one file, so
    /// that the checkpoints of other streams do not wait long.
    #[must_use]
    pub fn is_sparse(&self) -> bool {
        (self.sparse || self.erasure.is_due) && self.pipeline.failure.is_none()
    }

    /// Called for an idle stream, whose newest block will not fill up and whose oldest will not drain. Searches all
    /// blocks for space to free, and sets [`is_sparse`](Self::is_sparse). Does nothing during a checkpoint.
    pub fn survey_idle(&mut self, live: &dyn Live) {
        self.survey(live, Block::is_sparse);
    }

    /// As [`survey_idle`](Self::survey_idle), for a store in RAM whose node is short of memory. It also compacts blocks
    /// that are mostly live, but none whose copy would exceed `copy_bytes_max`.
    #[doc(hidden)]
    pub fn survey_tightly(&mut self, live: &dyn Live, copy_bytes_max: u64) {
        self.survey(live, |block, gain_min| block.has_slack(gain_min) && block.usage.compacted_len <= copy_bytes_max);
    }

    fn survey(&mut self, live: &dyn Live, is_worth_it: impl Fn(&Block, u64) -> bool) {
        if self.pipeline.checkpointing {
            return;
        }
        let (live, gain_min) = (&Kept(live), self.options.block_bytes_max / IDLE_GAIN_PART);
        for (age, block) in self.blocks.iter_mut().rev().enumerate() {
            block.measure(live);
            block.compaction_due = block.is_being_erased() || block.is_being_salvaged() || is_worth_it(block, gain_min);
            block.sealed |= block.compaction_due;
            self.sparse |= block.compaction_due || (age > 0 && block.usage.messages == 0);
        }
        self.sparse |= !self.next_rewrite().is_empty();
    }

    /// Prepares a checkpoint: marks the blocks that it leaves out, and returns the compaction that it runs first.
    pub(super) fn sweep(&mut self, live: &dyn Live) -> Option<Rewrite> {
        let live = &Kept(live);
        self.begin_due_erasure();
        // An R1 stream's log continues in the last block of the checkpoint, so that block is never left out. A sealed
        // block accepts no more frames, and gets an empty successor so that it can be deleted or compacted.
        if self.blocks.back().is_some_and(|block| block.sealed && block.len > HEADER_PAGE) {
            self.before_empty_block();
            self.add_block(self.next_block, HEADER_PAGE, 0);
        }
        let block_bytes_max = self.options.block_bytes_max;
        let closed = self.blocks.len().saturating_sub(1);
        let mut may_drain = true;
        for block in self.blocks.iter_mut().take(closed).filter(|block| !block.dead) {
            block.measure(live);
            block.dead = block.usage.messages == 0;
            if block.dead || !block.is_sparse(block_bytes_max / GAIN_PART) {
                continue;
            }
            // The head of a queue will soon be deleted, so copying it would be wasted. Only one block gets this
            // exemption.
            if may_drain && block.is_draining(live) {
                may_drain = false;
            } else {
                block.compaction_due = true;
            }
        }
        let source = |block: &Block| Source {
            extent: block.extent(),
            live: self.live_in(block, live),
            is_r1: self.options.log == StoreLog::Own,
        };
        let sources: Vec<Source> = self.next_rewrite().into_iter().map(source).collect();
        self.sparse = !sources.is_empty();
        self.sparse.then_some(Rewrite { sources, block_bytes_max })
    }

    /// The adjacent blocks to copy into one file next, by their last measurement.
    fn next_rewrite(&self) -> Vec<&Block> {
        let full = self.options.block_bytes_max;
        let small = full / SMALL_PART;
        let is_small = |block: &Block| {
            block.can_be_rewritten()
                && block.usage.compacted_len < small
                && block.usage.messages < BLOCK_MESSAGES_MAX / SMALL_PART
                && block.compacted_subject_bytes() < BLOCK_SUBJECT_BYTES_MAX / 2
                && (block.compaction_due || block.len < 2 * small)
        };
        let blocks: Vec<&Block> = self.blocks.iter().filter(|block| !block.dead).collect();
        let due = (0..blocks.len()).filter(|nth| blocks[*nth].compaction_due && blocks[*nth].can_be_rewritten());
        let sparsest = due.min_by_key(|nth| blocks[*nth].usage.compacted_len);
        let small_pair = || blocks.windows(2).position(|pair| is_small(pair[0]) && is_small(pair[1]));
        let Some(mut first) = sparsest.or_else(small_pair) else { return Vec::new() };
        let can_merge = |run: &[&Block]| {
            run.len() <= MERGED_MAX
                && run.iter().all(|block| is_small(block))
                && run.iter().map(|block| block.len).sum::<u64>() / 2 <= full
                && run.iter().map(|block| block.usage.compacted_len).sum::<u64>() <= full / 2
                && run.iter().map(|block| block.usage.messages).sum::<u64>() <= BLOCK_MESSAGES_MAX / 2
                && run.iter().map(|block| block.compacted_subject_bytes()).sum::<u64>() <= BLOCK_SUBJECT_BYTES_MAX
        };
        let mut last = first;
        while first > 0 && can_merge(&blocks[first - 1..=last]) {
            first -= 1;
        }
        while blocks.get(first..=last + 1).is_some_and(can_merge) {
            last += 1;
        }
        blocks[first..=last].to_vec()
    }

    fn live_in(&self, block: &Block, live: &dyn Live) -> SeqSet {
        let Some((first, last)) = block.messages else { return SeqSet::Empty };
        if block.is_cold || last.get().saturating_sub(first.get()) < 4 * block.summary.held() {
            return live.live_seqs(first..=last);
        }
        // A merged block can span billions of sequences and hold a few.
        let place = block.number.place();
        let frames = self.frames.range(self.frames.partition_point(|frame| frame.block < place)..);
        let mut seqs = SeqSet::Empty;
        for frame in frames.take_while(|frame| frame.block == place) {
            let held = (frame.base_seq.get()..).take(frame.count as usize).map(StreamSeq::new);
            held.filter(|seq| live.includes(*seq)).for_each(|seq| seqs.push_back(seq));
        }
        seqs
    }

    /// Adopts what a checkpoint has deleted and rewritten.
    pub(super) fn reclaimed(&mut self, removed: &[BlockNumber], rewritten: Option<Rewritten>) {
        self.forget(removed);
        let mut backs_off = false;
        if let Some(Rewritten { old, written }) = rewritten {
            match written {
                Ok(new) => self.replace(old, *new),
                // After a transient error, such as a full disk, the next regular checkpoint or `survey_idle` retries.
                Err(failed) if passes(&failed.error) => backs_off = true,
                Err(failed) => {
                    if let Some(block) = self.block_mut(failed.block) {
                        block.compaction_failed = true;
                    }
                    if let Ok(damage) = failed.error.downcast::<FileError>() {
                        self.read_state.report(damage);
                    }
                }
            }
        }
        self.sparse = !backs_off && !self.next_rewrite().is_empty();
    }

    /// Forgets these blocks, given in ascending order.
    fn forget(&mut self, gone: &[BlockNumber]) {
        if gone.is_empty() {
            return;
        }
        for place in gone.iter().map(|block| block.place()) {
            let first = self.frames.partition_point(|frame| frame.block < place);
            let end = self.frames.partition_point(|frame| frame.block <= place);
            self.frames.drain(first..end);
        }
        self.frames.shrink_to(4 * self.frames.len());
        self.blocks.retain(|block| gone.binary_search(&block.number).is_err());
        self.read_state.current.take();
        self.reader.forget(gone);
        self.closed.forget(gone);
        gone.iter().for_each(|block| self.spans.forget(Span::of(*block)));
    }

    /// From now on the messages of the `old` blocks are read from the new file.
    fn replace(&mut self, old: Vec<BlockNumber>, Compacted { extent, frames, summary }: Compacted) {
        let erased: Vec<StreamSeq> = old.iter().filter_map(|number| self.block(*number)?.erased).collect();
        self.forget(&old);
        let (len, place) = (extent.valid_bytes, extent.block.place());
        let usage = Usage { measured_len: len, messages: summary.held(), compacted_len: len };
        let mut block = Block { usage, indexed: true, ..Block::new(extent.block, len, len, summary) };
        frames.iter().for_each(|entry| block.cover(entry));
        self.insert_frames(place, &frames);
        self.blocks.insert(self.blocks.partition_point(|block| block.number < extent.block), block);
        // A message that was erased during the compaction has been copied.
        erased.into_iter().for_each(|seq| self.mark_erased(seq));
        self.replaced = Some(Replaced { blocks_dir: self.blocks_dir.clone(), blocks: old });
    }

    /// Call after [`complete`](Self::complete). Returns the files that a compaction has replaced, for the caller to
    /// remove. Otherwise the next start removes them.
    pub fn take_replaced(&mut self) -> Option<Replaced> {
        self.replaced.take()
    }
}
