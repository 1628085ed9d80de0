//! Rebuilds a stream's state from its checkpoint and blocks, when a replica opens or installs a snapshot.
//!
//! A replicated stream is loaded as of its checkpoint, and Raft then replays the log from there. An R1 stream has no
//! log, so it replays the frames that its blocks hold beyond the checkpoint.

use std::io;
use std::path::Path;
use std::sync::Arc;

use headwater_core::durability::Durability;
use headwater_core::frame::Frame;
use headwater_core::ids::{Generation, LogPosition, StreamSeq, Timestamp};
use headwater_core::stream::{BlockIndex, BlockSummary, Live, Lost, Rebuild, Settings, StreamState};
use headwater_raft::SnapshotHead;
use headwater_storage::blocks::{StoreLog, StoreOptions, StreamStore, recall_beyond};
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk;
use headwater_storage::wal::{LastStop, Wal};
use tokio::time::Instant;

use super::{OpenError, folders, log_check};
use crate::ReplicaSpec;
use crate::meter::Replayed;
use crate::ports::Env;

/// An opening R1 stream holds frames to replay up to this part of the memory limit. Several streams open at once.
const REPLAY_PART: u64 = 64;
const REPLAY_BYTES_MAX: u64 = 64 << 20;
/// Bytes of written frames that a stream keeps in memory for consumers at its tail.
const CACHE_BYTES: usize = 8 << 20;
/// The block size of an in-memory stream. Memory is freed a block at a time.
const MEMORY_BLOCK_BYTES: u64 = 4 << 20;
/// On a small node, such a block takes this fraction of the memory limit, so that several can be compacted near it.
const MEMORY_BLOCK_PART: u64 = 128;

pub(crate) struct Loaded {
    pub(crate) state: StreamState,
    pub(crate) store: StreamStore,
    /// The checkpoint's position.
    pub(crate) head: Option<SnapshotHead>,
    /// Whether the checkpoint came from a peer, so that the local log may end before it.
    pub(crate) is_installed: bool,
    /// Messages of an R1 stream that corruption has destroyed.
    pub(crate) lost: Vec<Lost>,
    /// What an R1 stream has replayed from its blocks.
    pub(crate) replayed: Replayed,
}

impl Loaded {
    fn attach(&mut self, env: &Env) {
        self.store.attach(&env.wal.resources());
        if env.host.allows_cold_messages() {
            self.state.set_history(self.store.history());
        }
    }
}

/// How a replica is loaded.
pub(crate) struct LoadOptions {
    pub(crate) store: StoreOptions,
    /// See [`Host::allows_cold_messages`](crate::ports::Host::allows_cold_messages).
    pub(crate) allows_cold: bool,
    /// See [`Rebuild::accepts_holes`].
    pub(crate) accepts_holes: bool,
    /// The WAL, if it may have written to these blocks.
    pub(crate) wal: Option<Wal>,
    /// An R1 stream with more to replay than this reads it twice, instead of holding it in memory.
    pub(crate) replay_bytes_max: u64,
}

/// Notes when the store has passed on the last of what its checkpoint covers. It reads the frames to replay after that.
struct TimedRebuild<'a> {
    state: &'a mut StreamState,
    allows_cold: bool,
    accepts_holes: bool,
    ended: Instant,
}

impl Rebuild for TimedRebuild<'_> {
    fn frame(&mut self, frame: &Frame) {
        Rebuild::frame(&mut *self.state, frame);
        self.ended = Instant::now();
    }

    fn block(&mut self, index: &BlockIndex, readable: bool) -> bool {
        let is_enough = Rebuild::block(&mut *self.state, index, readable);
        self.ended = Instant::now();
        is_enough
    }

    fn ids(&mut self, frame: &Frame) {
        Rebuild::ids(&mut *self.state, frame);
    }

    fn hole(&mut self) {
        Rebuild::hole(&mut *self.state);
    }

    fn accepts_holes(&self) -> bool {
        self.accepts_holes
    }

    fn live(&self) -> Option<&dyn Live> {
        (self.allows_cold && !self.state.needs_whole_index()).then_some(&*self.state)
    }

    fn summary(&mut self, summary: &BlockSummary) -> bool {
        let is_enough = self.state.rebuild_cold(summary);
        self.ended = Instant::now();
        is_enough
    }
}

fn options(env: &Env, spec: &ReplicaSpec, unsynced_lost: bool) -> LoadOptions {
    let log = if spec.is_replicated { StoreLog::Wal } else { StoreLog::Own };
    let last_stop = if unsynced_lost { LastStop::PowerLost } else { LastStop::PageCacheKept };
    let store = StoreOptions { last_stop, ..StoreOptions::new(log) };
    let store = if env.is_in_memory() {
        let share = env.budget.limit() / MEMORY_BLOCK_PART;
        StoreOptions { block_bytes_max: share.clamp(MEMORY_BLOCK_BYTES / 4, MEMORY_BLOCK_BYTES), ..store }
    } else {
        StoreOptions { cache_bytes_max: CACHE_BYTES, ..store }
    };
    LoadOptions {
        store: env.host.store_options(store),
        allows_cold: env.host.allows_cold_messages(),
        accepts_holes: false,
        wal: None,
        replay_bytes_max: (env.budget.limit() / REPLAY_PART).min(REPLAY_BYTES_MAX),
    }
}

/// Completes or rolls back an interrupted snapshot install, and loads the files. `unsynced_lost` says that writes which
/// were not fsynced may be gone, as after a power cut. `is_last_member` says that no peer could repair them. Blocking.
pub(crate) fn recover(
    env: &Env,
    spec: &ReplicaSpec,
    created: Timestamp,
    unsynced_lost: bool,
    is_last_member: bool,
) -> Result<Loaded, OpenError> {
    let (disk, dir) = (&*env.disk, &env.dir_of(spec.stream));
    let cleanup_failed = |error| OpenError::InterruptedInstall(spec.name.clone(), error);
    if !spec.is_replicated {
        // An R1 stream has no peer that could finish an interrupted transfer.
        disk.remove_dir_all(&folders::incoming(dir)).map_err(cleanup_failed)?;
    }
    let has_previous = folders::recover_install(disk, dir).map_err(cleanup_failed)?;
    let options = || LoadOptions {
        accepts_holes: is_last_member && !has_previous,
        wal: Some(env.wal.clone()),
        ..options(env, spec, unsynced_lost)
    };
    let load = || load(&env.disk, options(), spec, dir, created);
    let mut loaded = match load() {
        Err(error) if has_previous => {
            tracing::error!(stream = spec.name, %error, "an interrupted snapshot cannot be opened; using the state before it");
            folders::roll_back(disk, dir).map_err(cleanup_failed)?;
            load()?
        }
        loaded => loaded?,
    };
    folders::drop_replaced(disk, dir).map_err(cleanup_failed)?;
    loaded.attach(env);
    Ok(loaded)
}

/// The stream's first sequence in a complete staged snapshot. Blocking.
pub(crate) fn staged_first_seq(disk: &dyn Disk, staged: &Path) -> io::Result<StreamSeq> {
    let checkpoint = Checkpoint::load(disk, staged).map_err(io::Error::other)?;
    let checkpoint = checkpoint.ok_or_else(|| io::Error::other("the snapshot has no checkpoint"))?;
    let state = StreamState::from_shared_image(&checkpoint.state.image).map_err(|e| io::Error::other(e.to_string()))?;
    Ok(state.first_seq())
}

/// Replaces the replica's directory with a complete staged one. If that does not load, the old one is put back.
pub(crate) fn install(env: &Env, spec: &ReplicaSpec, staged: &Path) -> io::Result<Loaded> {
    let (disk, dir) = (&*env.disk, &env.dir_of(spec.stream));
    // The snapshot may be ahead of the local log. The marker that says so is staged with it, so that no crash leaves
    // the snapshot installed without its marker.
    log_check::mark_installed(disk, staged)?;
    folders::exchange(disk, dir, staged)?;
    // A snapshot always has a checkpoint, so the creation time is not used.
    let loaded = load(&env.disk, options(env, spec, !env.node.last_stop.kept_written()), spec, dir, Timestamp::ZERO);
    match loaded {
        Ok(_) => folders::drop_replaced(disk, dir)?,
        Err(_) => folders::roll_back(disk, dir)?,
    }
    let mut loaded = loaded.map_err(io::Error::other)?;
    loaded.attach(env);
    Ok(loaded)
}

/// The state before the first entry. The configuration arrives through the log.
fn fresh(spec: &ReplicaSpec, created: Timestamp) -> StreamState {
    StreamState::new(
        spec.stream,
        Settings { name: spec.name.clone(), ..Settings::default() },
        String::new(),
        Generation::new(0),
        Durability::default(),
        created,
        None,
    )
}

pub(crate) fn load(
    disk: &Arc<dyn Disk>,
    LoadOptions { store: options, allows_cold, accepts_holes, wal, replay_bytes_max }: LoadOptions,
    spec: &ReplicaSpec,
    dir: &Path,
    created: Timestamp,
) -> Result<Loaded, OpenError> {
    let checkpoint = Checkpoint::load(&**disk, dir)?;
    let name = || spec.name.clone();
    let mut state = match &checkpoint {
        Some(c) => {
            StreamState::from_shared_image(&c.state.image).map_err(|e| OpenError::Image(name(), e.to_string()))?
        }
        None => fresh(spec, created),
    };
    if let Some((wal, checkpoint)) = wal.as_ref().zip(checkpoint.as_ref()) {
        recall_beyond(wal, dir, checkpoint)?;
    }
    let mut rebuild = TimedRebuild { state: &mut state, allows_cold, accepts_holes, ended: Instant::now() };
    let (disk_of_store, covered) = (Arc::clone(disk), checkpoint.as_ref());
    let (mut store, scan, later) =
        StreamStore::open_within(disk_of_store, dir, spec.stream, options, covered, &mut rebuild, replay_bytes_max)?;
    let read_time = rebuild.ended.elapsed();
    if allows_cold {
        state.set_history(store.history());
    }
    let lost = state.finish_rebuild_by_range().map_err(|m| OpenError::Blocks {
        stream: name(),
        what: m.what,
        expected: m.expected,
        found: m.found,
    })?;
    if !lost.is_empty() {
        tracing::error!(
            stream = spec.name,
            messages = lost.iter().map(|range| range.messages).sum::<u64>(),
            "an R1 stream lost the messages in its corrupt blocks; restore them from a backup if you need them"
        );
    }
    if let Some(torn) = &scan.torn {
        tracing::warn!(stream = spec.name, path = %torn.path.display(), offset = torn.offset, bytes = torn.bytes, "truncated a torn write at the end of a block");
    }
    let began = Instant::now();
    let (mut bytes, mut outcome) = (0, Ok(()));
    let mut replay = |index, frame: &Frame| {
        if outcome.is_err() {
            return;
        }
        bytes += frame.bytes().len() as u64;
        match state.apply(LogPosition { term: frame.header().term, index }, frame, &store) {
            Ok(applied) => applied.erased().into_iter().for_each(|seq| store.erase(index, seq)),
            Err(damaged) => outcome = Err(OpenError::Replay { stream: name(), index, seq: damaged.seq }),
        }
    };
    scan.replay.into_iter().for_each(|held| replay(held.index, &held.frame));
    let read = later.read(&mut replay);
    outcome?;
    read?;
    let replayed = if bytes == 0 { Replayed::default() } else { Replayed { bytes, time: read_time + began.elapsed() } };
    let head = match &checkpoint {
        Some(c) => {
            let members = serde_json::from_slice(&c.state.membership).map_err(|_| OpenError::Members(name()))?;
            Some(SnapshotHead { at: c.state.applied, members })
        }
        None => None,
    };
    Ok(Loaded { state, store, head, is_installed: log_check::is_installed(&**disk, dir), lost, replayed })
}
