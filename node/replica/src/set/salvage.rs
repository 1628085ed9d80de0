//! Corruption in a stream's only full copy: an R1 stream, or the only voter of a group (ADR 79).
//!
//! No peer can repair such a replica, and no learner can copy its corrupt block. So the voter gives up the learners
//! that lack a copy, and becomes an R1 stream again, which serves around the corruption. That stream reads all of its
//! blocks to report what is lost. If it has to move, or once the loss is accepted, it reopens without the unreadable
//! messages, and *salvages* the corrupt blocks: it replaces them with files that have the rest.
//! A move then starts over.
//!
//! A page that the device fails to read may be readable later. It is given up only after two searches have failed to
//! read it, and an administrator has accepted what is lost with it. The same holds for a page that keeps the stream
//! from opening, which is the case in a block without an index.

use std::collections::BTreeSet;
use std::time::Duration;

use headwater_core::catalog::{self, CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::ids::RaftNodeId;
use headwater_raft::force_recovery::last_members;
use headwater_storage::FileError;
use headwater_storage::blocks::{CorruptBlock, scrub_block};
use headwater_storage::checkpoint::{BlockExtent, Checkpoint};
use tokio::time::Instant;

use super::resize;
use crate::{Replica, Replicas};

/// The least time between two searches, because a disk may keep failing.
const SEARCH_PAUSE: Duration = Duration::from_secs(60);

/// How far the work on a corrupt R1 stream has come. It outlives a reopening of the replica.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    stage: Stage,
    searched_at: Option<Instant>,
    /// What the last search found, if the device failed to read some of it.
    doubtful: Vec<CorruptBlock>,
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
enum Stage {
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
struct Facts {
    /// Its node is leaving, or no longer matches its tags.
    must_move: bool,
    /// It reports lost messages, and no administrator has accepted that.
    reports_loss: bool,
    has_corrupt_block: bool,
    is_salvaging: bool,
}

#[derive(Debug, PartialEq)]
enum Step {
    Copy,
    Wait,
    Reopen,
}

impl Salvage {
    /// The next step towards the new placement. Salvaging cannot be undone, and until a loss is accepted an
    /// administrator may still restore the block's file. So only a replica that must move does not wait for that, and
    /// only if the loss is certain.
    fn step(&mut self, facts: Facts) -> Step {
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
    fn suspect(&mut self) {
        if matches!(self.stage, Stage::Idle | Stage::Found(_)) {
            self.stage = Stage::Suspected;
        }
    }

    /// True for the one caller that must search the blocks.
    fn begin_search(&mut self, now: Instant) -> bool {
        let may_recover = matches!(self.stage, Stage::Found(_)) && !self.doubtful.is_empty();
        let is_due = (self.stage == Stage::Suspected || may_recover)
            && self.searched_at.is_none_or(|at| now - at >= SEARCH_PAUSE);
        if is_due {
            self.stage = Stage::Searching;
        }
        is_due
    }

    /// `corrupt` is `None` if not all blocks could be read.
    fn end_search(&mut self, corrupt: Option<Vec<CorruptBlock>>, now: Instant) {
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
    pub(super) fn note_open(&mut self, failing: Option<CorruptBlock>, now: Instant) {
        if self.failed_open.as_ref().map(|known| &known.block) != failing.as_ref() {
            self.failed_open = failing.map(|block| FailedOpen { block, since: now, is_accepted: false });
        }
    }

    /// Accepts the loss of the pages that keep the stream from opening. False if there are none.
    pub(super) fn accept_failed_open(&mut self) -> bool {
        let Some(failed) = &mut self.failed_open else { return false };
        failed.is_accepted = true;
        true
    }

    /// The block whose unreadable pages the next open gives up.
    pub(super) fn given_up(&self, now: Instant) -> Option<CorruptBlock> {
        let failed = self.failed_open.as_ref()?;
        (failed.is_accepted && now - failed.since >= SEARCH_PAUSE).then(|| failed.block.clone())
    }

    pub(super) fn is_due(&self) -> bool {
        matches!(self.stage, Stage::Due(_))
    }

    /// The blocks that a replica which is about to open must salvage.
    pub(super) fn take_due(&mut self) -> Vec<CorruptBlock> {
        let Stage::Due(blocks) = &mut self.stage else { return Vec::new() };
        let blocks = std::mem::take(blocks);
        (self.stage, self.doubtful) = (Stage::Idle, Vec::new());
        blocks
    }
}

/// Whether a peer could copy this R1 stream now. Otherwise takes a step towards that.
pub(super) fn prepare_copy(replica: &Replica, entry: &StreamEntry) -> bool {
    let env = &replica.0.env;
    let must_move = env.read_catalog(|catalog| entry.replicas.iter().any(|own| catalog.must_move(entry, own)));
    take_step(replica, must_move) == Step::Copy
}

/// Whether the device can read the newest block of an R1 stream, which has no index. If not, the stream could not
/// reopen for a new placement, so it keeps serving and reports the error.
pub(super) async fn can_reopen(replica: &Replica) -> bool {
    if replica.0.env.is_in_memory() {
        return true;
    }
    let (stream, dir) = (replica.spec().stream, replica.dir().to_owned());
    let read = replica.0.env.blocking(move |env| {
        let newest = *Checkpoint::load_without_image(&*env.disk, &dir).ok()??.blocks.last()?;
        scrub_block(&*env.disk, &dir, stream, newest, &mut |_| true).err()
    });
    let Some(error) = read.await.filter(FileError::is_failed_read) else { return true };
    replica.report_corruption(&error);
    false
}

/// Takes a step towards salvaging an R1 stream whose loss is accepted, or that has lost nothing. Until then it is not
/// healthy, and while it has unreadable messages no backup of it succeeds.
pub(super) fn step_if_wanted(replica: &Replica) {
    if replica.0.read(|machine| machine.health().wants_salvage(machine.state())) {
        take_step(replica, false);
    }
}

fn take_step(replica: &Replica, must_move: bool) -> Step {
    // A search reports its losses before it takes this lock, so the facts are no older than the stage.
    let mut salvage = replica.0.recovery.salvage.lock();
    let step = salvage.step(replica.0.read(|machine| {
        let (health, state) = (machine.health(), machine.state());
        Facts {
            must_move,
            reports_loss: health.corruption_loss(state).is_some(),
            has_corrupt_block: health.integrity.corruption().is_some() || health.wants_salvage(state),
            is_salvaging: machine.is_salvaging(),
        }
    }));
    drop(salvage);
    if step == Step::Reopen {
        tracing::warn!(stream = replica.spec().name, "the R1 stream drops its unreadable messages");
        resize::retire(replica, "its corrupt blocks are replaced".to_owned());
    }
    step
}

async fn examine(replica: &Replica, extent: BlockExtent) -> Option<CorruptBlock> {
    let (stream, dir) = (replica.spec().stream, replica.dir().to_owned());
    let examined = replica.0.env.blocking(move |env| CorruptBlock::examine(&*env.disk, &dir, stream, extent)).await;
    examined.inspect_err(|error| tracing::warn!(stream = replica.spec().name, %error, "a block cannot be read")).ok()
}

/// Whether the replica is corrupt, and its group has no other voter.
pub(super) fn is_corrupt_sole_voter(replica: &Replica) -> bool {
    let is_sole_voter = |voters: BTreeSet<RaftNodeId>| voters == BTreeSet::from([replica.spec().raft_id]);
    replica.corruption().is_some() && replica.raft_state().is_some_and(|state| is_sole_voter(state.members.voters()))
}

impl Replicas {
    /// Reads all blocks of an R1 stream in the background, if that is due. This reports what is lost.
    pub(super) fn search_if_suspected(&self, replica: &Replica) {
        if replica.0.read(|machine| machine.health().has_unreported_error()) {
            replica.0.recovery.salvage.lock().suspect();
        }
        if !replica.0.recovery.salvage.lock().begin_search(Instant::now()) {
            return;
        }
        let (set, searched) = (self.clone(), replica.clone());
        replica.0.spawn(async move {
            let corrupt = set.search(&searched).await;
            if corrupt.as_ref().is_some_and(Vec::is_empty) {
                searched.0.turn(|machine, _| machine.report_intact());
            }
            searched.0.recovery.salvage.lock().end_search(corrupt, Instant::now());
        });
    }

    /// Finds the corrupt blocks, and reports their lost messages. `None` if not all blocks could be examined.
    async fn search(&self, replica: &Replica) -> Option<Vec<CorruptBlock>> {
        // While a device keeps failing in the same way, the other blocks are not read again.
        let doubtful = replica.0.recovery.salvage.lock().doubtful.clone();
        let has_new_error = replica.0.read(|machine| machine.health().has_unreported_error());
        let mut is_unchanged = !doubtful.is_empty() && !has_new_error;
        for known in &doubtful {
            is_unchanged = is_unchanged && examine(replica, known.extent).await.as_ref() == Some(known);
        }
        if is_unchanged {
            return Some(doubtful);
        }
        let mut corrupt = Vec::new();
        for (extent, error) in self.find_corrupt_blocks(replica, usize::MAX).await? {
            let found = examine(replica, extent).await?;
            if error.is_failed_read() && found.unreadable.is_empty() {
                // The error has passed, but the rest of the block has not been verified.
                return None;
            }
            replica.0.turn(|machine, _| machine.report_block(&found, &error, replica.0.now()));
            corrupt.push(found);
        }
        replica.0.turn(|machine, _| machine.forget_unreported_error());
        Some(corrupt)
    }

    /// Makes a [corrupt sole voter](is_corrupt_sole_voter) give up the learners that lack a copy. One that has a copy
    /// is promoted, and takes over. True if the placement is about to change.
    pub(super) async fn give_up_empty_learners(&self, leader: &Replica) -> bool {
        let (spec, Some(state)) = (leader.spec(), leader.raft_state()) else { return false };
        let Some(entry) = self.env.entry(spec.stream).filter(|entry| entry.group == spec.group) else { return false };
        leader.0.recovery.salvage.lock().stage = Stage::Suspected;
        // A learner whose node is down and will not keep it is never promoted. One that only restarts may be.
        let is_gone = |member: &catalog::Replica| {
            !self.env.is_up(entry.node_of(member))
                && self.env.read_catalog(|catalog| {
                    catalog.must_move(&entry, member) || catalog.node(&member.node).is_none_or(|node| node.is_lost())
                })
        };
        let has_copy = |member: &&catalog::Replica| {
            member.raft_id == spec.raft_id || (state.in_term.contains(&member.raft_id) && !is_gone(member))
        };
        let replicas: Vec<_> = entry.replicas.iter().filter(has_copy).cloned().collect();
        if replicas == entry.replicas {
            return false;
        }
        tracing::warn!(stream = spec.name, corruption = leader.corruption(), "a corrupt R1 stream cannot be copied");
        let command = CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas };
        matches!(self.env.catalog.propose(command).await, Ok(CatalogResponse::Done))
    }

    /// Whether the log of the member `own`, which is not running, makes it its group's only voter. No other member can
    /// then have changed that.
    pub(super) async fn is_sole_voter(&self, entry: &StreamEntry, own: RaftNodeId) -> bool {
        let has_other_voter = entry.members().any(|other| other.raft_id != own && entry.votes(other.raft_id));
        // A log that is in doubt may have lost a promotion.
        if !entry.is_replicated() || has_other_voter || self.env.wal.doubt(entry.group).is_some() {
            return false;
        }
        let (id, group) = (entry.id, entry.group);
        let members = self.env.blocking(move |env| {
            let checkpoint = Checkpoint::load_without_image(&*env.disk, &env.dir_of(id)).ok()??.state;
            let logged = last_members(&env.wal, group, checkpoint.applied.index);
            logged.or_else(|| serde_json::from_slice(&checkpoint.membership).ok()).filter(|_| checkpoint.group == group)
        });
        members.await.is_some_and(|members| members.voters() == BTreeSet::from([own]))
    }

    /// Makes a [sole voter](Self::is_sole_voter) that corruption has stopped the last member of its group. Such a
    /// member opens corrupt files as an R1 stream does. False if it must be repeated.
    pub(super) async fn give_up_all_learners(&self, entry: &StreamEntry, own: RaftNodeId) -> bool {
        tracing::warn!(stream = entry.key.name, "the only voter is corrupt, so it continues without its learners");
        let (id, catalog) = (entry.id, &self.env.catalog);
        let replicas = entry.members().filter(|member| member.raft_id == own).cloned().collect();
        let raft_ids = entry.members().map(|member| member.raft_id).filter(|member| *member != own).collect();
        let shrink = CatalogCommand::ResizeStream { id, from: entry.group, replicas };
        for command in [shrink, CatalogCommand::MembersLeft { id, raft_ids }] {
            if !matches!(catalog.propose(command).await, Ok(CatalogResponse::Done)) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use headwater_storage::checkpoint::BlockNumber;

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
