//! Runs openraft's storage test suite, and tests members whose store lags behind their log.
//!
//! The suite expects the applied state to be on disk, so it runs on a test replica that persists inside `apply`. The
//! log store and the state machine adapter are the real ones. Real replicas persist later, so the other tests start a
//! member on each combination of log and store that a crash can leave.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use headwater_core::durability::SyncMode;
use headwater_core::ids::{GroupId, LogIndex, RaftNodeId};
use headwater_storage::checkpoint::MetaCheckpoint;
use headwater_storage::disk::{Disk, RealDisk, SimDisk, publish};
use headwater_storage::wal::{AppendBatch, Need, Wal, WalEntry, WalOptions};
use openraft::StorageError;
use openraft::storage::{EntryResponder, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::codec;
use super::group::{GroupParams, RaftGroup, StartError};
use super::log_store::{EffectiveSync, LogStore};
use super::machine::{Committed, Machine, Replica, SnapshotBody};
use super::network::{Directory, RaftNet};
use super::receiver::Receiver;
use super::transfer::{FileEntry, Outgoing, Staged};
use super::types::*;
use headwater_transport::{
    BulkStream, Kind, LocalHello, NodeId, PeerHandler, PeerHello, Refusal, Respond, Target, Transport,
};

mod cold_reads;
mod in_memory;

const GROUP: GroupId = GroupId::new(7);
/// The id of a member whose node drops every append of a replication stream.
const TAKES_NO_ENTRIES: u64 = 9;

fn checkpoint(head: &SnapshotHead) -> MetaCheckpoint {
    MetaCheckpoint {
        applied: head.at,
        membership: Bytes::from(serde_json::to_vec(&head.members).unwrap()),
        snapshot: Bytes::new(),
        image: Bytes::new(),
    }
}

fn load(dir: &Path) -> Option<SnapshotHead> {
    let found = MetaCheckpoint::load(&RealDisk, dir).unwrap()?;
    Some(SnapshotHead { at: found.applied, members: serde_json::from_slice(&found.membership).unwrap() })
}

/// A replica whose whole state is a position and a membership, on disk before `apply` returns.
struct PersistsInApply(PathBuf);

impl Replica for PersistsInApply {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        load(&self.0).map_or((None, Members::default()), |head| (Some(head.at), head.members))
    }

    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes {
        let members = match what {
            Committed::Members(members) => members.clone(),
            _ => self.recovered().1,
        };
        checkpoint(&SnapshotHead { at, members }).publish(&RealDisk, &self.0).unwrap();
        Bytes::new()
    }

    fn applied_run(&self) {}

    fn snapshot(&self) -> Option<SnapshotHead> {
        load(&self.0)
    }

    fn pin(&self) -> crate::transfer::Pinning<'_> {
        Box::pin(async move {
            Ok(load(&self.0)
                .map(|head| (head.clone(), Box::new(Pinned(checkpoint(&head).encode())) as Box<dyn Outgoing>)))
        })
    }

    fn install(&self, head: SnapshotHead, staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        assert_eq!(load(&staged.dir).as_ref(), Some(&head), "what was staged is what was announced");
        Box::pin(async move { checkpoint(&head).publish(&RealDisk, &self.0) })
    }

    fn cannot_stage(&self, _error: &io::Error) {}

    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
}

struct Pinned(Vec<u8>);

impl Outgoing for Pinned {
    fn files(&self) -> Vec<FileEntry> {
        vec![FileEntry { name: "checkpoint".to_owned(), bytes: self.0.len() as u64, identity: None }]
    }

    fn read(&self, _file: usize, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap();
        buf.copy_from_slice(&self.0[start..start + buf.len()]);
        Ok(())
    }
}

/// The real state machine, behind a stand-in for the network that stages each snapshot.
struct Wired {
    machine: Machine,
    staging: PathBuf,
}

type Snap = openraft::alias::SnapshotOf<TypeConfig, SnapshotBody>;

/// The suite also opens a purged log whose store is empty, and then expects an empty snapshot. A real member fails to
/// start in that state (see `log_purged_past_the_store_is_refused`), so the real state machine never builds one.
struct AllowsEmptySnapshot(Machine);

impl RaftSnapshotBuilder<TypeConfig> for AllowsEmptySnapshot {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<Snap> {
        if let (None, _) = self.0.applied_state().await? {
            let meta = SnapshotMeta { last_log_id: None, last_membership: to_stored(&Members::default()) };
            return Ok(Snap { meta, snapshot: SnapshotBody::Pinned(Box::new(Pinned(Vec::new()))) });
        }
        let built = self.0.build_snapshot().await?;
        let current = self.0.get_current_snapshot().await?.unwrap();
        assert_eq!(built.meta, current.meta);
        Ok(current)
    }
}

impl RaftStateMachine<TypeConfig> for Wired {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = AllowsEmptySnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.machine.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        self.machine.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<AllowsEmptySnapshot> {
        match self.machine.try_create_snapshot_builder(force).await {
            Some(builder) => Some(AllowsEmptySnapshot(builder)),
            None => force.then(|| AllowsEmptySnapshot(self.machine.clone())),
        }
    }

    async fn get_snapshot_builder(&mut self) -> AllowsEmptySnapshot {
        AllowsEmptySnapshot(self.machine.get_snapshot_builder().await)
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: SnapshotBody) -> io::Result<()> {
        let body = match body {
            SnapshotBody::Pinned(pinned) => {
                RealDisk.create_dir_all(&self.staging)?;
                for (index, file) in pinned.files().iter().enumerate() {
                    let mut bytes = vec![0; usize::try_from(file.bytes).unwrap()];
                    pinned.read(index, 0, &mut bytes)?;
                    publish(&RealDisk, &self.staging.join(&file.name), &bytes)?;
                }
                SnapshotBody::Staged(Staged { dir: self.staging.clone() })
            }
            ready => ready,
        };
        self.machine.install_snapshot(meta, body).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snap>> {
        self.machine.get_current_snapshot().await
    }
}

/// Closes the WAL before its directory is removed.
struct Store {
    wal: Wal,
    _dir: TempDir,
}

impl Drop for Store {
    fn drop(&mut self) {
        self.wal.shutdown().unwrap();
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, Wired, Store> for Builder {
    async fn build(&self) -> Result<(Store, LogStore, Wired), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let (wal, _) = Wal::open(Arc::new(RealDisk), &dir.path().join("wal"), options()).unwrap();
        // The suite purges logs whose entries were never applied.
        let everything = Arc::new(|| LogIndex::new(u64::MAX));
        let sync = EffectiveSync::new(SyncMode::Always);
        let log = LogStore::open(wal.clone(), GROUP, None, sync, everything).unwrap();
        let machine = Machine::new(Arc::new(PersistsInApply(dir.path().to_owned())), Arc::default());
        let staging = dir.path().join("staging");
        Ok((Store { wal, _dir: dir }, log, Wired { machine, staging }))
    }
}

fn options() -> WalOptions {
    WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test)
}

#[test]
fn a_log_is_never_purged_past_what_is_persisted() {
    let dir = TempDir::new().unwrap();
    let (wal, _) = Wal::open(Arc::new(RealDisk), &dir.path().join("wal"), options()).unwrap();
    let _stopped_at_the_end = Store { wal: wal.clone(), _dir: dir };
    let persisted = Arc::new(|| LogIndex::new(5));
    let mut log = LogStore::open(wal.clone(), GROUP, None, EffectiveSync::new(SyncMode::Always), persisted).unwrap();
    let purge = |index| to_log_id(log_pos(1, index));
    run(async {
        log.purge(purge(5)).await.unwrap();
        let refused = log.purge(purge(6)).await.unwrap_err().to_string();
        assert!(refused.contains("cannot be purged to 6: the store is at 5"), "{refused}");
        assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(purge(5)));
    });
    assert_eq!(wal.group(GROUP).unwrap().purged, Some(log_pos(1, 5)));
}

#[test]
fn openraft_storage_suite() {
    run(Suite::test_all(Builder)).unwrap();
}

/// A replica whose store lags behind its log. It records the indexes that it applies, and persists nothing.
struct Lagging {
    found: Option<SnapshotHead>,
    /// The snapshot that it reports. In a correct replica this equals `found`.
    stored: Option<SnapshotHead>,
    applied: Mutex<Vec<u64>>,
}

impl Replica for Lagging {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        self.found.clone().map_or((None, Members::default()), |head| (Some(head.at), head.members))
    }

    fn apply(&self, at: LogPos, _what: Committed<'_>) -> Bytes {
        self.applied.lock().push(at.index.get());
        Bytes::new()
    }

    fn applied_run(&self) {}

    fn snapshot(&self) -> Option<SnapshotHead> {
        self.stored.clone()
    }

    fn pin(&self) -> crate::transfer::Pinning<'_> {
        Box::pin(async move {
            Ok(self.stored.clone().map(|head| (head, Box::new(Pinned(Vec::new())) as Box<dyn Outgoing>)))
        })
    }

    fn install(&self, _head: SnapshotHead, _staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        panic!("nothing is installed from the replica itself");
    }

    fn cannot_stage(&self, _error: &io::Error) {}

    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
}

/// A node that hosts the member of its own id.
struct Host {
    id: NodeId,
    receiver: Receiver,
    /// If not, it answers only heartbeats and votes.
    takes_entries: bool,
}

impl PeerHandler for Host {
    fn local_hello(&self) -> LocalHello {
        serde_json::from_value(serde_json::json!({ "node_name": self.id.to_string(), "node_id": self.id })).unwrap()
    }
    fn on_hello(&self, _: &PeerHello) -> Result<(), Refusal> {
        Ok(())
    }
    fn on_banned(&self, _: &headwater_core::ban::Ban) {}
    fn on_called(&self, _: &PeerHello) {}
    fn on_up(&self, _: &PeerHello) {}
    fn on_down(&self, node: NodeId) {
        self.receiver.on_down(node);
    }
    fn on_message(&self, from: NodeId, _: Kind, body: Bytes) {
        self.receiver.on_close(from, body);
    }
    fn on_request(&self, from: NodeId, kind: Kind, body: Bytes, respond: Respond) {
        if self.takes_entries || kind != Kind::Append {
            self.receiver.on_request(from, kind, body, respond);
        }
    }
    fn on_turn_end(&self, _: NodeId) {}
    fn on_bulk(&self, _: NodeId, _: BulkStream) {}
}

impl Directory for Host {
    fn node_of(&self, _: GroupId, raft_id: NodeId) -> Option<NodeId> {
        Some(raft_id)
    }
}

/// What a node finds after an unclean stop. Index 0 is the membership, every other entry a command.
struct Found {
    log_last: u64,
    purged: Option<u64>,
    committed: Option<u64>,
    persisted: u64,
    stored_snapshot: u64,
}

/// Starts a member on a node of its own, which dials `targets`. Also returns that node's address and network.
async fn member(
    id: u64,
    wal: &Wal,
    replica: &Arc<Lagging>,
    targets: Vec<Target>,
) -> Result<(RaftGroup, SocketAddr, RaftNet), StartError> {
    let (listen, addr) = crate::test_support::listener();
    let (id, receiver) = (NodeId::new(id), Receiver::default());
    let host = Arc::new(Host { id, receiver: receiver.clone(), takes_entries: id.get() != TAKES_NO_ENTRIES });
    let transport = Transport::start(listen, Arc::clone(&host) as Arc<dyn PeerHandler>);
    transport.set_targets(targets);
    let net = RaftNet::new(transport, host);
    let group = RaftGroup::start(GroupParams {
        kind: GroupKind::Meta,
        group: GROUP,
        raft_id: id,
        wal: wal.clone(),
        sync: EffectiveSync::new(SyncMode::Always),
        replica: Arc::clone(replica) as Arc<dyn Replica>,
        net: net.clone(),
        receiver,
        staging: PathBuf::from("/staging"),
        own_files: None,
    });
    Ok((group.await?, addr, net))
}

/// Starts the only member of the group.
async fn alone(wal: &Wal, replica: &Arc<Lagging>) -> Result<RaftGroup, StartError> {
    Ok(member(1, wal, replica, Vec::new()).await?.0)
}

/// Runs `test` on members 1 and 2. Only the first dials the other. Afterwards both must have applied the same entries.
fn on_two_members(test: impl AsyncFnOnce(&RaftGroup, &RaftGroup, &RaftNet)) {
    let wals = [(); 2].map(|()| Wal::open(Arc::new(SimDisk::new()), Path::new("/wal"), options()).unwrap().0);
    let replicas = [(); 2].map(|()| Arc::new(Lagging { found: None, stored: None, applied: Mutex::default() }));
    run(async {
        let (follower, addr, _) = member(2, &wals[1], &replicas[1], Vec::new()).await.unwrap();
        let to_follower = vec![crate::test_support::target("2", addr)];
        let (leader, _, net) = member(1, &wals[0], &replicas[0], to_follower).await.unwrap();
        test(&leader, &follower, &net).await;
        crate::test_support::until("the follower has it all", || {
            *replicas[1].applied.lock() == *replicas[0].applied.lock()
        })
        .await;
        for group in [leader, follower] {
            assert_eq!(group.fatal(), None);
            group.shutdown().await;
        }
        for wal in wals {
            wal.shutdown().unwrap();
        }
    });
}

/// A restarted node dials its peers before they dial it. A leader on that node must get its answers over those links.
/// Otherwise it could commit nothing, while its heartbeats kept the others from campaigning.
#[test]
fn a_member_leads_over_the_links_that_its_node_dialed() {
    on_two_members(async |leader, follower, _| {
        // The follower has dialed no peer, so it cannot request votes.
        follower.stand_for_election(false);
        leader.initialize([1, 2].map(RaftNodeId::new).into()).await.unwrap();
        crate::test_support::until("it commits", || leader.state().commit_known).await;
        for n in 0..3 {
            let written = leader.write(Bytes::from(vec![n])).await;
            assert!(written.is_ok(), "{written:?}");
        }
    });
}

/// A full WAL asks to release entries whether or not they are committed.
#[test]
fn a_group_commits_while_entries_that_a_follower_lacks_are_released() {
    on_two_members(async |leader, follower, net| {
        follower.stand_for_election(false);
        net.release_log([(GROUP, LogIndex::new(100))].into_iter());
        leader.initialize([1, 2].map(RaftNodeId::new).into()).await.unwrap();
        crate::test_support::until("it commits", || leader.state().commit_known).await;
        leader.write(Bytes::from_static(b"m")).await.unwrap();
    });
}

/// A backlog larger than a peer's send queue is sent in pieces, and each answered piece counts. If the leader resent
/// all of it each time, the follower would never catch up.
#[test]
fn a_new_member_receives_a_backlog_larger_than_the_send_queue() {
    on_two_members(async |leader, _, _| {
        leader.initialize([1].map(RaftNodeId::new).into()).await.unwrap();
        crate::test_support::until("it commits", || leader.state().commit_known).await;
        let entry = Bytes::from(vec![7; 512 << 10]);
        for _ in 0..180 {
            leader.write(entry.clone()).await.unwrap();
        }
        leader.add_learner(RaftNodeId::new(2)).await.unwrap();
    });
}

/// The previous leader may have appended the other half of the joint membership, whose quorums do not overlap this
/// one's.
#[test]
fn a_leader_changes_no_members_before_it_has_committed_in_its_term() {
    let (alone, both) = ([1].map(RaftNodeId::new), [1, TAKES_NO_ENTRIES].map(RaftNodeId::new));
    let joint = Members { at: Some(log_pos(1, 0)), configs: vec![both.into(), alone.into()], nodes: both.into() };
    let wals = [(); 2].map(|()| Wal::open(Arc::new(SimDisk::new()), Path::new("/wal"), options()).unwrap().0);
    let replicas = [(); 2].map(|()| Arc::new(Lagging { found: None, stored: None, applied: Mutex::default() }));
    for wal in &wals {
        let (index, term, payload) = (LogIndex::new(0), log_pos(1, 0).term, serde_json::to_vec(&joint).unwrap().into());
        let entries = vec![WalEntry { index, term, kind: codec::ENTRY_MEMBERS, payload }];
        wal.vote(GROUP, codec::vote_bytes(&Vote::new(1, 1)), Box::new(|done| done.unwrap()));
        wal.append(AppendBatch { group: GROUP, entries, need: Need::Synced, done: Box::new(|done| done.unwrap()) });
        wal.committed(GROUP, log_pos(1, 0));
    }
    run(async {
        let (follower, addr, _) = member(TAKES_NO_ENTRIES, &wals[1], &replicas[1], Vec::new()).await.unwrap();
        follower.stand_for_election(false);
        let to_follower = vec![crate::test_support::target(&TAKES_NO_ENTRIES.to_string(), addr)];
        let (leader, ..) = member(1, &wals[0], &replicas[0], to_follower).await.unwrap();
        crate::test_support::until("its heartbeats are answered", || leader.state().leads_a_majority()).await;
        let changed = leader.set_voters(alone.into()).await;
        assert!(matches!(changed, Err(GroupError::Rejected(_))), "{changed:?}");
        assert_eq!(leader.state().members, joint);
        for group in [leader, follower] {
            group.shutdown().await;
        }
    });
    for wal in wals {
        wal.shutdown().unwrap();
    }
}

#[test]
fn a_single_voter_is_added_through_a_joint_membership() {
    on_two_members(async |leader, _, _| {
        leader.initialize([1].map(RaftNodeId::new).into()).await.unwrap();
        crate::test_support::until("it commits", || leader.state().commit_known).await;
        leader.add_learner(RaftNodeId::new(2)).await.unwrap();
        crate::test_support::until("it is a learner", || leader.state().in_term.contains(&RaftNodeId::new(2))).await;
        let (before, voters) = (leader.state().accepted.get(), [1, 2].map(RaftNodeId::new));
        leader.set_voters(voters.into()).await.unwrap();
        crate::test_support::until("it votes", || leader.state().members.counts(voters[1])).await;
        assert_eq!(leader.state().members.at.map(|at| at.index.get()), Some(before + 2));
    });
}

/// Starts a member on the log and store in `found`, and runs it until it has applied `until`.
fn start(found: &Found, until: u64) -> Result<(Vec<u64>, GroupState, LogIndex), StartError> {
    let members = Members {
        at: Some(log_pos(1, 0)),
        configs: vec![[1].map(RaftNodeId::new).into()],
        nodes: [1].map(RaftNodeId::new).into(),
    };
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let (wal, _) = Wal::open(disk, Path::new("/wal"), options()).unwrap();
    let vote = codec::vote_bytes(&Vote::new_committed(1, 1));
    wal.vote(GROUP, vote, Box::new(|done| done.unwrap()));
    let entries = (0..=found.log_last).map(|index| {
        let (kind, payload) = match index {
            0 => (codec::ENTRY_MEMBERS, Bytes::from(serde_json::to_vec(&members).unwrap())),
            _ => (codec::ENTRY_COMMAND, Bytes::from_static(b"m")),
        };
        WalEntry { index: LogIndex::new(index), term: log_pos(1, 0).term, kind, payload }
    });
    let entries = entries.collect();
    wal.append(AppendBatch { group: GROUP, entries, need: Need::Synced, done: Box::new(|done| done.unwrap()) });
    if let Some(index) = found.committed {
        wal.committed(GROUP, log_pos(1, index));
    }
    if let Some(index) = found.purged {
        wal.purge(GROUP, log_pos(1, index)).unwrap();
    }

    let head = |index: u64| Some(SnapshotHead { at: log_pos(1, index), members: members.clone() });
    let replica = Arc::new(Lagging {
        found: head(found.persisted),
        stored: head(found.stored_snapshot),
        applied: Mutex::default(),
    });
    run(async {
        let group = alone(&wal, &replica).await?;
        // The commit index is unknown until the member has committed an entry of its own term.
        let before = group.state();
        assert!(!before.commit_known, "{before:?}");
        crate::test_support::until("the member leads and has applied", || {
            group.fatal().is_some() || (group.state().applied >= LogIndex::new(until) && group.state().commit_known)
        })
        .await;
        assert_eq!(group.fatal(), None);
        let state = group.state();
        group.shutdown().await;
        let purged = wal.group(GROUP).and_then(|g| g.purged).map_or(LogIndex::new(0), |p| p.index);
        wal.shutdown().unwrap();
        Ok((replica.applied.lock().clone(), state, purged))
    })
}

/// The committed index was saved, so the tail is replayed before the member serves.
#[test]
fn saved_commit_replays_the_tail() {
    let found = Found { log_last: 101, purged: Some(42), committed: Some(101), persisted: 42, stored_snapshot: 42 };
    let (applied, state, purged) = start(&found, 102).unwrap();
    assert_eq!(applied, (43..=102).collect::<Vec<_>>(), "each entry once, in order, and the new leader's own");
    assert_eq!((state.role, state.committed.get()), (Role::Leader, 102));
    assert_eq!(purged.get(), 42, "replaying persists nothing, so nothing more is purged");
}

/// The committed index was not saved, so the tail waits until a new leader commits it.
#[test]
fn unsaved_commit_waits_for_a_leader() {
    let found = Found { log_last: 101, purged: Some(42), committed: None, persisted: 42, stored_snapshot: 42 };
    let (applied, state, purged) = start(&found, 102).unwrap();
    assert_eq!(applied, (43..=102).collect::<Vec<_>>());
    assert_eq!((state.committed.get(), purged.get()), (102, 42));
}

/// With a log that is purged past the store, openraft either returns an error or panics at the first apply, depending
/// on whether the committed index was saved. Both cases are rejected before openraft starts, with the positions in the
/// error.
#[test]
fn log_purged_past_the_store_is_refused() {
    for committed in [Some(101), None] {
        let found = Found { log_last: 101, purged: Some(82), committed, persisted: 10, stored_snapshot: 10 };
        let refused = start(&found, 102).map(|_| ()).unwrap_err();
        assert!(
            matches!(refused, StartError::PurgedPastPersisted { purged: 82, persisted: 10, .. }),
            "committed {committed:?}: {refused}"
        );
    }
}

/// openraft would advance the store from a stored snapshot that is ahead of it. A correct replica never has one, so the
/// member fails to start instead.
#[test]
fn stored_snapshot_ahead_of_the_store_is_refused() {
    let found = Found { log_last: 101, purged: None, committed: Some(101), persisted: 10, stored_snapshot: 82 };
    let refused = start(&found, 102).map(|_| ()).unwrap_err();
    assert!(refused.to_string().contains("the stored snapshot is ahead of the store"), "{refused}");
}

/// The log has lost entries that the store has, so it continues after the store's position.
#[test]
fn log_shorter_than_the_store_continues_after_it() {
    let found = Found { log_last: 51, purged: None, committed: None, persisted: 101, stored_snapshot: 101 };
    let (applied, state, purged) = start(&found, 102).unwrap();
    assert_eq!(applied, [102], "nothing is applied twice");
    assert_eq!((state.accepted.get(), purged.get()), (102, 101));
}

/// The entries kept for lagging followers can be large. An idle group purges them when they pin segments of the shared
/// WAL.
#[test]
fn an_idle_group_purges_entries_that_pin_the_wal() {
    const LAST: u64 = 60;
    let members = Members {
        at: Some(log_pos(1, 0)),
        configs: vec![[1].map(RaftNodeId::new).into()],
        nodes: [1].map(RaftNodeId::new).into(),
    };
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let options = WalOptions { segment_bytes: 1 << 20, segments_target: 2, ..WalOptions::default() };
    let (wal, _) = Wal::open(disk, Path::new("/wal"), options).unwrap();
    let append = |group: GroupId, index: u64, kind: u8, payload: Bytes| {
        let entries = vec![WalEntry { index: LogIndex::new(index), term: log_pos(1, 0).term, kind, payload }];
        wal.append(AppendBatch { group, entries, need: Need::Synced, done: Box::new(|done| done.unwrap()) });
    };
    wal.vote(GROUP, codec::vote_bytes(&Vote::new_committed(1, 1)), Box::new(|done| done.unwrap()));
    append(GROUP, 0, codec::ENTRY_MEMBERS, Bytes::from(serde_json::to_vec(&members).unwrap()));
    for index in 1..=LAST {
        append(GROUP, index, codec::ENTRY_COMMAND, Bytes::from(vec![7; 100_000]));
    }
    let head = Some(SnapshotHead { at: log_pos(1, LAST), members });
    let replica = Arc::new(Lagging { found: head.clone(), stored: head, applied: Mutex::default() });
    run(async {
        let group = alone(&wal, &replica).await.unwrap();
        let busy = GroupId::new(8);
        let mut next = 1;
        let mut write = || {
            append(busy, next, codec::ENTRY_COMMAND, Bytes::from(vec![8; 400_000]));
            wal.purge(busy, log_pos(1, next)).unwrap();
            next += 1;
        };
        for _ in 0..40 {
            write();
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        crate::test_support::until("the group keeps the segments of the other", || wal.stats().segment_count > 15)
            .await;
        let began = std::time::Instant::now();
        while began.elapsed() < crate::test_support::PATIENCE {
            let pinned = wal.pinned_groups();
            if pinned.is_empty() && wal.stats().segment_count <= 4 {
                break;
            }
            let ours = pinned.iter().filter(|pinned| pinned.group == GROUP);
            for upto in ours.filter_map(|pinned| pinned.release_index) {
                group.purge_log(upto).await;
            }
            // Segments are freed when a new one begins, so keep writing, but no faster than the WAL drains.
            if wal.queued_bytes() == 0 {
                write();
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        assert!(wal.stats().segment_count <= 4, "{} segments are still kept", wal.stats().segment_count);
        assert!(wal.group(GROUP).unwrap().purged.unwrap().index.get() <= LAST, "no further than what is persisted");
        assert_eq!(group.fatal(), None);
        group.shutdown().await;
        wal.shutdown().unwrap();
    });
}

#[tokio::test]
async fn a_long_backlog_is_applied_in_bounded_turns() {
    for (payload_bytes, turn_entries) in [(0, 256), (100 << 10, 3)] {
        let replica = Arc::new(Lagging { found: None, stored: None, applied: Mutex::default() });
        let mut machine = Machine::new(Arc::clone(&replica) as _, Arc::default());
        let payload = Bytes::from(vec![0; payload_bytes]);
        let entry = |index| Ok((codec::entry_from(1, index, codec::ENTRY_COMMAND, payload.clone()).unwrap(), None));
        let mut apply = std::pin::pin!(machine.apply(futures::stream::iter((1..=1000).map(entry))));
        assert!(apply.as_mut().now_or_never().is_none());
        assert_eq!(replica.applied.lock().len(), turn_entries);
        apply.await.unwrap();
        assert!(replica.applied.lock().iter().copied().eq(1..=1000));
    }
}
