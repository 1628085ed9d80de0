//! Keeps a stream from removing intact replicas while one that stays is corrupt.
//!
//! Corruption in an old block shows only when the block is read. So before a group shrinks, every replica that stays
//! reads all of its blocks. Below format level 5 only the leader does, which by then is one of them, and the others are
//! only asked whether they know of corruption. The new replica of an R1 stream that moves need not read its blocks
//! again.

use std::time::Duration;

use futures::future::join_all;
use headwater_core::catalog::{self, CatalogCommand, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Generation, RaftNodeId};
use headwater_core::rejoin::Standing;
use headwater_raft::GroupState;
use headwater_storage::FileError;
use headwater_storage::blocks::scrub_block;
use headwater_storage::checkpoint::{BlockExtent, Checkpoint};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::driver::Driver;
use crate::inquiry::Inquiry;
use crate::machine::Machine;
use crate::ports::Env;
use crate::{Replica, Replicas};

/// Replicas of a node that are verified at a time.
pub(super) const VERIFYING_MAX: usize = 2;
const PERSIST_POLL: Duration = Duration::from_millis(20);
/// How long a verification counts while something else holds up the change.
const VALID_FOR: Duration = Duration::from_secs(60);

/// How far a replica's blocks have been verified for the change that is under way.
#[derive(Clone, Copy, Default)]
pub(crate) enum Verification {
    #[default]
    Due,
    Running,
    Passed(Instant),
    /// The replica opened empty as the target of an R1 stream's move, so each block was read when it arrived or is
    /// freshly written. A later configuration may keep the group for long, and ends this.
    Copied(Generation),
}

impl Verification {
    /// The member `own` has opened without files.
    pub(super) fn begin_empty(&mut self, entry: &StreamEntry, own: RaftNodeId) {
        let joins_r1 = entry.regrouped.is_some_and(|regrouped| regrouped.had_no_log && regrouped.founder != own);
        if joins_r1 && entry.wanted_replicas() == 1 {
            *self = Self::Copied(entry.generation);
        }
    }

    pub(crate) fn is_valid(self) -> bool {
        matches!(self, Self::Passed(at) if at.elapsed() < VALID_FOR)
    }

    /// Keeps a verification valid while the change waits for that of another replica, which may take far longer.
    pub(super) fn extend(&mut self) {
        if self.is_valid() {
            *self = Self::Passed(Instant::now());
        }
    }

    /// The next change needs a verification of its own.
    pub(super) fn expire(&mut self) {
        if matches!(self, Self::Passed(_)) {
            *self = Self::Due;
        }
    }
}

/// A follower's answer to the request to verify its blocks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Finding {
    /// It has not finished, has stopped or does not answer.
    Unknown = 0,
    Intact = 1,
    Corrupt = 2,
}

impl Finding {
    fn of(answer: Option<&[u8]>) -> Self {
        [Self::Intact, Self::Corrupt].into_iter().find(|it| answer == Some(&[*it as u8][..])).unwrap_or(Self::Unknown)
    }
}

#[derive(Debug, PartialEq)]
enum Step {
    Shrink,
    Wait,
    Revert,
}

/// What follows from the `findings` of the followers that stay. A shrink that removes only the former ids of replicas
/// that have rejoined gives up no copy, and must end before a corrupt replica can be repaired.
fn step(findings: &[Finding], gives_up_copy: bool) -> Step {
    if gives_up_copy && findings.contains(&Finding::Corrupt) {
        Step::Revert
    } else if findings.contains(&Finding::Unknown) {
        Step::Wait
    } else {
        Step::Shrink
    }
}

impl Replicas {
    /// Whether the group may shrink, because the replicas that stay have verified their blocks. Otherwise has them
    /// start. `state` is that of the `leader`, this node's replica.
    pub(super) async fn poll_all_verified(&self, leader: &Replica, state: &GroupState) -> bool {
        let (env, is_verified) = (&self.env, self.poll_verified(leader, |driver| &driver.verification));
        // A joint membership must be able to end while a follower is down, and they were verified before it began.
        if state.members.is_joint() || env.catalog.format_level() < FormatLevel::VERIFIED_FOLLOWERS {
            return is_verified;
        }
        let Some(entry) = env.entry(leader.spec().stream) else { return false };
        let followers = entry.replicas.iter().filter(|replica| replica.raft_id != leader.spec().raft_id);
        let findings = join_all(followers.map(|follower| ask_to_verify(env, &entry, follower))).await;
        let back = leaving_voters(&entry, state);
        match step(&findings, !back.is_empty()) {
            // A read may have met corruption while the followers were asked.
            Step::Shrink => return is_verified && (back.is_empty() || leader.corruption().is_none()),
            Step::Wait => leader.0.verification.lock().extend(),
            Step::Revert => revert(env, entry, back).await,
        }
        false
    }

    /// What a follower's verification has found. Starts it if need be.
    pub(super) fn poll_follower(&self, follower: &Replica) -> Finding {
        follower.0.verification.lock().extend();
        if follower.corruption().is_some() {
            Finding::Corrupt
        } else if self.poll_verified(follower, |driver| &driver.verification) {
            Finding::Intact
        } else {
            Finding::Unknown
        }
    }

    /// Whether all of the replica's blocks were found intact within [`VALID_FOR`]. Otherwise starts to verify them in
    /// the background. `record` selects where the replica keeps track of that.
    pub(super) fn poll_verified(&self, replica: &Replica, record: fn(&Driver) -> &Mutex<Verification>) -> bool {
        let generation = self.env.entry(replica.spec().stream).map(|entry| entry.generation);
        let mut verification = record(&replica.0).lock();
        if matches!(*verification, Verification::Copied(at) if Some(at) == generation) {
            return true;
        }
        if verification.is_valid() || matches!(*verification, Verification::Running) {
            return verification.is_valid();
        }
        *verification = Verification::Running;
        drop(verification);
        let (set, verified) = (self.clone(), replica.clone());
        replica.0.spawn(async move {
            let passed = set.find_corrupt_blocks(&verified, 1).await.is_some_and(|corrupt| corrupt.is_empty());
            *record(&verified.0).lock() = if passed { Verification::Passed(Instant::now()) } else { Verification::Due };
            verified.0.resume_ticks();
        });
        false
    }

    /// Reads the replica's blocks until `count_max` are found to be corrupt or unreadable, and reports those to it.
    /// `None` if the replica stops first, or after any other error.
    pub(super) async fn find_corrupt_blocks(
        &self,
        replica: &Replica,
        count_max: usize,
    ) -> Option<Vec<(BlockExtent, FileError)>> {
        // The blocks to verify come from a checkpoint, so wait for a current one. Later blocks are freshly written.
        let applied = replica.0.read(Machine::applied);
        while !replica.is_stopped() && !replica.0.turn_and_flush(|machine| machine.persist_through(applied)) {
            tokio::time::sleep(PERSIST_POLL).await;
        }
        let _permit = self.verifying.acquire().await;
        verify(replica, count_max).await.unwrap_or_else(|error| {
            tracing::warn!(stream = replica.spec().name, %error, "the stream keeps its replicas for now");
            replica.report_corruption(&error);
            None
        })
    }
}

async fn verify(replica: &Replica, count_max: usize) -> Result<Option<Vec<(BlockExtent, FileError)>>, FileError> {
    let (env, stream, dir) = (&replica.0.env, replica.spec().stream, replica.dir().to_owned());
    let checkpoint = env.blocking(move |env| Checkpoint::load_without_image(&*env.disk, &dir)).await?;
    let blocks = checkpoint.map(|checkpoint| checkpoint.blocks).unwrap_or_default();
    tracing::info!(stream = replica.spec().name, blocks = blocks.len(), "verifying the replica");
    let (has_ended, mut corrupt) = (|| replica.is_stopped() || env.stopping.is_cancelled(), Vec::new());
    for extent in blocks {
        if has_ended() || corrupt.len() == count_max {
            break;
        }
        let dir = replica.dir().to_owned();
        match env.blocking(move |env| scrub_block(&*env.disk, &dir, stream, extent, &mut |_| true)).await {
            Err(error) if error.is_failed_read() || matches!(error, FileError::Damaged { .. }) => {
                replica.report_corruption(&error);
                corrupt.push((extent, error));
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Ok((!has_ended()).then_some(corrupt))
}

async fn ask_to_verify(env: &Env, entry: &StreamEntry, follower: &catalog::Replica) -> Finding {
    let answer = env.inquire(entry.node_of(follower), entry.id, follower.raft_id, Inquiry::Verify).await;
    Finding::of(answer.as_deref())
}

/// For each replica that is `staying`, whether it is known to be corrupt. `None` if it does not answer, which includes
/// one that has just stopped to be repaired. `leader` is this node's replica.
pub(super) async fn corruption(
    leader: &Replica,
    entry: &StreamEntry,
    staying: &[catalog::Replica],
) -> Vec<Option<bool>> {
    let own = leader.spec().raft_id;
    let entry = StreamEntry { replicas: staying.to_vec(), leaving: Vec::new(), ..entry.clone() };
    let others = leader.0.env.ask_standings(&entry, own).await.into_values();
    let is_corrupt = |standing| matches!(standing, Standing::Damaged | Standing::Sound { repairing: true, .. });
    let own = staying.iter().any(|replica| replica.raft_id == own).then(|| Some(leader.corruption().is_some()));
    others.map(|standing| standing.map(is_corrupt)).chain(own).collect()
}

/// Puts the leaving voters back into the placement if a replica that stays is corrupt, because that replica cannot be
/// repaired while the membership changes. True if the group must not shrink.
pub(super) async fn revert_if_corrupt(env: &Env, leader: &Replica, state: &GroupState) -> bool {
    let Some(entry) = env.entry(leader.spec().stream) else { return true };
    let back = leaving_voters(&entry, state);
    if back.is_empty() || !corruption(leader, &entry, &entry.replicas).await.contains(&Some(true)) {
        return false;
    }
    revert(env, entry, back).await;
    true
}

async fn revert(env: &Env, entry: StreamEntry, back: Vec<catalog::Replica>) {
    tracing::warn!(stream = entry.key.name, "a replica that was to stay is corrupt, so the others stay too");
    let replicas = [entry.replicas, back].concat();
    let _retried =
        env.catalog.propose(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }).await;
}

fn leaving_voters(entry: &StreamEntry, state: &GroupState) -> Vec<catalog::Replica> {
    let voters = state.members.voters();
    entry.leaving.iter().filter(|replica| voters.contains(&replica.raft_id)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two followers stay. The first is intact, and the second gives `answer`.
    fn step_after(answer: Option<&[u8]>, gives_up_copy: bool) -> Step {
        step(&[Finding::Intact, Finding::of(answer)], gives_up_copy)
    }

    #[test]
    fn a_shrink_waits_for_a_follower_that_cannot_be_verified() {
        assert_eq!(step_after(Some(&[Finding::Intact as u8]), true), Step::Shrink);
        let answers: [Option<&[u8]>; 4] = [None, Some(&[Finding::Unknown as u8]), Some(&[]), Some(b"null")];
        for answer in answers {
            assert_eq!([true, false].map(|gives_up_copy| step_after(answer, gives_up_copy)), [Step::Wait, Step::Wait]);
        }
    }

    #[test]
    fn a_corrupt_follower_reverts_a_shrink_that_gives_up_a_copy() {
        assert_eq!(step_after(Some(&[Finding::Corrupt as u8]), true), Step::Revert);
        assert_eq!(step_after(Some(&[Finding::Corrupt as u8]), false), Step::Shrink);
    }
}
