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

mod rules;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use headwater_core::ids::{LogIndex, NodeId};
use headwater_host::clock;
use headwater_replica::log_check;
use headwater_storage::FileError;
use headwater_storage::disk::memory::with_memory;
use headwater_storage::disk::{Disk, LockGuard};
use headwater_storage::failure_note::FailureNote;
use headwater_storage::hard_state::{DATA_FOLDERS, HARD_STATE_FILE, HardState, empty_store, lock_store};
use headwater_storage::identity::Identity;
use headwater_storage::wal::{LastStop, Wal, WalError, WalFailure, WalOptions, WalScan};
use headwater_storage::wal_owner::{Owner, WalOwnerError};
use headwater_storage::{layout, wal_volume};

pub(crate) use self::rules::LastRunFacts;
use self::rules::{OsIds, Segments, Verdict};
use super::Store;
use super::corruption::{Corruption, check_store};
use crate::config::NodeConfig;
use crate::runtime::{Machine, random_id};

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
    let (store, volume) = (&*config.store_dir, config.wal_dir.as_deref());
    let flag = &format!("--store-dir {}", store.display());
    let volume_flag = &volume.map_or_else(String::new, |volume| format!("--wal-dir {}", volume.display()));
    let opening = Opening { machine, config, disk: &disk, store, volume, flag, volume_flag };

    disk.create_dir_all(store)
        .map_err(|error| anyhow!("{flag}: the directory cannot be created: {error}; {}", permission_advice()))?;
    let lock = lock_dir(&*disk, store, flag)?;
    let volume_lock = volume.map(|volume| lock_dir(&*disk, volume, volume_flag)).transpose()?;
    let (found, is_owner_recorded) = opening.load()?;
    let (note, log_failure) =
        FailureNote::open(&*disk, store).with_context(|| format!("{flag}: the WAL failure marker cannot be opened"))?;
    if let Some(why) = &log_failure {
        tracing::warn!(why, "the WAL failed in the last run: writes that were not fsynced may be lost");
    }
    let (note, os) = (Arc::new(note), opening.os_ids());
    let last_run = *last.get_or_insert_with(|| LastRunFacts::new(found.as_ref(), &os, log_failure.is_some()));
    let state = match found {
        Some(state) => rules::next_state(state, last_run.stop, &os, clock::now()),
        None => {
            opening.check_has_no_data()?;
            rules::first_state(&config.name, random_id().get(), &os, clock::now())
        }
    };
    let place = |volume| wal_volume::place(&*disk, store, volume, state.node_incarnation, config.existing_wal);
    let on_volume = volume.map_or(Ok(None), place).map_err(|error| anyhow!("{volume_flag}: {error}"))?;
    let volume = volume.filter(|_| on_volume.is_some());
    let wal_dir = on_volume.unwrap_or_else(|| layout::wal_dir(store));
    opening.save(&state)?;
    // Check for missing segments before the WAL is opened. Opening it starts a new segment, which would hide the loss
    // from the next start.
    if state.cluster_id.is_some() {
        rules::check_segments(flag, &state, &wal_dir, opening.segments(&wal_dir, volume.is_some())?)?;
    }
    let (wal, scan) = opening.open_wal(&wal_dir, last_run.last_stop(), &note)?;
    // On a volume of its own, the WAL keeps acknowledgements from waiting for the streams' volume.
    if volume.is_none() {
        wal.allow_sideloading();
    }
    opening.check_logs(&wal, last_run)?;
    if !is_owner_recorded {
        let recorded = owner_of(&state).record(&*disk, &wal_dir);
        recorded.with_context(|| format!("{flag}: the WAL's owner cannot be written"))?;
    }
    // After an unclean stop, the current OS boot and mount are recorded only once the WAL is recovered. If this start
    // crashes before this point, the next one still sees the old ids, and assumes a power loss if this one had to.
    let state = HardState { os_boot_id: os.boot, mount_id: os.mount, log_segment: wal.newest_segment().get(), ..state };
    opening.save(&state)?;
    // The note is cleared last, when the WAL is recovered and `doubts` on disk records the failure.
    if log_failure.is_some() {
        note.clear().with_context(|| format!("{flag}: the WAL failure marker cannot be cleared"))?;
    }
    let flushers = (0..config.threads).map(|_| machine.start_flusher(Arc::clone(&disk), wal.clone()));
    let flushers = flushers.collect::<Result<_, _>>().context("cannot start the flusher")?;
    let identity = Arc::new(Identity::new(Arc::clone(&disk), store.to_owned(), state, lock));
    let log_end = scan.end_of_records().max(wal.doubted_end());
    let (machine, dir, wal_volume) = (Arc::clone(machine), store.to_owned(), volume.map(Path::to_owned));
    Ok(Store {
        machine,
        dir,
        wal_volume,
        _wal_volume_lock: volume_lock,
        identity,
        disk,
        wal,
        flushers,
        last_run,
        log_end,
    })
}

/// What the steps of [`open_store`] share.
#[derive(Clone, Copy)]
struct Opening<'a> {
    machine: &'a Arc<dyn Machine>,
    config: &'a NodeConfig,
    disk: &'a Arc<dyn Disk>,
    store: &'a Path,
    /// `--wal-dir`, whether or not the WAL is there.
    volume: Option<&'a Path>,
    /// How errors name the store and the volume.
    flag: &'a str,
    volume_flag: &'a str,
}

impl Opening<'_> {
    /// Returns the hard state, unless the store is new or was emptied, and whether the WAL names its owner.
    fn load(self) -> anyhow::Result<(Option<HardState>, bool)> {
        let Self { config, store, volume, flag, volume_flag, .. } = self;
        let disk = &**self.disk;
        let found = HardState::load(disk, store).with_context(|| format!("{flag}: the hard state cannot be read"))?;
        let Some(state) = found else { return Ok((None, false)) };
        if let Some(volume) = volume {
            wal_volume::resume_move(disk, store, volume, state.node_incarnation)
                .map_err(|error| anyhow!("{volume_flag}: {error}"))?;
        }
        // This comes early, because emptying or repairing the store would discard another store's WAL.
        let is_owner_recorded = check_wal_owner(disk, store, volume, &state).with_context(|| flag.to_owned())?;
        if rules::admit(flag, &state, &config.name, config.format_level)? == Verdict::Keep {
            check_store(disk, store, volume, NodeId::new(state.node_incarnation)).with_context(|| flag.to_owned())?;
            return Ok((Some(state), is_owner_recorded));
        }
        let shown = store.display().to_string();
        tracing::warn!(store = shown, "the node had left the cluster and was forgotten: its store is emptied");
        if let Some(volume) = volume {
            wal_volume::remove(disk, volume, state.node_incarnation)
                .with_context(|| format!("{volume_flag}: the WAL cannot be removed"))?;
        }
        empty_store(disk, store).with_context(|| format!("{flag}: the store cannot be emptied"))?;
        // An emptied store gets a new incarnation, which no WAL names yet.
        Ok((None, false))
    }

    fn save(self, state: &HardState) -> anyhow::Result<()> {
        state.save(&**self.disk, self.store).with_context(|| format!("{}: the hard state cannot be written", self.flag))
    }

    fn os_ids(self) -> OsIds {
        let Self { machine, store, volume, .. } = self;
        let mounts: Option<Vec<String>> = [store].into_iter().chain(volume).map(|dir| machine.mount_id(dir)).collect();
        let (boot, mount) = (machine.boot_id().unwrap_or_default(), mounts.unwrap_or_default().join(","));
        if mount.is_empty() {
            let shown = store.display().to_string();
            tracing::warn!(store = shown, "cannot identify the store's mount: every crash will count as a power loss");
        }
        OsIds { boot, mount }
    }

    /// A new node has no data directories. If some are left from another node, this one would serve that node's
    /// messages.
    fn check_has_no_data(self) -> anyhow::Result<()> {
        for name in DATA_FOLDERS {
            ensure!(
                self.disk.list(&self.store.join(name)).map_or(true, |l| l.is_empty()),
                "{}: there is a {name} directory but no hard state; restore the file {HARD_STATE_FILE:?}, or move the \
                 directory away",
                self.flag
            );
        }
        Ok(())
    }

    fn segments(self, wal_dir: &Path, is_on_volume: bool) -> anyhow::Result<Segments> {
        let newest = Wal::newest_on_disk(&**self.disk, wal_dir)
            .with_context(|| format!("{}: the WAL's directory cannot be read", self.flag))?;
        Ok(match newest {
            Some(newest) => Segments::UpTo(newest),
            None if is_on_volume || wal_volume::was_used(&**self.disk, self.store) => Segments::Misplaced,
            None => Segments::Gone,
        })
    }

    /// The failure `note` is a file that tells the next start that the page cache cannot be trusted, although the
    /// operating system has not rebooted.
    fn open_wal(self, dir: &Path, last_stop: LastStop, note: &Arc<FailureNote>) -> anyhow::Result<(Wal, WalScan)> {
        let (noted, failed_machine) = (Arc::clone(note), Arc::clone(self.machine));
        let on_failure = move |failure: &WalFailure| {
            // The node cannot acknowledge anything more. Its peers continue without it, and the next start finds out
            // what reached the disk.
            tracing::error!(%failure, "the WAL failed; this node stops");
            if failure.may_have_cost_written() {
                note_failure(&noted, &failure.to_string());
            }
            // A failed write or sync is final (I-6).
            failed_machine.exit(74);
        };
        let options = WalOptions { last_stop, on_failure: Some(Arc::new(on_failure)), ..WalOptions::default() };
        let opened = self.machine.open_wal(Arc::clone(self.disk), dir, options);
        if let Err(failure @ WalError::Io { op: "sync", .. }) = &opened {
            // The kernel reports a failed writeback only once, even if an earlier process made the write. So the
            // failure must be saved for the next start.
            note_failure(note, &failure.to_string());
        }
        let (wal, scan) = opened.with_context(|| format!("{}: the WAL cannot be opened", self.flag))?;
        tracing::info!(end = ?scan.end, groups = scan.groups.len(), dir = %dir.display(), "WAL scanned");
        Ok((wal, scan))
    }

    /// Fails if a Raft log ends before its checkpoint.
    fn check_logs(self, wal: &Wal, last_run: LastRunFacts) -> anyhow::Result<()> {
        let last = |group| wal.group(group).and_then(|g| g.last).map_or(LogIndex::new(0), |p| p.index);
        if let Err(lost) = log_check::check(&**self.disk, self.store, last_run.checks_all_logs(), last) {
            // The WAL's threads must end before a repair moves its files.
            wal.shutdown()?;
            return Err(anyhow::Error::new(Corruption::EntriesLost(lost)).context(self.flag.to_owned()));
        }
        Ok(())
    }
}

fn lock_dir(disk: &dyn Disk, dir: &Path, flag: &str) -> anyhow::Result<Box<dyn LockGuard>> {
    lock_store(disk, dir).map_err(|error| match &error {
        FileError::Io { source, .. } if source.kind() != std::io::ErrorKind::WouldBlock => {
            anyhow!("{flag}: {error}: {source}; {}", permission_advice())
        }
        _ => anyhow::Error::new(error).context(format!("{flag}: cannot be locked; is another node using it?")),
    })
}

fn permission_advice() -> String {
    format!(
        "choose a directory that this user can write to, or give this one to UID {} with chown or a pod's fsGroup",
        rustix::process::geteuid().as_raw()
    )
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
