//! A stream with one replica: no group and no log, only its files. Answers wait in the node's own gate, and the process,
//! or the power, ends at any moment. What is left must be what was there after one of the operations, whole, and after
//! none that came before what was promised.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use headwater_core::durability::{Durability, FlushMode, SyncMode};
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{GroupId, LogIndex, LogPosition, RaftNodeId, StreamId, StreamSeq, Timestamp};
use headwater_core::stream::{Admission, Command, DeleteMessage, Live, Publish, Purge, StorageKind, StreamState};
use headwater_storage::blocks::{FlushWant, StreamStore};
use headwater_storage::checkpoint::CheckpointImage;
use headwater_storage::disk::{Disk, SimDisk};
use headwater_storage::wal::LastStop;

use super::Rng;
use crate::raft::types::Members;
use crate::stream::gate::{Answers, Gate, Need};
use crate::stream::local::LOCAL_TERM;
use crate::stream::open::{Opened, read};
use crate::stream::replica::ReplicaSpec;

const DIR: &str = "/n/streams/5";
/// Starts in one run.
const LIVES: u64 = 30;

struct OnlyCopy {
    disk: Arc<dyn Disk>,
    mode: SyncMode,
    state: StreamState,
    store: StreamStore,
    admission: Admission,
    gate: Gate,
    /// What has no answer yet, oldest first.
    unanswered: VecDeque<(LogIndex, FrameKind)>,
    /// The newest operation that was confirmed, and the newest of those that must be synced in every mode.
    confirmed: LogIndex,
    removed: LogIndex,
}

impl OnlyCopy {
    fn open(disk: &SimDisk, mode: SyncMode, last_stop: LastStop) -> Result<Self, String> {
        let spec = ReplicaSpec {
            stream: StreamId::new(5),
            group: GroupId::new(5),
            raft_id: RaftNodeId::new(1),
            name: "alone".to_owned(),
            is_replicated: false,
        };
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.create_dir_all(Path::new(DIR)).map_err(|e| e.to_string())?;
        let opened = read(&disk, last_stop, &spec, Path::new(DIR), Timestamp::new(0)).map_err(|e| e.to_string())?;
        let Opened { state, store, .. } = opened;
        let admission = Admission::new(&state, state.applied().term.max(LOCAL_TERM));
        Ok(Self {
            disk,
            mode,
            state,
            store,
            admission,
            gate: Gate::default(),
            unanswered: VecDeque::new(),
            confirmed: LogIndex::new(0),
            removed: LogIndex::new(0),
        })
    }

    fn publish(&mut self, id: &str) {
        let headers = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n");
        let now = Timestamp::new(1);
        let publish = Publish { subject: b"s", headers: headers.as_bytes(), payload: id.as_bytes(), now };
        self.admission.admit(&self.state, &self.store, publish).expect("there are no limits");
    }

    fn remove(&mut self, rng: &mut Rng) {
        let (first, last) = (self.state.first_seq().get(), self.state.last_seq().get());
        let seq = StreamSeq::new(first + rng.below((last + 1).saturating_sub(first) + 1));
        let command = if rng.below(2) == 0 {
            Command::Purge(Purge { filter: None, seq: Some(seq), keep: None, up_to_last: StreamSeq::new(0) })
        } else {
            Command::DeleteMessage(DeleteMessage { seq, erase: false })
        };
        // One that is not there is refused.
        let _proposed = self.admission.propose(&self.state, command, Timestamp::new(1));
    }

    /// Applies what is sealed, as the node does it for a stream without a group. `seen` has the digest behind each operation.
    fn apply_sealed(&mut self, seen: &mut BTreeMap<u64, u64>) {
        while let Some((_, bytes)) = self.admission.seal() {
            let frame = Frame::parse(bytes).expect("just sealed");
            let kind = frame.header().kind;
            let at = LogPosition { term: frame.header().term, index: self.state.applied().index.next() };
            self.state.apply(at, &frame, &self.store).expect("everything can be read");
            self.store.push(at.index, frame);
            self.admission.sync(&self.state);
            let durability = Durability { sync: self.mode, interval_ms: 1000, flush: FlushMode::Sync };
            self.gate.push(at.index, Need::of(false, StorageKind::File, durability, kind), Answers::default());
            self.unanswered.push_back((at.index, kind));
            seen.insert(at.index.get(), self.state.digest());
        }
    }

    fn flush(&mut self, want: FlushWant) {
        let image = (want == FlushWant::Checkpoint).then(|| CheckpointImage {
            group: GroupId::new(5),
            applied: self.state.applied(),
            membership: serde_json::to_vec(&Members::default()).expect("plain data").into(),
            snapshot: Vec::new().into(),
            image: self.state.image().into(),
            digest: self.state.digest(),
        });
        let live: &dyn Live = &self.state;
        let Some(job) = self.store.take_job(want, image.map(|image| (image, live))) else { return };
        let store = &mut self.store;
        job.run(&*self.disk, &|_, _| Ok(()), &mut |done| {
            store.complete(done);
            if let Some(replaced) = store.take_replaced() {
                replaced.remove(&*self.disk);
            }
        });
    }

    /// Answers whom the gate lets through.
    fn answer(&mut self) {
        let reached = |at: Option<LogIndex>| at.unwrap_or(LogIndex::new(0));
        for _ in self.gate.open(reached(self.store.stored()), reached(self.store.synced())) {
            let (index, kind) = self.unanswered.pop_front().expect("one for each answer");
            self.confirmed = index;
            if matches!(kind, FrameKind::Purge | FrameKind::DeleteMessage) {
                self.removed = index;
            }
        }
    }

    /// The oldest operation after which the stream may be found when this life has ended.
    fn promised(&self, power: bool) -> LogIndex {
        match (self.mode, power) {
            (SyncMode::Always, _) | (SyncMode::Interval, false) => self.confirmed,
            (_, true) => self.removed.max(self.store.synced().unwrap_or(LogIndex::new(0))),
            (SyncMode::NoWait, false) => self.removed.max(self.store.stored().unwrap_or(LogIndex::new(0))),
        }
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mode = [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait][rng.below(3) as usize];
    let disk = SimDisk::new();
    let (mut seen, mut promised, mut last_stop) = (BTreeMap::new(), LogIndex::new(0), LastStop::PowerLost);
    for life in 0..LIVES {
        let context = |why: String| format!("{mode:?}, life {life}, after {last_stop:?}: {why}");
        let mut copy = OnlyCopy::open(&disk, mode, last_stop).map_err(context)?;
        let found = copy.state.applied().index;
        if found < promised {
            return Err(context(format!("operation {promised} was confirmed, the files end at {found}")));
        }
        let digest = copy.state.digest();
        if let Some(known) = seen.get(&found.get()).filter(|known| **known != digest) {
            return Err(context(format!(
                "the files at operation {found} have digest {digest:x}, applied was {known:x}"
            )));
        }
        // What came behind is lost; its place is taken anew.
        seen.split_off(&(found.get() + 1));
        for step in 0..rng.below(40) {
            match rng.below(8) {
                0..4 => (0..=rng.below(3)).for_each(|n| copy.publish(&format!("{life}-{step}-{n}"))),
                4 => copy.remove(&mut rng),
                5 => copy.flush(FlushWant::Write),
                6 => copy.flush(FlushWant::Sync),
                _ => copy.flush(FlushWant::Checkpoint),
            }
            copy.apply_sealed(&mut seen);
            copy.answer();
        }
        let power = rng.below(2) == 0;
        promised = copy.promised(power);
        drop(copy);
        if power {
            disk.crash(rng.next());
            last_stop = LastStop::PowerLost;
        } else {
            disk.kill();
            last_stop = LastStop::PageCacheKept;
        }
    }
    Ok(())
}

/// I-5 where there is nobody else to ask; B14.
#[test]
fn what_the_only_copy_confirmed_is_there() {
    drop(super::each_seed("only copy", run));
}
