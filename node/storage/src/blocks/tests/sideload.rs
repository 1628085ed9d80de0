//! A store and its WAL together, while the WAL writes the store's frames.

use std::collections::BTreeSet;
use std::time::Duration;

use headwater_core::hash::mix64;
use headwater_core::memory::MemoryBudget;
use parking_lot::Mutex;

use super::*;
use crate::disk::read_file;
use crate::resources::ReadPool;
use crate::wal::{self, AppendBatch, Wal, WalEntry, WalOptions, wait_for};

mod behaviour;
mod crash;
mod links;
mod spare_blocks;

const GROUP: GroupId = GroupId::new(9);
/// A group with small entries, which shares the WAL.
const OTHER: GroupId = GroupId::new(10);

fn wal_dir() -> PathBuf {
    PathBuf::from("/store/wal")
}

/// The frame that a leader appends at this position. Its one message has the index as its sequence.
fn frame_of(at: LogPosition) -> Frame {
    let (raw, term) = (at.index.get(), at.term.get());
    if raw % 11 == 10 { purge(raw, raw) } else { messages(raw, raw, 1, 600 + (mix64(raw, term) % 1200) as usize) }
}

fn payload_of(group: GroupId, at: LogPosition) -> Bytes {
    if group == GROUP { frame_of(at).bytes().clone() } else { Bytes::from(format!("{at:?}")) }
}

/// What the node has promised. It outlives the node.
#[derive(Default, Clone)]
struct Ledger {
    written: BTreeSet<(GroupId, LogPosition)>,
    synced: BTreeSet<(GroupId, LogPosition)>,
    truncated: BTreeSet<LogPosition>,
    void: BTreeSet<LogPosition>,
    /// The applied entries that are not void.
    applied: BTreeSet<LogPosition>,
    persisted: u64,
    /// Messages before this are removed.
    first_live: u64,
    term: u64,
}

struct Node {
    disk: SimDisk,
    wal: Wal,
    store: StreamStore,
    resources: Arc<Resources>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Node {
    fn new() -> Self {
        Self::open(&SimDisk::new(), Ledger::default(), LastStop::PowerLost).unwrap()
    }

    fn open(disk: &SimDisk, mut ledger: Ledger, last_stop: LastStop) -> Result<Self, String> {
        let limits = WalOptions { segment_bytes: 16 << 10, cache_bytes_max: 2 << 10, ..WalOptions::default() };
        let limits = WalOptions { segments_target: 3, last_stop, ..limits };
        let (wal, _) = Wal::open_inline(Arc::new(disk.clone()), &wal_dir(), limits).map_err(|e| format!("{e:?}"))?;
        let resources = Resources::new(MemoryBudget::unlimited(), 64, ReadPool::with(|job| job()));
        wal.attach(&resources);
        wal.allow_formats(FormatLevel::FOUR);
        wal.allow_sideloading();
        let store = Self::open_store(disk, &wal).map_err(|error| error.to_string())?;
        ledger.term += 1;
        // What the log has lost can be appended again in a later term.
        ledger.applied.retain(|at| store.persisted().is_some_and(|persisted| at.index <= persisted));
        Ok(Self { disk: disk.clone(), wal, store, resources, ledger: Arc::new(Mutex::new(ledger)) })
    }

    fn open_store(disk: &SimDisk, wal: &Wal) -> Result<StreamStore, FileError> {
        if let Some(checkpoint) = Checkpoint::load(disk, &dir())? {
            recall_beyond(wal, &dir(), &checkpoint)?;
        }
        let (mut store, ..) = open(disk, options(StoreLog::Wal))?;
        store.attach(&wal.resources());
        // A group's first entry is its membership.
        store.advance(index(0));
        Ok(store)
    }

    fn restart(self, stop: impl FnOnce(&SimDisk), last_stop: LastStop) -> Result<Self, String> {
        let (disk, ledger) = (self.disk.fork(), self.ledger.lock().clone());
        stop(&disk);
        Self::open(&disk, ledger, last_stop)
    }

    fn sync_on_interval(&self) {
        self.wal.set_interval(GROUP, Some(Duration::from_secs(3600)));
    }

    fn last(&self, group: GroupId) -> u64 {
        self.wal.group(group).and_then(|log| log.last).map_or(0, |last| last.index.get())
    }

    fn applied(&self) -> u64 {
        self.store.accepted().map_or(0, LogIndex::get)
    }

    fn append(&mut self, count: u64) {
        self.append_to(GROUP, count, wal::Need::Synced);
    }

    fn append_to(&mut self, group: GroupId, count: u64, need: wal::Need) {
        let (first, term) = (self.last(group) + 1, Term::new(self.ledger.lock().term));
        let positions: Vec<_> = (first..first + count).map(|raw| LogPosition { index: index(raw), term }).collect();
        let entry = |at: &LogPosition| WalEntry { index: at.index, term, kind: 1, payload: payload_of(group, *at) };
        let entries: Vec<WalEntry> = positions.iter().map(entry).collect();
        let sideloads = if group == GROUP {
            self.store.sideload(&self.wal, group, &entries, need, false)
        } else {
            Default::default()
        };
        let ledger = Arc::clone(&self.ledger);
        let done = Box::new(move |result: Result<(), _>| {
            let Ledger { written, synced, .. } = &mut *ledger.lock();
            let promised = if need == wal::Need::Synced { synced } else { written };
            promised.extend(positions.into_iter().filter(|_| result.is_ok()).map(|at| (group, at)));
        });
        self.wal.append_sideloaded(AppendBatch { group, entries, need, done }, &sideloads);
    }

    /// A new leader replaces the last entries.
    fn truncate(&mut self, count: u64) {
        let kept = self.last(GROUP).saturating_sub(count).max(self.applied());
        let mut ledger = self.ledger.lock();
        ledger.truncated.extend((kept + 1..=self.last(GROUP)).filter_map(|raw| self.wal.position(GROUP, index(raw))));
        ledger.term += 1;
        let _may_have_failed = self.wal.truncate_after(GROUP, Some(index(kept)));
    }

    fn void_next(&mut self) {
        self.ledger.lock().void.extend(self.wal.position(GROUP, index(self.applied() + 1)));
    }

    fn apply(&mut self, count: u64) {
        for raw in self.applied() + 1..=self.last(GROUP).min(self.applied().saturating_add(count)) {
            let entry = self.wal.read(GROUP, index(raw)..index(raw + 1), 1).unwrap().remove(0);
            let (at, mut ledger) = (LogPosition { index: entry.index, term: entry.term }, self.ledger.lock());
            if ledger.void.contains(&at) {
                self.store.advance(entry.index);
            } else {
                ledger.applied.insert(at);
                self.store.push(entry.index, Frame::parse(entry.payload).unwrap());
            }
        }
    }

    fn flush(&mut self, want: FlushWant) {
        let live = from(self.ledger.lock().first_live);
        let state = (want == FlushWant::Checkpoint).then(|| (image(self.applied()), &live as &dyn Live));
        let Some(job) = self.store.take_job(want, state) else { return };
        let barrier = |group, upto| {
            wait_for(|done| {
                self.wal.sync_barrier(group, upto, done);
                self.wal.drive();
            })
        };
        let mut stages = Vec::new();
        job.run(&self.disk, &barrier, &mut |done| stages.push(done));
        for done in stages {
            self.store.complete(done);
            self.store.take_replaced().into_iter().for_each(|replaced| replaced.remove(&self.disk));
        }
        self.ledger.lock().persisted = self.store.persisted().map_or(0, LogIndex::get);
    }

    /// Purges the log up to `kept` entries before the checkpoint.
    fn purge_log(&mut self, kept: u64) {
        let upto = self.store.persisted().map_or(0, LogIndex::get).saturating_sub(kept);
        if let Some(at) = self.wal.position(GROUP, index(upto)) {
            let _may_have_failed = self.wal.purge(GROUP, at);
        }
    }

    fn tick(&mut self, count: u64) {
        for _ in 0..count {
            self.resources.tick();
            self.store.release_idle();
            self.wal.release_idle();
            self.wal.drive();
        }
    }

    /// Appends, applies and writes this many entries, with three in flight.
    fn publish(&mut self, count: u64) {
        for _ in 0..count {
            self.append(1);
            self.wal.drive();
            self.apply((self.last(GROUP) - self.applied()).saturating_sub(3));
            self.flush(FlushWant::Write);
        }
    }

    fn persist(&mut self) {
        self.apply(u64::MAX);
        self.flush(FlushWant::Checkpoint);
        assert_eq!((self.store.failure(), self.store.persisted()), (None, self.store.accepted()));
    }

    /// Checks that the log has all that was promised, and only entries that were appended.
    fn check_log(&self, is_power_lost: bool) -> Result<(), String> {
        let ledger = self.ledger.lock();
        for group in [GROUP, OTHER] {
            let first = self.wal.group(group).and_then(|log| log.first).unwrap_or(index(u64::MAX));
            for entry in self.wal.read(group, first..index(u64::MAX), usize::MAX).map_err(|e| e.to_string())? {
                if entry.payload != payload_of(group, LogPosition { index: entry.index, term: entry.term }) {
                    return Err(format!("entry {} of group {group} differs", entry.index));
                }
            }
        }
        let is_purged = |at: &LogPosition| Some(at.index) <= self.store.persisted();
        for (group, at) in ledger.synced.iter().chain(ledger.written.iter().filter(|_| !is_power_lost)) {
            let is_excused = *group == GROUP && (ledger.truncated.contains(at) || is_purged(at));
            if !is_excused && self.wal.position(*group, at.index) != Some(*at) {
                return Err(format!("{at:?} of group {group} is lost"));
            }
        }
        Ok(())
    }

    /// Checks that the block files hold exactly the applied frames that are not removed. Call it after `persist`.
    fn check_blocks(&self) -> Result<(), String> {
        let (_, _, mut found) = open(&self.disk.fork(), options(StoreLog::Wal)).map_err(|error| error.to_string())?;
        let ledger = self.ledger.lock();
        let is_live = |frame: &Frame| frame.header().base_seq.get() >= ledger.first_live && frame.header().count > 0;
        found.retain(is_live);
        let applied = ledger.applied.iter().map(|at| frame_of(*at));
        let wanted: Vec<Frame> =
            applied.filter(|frame| frame.header().kind == FrameKind::Messages && is_live(frame)).collect();
        let payloads = |frames: &[Frame]| -> Vec<Vec<u8>> {
            frames.iter().flat_map(Frame::records).map(|record| record.stored_payload().to_vec()).collect()
        };
        if payloads(&found) != payloads(&wanted) {
            return Err(format!("{} frames instead of {}, or other ones", found.len(), wanted.len()));
        }
        let checkpoint = Checkpoint::load(&self.disk, &dir()).unwrap().unwrap();
        for BlockExtent { block, valid_bytes } in checkpoint.blocks {
            let len = read_file(&self.disk, &dir().join(block.file_name())).unwrap().len() as u64;
            if len != valid_bytes {
                return Err(format!("block {block} has {len} bytes instead of {valid_bytes}"));
            }
        }
        Ok(())
    }

    fn check(&mut self) {
        self.persist();
        assert_eq!((self.check_log(false), self.check_blocks()), (Ok(()), Ok(())));
    }

    /// The names and contents of the files in `dir` with this ending.
    fn files(&self, dir: &Path, ending: &str) -> BTreeMap<String, Vec<u8>> {
        let names = self.disk.list(dir).unwrap().into_iter().map(|entry| entry.name).filter(|n| n.ends_with(ending));
        names.map(|name| (name.clone(), read_file(&self.disk, &dir.join(name)).unwrap())).collect()
    }

    /// The space that each block has beyond its end, oldest first.
    fn unused_bytes(&self) -> Vec<u64> {
        let blocks = self.store.blocks.iter().filter(|block| block.written > 0);
        blocks.map(|block| self.disk.unused_bytes(&dir().join(block.number.file_name()))).collect()
    }

    fn links(&self) -> usize {
        self.files(&wal_dir(), ".link").len()
    }

    fn sideloaded(&self) -> u64 {
        self.wal.sideload_stats().bytes
    }
}
