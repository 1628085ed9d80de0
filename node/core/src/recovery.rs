//! Recovery of one replica after a restart.
//!
//! Raft assumes that a member never forgets an entry that it acknowledged. The sync modes `interval` and `noWait`
//! acknowledge before fsync, so a crash can break that assumption, and so can a wiped or corrupt disk. Such a replica
//! must not vote under its old Raft id, or it could help elect a leader that lacks committed entries (I-9). [`decide`]
//! turns what was found on disk into a [`RecoveryPlan`], and [`PhaseLatch`] then tracks the [`Phase`] that status
//! reports.
//!
//! - A *checkpoint* is the fsynced record of a store's state and block files at one log index, the *persisted* index.
//!   Replay starts after it.
//! - An *R1 stream* has one replica, and neither a Raft group nor a Raft log.
//! - The *hard state* is the node's file that holds its identity and how it last stopped. It holds no Raft votes.
//! - A *boot epoch* is a number that grows with each start of the node's process.
//!
//! # What a node uses of this
//!
//! A node calls [`decide`] only from `node/replica/src/set/open.rs`, after the replica's files have loaded, and acts on
//! two findings: acknowledged entries may be lost, or the Raft log starts after the checkpoint. In the first case it
//! does not rejoin at once. It *quarantines* the replica, which keeps its files but stays out of its group until
//! [`crate::rejoin`] has decided from the peers' reports.
//!
//! The other findings never reach [`decide`] there, or are ignored:
//!
//! - A torn or corrupt log is handled when the node opens its WAL (`node/storage/src/wal`).
//! - A corrupt checkpoint or block fails the load (`node/replica/src/files/load.rs`), and a replicated stream's replica
//!   is then quarantined as damaged. An R1 stream skips corrupt frames that its checkpoint covers, and reports them as
//!   a [loss](crate::loss).
//! - A log that ends before the checkpoint is found by `node/replica/src/files/log_check.rs`.
//! - A disk that was rolled back is rejected for the whole node, by [`crate::cluster::admission`].
//! - A wiped node has a new Raft id anyway, so its replicas need no quarantine.
//! - A replica that lives in memory is not opened again after a restart (`node/replica/src/set/in_memory.rs`). Other
//!   `memory` streams are stored in files, and recover as usual.

use serde::{Deserialize, Serialize};

use crate::durability::SyncMode;
use crate::ids::LogIndex;

mod doubts;

pub use doubts::{Doubts, Stop};

/// The writes that a replica may have lost in unclean stops that it has not dealt with yet (see [`Doubts`]), and the
/// weakest sync mode that it used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRun {
    /// The process crashed or was killed, so entries that were only in its memory are lost.
    pub unwritten_lost: bool,
    /// A WAL fsync failed, or a reboot or remount followed an unclean stop, as after a power loss. Entries that were
    /// written but not fsynced may be lost.
    pub unsynced_lost: bool,
    /// The weakest sync mode in which the replica may have acknowledged an entry that is not fsynced yet.
    pub weakest: SyncMode,
}

impl LastRun {
    /// Why acknowledged entries may be lost, if they may. Never in mode `always`, which acknowledges after fsync. Mode
    /// `interval` acknowledges after the write, so a crash of the process alone loses nothing.
    pub fn may_have_lost(self) -> Option<RejoinReason> {
        match self.weakest {
            SyncMode::NoWait if self.unwritten_lost => Some(RejoinReason::UnwrittenConfirmed),
            SyncMode::NoWait | SyncMode::Interval if self.unsynced_lost => Some(RejoinReason::UnsyncedConfirmed),
            SyncMode::Always | SyncMode::Interval | SyncMode::NoWait => None,
        }
    }
}

/// How the group's Raft log ends on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEnd {
    /// At a record boundary.
    Clean,
    /// In the middle of a record, in the newest segment.
    TornTail {
        /// Last complete entry before the tear.
        last_complete: LogIndex,
        /// The tear is in a part that is known to have been fsynced, so it is corruption and not an interrupted write.
        within_synced: bool,
    },
    /// At a corrupt record that an interrupted write cannot explain.
    Corrupt {
        /// Last good entry before it.
        last_good: LogIndex,
    },
}

/// The condition of the replica's checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointFound {
    /// There is no checkpoint, and nothing shows that there was one. Replay starts at the beginning of the log.
    None,
    /// A checkpoint was written and is missing.
    Lost,
    /// The checkpoint fails validation.
    Corrupt,
    /// The checkpoint is valid, and the blocks that it lists match it.
    Sound {
        /// The last log index that the checkpoint covers.
        persisted: LogIndex,
    },
    /// The checkpoint is valid, but the blocks do not match it.
    BlocksDiffer {
        /// The last log index that the checkpoint covers.
        persisted: LogIndex,
    },
}

/// What was found on disk when a replica was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFacts {
    /// How the last run ended. `None` if the node had no hard state, so its store is new or was wiped.
    pub last_run: Option<LastRun>,
    /// The checkpoint.
    pub checkpoint: CheckpointFound,
    /// How the log ends.
    pub log_end: LogEnd,
    /// The log starts after this index.
    pub log_purged: LogIndex,
    /// Last entry in the log, or `log_purged` if there is none.
    pub log_last: LogIndex,
    /// Peers or the catalog know a later boot epoch or log index of this replica than its disk does.
    pub rolled_back: bool,
    /// Whether the replica belongs to a Raft group. An R1 stream has neither a group nor a Raft log.
    pub is_replicated: bool,
    /// Whether the replica's copy was in the memory of an earlier process. The node never opens such a replica.
    pub in_memory: bool,
}

/// Why a replica must give up its Raft id and rejoin as a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum RejoinReason {
    /// The directory was wiped.
    #[display("its directory was wiped")]
    Wiped,
    /// The stream lives in memory only, so it starts empty.
    #[display("its messages were in memory")]
    InMemory,
    /// Acknowledged entries may be lost: the page cache did not survive, or an fsync failed.
    #[display("they were not fsynced")]
    UnsyncedConfirmed,
    /// Acknowledged entries may be lost: they were only in the memory of the process.
    #[display("they were not written to the WAL")]
    UnwrittenConfirmed,
}

/// Why a replica needs its peers' data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum RepairReason {
    /// The Raft log has a corrupt record.
    #[display("its Raft log has a corrupt record")]
    LogCorrupt,
    /// The checkpoint is missing or corrupt.
    #[display("its checkpoint is lost or damaged")]
    CheckpointCorrupt,
    /// The blocks do not match the checkpoint.
    #[display("its blocks do not match its checkpoint")]
    BlocksDiffer,
    /// Entries are missing between the checkpoint and the start of the Raft log.
    #[display("its checkpoint or its whole directory is missing, or older than the start of its Raft log")]
    LogGap,
    /// The Raft log ends before the checkpoint's index.
    #[display("its Raft log ends before its checkpoint")]
    LogShort,
}

/// Why a replica must not start at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum RefuseReason {
    /// The disk is older than what peers or the catalog know of it, as after a restore from a volume snapshot.
    #[display("its disk is older than what its peers know of it")]
    RolledBack,
    /// An R1 stream cannot start from its files, and has no peer to repair it from.
    #[display("the R1 stream is damaged: {_0}")]
    OnlyCopyDamaged(RepairReason),
}

/// How to recover a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryPlan {
    /// Start from the replica's own files. A replicated stream truncates its store to the checkpoint, and replays the
    /// Raft log after `from`. An R1 stream instead replays what its blocks hold beyond the checkpoint.
    Replay {
        /// The checkpoint's index.
        from: LogIndex,
    },
    /// Truncate the Raft log after `keep`, then continue as for [`RecoveryPlan::Replay`].
    TruncateTail {
        /// Last complete entry.
        keep: LogIndex,
        /// The checkpoint's index.
        from: LogIndex,
    },
    /// Rejoin under a new Raft id, as a learner until it has caught up (I-9). A node first quarantines the replica,
    /// because its log may still be needed if its peers have lost entries too.
    RejoinAsLearner {
        /// The reason.
        why: RejoinReason,
    },
    /// Fetch the state from peers; do not lead meanwhile.
    Repair {
        /// The reason.
        why: RepairReason,
    },
    /// Do not start.
    Refuse {
        /// The reason.
        why: RefuseReason,
    },
}

/// Chooses the plan. The first row of this table that matches decides. A node reaches only some of the rows: see the
/// module's documentation.
///
/// | found | plan |
/// |---|---|
/// | the disk is older than what peers know | refuse (quarantine) |
/// | in memory only | rejoin |
/// | no hard state | rejoin |
/// | `noWait`, and an unclean stop | rejoin |
/// | `noWait` or `interval`, and power lost or a WAL fsync failed | rejoin |
/// | corrupt record in the log, or a tear in its fsynced part | repair (R1: refuse) |
/// | checkpoint lost, corrupt, or blocks differ | repair (R1: refuse) |
/// | log starts after the checkpoint, or ends before it | repair (R1: refuse) |
/// | torn tail | truncate, replay |
/// | otherwise | replay |
///
/// An R1 stream has no group to rejoin, so it skips the rejoin rows and continues with what is on disk. The caller then
/// records that its newest messages may be missing.
pub fn decide(facts: &OpenFacts) -> RecoveryPlan {
    if facts.rolled_back {
        return RecoveryPlan::Refuse { why: RefuseReason::RolledBack };
    }
    if facts.is_replicated
        && let Some(why) = must_rejoin(facts)
    {
        return RecoveryPlan::RejoinAsLearner { why };
    }
    match plan_replay(facts) {
        Ok(plan) => plan,
        Err(why) if facts.is_replicated => RecoveryPlan::Repair { why },
        Err(why) => RecoveryPlan::Refuse { why: RefuseReason::OnlyCopyDamaged(why) },
    }
}

/// Why this replica may have lost acknowledged entries, if it may.
fn must_rejoin(facts: &OpenFacts) -> Option<RejoinReason> {
    if facts.in_memory {
        return Some(RejoinReason::InMemory);
    }
    let Some(last_run) = facts.last_run else {
        return Some(RejoinReason::Wiped);
    };
    last_run.may_have_lost()
}

/// The plan to start from the replica's own files, or why they cannot be used.
fn plan_replay(facts: &OpenFacts) -> Result<RecoveryPlan, RepairReason> {
    let keep = match facts.log_end {
        LogEnd::Clean => None,
        LogEnd::TornTail { within_synced: true, .. } | LogEnd::Corrupt { .. } => {
            return Err(RepairReason::LogCorrupt);
        }
        LogEnd::TornTail { last_complete, within_synced: false } => Some(last_complete),
    };
    let from = match facts.checkpoint {
        CheckpointFound::None => LogIndex::default(),
        CheckpointFound::Sound { persisted } => persisted,
        CheckpointFound::Lost | CheckpointFound::Corrupt => {
            return Err(RepairReason::CheckpointCorrupt);
        }
        CheckpointFound::BlocksDiffer { .. } => return Err(RepairReason::BlocksDiffer),
    };
    if facts.log_purged > from {
        return Err(RepairReason::LogGap);
    }
    let log_last = keep.unwrap_or(facts.log_last).max(facts.log_purged);
    // An R1 stream has no Raft log that could be too short.
    if facts.is_replicated && log_last < from {
        return Err(RepairReason::LogShort);
    }
    Ok(match keep {
        Some(keep) => RecoveryPlan::TruncateTail { keep, from },
        None => RecoveryPlan::Replay { from },
    })
}

/// How far a replica's recovery has come. Status, logs and the operator all use these names. A healthy start passes
/// through the first five in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase")]
pub enum Phase {
    /// Loading the replica's own checkpoint, not a snapshot from a peer. The phase lasts until its log has started.
    LoadingSnapshot,
    /// Applying the entries in its own Raft log.
    ReplayingLog,
    /// Receiving missed entries from the leader.
    CatchingUp,
    /// Checkpointing the entries that it caught up on.
    Persisting,
    /// It has applied and persisted everything up to the first commit index that it learned in this boot, or up to a
    /// current one if it needed a snapshot. It also [counts](Progress::counts) toward its group's quorum. A rolling
    /// restart waits for this phase.
    Recovered,
    /// Its files are damaged, and it needs its peers' data. A running replica continues in this phase until its group
    /// can do without it.
    Repairing,
    /// Excluded from its group, because it may have lost entries that its peers count on, or because its whole node is.
    Quarantined {
        /// The explanation, for an administrator.
        why: String,
    },
    /// The replica has stopped with an error, during recovery or later.
    Failed {
        /// The explanation, for an administrator.
        why: String,
    },
}

impl Phase {
    /// The phase's name.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::LoadingSnapshot => "LoadingSnapshot",
            Self::ReplayingLog => "ReplayingLog",
            Self::CatchingUp => "CatchingUp",
            Self::Persisting => "Persisting",
            Self::Recovered => "Recovered",
            Self::Repairing => "Repairing",
            Self::Quarantined { .. } => "Quarantined",
            Self::Failed { .. } => "Failed",
        }
    }

    /// The order of a healthy start. The other phases rank highest, so progress never ends them.
    const fn rank(&self) -> u8 {
        match self {
            Self::LoadingSnapshot => 0,
            Self::ReplayingLog => 1,
            Self::CatchingUp => 2,
            Self::Persisting => 3,
            Self::Recovered => 4,
            Self::Repairing | Self::Quarantined { .. } | Self::Failed { .. } => u8::MAX,
        }
    }
}

/// The watermarks that a phase is derived from, all read at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Applied index.
    pub applied: LogIndex,
    /// Persisted index.
    pub persisted: LogIndex,
    /// Commit index, as far as known.
    pub committed: LogIndex,
    /// Whether `committed` came from a leader in this boot, and not only from the replica's disk. True for an R1
    /// stream.
    pub leader_known: bool,
    /// Whether the replica counts toward its group's quorum: it is a voter, and the membership is not joint. Until then
    /// it is not reported as recovered, because its group cannot afford to lose another replica. Also true if no
    /// promotion is due: for an R1 stream, and for a member of the catalog's Raft group that stays a learner.
    pub counts: bool,
}

/// After a snapshot, a replica must apply a commit index within this many observations of hearing it. A node observes
/// ten times a second.
const TARGET_AGE_MAX: u32 = 10;

/// A replica's phase, latched: new writes do not move a recovered replica back to catching up. Only a peer's snapshot,
/// stalled replication, damage, a failure or a quarantine ends `Recovered`. `Failed` gives way only to `Quarantined`,
/// which is final. A replica that is reopened, or resumes from quarantine, gets a new latch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PhaseLatch {
    phase: Phase,
    /// The end of the replica's own Raft log when the latch was created.
    log_last: LogIndex,
    /// The first commit index that was heard from a leader. It stays fixed, so that recovery ends under steady writes.
    target: Option<LogIndex>,
    /// Equals `target`, but is set only once that is applied, so that no checkpoint is requested too early.
    barrier: Option<LogIndex>,
    /// While the replica catches up after a snapshot: the observations since `target` was set. That can take hours, and
    /// a replica that has reached an old target may still be too far behind for the leader's log.
    target_age: Option<u32>,
}

impl PhaseLatch {
    /// Starts in the first phase of `plan`. `log_last` is the last index in the replica's own Raft log.
    pub fn new(plan: &RecoveryPlan, log_last: LogIndex) -> Self {
        let phase = match plan {
            RecoveryPlan::Replay { .. } | RecoveryPlan::TruncateTail { .. } => Phase::LoadingSnapshot,
            RecoveryPlan::RejoinAsLearner { .. } => Phase::CatchingUp,
            RecoveryPlan::Repair { .. } => Phase::Repairing,
            RecoveryPlan::Refuse { why: why @ RefuseReason::RolledBack } => Phase::Quarantined { why: why.to_string() },
            RecoveryPlan::Refuse { why } => Phase::Failed { why: why.to_string() },
        };
        Self { phase, log_last, target: None, barrier: None, target_age: None }
    }

    /// The phase.
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Whether the replica is recovered.
    pub fn is_recovered(&self) -> bool {
        self.phase == Phase::Recovered
    }

    /// The index that the replica must reach. `None` until it has heard from a leader.
    #[doc(hidden)]
    pub fn target(&self) -> Option<LogIndex> {
        self.target
    }

    /// The index that a checkpoint must cover before the replica is recovered. `None` until the replica has applied it.
    pub fn barrier(&self) -> Option<LogIndex> {
        self.barrier
    }

    /// The checkpoint is loaded; replay begins.
    pub fn loaded(&mut self) {
        self.advance(Phase::ReplayingLog);
    }

    /// The state was replaced by a peer's, and the replica catches up from there. A node does not call this: it reopens
    /// a repaired replica as a new member.
    pub fn repaired(&mut self) {
        if self.phase == Phase::Repairing {
            self.phase = Phase::CatchingUp;
            self.target = None;
            self.barrier = None;
        }
    }

    /// The replica is receiving a peer's snapshot, has just installed one, or seems to need one. It catches up, even if
    /// it had recovered. Returns whether the phase changed.
    #[doc(hidden)]
    pub fn needs_snapshot(&mut self) -> bool {
        if matches!(self.phase, Phase::LoadingSnapshot) || self.phase.rank() == u8::MAX {
            return false;
        }
        (self.target, self.barrier, self.target_age) = (None, None, Some(0));
        std::mem::replace(&mut self.phase, Phase::CatchingUp) != Phase::CatchingUp
    }

    /// Damage was found while running.
    pub fn repairing(&mut self) {
        if !matches!(self.phase, Phase::Quarantined { .. } | Phase::Failed { .. }) {
            self.phase = Phase::Repairing;
        }
    }

    /// Quarantines the replica. The latch never leaves this phase.
    pub fn quarantined(&mut self, why: impl Into<String>) {
        self.phase = Phase::Quarantined { why: why.into() };
    }

    /// Marks the replica as failed, unless it is already quarantined or has failed.
    pub fn failed(&mut self, why: impl Into<String>) {
        if !matches!(self.phase, Phase::Quarantined { .. } | Phase::Failed { .. }) {
            self.phase = Phase::Failed { why: why.into() };
        }
    }

    fn advance(&mut self, next: Phase) {
        if self.phase.rank() < next.rank() {
            self.phase = next;
        }
    }

    /// Advances the phase according to the current watermarks. Returns whether it changed.
    pub fn observe(&mut self, now: Progress) -> bool {
        let before = self.phase.clone();
        if matches!(self.phase, Phase::LoadingSnapshot) || self.phase.rank() == u8::MAX {
            return false;
        }
        if let Some(age) = &mut self.target_age {
            *age += 1;
            if *age > TARGET_AGE_MAX {
                (*age, self.target) = (0, None);
            }
        }
        if self.target.is_none() && now.leader_known {
            self.target = Some(now.committed);
        }
        // Replay also ends at `target`, because the end of the replica's own log may never be committed.
        if now.applied >= self.log_last || self.target.is_some_and(|target| now.applied >= target) {
            self.advance(Phase::CatchingUp);
        }
        if let Some(target) = self.target
            && now.applied >= target
        {
            let barrier = *self.barrier.get_or_insert(target);
            self.target_age = None;
            self.advance(Phase::Persisting);
            if now.persisted >= barrier && now.counts {
                self.advance(Phase::Recovered);
            }
        }
        self.phase != before
    }
}

#[cfg(test)]
mod tests;
