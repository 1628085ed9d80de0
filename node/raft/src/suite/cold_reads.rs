//! Many groups read entries that are only on disk.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::BoxStream;
use headwater_core::memory::{Limits, MemoryBudget, Purpose};
use headwater_storage::resources::{ReadPool, Resources};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogReader;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::member_state::MemberState;
use crate::network::Factory;
use crate::test_support::until;

const ENTRY_BYTES: usize = 1 << 20;
/// The entries that the node's share for log reads holds.
const SHARE_ENTRIES: usize = 2;
const LAST: u64 = 2;

fn members() -> Members {
    let voters = [1].map(RaftNodeId::new);
    Members { at: Some(log_pos(1, 0)), configs: vec![voters.into()], nodes: voters.into() }
}

fn command(index: u64) -> Bytes {
    vec![u8::try_from(index).unwrap(); ENTRY_BYTES].into()
}

/// A WAL without a cache, in which each of `groups` has a membership and then commands up to [`LAST`].
async fn cold_wal(groups: &[GroupId], is_committed: bool) -> Wal {
    let options = WalOptions { segment_bytes: 8 << 20, cache_bytes_max: 0, ..WalOptions::default() };
    let (wal, _) = Wal::open(Arc::new(SimDisk::new()), Path::new("/wal"), options).unwrap();
    let budget = MemoryBudget::new((16 * SHARE_ENTRIES * ENTRY_BYTES) as u64, Limits::default());
    wal.attach(&Resources::new(budget, 4, ReadPool::with(|job| job())));
    for &group in groups {
        wal.vote(group, codec::vote_bytes(&Vote::new_committed(1, 1)), Box::new(|done| done.unwrap()));
        let entry = |index| {
            let (kind, payload) = match index {
                0 => (codec::ENTRY_MEMBERS, Bytes::from(serde_json::to_vec(&members()).unwrap())),
                _ => (codec::ENTRY_COMMAND, command(index)),
            };
            WalEntry { index: LogIndex::new(index), term: log_pos(1, 0).term, kind, payload }
        };
        let entries = (0..=LAST).map(entry).collect();
        wal.append(AppendBatch { group, entries, need: Need::Synced, done: Box::new(|done| done.unwrap()) });
        if is_committed {
            wal.committed(group, log_pos(1, LAST));
        }
        let last = LogIndex::new(LAST)..LogIndex::new(LAST + 1);
        until("it is evicted", || !wal.read_cached(group, last.clone(), 1).unwrap().missing.is_empty()).await;
    }
    wal
}

fn node() -> (RaftNet, Receiver) {
    let receiver = Receiver::default();
    let host = Arc::new(Host { id: NodeId::new(1), receiver: receiver.clone(), takes_entries: true });
    let transport = Transport::start(crate::test_support::listener().0, Arc::clone(&host) as Arc<dyn PeerHandler>);
    (RaftNet::new(transport, host), receiver)
}

/// The replica of every group. It cannot write what it has applied until `writes` is cancelled.
#[derive(Default)]
struct Unwritten {
    commands: AtomicUsize,
    writes: CancellationToken,
}

impl Replica for Unwritten {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        (None, Members::default())
    }

    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes {
        match what {
            Committed::Command(bytes) => {
                assert!(*bytes == command(at.index.get()), "entry {} has another command", at.index);
                self.commands.fetch_add(1, Relaxed);
            }
            Committed::Members(applied) => assert_eq!(applied.nodes, members().nodes),
            Committed::Blank => assert!(at.index.get() > LAST),
        }
        Bytes::new()
    }

    fn applied_run(&self) {}

    fn snapshot(&self) -> Option<SnapshotHead> {
        None
    }

    fn pin(&self) -> crate::transfer::Pinning<'_> {
        Box::pin(async { Ok(None) })
    }

    fn install(&self, _head: SnapshotHead, _staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        panic!("no snapshot is sent");
    }

    fn cannot_stage(&self, _error: &io::Error) {}

    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn unflushed_fits(&self) -> Option<BoxFuture<'_, ()>> {
        Some(Box::pin(self.writes.cancelled()))
    }
}

/// With a saved commit index the groups replay as they start. Without one, they apply once they have a leader.
#[tokio::test]
async fn groups_that_apply_from_disk_share_one_bound() {
    for is_committed in [true, false] {
        let groups: Vec<_> = (1..=8).map(GroupId::new).collect();
        let (wal, (net, receiver)) = (cold_wal(&groups, is_committed).await, node());
        let replica = Arc::new(Unwritten::default());
        let start = |group: &GroupId| {
            let params = GroupParams {
                kind: GroupKind::Stream,
                group: *group,
                raft_id: RaftNodeId::new(1),
                wal: wal.clone(),
                sync: EffectiveSync::new(SyncMode::Always),
                replica: Arc::clone(&replica) as Arc<dyn Replica>,
                net: net.clone(),
                receiver: receiver.clone(),
                staging: PathBuf::from("/staging"),
                own_files: None,
            };
            async move {
                let group = RaftGroup::start(params).await.unwrap();
                group.clone().campaign_at_start(|| true).await;
                group
            }
        };
        let check = async {
            until("the share is used", || replica.commands.load(Relaxed) >= SHARE_ENTRIES).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(replica.commands.load(Relaxed), SHARE_ENTRIES);
            replica.writes.cancel();
            until("all is applied", || replica.commands.load(Relaxed) as u64 == groups.len() as u64 * LAST).await;
        };
        let (started, ()) = futures::future::join(join_all(groups.iter().map(start)), check).await;
        until("all is returned", || wal.budget().reserved(Purpose::LogReads) == 0).await;
        for group in started {
            assert_eq!(group.fatal(), None);
            group.shutdown().await;
        }
        wal.shutdown().unwrap();
    }
}

/// The entries that the window to a peer holds.
const WINDOW_ENTRIES: usize = 48;

/// Runs `test` with more replication streams to member 2 than its window holds, and the number of reads that they have
/// started. None yields its request, as if the disk were slow.
async fn with_slow_readers(net: &RaftNet, test: impl AsyncFnOnce(&mut Vec<BoxStream<'_, ()>>, &AtomicUsize)) {
    let group = GroupId::new(GROUP.get() + 1);
    let wal = cold_wal(&[group], true).await;
    let (sync, persisted) = (EffectiveSync::new(SyncMode::Always), Arc::new(|| LogIndex::new(0)));
    let log = LogStore::open(wal.clone(), group, wal.group(group).as_ref(), sync, persisted).unwrap();
    let (kind, shared) = (GroupKind::Stream, Arc::<MemberState>::default());
    let mut factory = Factory { net: net.clone(), group, kind, shared, wal: wal.clone() };
    let (mut clients, mut streams, reads) = (Vec::new(), Vec::new(), Arc::new(AtomicUsize::new(0)));
    for _ in 0..WINDOW_ENTRIES + 10 {
        clients.push(factory.new_client(2, &openraft::EmptyNode::new()).await);
    }
    for client in &mut clients {
        let (mut log, reads) = (log.clone(), Arc::clone(&reads));
        let input = futures::stream::once(async move {
            reads.fetch_add(1, Relaxed);
            log.limited_get_log_entries(1, LAST + 1).await.unwrap();
            std::future::pending::<AppendEntriesRequest<TypeConfig>>().await
        });
        let stream = client.stream_append(input.boxed(), RPCOption::new(Duration::from_secs(1))).await.unwrap();
        streams.push(stream.map(drop).boxed());
    }
    test(&mut streams, &reads).await;
    wal.shutdown().unwrap();
}

#[tokio::test]
async fn reads_from_disk_for_a_follower_count_towards_its_window() {
    with_slow_readers(&node().0, async |streams, reads| {
        for expected in [WINDOW_ENTRIES, WINDOW_ENTRIES + 1] {
            assert!(streams.iter_mut().all(|stream| stream.next().now_or_never().is_none()));
            assert_eq!(reads.load(Relaxed), expected);
            // A stream that ends frees its space.
            drop(streams.remove(0));
        }
    })
    .await;
}

#[test]
fn a_group_with_a_long_log_commits_small_entries_while_others_fill_its_followers_window() {
    on_two_members(async |leader, follower, net| {
        follower.stand_for_election(false);
        leader.initialize([1, 2].map(RaftNodeId::new).into()).await.unwrap();
        until("it commits", || leader.state().commit_known).await;
        let large = command(1).slice(..100_000);
        leader.write(large.clone()).await.unwrap();
        with_slow_readers(net, async |streams, _| {
            assert!(streams.iter_mut().all(|stream| stream.next().now_or_never().is_none()));
            for _ in 0..3 {
                timeout(Duration::from_secs(5), leader.write(large.slice(..100))).await.unwrap().unwrap();
            }
            let mut write = std::pin::pin!(leader.write(large.clone()));
            assert!(timeout(Duration::from_millis(200), &mut write).await.is_err(), "a large entry waits");
            streams.clear();
            write.await.unwrap();
        })
        .await;
    });
}
