//! A stream's state and its store together, with a history that is long enough to turn cold.

use std::task::{Context, Waker};

use headwater_core::budget::Budget;
use headwater_core::durability::Durability;
use headwater_core::ids::Generation;
use headwater_core::memory::{Limits, MemoryBudget, Pool};
use headwater_core::stream::{
    Admission, BlockSummary, Command, ConfigChange, DeleteMessage, Progress, PubRefusal, Publish, Purge, Search,
    Settings, StreamState,
};
use parking_lot::Mutex;

use super::damage::files;
use super::*;
use crate::disk::NonBlocking;
use crate::resources::{ReadJob, ReadPool};

mod costs;
mod faults;
mod model;
mod retained;

const NOW: Timestamp = Timestamp::new(1_000);

struct Summarizing<'a>(&'a mut StreamState);

impl Rebuild for Summarizing<'_> {
    fn frame(&mut self, frame: &Frame) {
        self.0.frame(frame);
    }

    fn block(&mut self, index: &BlockIndex, readable: bool) -> bool {
        self.0.block(index, readable)
    }

    fn hole(&mut self) {
        self.0.hole();
    }

    fn live(&self) -> Option<&dyn Live> {
        (!self.0.needs_whole_index()).then_some(&*self.0)
    }

    fn summary(&mut self, summary: &BlockSummary) -> bool {
        self.0.rebuild_cold(summary)
    }
}

/// Drives both as a replica does.
struct Stream {
    disk: SimDisk,
    log: StoreLog,
    resources: Arc<Resources>,
    jobs: Arc<Mutex<Vec<ReadJob>>>,
    state: StreamState,
    store: StreamStore,
    admission: Admission,
    /// The subject of each live message.
    model: BTreeMap<u64, String>,
}

impl Stream {
    fn new(log: StoreLog) -> Self {
        Self::open(SimDisk::new(), log, 1 << 20, BTreeMap::new()).unwrap()
    }

    /// A stream of these many messages on ten subjects, which has been restarted.
    fn filled(log: StoreLog, messages: u64) -> Self {
        let mut stream = Self::new(log);
        stream.fill(messages, 10);
        stream.restarted()
    }

    fn open(disk: SimDisk, log: StoreLog, cache_bytes: u64, model: BTreeMap<u64, String>) -> Result<Self, FileError> {
        disk.create_dir_all(&dir()).map_err(|error| FileError::io("create", &dir(), error))?;
        let checkpoint = Checkpoint::load(&disk, &dir())?;
        let settings = Settings { duplicate_window_ns: 100, ..Settings::default() };
        let mut state = match &checkpoint {
            Some(checkpoint) => StreamState::from_image(&checkpoint.state.image).unwrap(),
            None => {
                StreamState::new(STREAM, settings, "{}".into(), Generation::new(1), Durability::default(), NOW, None)
            }
        };
        let (shared, rebuild) = (Arc::new(disk.clone()), &mut Summarizing(&mut state));
        let (mut store, scan) = StreamStore::open(shared, &dir(), STREAM, options(log), checkpoint.as_ref(), rebuild)?;
        state.set_history(store.history());
        state.finish_rebuild().unwrap();
        for ReplayFrame { index, frame } in scan.replay {
            let applied = state.apply(LogPosition { term: frame.header().term, index }, &frame, &store).unwrap();
            applied.erased().inspect(|seq| store.erase(index, *seq));
        }
        let jobs = Arc::new(Mutex::new(Vec::new()));
        let queue = Arc::clone(&jobs);
        let pool = ReadPool::with(move |job| queue.lock().push(job));
        let resources = Resources::new(MemoryBudget::new(8 * cache_bytes, Limits::default()), 64, pool);
        store.attach(&resources);
        state.set_history(store.history());
        let admission = Admission::new(&state, Term::new(state.last_effective().0.get() + 1));
        Ok(Self { disk, log, resources, jobs, state, store, admission, model })
    }

    /// Opens a copy of the files as they are.
    fn reopened(&self) -> Result<Self, FileError> {
        Self::open(self.disk.fork(), self.log, 1 << 20, self.model.clone())
    }

    fn restarted(mut self) -> Self {
        self.checkpoint();
        self.reopened().unwrap()
    }

    /// Runs the pool's reads, and returns whether the store was waiting for one.
    fn finish_reads(&self) -> bool {
        let pending = self.store.take_pending_read();
        std::mem::take(&mut *self.jobs.lock()).into_iter().for_each(|job| job());
        pending.is_some_and(|read| std::pin::pin!(read).poll(&mut Context::from_waker(Waker::noop())).is_ready())
    }

    /// Repeats a slice as the data thread does. A slice without a result must have a reason.
    fn in_slices<T>(&self, units: u64, mut slice: impl FnMut(&mut Budget) -> Option<T>) -> T {
        for _ in 0..100_000 {
            let (mut budget, guard) = (Budget::new(units), NonBlocking::begin());
            if let Some(result) = slice(&mut budget) {
                return result;
            }
            drop(guard);
            assert!(self.finish_reads() || budget.is_spent(), "the slice waits for nothing");
        }
        panic!("the slices never end");
    }

    fn apply_all(&mut self) {
        while let Some((_, bytes)) = self.admission.seal() {
            let frame = Frame::parse(bytes).unwrap();
            let at = LogPosition { term: frame.header().term, index: self.state.applied().index.next() };
            let applied = loop {
                let (budget, guard) = (&mut Budget::new(1 + at.index.get() % 3 * 100), NonBlocking::begin());
                let progress = self.state.apply_slice(at, &frame, &self.store, budget).unwrap();
                drop(guard);
                match progress {
                    Progress::Done(applied) => break applied,
                    Progress::Reading(seq) => assert!(self.finish_reads(), "{seq} is not being read"),
                    Progress::Yielded => {}
                }
            };
            assert!(!applied.is_void());
            self.store.push(at.index, frame);
            applied.erased().inspect(|seq| self.store.erase(at.index, *seq));
        }
        self.admission.sync(&self.state);
    }

    fn admit(&mut self, subject: &str, headers: &str) -> Result<u64, PubRefusal> {
        let headers = if headers.is_empty() { String::new() } else { format!("NATS/1.0\r\n{headers}\r\n\r\n") };
        let payload = &payload(self.admission.last_seq().get() + 1, 20);
        let publish = Publish { subject: subject.as_bytes(), headers: headers.as_bytes(), payload, now: NOW };
        let seq = self.admission.admit(&self.state, &self.store, publish).map_err(|refused| refused.why)?.seq.get();
        self.model.insert(seq, subject.into());
        Ok(seq)
    }

    /// Publishes to the subjects in turn, in frames of several sizes. A block takes about a hundred messages.
    fn fill(&mut self, messages: u64, subjects: u64) {
        for _ in 0..messages {
            let key = self.admission.last_seq().get() % subjects;
            let seq = self.admit(&format!("s.{}.{key}", key % 2), "").unwrap();
            if seq % 40 < 3 {
                self.apply_all();
            }
            if seq.is_multiple_of(500) {
                self.checkpoint();
            }
        }
        self.apply_all();
    }

    fn propose(&mut self, command: Command) {
        self.admission.propose(&self.state, command, NOW).unwrap();
        self.apply_all();
    }

    fn delete(&mut self, raw: u64, erase: bool) {
        self.model.remove(&raw);
        self.propose(Command::DeleteMessage(DeleteMessage { seq: seq(raw), erase }));
    }

    fn purge(&mut self, filter: &str, below: u64, keep: u64) {
        let matches: Vec<u64> = self.expected(&[filter], 0).into_iter().filter(|seq| *seq < below).collect();
        matches[..matches.len().saturating_sub(keep as usize)].iter().for_each(|seq| _ = self.model.remove(seq));
        let purge = Purge { filter: Some(filter.into()), seq: Some(seq(below)), keep: Some(keep), ..Purge::default() };
        self.propose(Command::Purge(purge));
    }

    fn configure(&mut self, change: impl FnOnce(&mut Settings)) {
        let (mut settings, generation) = (self.state.settings().clone(), self.state.generation().next());
        change(&mut settings);
        self.propose(Command::Config(Box::new(ConfigChange { settings, config_json: "{}".into(), generation })));
    }

    fn checkpoint_job(&mut self) -> FlushJob {
        self.apply_all();
        let image = CheckpointImage { applied: self.state.applied(), image: self.state.image().into(), ..image(0) };
        self.store.take_job(FlushWant::Checkpoint, Some((image, &self.state))).unwrap()
    }

    fn checkpoint(&mut self) {
        let job = self.checkpoint_job();
        finish(&mut self.store, &self.disk, job);
        self.tick();
    }

    fn tick(&mut self) {
        self.resources.tick();
        if self.state.needs_whole_index() {
            self.store.warm();
        } else {
            self.state.cool(self.store.coolable_end().unwrap_or_default(), &mut Budget::new(200));
            self.state.cold_end().inspect(|end| self.store.cool(*end, &self.state));
        }
        self.store.release_idle();
        self.finish_reads();
    }

    /// Empties the caches.
    fn idle(&mut self) {
        (0..=IDLE_TICKS).for_each(|_| self.tick());
    }

    fn expected(&self, filters: &[&str], from: u64) -> Vec<u64> {
        let covers = |subject: &str| headwater_core::subject_index::covers_any(filters, subject.as_bytes());
        self.model.range(from..).filter(|(_, subject)| covers(subject)).map(|(seq, _)| *seq).collect()
    }

    fn first(&self, filters: &[&str], from: u64, units: u64) -> Option<u64> {
        let mut search = Search::default();
        self.in_slices(units, |budget| search.first(&self.state, filters, seq(from), budget)).map(StreamSeq::get)
    }

    fn count(&self, filters: &[&str], from: u64, units: u64) -> u64 {
        let mut search = Search::default();
        let (cold, rest) = self.in_slices(units, |budget| search.count_cold(&self.state, filters, seq(from), budget));
        cold + self.state.count_matching(filters, rest)
    }

    fn read(&self, raw: u64) -> Option<Vec<u8>> {
        let record = self.in_slices(1, |_| self.store.is_ready(seq(raw)).then(|| self.store.record(seq(raw))));
        record.ok().map(|record| record.unwrap().payload().to_vec())
    }

    /// Compares the subjects and their counts, and searches from the start and from the middle.
    fn assert_matches_model(&self) {
        let mut counts = BTreeMap::new();
        self.model.values().for_each(|subject| *counts.entry(Box::from(subject.as_bytes())).or_insert(0) += 1);
        assert_eq!(self.state.subjects().subjects_matching(b">"), Vec::from_iter(counts));
        for from in [1, self.state.last_seq().get() / 2] {
            let expected = self.expected(&["s.1.*"], from);
            assert_eq!(self.count(&["s.1.*"], from, 100), expected.len() as u64);
            assert!(
                self.state
                    .matching_from(&["s.1.*"], seq(from), usize::MAX)
                    .into_iter()
                    .map(StreamSeq::get)
                    .eq(expected)
            );
        }
    }
}
