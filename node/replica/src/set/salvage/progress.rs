//! Decides when a corrupt R1 stream is searched, salvaged or copied.

use std::time::Duration;

use headwater_storage::blocks::CorruptBlock;
use tokio::time::Instant;

/// The least time between two searches, because a disk may keep failing.
const SEARCH_PAUSE: Duration = Duration::from_secs(60);

/// How far the work on a corrupt R1 stream has come. It outlives a reopening of the replica.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    pub(super) stage: Stage,
    searched_at: Option<Instant>,
    /// What the last search found, if the device failed to read some of it.
    pub(super) doubtful: Vec<CorruptBlock>,
    failed_open: Option<FailedOpen>,
}

/// The block whose read errors keep the stream from opening.
#[derive(Debug)]
struct FailedOpen {
    block: CorruptBlock,
    /// Every open since has found the same.
    since: Instant,
    is_accepted: bool,
}

#[derive(Debug, Default, PartialEq)]
pub(super) enum Stage {
    #[default]
    Idle,
    /// Corruption was found, but not all blocks have been read since.
    Suspected,
    Searching,
    Found(Vec<CorruptBlock>),
    /// The replica stops, and the next one salvages these blocks.
    Due(Vec<CorruptBlock>),
}

/// What is known about an R1 stream that has a new placement to go to, or wants a salvage anyway.
#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    /// Its node is leaving, or no longer matches its tags.
    pub(super) must_move: bool,
    /// It reports lost messages, and no administrator has accepted that.
    pub(super) reports_loss: bool,
    pub(super) has_corrupt_block: bool,
    pub(super) is_salvaging: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Copy,
    Wait,
    Reopen,
}

impl Salvage {
    /// The next step towards the new placement. Salvaging cannot be undone, and until a loss is accepted an
    /// administrator may still restore the block's file. So only a replica that must move does not wait for that, and
    /// only if the loss is certain.
    pub(super) fn step(&mut self, facts: Facts) -> Step {
        let needs_acceptance = !facts.must_move || !self.doubtful.is_empty();
        if facts.is_salvaging || (facts.reports_loss && needs_acceptance) {
            return Step::Wait;
        }
        match &mut self.stage {
            Stage::Idle if !facts.has_corrupt_block => return Step::Copy,
            Stage::Idle => self.stage = Stage::Suspected,
            Stage::Found(blocks) => {
                self.stage = Stage::Due(std::mem::take(blocks));
                return Step::Reopen;
            }
            Stage::Suspected | Stage::Searching | Stage::Due(_) => {}
        }
        Step::Wait
    }

    /// A read has failed that no search has explained, whether or not an earlier loss is accepted.
    pub(super) fn suspect(&mut self) {
        if matches!(self.stage, Stage::Idle | Stage::Found(_)) {
            self.stage = Stage::Suspected;
        }
    }

    /// True for the one caller that must search the blocks.
    pub(super) fn begin_search(&mut self, now: Instant) -> bool {
        let may_recover = matches!(self.stage, Stage::Found(_)) && !self.doubtful.is_empty();
        let is_due = (self.stage == Stage::Suspected || may_recover)
            && self.searched_at.is_none_or(|at| now - at >= SEARCH_PAUSE);
        if is_due {
            self.stage = Stage::Searching;
        }
        is_due
    }

    /// `corrupt` is `None` if not all blocks could be read.
    pub(super) fn end_search(&mut self, corrupt: Option<Vec<CorruptBlock>>, now: Instant) {
        self.searched_at = Some(now);
        self.stage = Stage::Suspected;
        let Some(blocks) = corrupt else { return };
        if blocks.iter().all(|block| block.unreadable.is_empty()) {
            self.doubtful.clear();
        } else if blocks != self.doubtful {
            self.doubtful = blocks;
            return;
        }
        self.stage = if blocks.is_empty() { Stage::Idle } else { Stage::Found(blocks) };
    }

    /// Records the block that has just failed an open, or that none has.
    pub(in crate::set) fn note_open(&mut self, failing: Option<CorruptBlock>, now: Instant) {
        if self.failed_open.as_ref().map(|known| &known.block) != failing.as_ref() {
            self.failed_open = failing.map(|block| FailedOpen { block, since: now, is_accepted: false });
        }
    }

    /// Accepts the loss of the pages that keep the stream from opening. False if there are none.
    pub(in crate::set) fn accept_failed_open(&mut self) -> bool {
        let Some(failed) = &mut self.failed_open else { return false };
        failed.is_accepted = true;
        true
    }

    /// The block whose unreadable pages the next open gives up.
    pub(in crate::set) fn given_up(&self, now: Instant) -> Option<CorruptBlock> {
        let failed = self.failed_open.as_ref()?;
        (failed.is_accepted && now - failed.since >= SEARCH_PAUSE).then(|| failed.block.clone())
    }

    pub(in crate::set) fn is_due(&self) -> bool {
        matches!(self.stage, Stage::Due(_))
    }

    /// The blocks that a replica which is about to open must salvage.
    pub(in crate::set) fn take_due(&mut self) -> Vec<CorruptBlock> {
        let Stage::Due(blocks) = &mut self.stage else { return Vec::new() };
        let blocks = std::mem::take(blocks);
        (self.stage, self.doubtful) = (Stage::Idle, Vec::new());
        blocks
    }
}

#[cfg(test)]
mod tests {
    use headwater_storage::checkpoint::{BlockExtent, BlockNumber};

    use super::*;

    fn found(unreadable: &[u64]) -> Vec<CorruptBlock> {
        let extent = BlockExtent { block: BlockNumber::FIRST, valid_bytes: 1 << 20 };
        vec![CorruptBlock { extent, intact: Vec::new(), unreadable: unreadable.to_vec() }]
    }

    #[test]
    fn an_unreadable_page_is_given_up_only_after_two_searches_and_an_acceptance() {
        let accepted = Facts { must_move: true, has_corrupt_block: true, ..Facts::default() };
        let (mut salvage, mut now) = (Salvage::default(), Instant::now());
        assert_eq!(salvage.step(accepted), Step::Wait);
        let reported = Facts { reports_loss: true, ..accepted };
        for (page, facts) in [(4096, accepted), (8192, accepted), (8192, reported), (8192, reported)] {
            assert!(salvage.begin_search(now));
            salvage.end_search(Some(found(&[page])), now);
            assert_eq!(salvage.step(facts), Step::Wait);
            now += SEARCH_PAUSE;
        }
        assert_eq!(salvage.step(accepted), Step::Reopen);
        assert_eq!(salvage.take_due(), found(&[8192]));
    }

    #[test]
    fn a_reported_loss_is_salvaged_only_if_the_replica_must_move() {
        let (blocks, now) = (found(&[]), Instant::now());
        for (must_move, reports_loss) in [(false, true), (true, true), (false, false)] {
            let facts = Facts { must_move, reports_loss, has_corrupt_block: true, is_salvaging: false };
            let mut salvage = Salvage::default();
            assert_eq!(salvage.step(facts), Step::Wait);
            let salvages = must_move || !reports_loss;
            assert_eq!([salvage.begin_search(now), salvage.begin_search(now)], [salvages, false]);
            salvage.end_search(Some(blocks.clone()), now);
            assert_eq!(salvage.step(facts), if salvages { Step::Reopen } else { Step::Wait });
            assert_eq!(salvage.step(facts), Step::Wait);
            assert_eq!(salvage.take_due().is_empty(), !salvages);
        }
    }

    #[test]
    fn a_stream_is_copied_only_when_no_search_or_salvage_is_left() {
        let (moves, now) = (Facts { must_move: true, reports_loss: true, ..Facts::default() }, Instant::now());
        let mut salvage = Salvage { stage: Stage::Suspected, ..Salvage::default() };
        assert!(salvage.step(moves) == Step::Wait && salvage.begin_search(now));
        salvage.end_search(None, now);
        assert!(salvage.step(moves) == Step::Wait && !salvage.begin_search(now));
        assert!(salvage.begin_search(now + SEARCH_PAUSE));
        salvage.end_search(Some(Vec::new()), now);
        assert_eq!(salvage.step(Facts { is_salvaging: true, ..moves }), Step::Wait);
        assert_eq!(salvage.step(moves), Step::Copy);
    }
}
