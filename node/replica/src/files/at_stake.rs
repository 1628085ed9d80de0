//! Finds the messages that a stream would lose with the pages that keep it from opening.

use std::path::Path;

use headwater_core::ids::StreamSeq;
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{Kept, Live as _, StreamState};
use headwater_protocol::count::counted;
use headwater_storage::blocks::CorruptBlock;
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk;

/// Messages that may be in unreadable pages, and that the stream or its dead letters still need.
#[derive(Debug, derive_more::Display)]
pub(crate) enum AtStake {
    #[display("no messages")]
    Nothing,
    #[display("up to {} (sequences {first} to {last})", counted(count, "message"))]
    Messages { count: u64, first: StreamSeq, last: StreamSeq },
}

impl AtStake {
    /// `None` if the checkpoint in `dir` does not load. Blocking.
    pub(crate) fn in_block(disk: &dyn Disk, dir: &Path, block: &CorruptBlock) -> Option<Self> {
        let checkpoint = Checkpoint::load(disk, dir).ok()??;
        let state = StreamState::from_shared_image(&checkpoint.state.image).ok()?;
        let gaps = block.gaps(disk, dir, &checkpoint).into_iter();
        let kept = Vec::from_iter(
            gaps.map(|gap| Kept(&state).live_seqs(StreamSeq::new(gap.start)..=StreamSeq::new(gap.end - 1))),
        );
        Some(match kept.iter().find_map(SeqSet::first).zip(kept.iter().rev().find_map(SeqSet::last)) {
            Some((first, last)) => Self::Messages { count: kept.iter().map(SeqSet::len).sum(), first, last },
            None => Self::Nothing,
        })
    }
}
