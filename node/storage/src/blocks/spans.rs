//! Spans of blocks and their summary files, which let a node start without reading the index of every block (ADR 66).
//!
//! A *span* is the blocks at sixteen consecutive places, and has at most one summary. The summary is derived data
//! (I-11) and is not synced: if it is missing, invalid or no longer current, the indexes are read instead. It is
//! removed with any of its blocks, because it holds their subjects.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_core::ids::StreamId;
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{BlockSummary, BlockSummaryBuilder, Live};

use super::closed::ClosedBlocks;
use super::{Block, StreamStore, index};
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{Disk, read_file};

const SPAN_PLACES: u32 = 16;
/// A span from which messages are being removed is summarized again once that has paused for this long.
const SETTLED_TICKS: u64 = 60;

/// The blocks that share a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span(u32);

impl Span {
    pub(super) fn of(block: BlockNumber) -> Self {
        Self(block.place().saturating_sub(1) / SPAN_PLACES)
    }

    pub(super) fn first_block(self) -> BlockNumber {
        BlockNumber::new(u64::from(self.0) * u64::from(SPAN_PLACES) + 1)
    }

    /// Reads the name of a summary file.
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        let block = BlockNumber::of_stem(name.strip_suffix(".sum")?)?;
        Some(Self::of(block)).filter(|span| span.first_block() == block)
    }

    fn path(self, blocks_dir: &Path) -> PathBuf {
        blocks_dir.join(format!("{}.sum", self.first_block().stem()))
    }

    pub(super) fn load_summary(self, disk: &dyn Disk, blocks_dir: &Path, stream: StreamId) -> Option<BlockSummary> {
        let summary = BlockSummary::decode(&read_file(disk, &self.path(blocks_dir)).ok()?).ok()?;
        (summary.stream() == stream).then_some(summary)
    }

    pub(super) fn write_summary(self, disk: &dyn Disk, blocks_dir: &Path, summary: &BlockSummary) -> io::Result<()> {
        self.remove_summary(disk, blocks_dir)?;
        disk.create(&self.path(blocks_dir))?.write_at(0, &summary.encode())
    }

    /// A missing file is not an error.
    pub(super) fn remove_summary(self, disk: &dyn Disk, blocks_dir: &Path) -> io::Result<()> {
        index::remove(disk, &self.path(blocks_dir))
    }
}

/// What the last checkpoint found in each span that has no open block.
#[derive(Default)]
pub(super) struct SpanTracker(BTreeMap<Span, Seen>);

struct Seen {
    /// The number of live messages in the span.
    live: u64,
    /// The tick of the first checkpoint that counted this many.
    since: u64,
    /// No summary is due until `live` changes: the file is current, or a job was asked to write it. A job that fails
    /// to do so is not repeated.
    is_done: bool,
}

impl SpanTracker {
    pub(super) fn set_done(&mut self, span: Span, live: u64) {
        self.0.insert(span, Seen { live, since: 0, is_done: true });
    }

    pub(super) fn is_done(&self, span: Span) -> bool {
        self.0.get(&span).is_some_and(|seen| seen.is_done)
    }

    pub(super) fn forget(&mut self, span: Span) {
        self.0.remove(&span);
    }
}

/// A summary that a checkpoint job writes.
pub(crate) struct Summarize {
    span: Span,
    extents: Vec<BlockExtent>,
    /// The span's live messages in the state of the checkpoint.
    live: SeqSet,
    closed: Arc<ClosedBlocks>,
}

impl Summarize {
    /// Writes nothing if a block has no index or cannot be summarized. Call once the checkpoint is published, so that
    /// no restart brings back a message that the summary leaves out.
    pub(super) fn run(&self, disk: &dyn Disk, blocks_dir: &Path, stream: StreamId) {
        let joined = self.extents.iter().try_fold(BlockSummaryBuilder::default(), |builder, extent| {
            // The index is freed before the builder grows.
            let summary = BlockSummary::of(&index::load(disk, blocks_dir, stream, *extent)?, &self.live)?;
            builder.with(&summary)
        });
        if let Some(summary) = joined.map(BlockSummaryBuilder::finish)
            && self.span.write_summary(disk, blocks_dir, &summary).is_ok()
        {
            self.closed.summarized(self.span, &summary);
        }
    }
}

impl StreamStore {
    /// The summary that this checkpoint writes, if one is due. The blocks must have been measured.
    pub(super) fn next_summary(&mut self, live: &dyn Live, rewritten: &[BlockNumber]) -> Option<Summarize> {
        let newest = Span::of(self.blocks.back().filter(|_| self.has_cold_blocks)?.number);
        let (now, mut due) = (self.reader.resources.now(), None);
        for blocks in self.blocks.make_contiguous().chunk_by(|a, b| Span::of(a.number) == Span::of(b.number)) {
            let span = Span::of(blocks[0].number);
            let stays = |block: &Block| block.may_have_index && !block.dead && !rewritten.contains(&block.number);
            if span == newest || !blocks.iter().all(stays) {
                continue;
            }
            // A summary leaves out the messages that are only retained.
            let retained = |block: &Block| block.messages.map_or(0, |(first, last)| live.retained(first..=last).len());
            let count: u64 = blocks.iter().map(|block| block.usage.messages - retained(block) as u64).sum();
            let unseen = || Seen { live: count, since: now, is_done: false };
            let seen = self.spans.0.entry(span).or_insert_with(unseen);
            if seen.live != count {
                *seen = unseen();
            }
            let is_whole = || count == blocks.iter().map(|block| block.summary.held()).sum::<u64>();
            if due.is_none() && !seen.is_done && (now >= seen.since + SETTLED_TICKS || is_whole()) {
                seen.is_done = true;
                due = Some((span, blocks));
            }
        }
        let (span, blocks) = due?;
        let ranges = || blocks.iter().filter_map(|block| block.messages);
        let live = live.live_seqs(ranges().next()?.0..=ranges().next_back()?.1);
        let extents = blocks.iter().map(Block::extent).collect();
        Some(Summarize { span, extents, live, closed: Arc::clone(&self.closed) })
    }
}
