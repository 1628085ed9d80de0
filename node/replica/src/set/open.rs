//! Opens a replica, and decides whether its files can be trusted after the way its node stopped.
//!
//! A node numbers its boots, and remembers the latest ones that followed a crash or a power cut. The replica's *member
//! file* records the weakest sync mode that it relied on, and the boot up to which such stops are dealt with
//! (`judged`). If a later stop can have lost writes in that mode, the replica may have lost acknowledged entries: any
//! crash can in `noWait`, and a power cut or a failed fsync can in `interval`.
//!
//! A replicated stream's replica is then *quarantined*: it stays out of its group, because its vote could elect a
//! leader that lacks committed entries (I-9, see `rejoin`). An R1 stream records the possible loss and continues.
//!
//! Files that are too corrupt to load make the open fail. A replica whose log and checkpoint do not fit together is
//! opened in the failed state. Its supervisor repairs both kinds if there are peers.

use std::sync::Arc;

use headwater_core::catalog::StreamEntry;
use headwater_core::durability::SyncMode;
use headwater_core::ids::{LogIndex, Timestamp};
use headwater_core::loss::Losses;
use headwater_core::memory::Pool;
use headwater_core::recovery::{
    self, CheckpointFound, LastRun, LogEnd, OpenFacts, PhaseLatch, RecoveryPlan, RejoinReason,
};
use headwater_core::replica::lifecycle::Failure;
use headwater_storage::blocks::{CorruptBlock, prepare_salvage};
use headwater_storage::loss_file;
use headwater_storage::replica_file::ReplicaFile;
use tokio::time::Instant;

use crate::driver::{Driver, Recovery};
use crate::files::at_stake::AtStake;
use crate::files::snapshot::SnapshotMark;
use crate::files::{OpenError, claim, load, log_check, stale_mode};
use crate::machine::{Health, Machine};
use crate::meter::Meter;
use crate::ports::Env;
use crate::recorder::Found;
use crate::ticks::Ticks;
use crate::{Replica, ReplicaSpec};

pub(super) struct Opened {
    /// Already stopped if its log and its checkpoint do not fit together.
    pub(super) replica: Replica,
    /// It may have lost acknowledged entries, and must not join its group as it is.
    pub(super) needs_quarantine: bool,
}

/// Makes the files on disk those of the member in `spec`, which may delete a former member's, and loads them. Blocking.
pub(super) fn open(
    env: &Arc<Env>,
    spec: ReplicaSpec,
    entry: &StreamEntry,
    recovery: Arc<Recovery>,
    ticks: Arc<Ticks>,
) -> Result<Opened, OpenError> {
    let (disk, dir, spec) = (&*env.disk, env.dir_of(spec.stream), Arc::new(spec));
    let mut file = claim::claim(env, &spec, entry)?;
    // `claim` has copied what it needs from the logs of former groups.
    for group in entry.past_groups.iter().filter(|group| env.wal.group(**group).is_some()) {
        env.wal.drop_group(*group).map_err(|error| OpenError::Log(spec.name.clone(), std::io::Error::other(error)))?;
    }
    let (unclean_boots, judged) = (env.host.doubts(), file.judged);
    // An R1 stream in memory begins again with each process, so mirrors, sources and backups must see another stream.
    let is_renewed = env.is_in_memory() && !spec.is_replicated;
    let created = if is_renewed { entry.created.max(env.node.started.time()) } else { entry.created };
    let corrupt_blocks = Some(recovery.salvage.lock().take_due()).filter(|due| !due.is_empty() && !spec.is_replicated);
    if let Some(blocks) = &corrupt_blocks {
        prepare_salvage(disk, &dir, blocks)?;
    }
    let unsynced_lost = unclean_boots.since(judged, file.weakest).unsynced_lost;
    let mut salvaged = corrupt_blocks.clone().unwrap_or_default();
    let mut loaded = load_files(env, &spec, &recovery, created, unsynced_lost, &mut salvaged)?;
    stale_mode::correct(env, &spec, &loaded.state, &mut file)?;
    let last_run = unclean_boots.since(judged, file.weakest);
    if is_renewed && created > entry.created && loaded.state.created() == created && loaded.head.is_none() {
        tracing::info!(stream = spec.name, "this R1 stream was in memory, so it starts empty");
    }
    let lost = std::mem::take(&mut loaded.lost);
    // The mark's digest includes the lost messages.
    let mark = SnapshotMark::read(disk, &dir).filter(|_| lost.is_empty());
    let checkpoint = loaded.head.as_ref().map(|head| head.at.index);
    let log_end = env.wal.group(spec.group).and_then(|log| log.last);
    let (persisted, log_last) = (checkpoint.unwrap_or_default(), log_end.unwrap_or_default().index);
    let verdict = judge(env, &spec, &mut file, last_run, checkpoint)?;
    let snapshot = mark.map(|mark| mark.at.index);
    tracing::info!(stream = spec.name, plan = ?verdict.plan, %persisted, %log_last, snapshot = snapshot.map(LogIndex::get), "replica opened");
    recovery.recorder.lock().opened(Found {
        persisted,
        is_verified: checkpoint.is_some() && lost.is_empty(),
        mark: snapshot,
        replayed: loaded.state.applied().index.get().saturating_sub(persisted.get()),
        log_end,
    });
    let committed = env.wal.group(spec.group).and_then(|log| log.committed).unwrap_or_default().index;
    *recovery.meter.lock() = Meter::new(persisted, committed, log_end, loaded.replayed);

    let mut phase = PhaseLatch::new(&verdict.plan, log_last);
    let fault = match (log_check::check_stream(disk, &dir, |_| log_last), verdict.plan) {
        (Err(short_log), _) => Some(short_log.to_string()),
        (_, RecoveryPlan::Repair { why }) => Some(format!("needs its peers' data: {why}")),
        (_, RecoveryPlan::Refuse { why }) => Some(why.to_string()),
        _ => None,
    };
    // A quarantine would hide the fault in the status, where an administrator looks for the corrupt replica.
    let quarantine = verdict.quarantine.filter(|_| fault.is_none());
    let needs_quarantine = quarantine.is_some();
    if let Some(why) = quarantine {
        phase.quarantined(format!("it may have lost acknowledged entries ({why}); asking the other replicas"));
    }
    let losses = loss_file::load(disk, &env.node.store_dir, spec.stream).unwrap_or_else(|error| {
        tracing::error!(stream = spec.name, %error, "the record of earlier losses cannot be read");
        Losses::default()
    });
    let (health, unflushed) = (Health::new(phase, losses), env.budget.charge(Pool::Unflushed));
    let mut machine = Machine::new(Arc::clone(&spec), loaded, mark, health, unflushed, Instant::now());
    machine.is_in_memory = env.is_in_memory();
    machine.record_load(&lost, &salvaged, verdict.may_be_short, env.host.now());
    if let Some(blocks) = &corrupt_blocks {
        machine.begin_salvage(blocks);
    }
    let driver = Driver::new(Arc::clone(env), spec, machine, file, recovery, ticks);
    if checkpoint.is_none() {
        driver.verification.lock().begin_empty(entry, driver.spec.raft_id);
    }
    // Losses are saved before a checkpoint can hide them. After a failure the next start judges the files again.
    if driver.save_losses().is_ok() && verdict.is_final {
        driver.update_member_file(|file| file.judged = env.node.boot_epoch);
    }
    if let Some(why) = fault {
        driver.fail(Failure::permanent(why));
    }
    Ok(Opened { replica: Replica(driver), needs_quarantine })
}

/// Loads the files. Without a peer, notes the pages that keep them from loading, and gives those up if they hold no
/// message that the stream still has, or once their loss is accepted. It then adds their block to `salvaged`.
///
/// The stream cannot serve around such pages. Nothing else has the subjects of their messages, so it would return
/// outdated values and accept conditional publishes that it must reject.
fn load_files(
    env: &Env,
    spec: &ReplicaSpec,
    recovery: &Recovery,
    created: Timestamp,
    unsynced_lost: bool,
    salvaged: &mut Vec<CorruptBlock>,
) -> Result<load::Loaded, OpenError> {
    let (disk, dir, is_last) = (&*env.disk, env.dir_of(spec.stream), is_last_member(env, spec));
    let is_alone = is_last || !spec.is_replicated;
    let mut give_up = |block: CorruptBlock| {
        salvaged.push(block.clone());
        prepare_salvage(disk, &dir, &[block])
    };
    let given_up = recovery.salvage.lock().given_up(Instant::now());
    if let Some(block) = given_up.filter(|_| is_alone) {
        give_up(block)?;
    }
    let loaded = load::recover(env, spec, created, unsynced_lost, is_last);
    let failing = match &loaded {
        Err(OpenError::File(error)) if is_alone => CorruptBlock::failing_open(disk, &dir, error),
        _ => None,
    };
    let at_stake = failing.as_ref().and_then(|block| AtStake::in_block(disk, &dir, block));
    let needs_acceptance = !matches!(at_stake, Some(AtStake::Nothing));
    recovery.salvage.lock().note_open(failing.clone().filter(|_| needs_acceptance), Instant::now());
    match (loaded, failing.zip(at_stake)) {
        (Err(error), Some((block, AtStake::Nothing))) => {
            tracing::warn!(stream = spec.name, %error, "giving up unreadable pages that hold only removed messages");
            give_up(block)?;
            load::recover(env, spec, created, unsynced_lost, is_last)
        }
        (Err(OpenError::File(cause)), Some((_, at_stake))) => Err(OpenError::Unreadable { cause, at_stake }),
        (loaded, _) => loaded,
    }
}

/// Whether the stream has no other member. An outdated catalog cannot tell.
fn is_last_member(env: &Env, spec: &ReplicaSpec) -> bool {
    let is_last = |entry: &StreamEntry| entry.members().all(|member| member.raft_id == spec.raft_id);
    env.catalog.is_current() && env.read_catalog(|catalog| catalog.stream(spec.stream).is_some_and(is_last))
}

struct Verdict {
    plan: RecoveryPlan,
    quarantine: Option<RejoinReason>,
    /// An R1 stream may lack its newest acknowledged messages.
    may_be_short: bool,
    /// Whether this boot can be recorded as `judged`. An R1 stream has no peer to ask, so loading it has dealt with all
    /// earlier unclean boots.
    is_final: bool,
}

/// Decides how the replica recovers, and updates its member file to match.
fn judge(
    env: &Env,
    spec: &ReplicaSpec,
    file: &mut ReplicaFile,
    last_run: LastRun,
    checkpoint: Option<LogIndex>,
) -> Result<Verdict, OpenError> {
    let save = |file: &ReplicaFile| file.save(&*env.disk, &env.node.store_dir, spec.stream);
    let may_have_lost = last_run.may_have_lost().filter(|_| env.node.has_run_before);
    if env.node.last_stop.clean && file.weakest != SyncMode::Always && may_have_lost.is_none() {
        // The clean stop synced everything. A weak mode that is still in force is recorded again before it is used.
        file.weakest = SyncMode::Always;
        save(file)?;
    }
    let (log, persisted) = (env.wal.group(spec.group), checkpoint.unwrap_or_default());
    // The constants stand for faults that are handled elsewhere. The node checks the WAL's end when it starts, and its
    // peers detect a rolled-back disk. A corrupt checkpoint has already failed the load. `log_check` detects a log that
    // ends before the checkpoint, and unlike `decide` allows for an installed snapshot. An in-memory replica is opened
    // only with files of this process (see `in_memory`).
    let facts = OpenFacts {
        last_run: env.node.has_run_before.then_some(last_run),
        checkpoint: checkpoint.map_or(CheckpointFound::None, |persisted| CheckpointFound::Sound { persisted }),
        log_end: LogEnd::Clean,
        log_purged: log.as_ref().and_then(|log| log.purged).unwrap_or_default().index,
        log_last: log.as_ref().and_then(|log| log.last).unwrap_or_default().index.max(persisted),
        rolled_back: false,
        is_replicated: spec.is_replicated,
        in_memory: false,
    };
    let (plan, quarantine) = match recovery::decide(&facts) {
        // `Wiped` means that the node has not run on this store before. It then has a new id, under which it has
        // acknowledged nothing. Any other reason means quarantine, with the log kept in case the group resumes from it.
        // So the log must fit the checkpoint, as after a clean stop.
        RecoveryPlan::RejoinAsLearner { why } => {
            let clean = LastRun { unwritten_lost: false, unsynced_lost: false, ..last_run };
            (
                recovery::decide(&OpenFacts { last_run: Some(clean), ..facts }),
                (why != RejoinReason::Wiped).then_some(why),
            )
        }
        plan => (plan, None),
    };
    if quarantine.is_some() && !file.may_have_lost {
        // Without this flag, a later boot could not tell that the replica must stay quarantined.
        file.may_have_lost = true;
        save(file)?;
    }
    if spec.is_replicated {
        let quarantine = quarantine.or(file.may_have_lost.then_some(RejoinReason::UnsyncedConfirmed));
        return Ok(Verdict { plan, quarantine, may_be_short: false, is_final: false });
    }
    if let Some(why) = may_have_lost {
        tracing::warn!(stream = spec.name, mode = ?file.weakest, ?why, "the stop was not clean: the newest acknowledged messages may be missing");
    }
    let may_be_short = may_have_lost.is_some();
    Ok(Verdict { plan, quarantine, may_be_short, is_final: may_be_short || last_run.unsynced_lost })
}
