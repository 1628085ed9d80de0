//! Opens the store: checks that it belongs to this node, determines how the last run ended, and scans the WAL.
//!
//! How the last run ended decides what can be trusted. A clean stop loses nothing. Any other start is an *unclean
//! boot*: a killed process has lost only what it had not yet written, and after a reboot, a remount or a failed fsync,
//! writes that were not fsynced may be gone too. The *hard state* file holds the facts that tell these cases apart,
//! along with the node's identity. Raft's votes are not in it, but in the WAL.
//!
//! A store that is found to have lost fsynced WAL records is not opened, because the node may have forgotten votes that
//! it cast and entries that it acknowledged (I-9). The evidence is a corrupt record, a missing segment, or a Raft log
//! that ends before its checkpoint. An old copy of the whole store shows none of these, and only peers can detect it
//! (see `cluster::admission`). What an unclean boot means for one stream is decided when its replica opens.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use headwater_core::ban::Ban;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, NodeId};
use headwater_core::recovery::{Doubts, Stop};
use headwater_replica::log_check;
use headwater_storage::FileError;
use headwater_storage::disk::Disk;
use headwater_storage::disk::memory::with_memory;
use headwater_storage::failure_note::FailureNote;
use headwater_storage::hard_state::{DATA_FOLDERS, HardState, empty_store, lock_store};
use headwater_storage::identity::Identity;
use headwater_storage::wal::{LastStop, Wal, WalError, WalFailure, WalOptions};
use headwater_storage::wal_owner::{Owner, WalOwnerError};
use headwater_storage::{layout, wal_volume};

use super::Store;
use super::corruption::{Corruption, check_store};
use crate::config::NodeConfig;
use crate::runtime::{Machine, random_id};

/// How the previous run ended, according to the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastRunFacts {
    /// False if the store is new.
    pub(crate) known: bool,
    /// The previous run's *boot epoch*, a number that grows with each start on this store. 0 if the store is new.
    pub(crate) boot_epoch: u64,
    pub(crate) stop: Stop,
    /// Whether any run since the last clean stop may have acknowledged entries that it had not fsynced.
    pub(crate) weak_since: bool,
}

impl LastRunFacts {
    /// Whether writes that were not fsynced can be assumed to have survived.
    pub(crate) fn last_stop(&self) -> LastStop {
        if self.stop.kept_written() { LastStop::PageCacheKept } else { LastStop::PowerLost }
    }
}

/// The epoch of the next boot. It is greater than the last one, and follows the clock so that two copies of one store
/// do not boot with the same epoch.
fn next_epoch(last: u64) -> u64 {
    (last + 1).max(headwater_host::clock::now().get() / 1_000_000)
}

/// Locks the store, loads or creates its hard state, and opens its WAL.
///
/// The first call in a process fills in `last`, and retries reuse it. A retry could not derive it again, because the
/// first call clears `clean_stop` in the hard state.
pub(crate) fn open_store(
    machine: &Arc<dyn Machine>,
    config: &NodeConfig,
    last: &mut Option<LastRunFacts>,
) -> anyhow::Result<Store> {
    let disk = with_memory(machine.disk(), Arc::clone(&config.budget));
    let store = config.store_dir.clone();
    let shown = store.display().to_string();
    let advice = format!(
        "choose a directory that this user can write to, or give this one to UID {} with chown or a pod's fsGroup",
        rustix::process::geteuid().as_raw()
    );
    disk.create_dir_all(&store)
        .map_err(|error| anyhow!("--store-dir {shown}: the directory cannot be created: {error}; {advice}"))?;
    let lock_dir = |dir, flag: &str| {
        lock_store(&*disk, dir).map_err(|error| match &error {
            FileError::Io { source, .. } if source.kind() != std::io::ErrorKind::WouldBlock => {
                anyhow!("{flag}: {error}: {source}; {advice}")
            }
            _ => anyhow::Error::new(error).context(format!("{flag}: cannot be locked; is another node using it?")),
        })
    };
    let lock = lock_dir(&store, &format!("--store-dir {shown}"))?;
    let volume = config.wal_dir.as_deref();
    let volume_shown = volume.map_or_else(String::new, |volume| format!("--wal-dir {}", volume.display()));
    let volume_lock = volume.map(|volume| lock_dir(volume, &volume_shown)).transpose()?;
    let found = HardState::load(&*disk, &store)
        .with_context(|| format!("--store-dir {shown}: the hard state cannot be read"))?;
    if let Some((volume, state)) = volume.zip(found.as_ref()) {
        wal_volume::resume_move(&*disk, &store, volume, state.node_incarnation)
            .map_err(|error| anyhow!("{volume_shown}: {error}"))?;
    }
    // This comes early, because emptying or repairing the store would discard another store's WAL.
    let is_owner_recorded = found.as_ref().map_or(Ok(false), |state| check_wal_owner(&*disk, &store, volume, state));
    let is_owner_recorded = is_owner_recorded.with_context(|| format!("--store-dir {shown}"))?;
    let ban = found.as_ref().and_then(|s| s.refused.as_deref()).map(Ban::decode);
    let found = if ban == Some(Ban::Forgotten) {
        tracing::warn!(store = shown, "the node had left the cluster and was forgotten: its store is emptied");
        if let Some((volume, state)) = volume.zip(found) {
            wal_volume::remove(&*disk, volume, state.node_incarnation)
                .with_context(|| format!("{volume_shown}: the WAL cannot be removed"))?;
        }
        empty_store(&*disk, &store).with_context(|| format!("--store-dir {shown}: the store cannot be emptied"))?;
        None
    } else {
        found
    };
    if let Some(Ban::Quarantined(why)) = ban {
        bail!(
            "--store-dir {shown}: the cluster has refused this store: {why}. Restore the newest copy, or move the \
             directory away so that the node rejoins empty and copies its data from its peers"
        );
    }
    if let Some(level) = found.as_ref().map(|s| s.format_level).filter(|level| *level > config.format_level) {
        bail!(
            "--store-dir {shown} may hold data of format level {level}, but --format-level is {}; remove that \
             setting, because the cluster uses the higher level or was about to",
            config.format_level
        );
    }
    if let Some(state) = &found {
        let owner = &state.node_name;
        ensure!(
            *owner == config.name,
            "--store-dir {shown} belongs to node {owner:?}, not to --name {}; use that name, or another directory",
            config.name
        );
        check_store(&*disk, &store, volume, NodeId::new(state.node_incarnation))
            .with_context(|| format!("--store-dir {shown}"))?;
    }
    let (note, log_failure) = FailureNote::open(&*disk, &store)
        .with_context(|| format!("--store-dir {shown}: the WAL failure marker cannot be opened"))?;
    if let Some(why) = &log_failure {
        tracing::warn!(why, "the WAL failed in the last run: writes that were not fsynced may be lost");
    }
    let mounts: Option<Vec<String>> = [&*store].into_iter().chain(volume).map(|dir| machine.mount_id(dir)).collect();
    let (boot, mount) = (machine.boot_id().unwrap_or_default(), mounts.unwrap_or_default().join(","));
    if mount.is_empty() {
        tracing::warn!(store = shown, "cannot identify the store's mount: every crash will count as a power loss");
    }
    let stop_of = |s: &HardState| Stop {
        clean: s.clean_stop,
        same_boot_and_mount: !boot.is_empty() && !mount.is_empty() && s.os_boot_id == boot && s.mount_id == mount,
        log_failed: log_failure.is_some(),
    };
    let last_run = *last.get_or_insert_with(|| LastRunFacts {
        known: found.is_some(),
        boot_epoch: found.as_ref().map_or(0, |s| s.boot_epoch),
        stop: found.as_ref().map_or(Stop { clean: true, same_boot_and_mount: false, log_failed: false }, stop_of),
        weak_since: found.as_ref().is_some_and(|s| s.weak_since.is_some()),
    });
    // An emptied store gets a new incarnation.
    let is_owner_recorded = is_owner_recorded && found.is_some();
    let was_member = found.as_ref().is_some_and(|s| s.cluster_id.is_some());
    let state = match found {
        Some(s) => {
            let boot_epoch = next_epoch(s.boot_epoch);
            // `doubts` keeps the epoch of an unclean boot, so a replica that this run never gets to check is still
            // checked by a later one, even after a clean stop.
            let doubts = s.doubts.started(last_run.stop, boot_epoch);
            // After a clean stop everything is on disk, so record the current OS boot and mount at once. If this start
            // is killed, the next one then does not mistake that for a power loss.
            let (os_boot_id, mount_id) =
                if last_run.stop.clean { (boot.clone(), mount.clone()) } else { (s.os_boot_id, s.mount_id) };
            HardState { boot_epoch, os_boot_id, mount_id, clean_stop: false, doubts, ..s }
        }
        None => {
            // A new node has no data directories. If some are left from another node, this one would serve that node's
            // messages.
            for name in DATA_FOLDERS {
                if !disk.list(&store.join(name)).map_or(true, |l| l.is_empty()) {
                    bail!(
                        "--store-dir {shown}: there is a {name} directory but no hard state; restore the file {:?}, \
                         or move the directory away",
                        headwater_storage::hard_state::HARD_STATE_FILE
                    );
                }
            }
            HardState {
                cluster_id: None,
                node_name: config.name.clone(),
                node_incarnation: random_id().get(),
                boot_epoch: next_epoch(0),
                os_boot_id: boot.clone(),
                mount_id: mount.clone(),
                clean_stop: false,
                weak_since: None,
                doubts: Doubts::default(),
                log_segment: 0,
                refused: None,
                lost: BTreeSet::new(),
                format_level: FormatLevel::ONE,
            }
        }
    };
    let place = |volume| wal_volume::place(&*disk, &store, volume, state.node_incarnation, config.existing_wal);
    let on_volume = volume.map_or(Ok(None), place).map_err(|error| anyhow!("{volume_shown}: {error}"))?;
    let volume = volume.filter(|_| on_volume.is_some());
    let wal_dir = on_volume.unwrap_or_else(|| layout::wal_dir(&store));
    state.save(&*disk, &store).with_context(|| format!("--store-dir {shown}: the hard state cannot be written"))?;
    // The failure note is a file that tells the next start that the page cache cannot be trusted, although the
    // operating system has not rebooted.
    let note = Arc::new(note);
    let (noted, failed_machine) = (Arc::clone(&note), Arc::clone(machine));
    let options = WalOptions {
        last_stop: last_run.last_stop(),
        on_failure: Some(Arc::new(move |failure: &WalFailure| {
            // The node cannot acknowledge anything more. Its peers continue without it, and the next start finds out
            // what reached the disk.
            tracing::error!(%failure, "the WAL failed; this node stops");
            if failure.may_have_cost_written() {
                note_failure(&noted, &failure.to_string());
            }
            // A failed write or sync is final (I-6).
            failed_machine.exit(74);
        })),
        ..WalOptions::default()
    };
    // Check for missing segments before the WAL is opened. Opening it starts a new segment, which would hide the loss
    // from the next start.
    if was_member {
        let newest = Wal::newest_on_disk(&*disk, &wal_dir)
            .with_context(|| format!("--store-dir {shown}: the WAL's directory cannot be read"))?;
        match newest {
            None if volume.is_some() || wal_volume::was_used(&*disk, &store) => bail!(
                "--store-dir {shown}: its WAL is not in {}. Set --wal-dir to the directory that holds wal-{}, and check \
                 that its volume is mounted. If the WAL is lost, replace the store: the node keeps only what it can \
                 copy from peers",
                wal_dir.display(),
                state.node_incarnation
            ),
            None => bail!(lost_wal_message(&shown, "the WAL is gone, and with it this node's votes")),
            Some(newest) if newest.get() < state.log_segment => {
                let had = state.log_segment;
                bail!(lost_wal_message(
                    &shown,
                    &format!("the WAL ends with segment {newest}, and had segment {had} at the last start")
                ));
            }
            Some(_) => {}
        }
    }
    let opened = machine.open_wal(Arc::clone(&disk), &wal_dir, options);
    if let Err(failure @ WalError::Io { op: "sync", .. }) = &opened {
        // The kernel reports a failed writeback only once, even if an earlier process made the write. So the failure
        // must be saved for the next start.
        note_failure(&note, &failure.to_string());
    }
    let (wal, scan) = opened.with_context(|| format!("--store-dir {shown}: the WAL cannot be opened"))?;
    tracing::info!(end = ?scan.end, groups = scan.groups.len(), dir = %wal_dir.display(), "WAL scanned");
    // On a volume of its own, the WAL keeps acknowledgements from waiting for the streams' volume.
    if volume.is_none() {
        wal.allow_sideloading();
    }
    let last = |group| wal.group(group).and_then(|g| g.last).map_or(LogIndex::new(0), |p| p.index);
    // If entries may have been acknowledged before their fsync, a later leader may have truncated a stream's log below
    // its checkpoint. Only the catalog and the streams that always fsynced are checked then.
    if let Err(lost) = log_check::check(&*disk, &store, !last_run.weak_since, last) {
        // The WAL's threads must end before a repair moves its files.
        wal.shutdown()?;
        return Err(anyhow::Error::new(Corruption::EntriesLost(lost)).context(format!("--store-dir {shown}")));
    }
    if !is_owner_recorded {
        let recorded = owner_of(&state).record(&*disk, &wal_dir);
        recorded.with_context(|| format!("--store-dir {shown}: the WAL's owner cannot be written"))?;
    }
    // After an unclean stop, the current OS boot and mount are recorded only once the WAL is recovered. If this start
    // crashes before this point, the next one still sees the old ids, and assumes a power loss if this one had to.
    let state = HardState { os_boot_id: boot, mount_id: mount, log_segment: wal.newest_segment().get(), ..state };
    state.save(&*disk, &store).with_context(|| format!("--store-dir {shown}: the hard state cannot be written"))?;
    // The note is cleared last, when the WAL is recovered and `doubts` on disk records the failure.
    if log_failure.is_some() {
        note.clear().with_context(|| format!("--store-dir {shown}: the WAL failure marker cannot be cleared"))?;
    }
    let flushers = (0..config.threads).map(|_| machine.start_flusher(Arc::clone(&disk), wal.clone()));
    let flushers = flushers.collect::<Result<_, _>>().context("cannot start the flusher")?;
    let identity = Arc::new(Identity::new(Arc::clone(&disk), store.clone(), state, lock));
    let log_end = scan.end_of_records().max(wal.doubted_end());
    Ok(Store {
        machine: Arc::clone(machine),
        dir: store,
        wal_volume: volume.map(Path::to_owned),
        _wal_volume_lock: volume_lock,
        identity,
        disk,
        wal,
        flushers,
        last_run,
        log_end,
    })
}

fn owner_of(state: &HardState) -> Owner {
    Owner { node_name: state.node_name.clone(), node_incarnation: state.node_incarnation }
}

/// Fails if a WAL in the store, or under the store's name on its volume, belongs to another store. Returns whether the
/// one in use names its owner.
fn check_wal_owner(
    disk: &dyn Disk,
    store: &Path,
    volume: Option<&Path>,
    state: &HardState,
) -> Result<bool, WalOwnerError> {
    let check = |dir: PathBuf| match owner_of(state).check(disk, &dir) {
        Err(WalOwnerError::File(error @ FileError::Damaged { .. })) => {
            tracing::warn!(%error, "the WAL's owner is unknown: it is assumed to be this store");
            Ok(false)
        }
        checked => checked,
    };
    let inside = check(layout::wal_dir(store))?;
    volume.map_or(Ok(inside), |volume| check(wal_volume::dir(volume, state.node_incarnation)))
}

/// Records for the next start that writes which were not fsynced may be lost. A disk that fails this write too must be
/// remounted before it accepts any, and the next start treats a remount as a power loss.
fn note_failure(note: &FailureNote, why: &str) {
    if let Err(error) = note.set(why) {
        tracing::error!(%error, "cannot record the WAL failure: the next start may not detect lost writes");
    }
}

/// The error for a WAL that lacks segments. The node may have cast votes and acknowledged entries that it no longer
/// has.
fn lost_wal_message(store: &str, why: &str) -> String {
    format!(
        "--store-dir {store}: {why}. This node may have lost acknowledged entries and must not vote. Restore the \
         WAL, or move the directory away so that the node rejoins empty and copies its data from its peers"
    )
}
