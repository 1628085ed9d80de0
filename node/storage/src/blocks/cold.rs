//! *Cold* blocks: closed blocks whose frames the store does not keep in its in-memory index (ADR 66). Reading one loads
//! its index file first (`closed.rs`). A store has cold blocks only if its stream's state has cold messages.

use std::sync::Arc;

use headwater_core::ids::StreamSeq;
use headwater_core::stream::{BlockSummary, BlockSummaryBuilder, FrameEntry, History, Live, Load, Rebuild};

use super::closed::Listed;
use super::spans::Span;
use super::summary::Summary;
use super::{Block, IndexedFrame, StreamStore, index};
use crate::checkpoint::BlockExtent;
use crate::envelope::FileError;

/// A store with fewer closed blocks keeps them all in memory.
const CLOSED_MIN: usize = 8;
/// This many of the newest closed blocks do not turn cold while the store is open, because most readers are there.
const HOT_CLOSED: usize = 4;
/// Cold blocks that one call of [`StreamStore::warm`] works on.
const WARMED_MAX: usize = 4;

impl StreamStore {
    /// The store's closed blocks, for the stream's state. [`attach`](Self::attach) replaces them.
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> Arc<dyn History> {
        Arc::clone(&self.closed) as _
    }

    /// The sequence below which messages may turn cold.
    #[doc(hidden)]
    #[must_use]
    pub fn coolable_end(&self) -> Option<StreamSeq> {
        let newest = (self.blocks.len() > CLOSED_MIN).then(|| self.blocks.len() - 2 - HOT_CLOSED)?;
        let (_, last) =
            self.blocks.range(..=newest).rev().filter(|block| block.may_have_index).find_map(|b| b.messages)?;
        Some(last.next())
    }

    /// Makes the blocks cold whose messages are all below `end`.
    #[doc(hidden)]
    pub fn cool(&mut self, end: StreamSeq, live: &dyn Live) {
        while let Some(place) = self.frames.front().map(|frame| frame.block)
            && let Some(number) = self.block_at(place).map(|block| block.number)
            && let Some(block) = self.block_mut(number)
            && block.may_have_index
            && block.messages.is_some_and(|(_, last)| last < end)
        {
            if block.messages.is_some_and(|(first, last)| live.live_count(first..=last) < block.summary.held()) {
                block.keep_samples(&block.summary);
            }
            (block.is_cold, block.summary) = (true, block.summary.without_details());
            self.has_cold_blocks = true;
            self.frames.drain(..self.frames.partition_point(|frame| frame.block == place));
            self.frames.shrink_to(4 * self.frames.len());
        }
    }

    /// Brings a few cold blocks back into the in-memory index, or starts to load them. Call it repeatedly.
    #[doc(hidden)]
    pub fn warm(&mut self) {
        if !self.has_cold_blocks {
            return;
        }
        // The files of a dead block may be gone already.
        let cold = self.blocks.iter().rev().filter(|block| block.is_cold && !block.dead);
        let cold: Vec<_> = cold.take(WARMED_MAX).map(Block::extent).collect();
        self.has_cold_blocks = !cold.is_empty();
        for extent in cold {
            let loaded = self.closed.index(extent, Load::Start).ok().filter(|loaded| loaded.damage.is_none());
            let (Some(loaded), Some(block)) = (loaded, self.block_mut(extent.block)) else { continue };
            (block.is_cold, block.summary) = (false, loaded.summary.clone());
            self.has_large_messages |= loaded.summary.has_large_messages();
            self.insert_frames(extent.block.place(), loaded.index.frames());
        }
    }

    /// Enters all frames of a block into the index.
    pub(super) fn insert_frames(&mut self, place: u32, frames: &[FrameEntry]) {
        // Rotation inserts in the middle without a second copy of the index.
        let later = self.frames.len() - self.frames.partition_point(|frame| frame.block < place);
        self.frames.rotate_right(later);
        self.frames.extend(frames.iter().map(|entry| IndexedFrame::new(place, entry)));
        self.frames.rotate_left(later);
    }

    /// Whether [`warm`](Self::warm) may have more to do.
    #[doc(hidden)]
    #[must_use]
    pub fn has_cold_blocks(&self) -> bool {
        self.has_cold_blocks
    }

    /// The cold block whose range has this sequence.
    pub(super) fn cold_block(&self, seq: StreamSeq) -> Option<&Block> {
        let listed = self.has_cold_blocks.then(|| self.closed.find(seq))??;
        self.block(listed.extent.block).filter(|block| block.is_cold)
    }

    /// Tells the history which blocks there are. Call whenever a checkpoint has changed them.
    pub(super) fn list_closed(&self) {
        let closed = self.blocks.iter().filter(|block| block.may_have_index);
        let listed =
            |block: &Block| block.messages.map(|(first, last)| Listed { extent: block.extent(), seqs: first..=last });
        self.closed.list(closed.filter_map(listed).collect());
    }

    /// Loads the closed blocks of a checkpoint, which `newest` follows: from summaries as far as `rebuild` takes them.
    /// `is_whole` says whether a block's file exists and has its length.
    pub(super) fn adopt_all_closed(
        &mut self,
        (closed, newest): (&[BlockExtent], BlockExtent),
        is_whole: &dyn Fn(&BlockExtent) -> bool,
        rebuild: &mut dyn Rebuild,
    ) -> Result<(), FileError> {
        let summarizes = closed.len() >= CLOSED_MIN && rebuild.live().is_some();
        for extents in closed.chunk_by(|a, b| Span::of(a.block) == Span::of(b.block)) {
            let span = Span::of(extents[0].block);
            let is_complete = summarizes && span < Span::of(newest.block);
            let saved = (is_complete && extents.iter().all(is_whole)).then(|| self.load_summary(extents, rebuild));
            if let Some(saved) = saved.flatten() {
                self.note_summary(span, &saved);
                if rebuild.summary(&saved) {
                    self.add_cold(extents, &saved);
                    continue;
                }
            }
            let mut builder = is_complete.then(BlockSummaryBuilder::default);
            for extent in extents {
                let summary = self.adopt_by_index(*extent, summarizes, rebuild)?;
                builder = builder.zip(summary).and_then(|(builder, summary)| builder.with(&summary));
            }
            if let Some(summary) = builder.map(BlockSummaryBuilder::finish)
                && span.write_summary(&*self.disk, &self.blocks_dir, &summary).is_ok()
            {
                self.note_summary(span, &summary);
            }
        }
        Ok(())
    }

    /// The summary of exactly these blocks, if it is current.
    fn load_summary(&self, extents: &[BlockExtent], rebuild: &dyn Rebuild) -> Option<BlockSummary> {
        let summary = Span::of(extents[0].block).load_summary(&*self.disk, &self.blocks_dir, self.stream)?;
        let blocks = summary.blocks().iter().map(|block| (block.block, block.valid_bytes));
        let is_theirs = blocks.eq(extents.iter().map(|extent| (extent.block.get(), extent.valid_bytes)));
        (is_theirs && summary.is_current(rebuild.live()?)).then_some(summary)
    }

    fn note_summary(&mut self, span: Span, summary: &BlockSummary) {
        self.spans.set_done(span, summary.messages());
        self.closed.summarized(span, summary);
    }

    /// Loads one block. Returns its summary if it is cold.
    fn adopt_by_index(
        &mut self,
        extent: BlockExtent,
        summarizes: bool,
        rebuild: &mut dyn Rebuild,
    ) -> Result<Option<BlockSummary>, FileError> {
        let index = index::load(&*self.disk, &self.blocks_dir, self.stream, extent);
        if let Some(index) = index.as_ref().filter(|_| summarizes)
            && let Some(summary) = rebuild.live().and_then(|live| BlockSummary::of(index, live))
            && rebuild.summary(&summary)
        {
            self.add_cold(&[extent], &summary);
            if let Some(block) = self.blocks.back().filter(|block| summary.messages() < block.summary.held()) {
                block.keep_samples(&Summary::of(index, self.options.block_bytes_max));
            }
            return Ok(Some(summary));
        }
        self.adopt_closed(extent, index, rebuild).map(|()| None)
    }

    fn add_cold(&mut self, extents: &[BlockExtent], summary: &BlockSummary) {
        for (extent, summarized) in extents.iter().zip(summary.blocks()) {
            let totals = Summary::of_totals(summarized.held, summarized.frame_bytes);
            self.blocks.push_back(Block {
                messages: summarized.seqs.as_ref().map(|seqs| (*seqs.start(), *seqs.end())),
                indexed: true,
                may_have_index: true,
                is_cold: summarized.held > 0,
                ..Block::new(extent.block, extent.valid_bytes, extent.valid_bytes, totals)
            });
            self.next_block = extent.block.next();
        }
        self.has_cold_blocks = true;
    }
}
