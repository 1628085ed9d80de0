//! The sending side of Raft messages: openraft's network, over the one link that a node has to each peer.
//!
//! A leader sends entries to each follower over a *replication stream*, a numbered sequence of pipelined appends that
//! are answered in order. In this module "stream" means that, and not a JetStream stream. Heartbeats are batched with
//! those of other groups, votes are single requests, and each snapshot gets a bulk connection of its own.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use headwater_core::cluster::fitness::Condition;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, LogIndex, NodeId, RaftNodeId, UntypedNodeId};
use headwater_storage::wal::Wal;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use super::codec;
use super::heartbeats::Heartbeats;
use super::log_reads::{LogReads, measure_read_to_send};
use super::log_store::READ_BYTES_MAX;
use super::machine::SnapshotBody;
use super::member_state::{MemberState, not_here};
use super::notices::Notices;
use super::snapshot_sender::{Attempts, SnapshotSender};
use super::transfers::{TransferStats, Transfers};
use super::types::*;
use super::window::{InFlight, Windows};
use headwater_transport::{Asked, Kind, NodeTransport, Rejection, RequestError, Transport};

/// A replication stream fails after waiting this long for an answer, or for space in the window that it shares with
/// other streams (see `window`).
const STREAM_IDLE: Duration = Duration::from_secs(10);
/// The wait for an answer while the peer reports a slow disk. An append can need two fsyncs: the running one and its
/// own. A new stream would resend it together with newer entries, and so have to wait for a later fsync again.
const SLOW_DISK_IDLE: Duration = Duration::from_secs(60);
/// The answer to an append gets one more second for each of these, so that a large entry can cross a slow link.
const SLOW_LINK_BYTES_PER_SECOND: usize = 2 << 20;
/// A vote is answered after an fsync, and counts for as long as its election lasts.
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);
/// Retries of a vote request in term 1. The pauses between them double from 2 ms, and add up to a quarter of a second.
const FIRST_VOTE_RETRIES: u32 = 7;
/// Appends in flight on one stream.
const STREAM_WINDOW: usize = 128;
/// Bytes that a stream reads from the log and sends before other tasks run.
const TURN_BYTES: usize = 1 << 20;

/// Log entries kept before `persisted`, so that a follower that was briefly away catches up from the log. A follower
/// that was away for longer gets a snapshot with the blocks that it lacks.
///
/// A frame is at most 256 KiB unless a single message is larger, so this is normally at most 64 MiB. The entries are
/// purged early if they pin segments of the shared WAL.
const LOG_ENTRIES_TO_KEEP: u64 = 256;

/// Finds the node that hosts a group member, according to the catalog.
pub trait Directory: Send + Sync + 'static {
    fn node_of(&self, group: GroupId, raft_id: RaftNodeId) -> Option<UntypedNodeId>;
}

/// The network state that all groups of the node share.
#[derive(Clone)]
pub struct RaftNet {
    pub(super) transport: NodeTransport,
    directory: Arc<dyn Directory>,
    pub(super) log_entries_to_keep: u64,
    heartbeats: Heartbeats,
    windows: Arc<Windows>,
    pub(super) log_reads: Arc<LogReads>,
    pub(super) transfers: Arc<Transfers>,
    next_stream: Arc<AtomicU64>,
    /// For each group, the index up to which the log is no longer kept for slow members.
    releases: Arc<Mutex<HashMap<GroupId, LogIndex>>>,
}

impl RaftNet {
    pub fn new(transport: Transport, directory: Arc<dyn Directory>) -> Self {
        // Stream ids start at a random number, so that a delayed message from an earlier boot matches no stream of this
        // one.
        let next_stream = Arc::new(AtomicU64::new(tokio::random()));
        Self {
            transport: NodeTransport::new(transport),
            directory,
            log_entries_to_keep: LOG_ENTRIES_TO_KEEP,
            heartbeats: Heartbeats::default(),
            windows: Arc::default(),
            log_reads: Arc::default(),
            transfers: Arc::default(),
            next_stream,
            releases: Arc::default(),
        }
    }

    /// The node that hosts a group member.
    pub(super) fn node_of(&self, group: GroupId, member: RaftNodeId) -> Option<NodeId> {
        self.directory.node_of(group, member).map(NodeId::from_untyped)
    }

    /// Sets how many log entries a group keeps before `persisted` for lagging followers.
    #[must_use]
    pub fn keeping(self, log_entries_to_keep: u64) -> Self {
        Self { log_entries_to_keep, ..self }
    }

    /// Limits the bytes per second that the node sends in all snapshots of streams together. 0 means no limit. Call it
    /// before the first clone.
    #[doc(hidden)]
    #[must_use]
    pub fn throttling_snapshots(self, bytes_per_second: u64) -> Self {
        Self { transfers: Arc::new(Transfers::throttled(bytes_per_second)), ..self }
    }

    /// How many log entries a group keeps before `persisted`, even without a pin.
    #[doc(hidden)]
    pub fn log_entries_to_keep(&self) -> u64 {
        self.log_entries_to_keep
    }

    /// The groups that keep their logs for a member that catches up by snapshot.
    #[doc(hidden)]
    pub fn pinned_logs(&self) -> BTreeSet<GroupId> {
        self.transfers.pins.groups()
    }

    #[doc(hidden)]
    pub fn transfer_stats(&self) -> TransferStats {
        self.transfers.stats()
    }

    /// Lets these groups purge their logs up to the given indexes when the WAL has grown too long. Slow members that
    /// still need those entries get a snapshot instead. Each call replaces the groups of the last one.
    ///
    /// openraft does not purge entries that a replication stream has yet to send, and ends a stream only on an error.
    /// So the stream to such a member is made to fail. A stream to an unreachable member fails on every attempt anyway.
    pub fn release_log(&self, groups: impl Iterator<Item = (GroupId, LogIndex)>) {
        *self.releases.lock() = groups.collect();
    }

    /// Whether the group still keeps the entries after `matched` for a member that needs them.
    fn keeps_log_for(&self, group: GroupId, matched: Option<LogIndex>) -> bool {
        self.releases.lock().get(&group).is_none_or(|upto| matched >= Some(*upto))
    }
}

fn unreachable(why: impl std::fmt::Display) -> Unreachable<TypeConfig> {
    Unreachable::new(&io::Error::other(why.to_string()))
}

pub(super) struct Factory {
    pub(super) net: RaftNet,
    pub(super) group: GroupId,
    pub(super) kind: GroupKind,
    pub(super) shared: Arc<MemberState>,
    pub(super) wal: Wal,
}

impl Factory {
    fn client(&self, target: u64, heartbeat: bool) -> Client {
        Client {
            net: self.net.clone(),
            group: self.group,
            kind: self.kind,
            shared: Arc::clone(&self.shared),
            wal: self.wal.clone(),
            target: RaftNodeId::new(target),
            heartbeat,
            attempts: Attempts::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _node: &openraft::EmptyNode) -> Client {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &openraft::EmptyNode) -> Client {
        self.client(target, true)
    }
}

/// Talks to one member of one group.
pub(super) struct Client {
    net: RaftNet,
    group: GroupId,
    target: RaftNodeId,
    kind: GroupKind,
    shared: Arc<MemberState>,
    wal: Wal,
    /// Whether openraft uses this client only for heartbeats.
    heartbeat: bool,
    /// openraft uses one client for all attempts to send a snapshot.
    attempts: Attempts,
}

impl Client {
    fn node(&self) -> Result<NodeId, Unreachable<TypeConfig>> {
        self.net
            .node_of(self.group, self.target)
            .ok_or_else(|| unreachable(format!("no node hosts member {} of group {}", self.target, self.group)))
    }

    /// `group | target`, which every Raft message starts with.
    fn head(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(128);
        out.put_u64_le(self.group.get());
        out.put_u64_le(self.target.get());
        out
    }

    /// Encodes a vote or pre-vote request. Fails while `doubt` forbids this member to campaign.
    fn vote_request(&self, rpc: &VoteRequest<TypeConfig>) -> Result<BytesMut, Unreachable<TypeConfig>> {
        if !self.shared.floor.admits(rpc) {
            return Err(unreachable("this member may lack entries that it has acknowledged"));
        }
        let mut out = self.head();
        codec::put_vote_request(&mut out, rpc);
        Ok(out)
    }

    /// Sends a heartbeat, which is an append without entries. It is batched with those of other groups to the same
    /// peer, unless a leader that wakes from `sleep` needs the answer to regain its lease.
    async fn beat(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<codec::AppendResult, RPCError<TypeConfig>> {
        let (node, transport) = (self.node()?, self.net.transport.clone());
        self.shared.record_sent_commit(rpc.leader_commit);
        let request: BytesMut = codec::append_request(self.head(), rpc).iter().flatten().copied().collect();
        if self.shared.sleep.is_urgent() {
            let answer = transport.request(node, Kind::AppendUnary, &[request.freeze()], timeout).await;
            return self.read_beat(answer);
        }
        let send_frame = move |body: Bytes| async move {
            transport.request(node, Kind::Heartbeats, &[body], timeout).await.map_err(Rejection::failed)
        };
        self.read_beat(self.net.heartbeats.beat(node, request.freeze(), send_frame).await)
    }

    fn read_beat(
        &self,
        answer: Result<Bytes, impl std::fmt::Display>,
    ) -> Result<codec::AppendResult, RPCError<TypeConfig>> {
        let is_absent = answer.as_ref().is_err_and(|why| why.to_string().contains(&not_here(self.group, self.target)));
        self.shared.record_absence(self.target, is_absent);
        codec::read_append_result(&mut SharedReader::new(answer.map_err(unreachable)?)).map_err(bad)
    }

    async fn unary(
        &self,
        kind: Kind,
        parts: &[Bytes],
        timeout: Duration,
    ) -> Result<SharedReader, RPCError<TypeConfig>> {
        let node = self.node()?;
        match self.net.transport.request(node, kind, parts, timeout).await {
            Ok(body) => Ok(SharedReader::new(body)),
            Err(e) => Err(unreachable(e).into()),
        }
    }
}

fn bad(e: codec::BadMessage) -> RPCError<TypeConfig> {
    NetworkError::new(&e).into()
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotBody;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.shared.record_sent_commit(rpc.leader_commit);
        let mut r = self.unary(Kind::AppendUnary, &codec::append_request(self.head(), &rpc), option.hard_ttl()).await?;
        codec::read_append_result(&mut r).map_err(bad)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeat {
                // A heartbeat is a single request. A stream, with a task and a channel on each side, would be wasted on
                // it.
                let Some(rpc) = input.next().await else {
                    return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, _>);
                };
                let result = self.beat(&rpc, option.hard_ttl()).await?;
                return Ok(Box::pin(futures::stream::iter([Ok(result)])) as BoxStream<'s, _>);
            }
            let node = self.node()?;
            Ok(Box::pin(Pipeline::new(self, node, input)) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        mut rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if rpc.vote.leader_id().term == self.shared.takeover_term.load(Ordering::Acquire) {
            rpc.leadership_transfer_from = None;
        }
        let out = self.vote_request(&rpc)?;
        // A new group's first candidate can ask before the others have opened. Giving up costs an election timeout.
        let retries = if rpc.vote.leader_id().term == 1 { FIRST_VOTE_RETRIES } else { 0 };
        let (request, mut pauses) = ([out.freeze()], (0..retries).map(|nth| Duration::from_millis(2 << nth)));
        loop {
            match self.unary(Kind::Vote, &request, VOTE_TIMEOUT).await {
                Ok(mut r) => return codec::read_vote_response(&mut r).map_err(bad),
                Err(error) => {
                    let pause = pauses.next().ok_or(error)?;
                    sleep(pause).await;
                }
            }
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let out = self.vote_request(&rpc)?;
        let mut r = self.unary(Kind::PreVote, &[out.freeze()], option.hard_ttl()).await?;
        codec::read_vote_response(&mut r).map_err(bad)
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A member that receives this may vote at once, so the leader gives up its lease first.
        self.shared.transferred_term.fetch_max(req.from_leader().leader_id().term, Ordering::AcqRel);
        let mut out = self.head();
        codec::put_vote(&mut out, req.from_leader());
        out.put_u64_le(*req.to_node_id());
        codec::put_log_id(&mut out, req.last_log_id());
        self.unary(Kind::TransferLeader, &[out.freeze()], option.hard_ttl()).await?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotBody>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotBody::Pinned(body) = snapshot.snapshot else {
            return Err(unreachable("only a pinned snapshot can be sent").into());
        };
        let at = snapshot
            .meta
            .last_log_id
            .as_ref()
            .map(from_log_id)
            .ok_or_else(|| unreachable("the snapshot has no log position"))?;
        let head = SnapshotHead { at, members: from_stored(&snapshot.meta.last_membership) };
        let (net, group, target) = (&self.net, self.group, self.target);
        let node = move || net.node_of(group, target);
        let sender = SnapshotSender {
            transport: &net.transport,
            transfers: &net.transfers,
            shared: &self.shared,
            kind: self.kind,
            group,
            target,
            node: &node,
        };
        let sending = Box::pin(sender.send(&mut self.attempts, vote, head, body));
        tokio::select! {
            // openraft repeats the call at once after the first ten errors of this kind, and then after a backoff.
            vote = sending => match vote {
                Some(vote) => Ok(SnapshotResponse::new(vote)),
                None => Err(NetworkError::<TypeConfig>::from_string("the transfer needs a new snapshot").into()),
            },
            closed = cancel => Err(closed.into()),
        }
    }
}

/// The sender of one replication stream. It sends requests as openraft produces them, and yields their answers in
/// order.
///
/// Both happen when openraft polls it, because a separate sending task would have to be woken for each request.
struct Pipeline<S> {
    net: RaftNet,
    node: NodeId,
    group: GroupId,
    target: RaftNodeId,
    /// The id by which the peer knows this stream.
    stream: u64,
    input: Fuse<S>,
    is_first: bool,
    shared: Arc<MemberState>,
    wal: Wal,
    /// The first entry that is left to send. Before the first request, that can be any.
    unsent: LogIndex,
    notices: Notices,
    /// Requests without an answer and their bytes, oldest first.
    asked: VecDeque<(Asked, usize)>,
    in_flight: InFlight,
    /// The bytes that `input` reads from disk for its next request. They count as in flight.
    reading: usize,
    /// Sending continues after other tasks have run.
    yielding: Option<BoxFuture<'static, ()>>,
    /// Why the last request could not be sent. It is reported after the answers to the earlier requests.
    not_sent: Option<RequestError>,
    /// The idle timer. It is moved only when it fires, which saves resetting it for each request.
    idle: Pin<Box<Sleep>>,
    /// The start of the idle timeout: when the last answer arrived, or when the stream began to wait for one.
    answered: Instant,
    /// The member's last entry, according to the last answer.
    matched: Option<LogIndex>,
    /// The last answer showed that the member still needs entries that are to be purged. See [`RaftNet::release_log`].
    is_too_slow: bool,
    has_ended: bool,
}

impl<S> Pipeline<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    fn new(client: &Client, node: NodeId, input: S) -> Self {
        let (net, group, target) = (client.net.clone(), client.group, client.target);
        let stream = net.next_stream.fetch_add(1, Ordering::Relaxed);
        Self {
            in_flight: InFlight::new(&net.windows, node),
            net,
            node,
            group,
            target,
            stream,
            input: input.fuse(),
            is_first: true,
            shared: Arc::clone(&client.shared),
            wal: client.wal.clone(),
            unsent: LogIndex::new(0),
            notices: Notices::new(client.kind, Arc::clone(&client.shared)),
            asked: VecDeque::new(),
            reading: 0,
            yielding: None,
            not_sent: None,
            idle: Box::pin(sleep(STREAM_IDLE)),
            answered: Instant::now(),
            matched: None,
            is_too_slow: false,
            has_ended: false,
        }
    }

    fn send(&mut self, rpc: &AppendEntriesRequest<TypeConfig>) {
        let mut head = BytesMut::with_capacity(200);
        for n in [self.group.get(), self.target.get(), self.stream] {
            head.put_u64_le(n);
        }
        head.put_u8(u8::from(std::mem::take(&mut self.is_first)));
        self.shared.record_sent_commit(rpc.leader_commit);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        self.unsent = LogIndex::new(last.map_or(0, |last| last.index() + 1));
        let parts = codec::tagged_append_request(head, rpc, self.shared.tags.as_deref());
        match self.net.transport.ask(self.node, Kind::Append, &parts) {
            Ok(asked) => {
                if self.asked.is_empty() {
                    self.answered = Instant::now();
                }
                let bytes = parts.iter().map(Bytes::len).sum();
                self.in_flight.sent(bytes);
                self.asked.push_back((asked, bytes));
            }
            Err(error) => self.not_sent = Some(error),
        }
    }

    fn may_send(&mut self, cx: &mut Context<'_>) -> bool {
        self.yielding.take_if(|yielding| yielding.as_mut().poll(cx).is_ready());
        let was_waiting = self.in_flight.is_waiting();
        // A larger entry counts as no more than a full append, or its wait could outlast `STREAM_IDLE`.
        let unsent = || self.wal.bytes_from(self.group, self.unsent, READ_BYTES_MAX);
        let may_send = self.yielding.is_none() && self.in_flight.may_send(cx, self.net.transport.capacity(), unsent);
        if self.in_flight.is_waiting() && !was_waiting {
            self.answered = Instant::now();
        }
        may_send
    }

    /// Polls for the next request. A read from disk takes its space in the window at once. Otherwise every lagging
    /// group would find the window empty and start one.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Option<AppendEntriesRequest<TypeConfig>>> {
        let (polled, started) = measure_read_to_send(|| self.input.poll_next_unpin(cx));
        if polled.is_pending() && started > 0 {
            self.reading += started;
            self.in_flight.sent(started);
        }
        polled
    }

    /// Sends as many requests as flow control allows. An append without entries only reports a commit, so unless it
    /// opens the stream, it is held back as a *notice* until it is due (see `notices`).
    fn send_all(&mut self, cx: &mut Context<'_>) {
        let mut sent_bytes = 0;
        while self.not_sent.is_none() && self.asked.len() < STREAM_WINDOW && (self.reading > 0 || self.may_send(cx)) {
            let Poll::Ready(next) = self.poll_input(cx) else { break };
            let has_ended = next.is_none();
            match next {
                Some(rpc) if rpc.entries.is_empty() && !self.is_first => self.notices.hold(rpc),
                Some(mut rpc) => {
                    self.notices.prepare(&mut rpc);
                    self.send(&rpc);
                    sent_bytes += self.asked.back().map_or(0, |(_, bytes)| *bytes);
                    if sent_bytes >= TURN_BYTES {
                        self.yielding = Some(Box::pin(tokio::task::yield_now()));
                    }
                }
                None => {}
            }
            // Freed only after the request counts in its place, so that no other stream takes the space in between.
            if self.reading > 0 {
                self.in_flight.answered(std::mem::take(&mut self.reading));
            }
            if has_ended {
                break;
            }
        }
        if self.not_sent.is_none()
            && let Some(notice) = self.notices.poll_due(cx, self.input.is_done())
        {
            self.send(&notice);
        }
    }

    /// The answer to the oldest request, or a timeout. `None` once all requests are answered and no more will be sent.
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, RequestError>>> {
        let Some((oldest, bytes)) = self.asked.front_mut() else {
            return match self.not_sent.take() {
                Some(error) => Poll::Ready(Some(Err(error))),
                None if self.input.is_done() => Poll::Ready(None),
                // A waiting stream does not poll its input, so it would not notice that openraft has closed it.
                None if self.in_flight.is_waiting() => self.poll_timeout(cx),
                None => Poll::Pending,
            };
        };
        if let Poll::Ready(answer) = oldest.poll_answer(cx) {
            if self.in_flight.answered(*bytes) {
                // Streams that have waited go first.
                self.yielding = Some(Box::pin(tokio::task::yield_now()));
            }
            self.asked.pop_front();
            self.answered = Instant::now();
            return Poll::Ready(Some(answer));
        }
        self.poll_timeout(cx)
    }

    /// How long the stream may go without an answer, as things stand. A slow disk gets more time, unless the wait would
    /// keep the log from being purged.
    fn timeout(&self) -> Duration {
        let Some((_, bytes)) = self.asked.front() else { return STREAM_IDLE };
        let has_slow_disk = self.shared.liveness.condition_of(self.node).is_some_and(Condition::has_slow_disk);
        let waits_longer = has_slow_disk && self.net.keeps_log_for(self.group, self.matched);
        let crossing = Duration::from_secs((bytes / SLOW_LINK_BYTES_PER_SECOND) as u64);
        crossing + if waits_longer { SLOW_DISK_IDLE } else { STREAM_IDLE }
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, RequestError>>> {
        while self.idle.as_mut().poll(cx).is_ready() {
            let (now, deadline) = (Instant::now(), self.answered + self.timeout());
            if now >= deadline {
                return Poll::Ready(Some(Err(RequestError::Timeout)));
            }
            self.idle.as_mut().reset(deadline.min(now + STREAM_IDLE));
        }
        Poll::Pending
    }
}

impl<S> Stream for Pipeline<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    type Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }
        if this.is_too_slow {
            this.has_ended = true;
            return Poll::Ready(Some(Err(
                unreachable("the member lags too far behind for the Raft log to be kept").into()
            )));
        }
        this.send_all(cx);
        // A lost request must yield an error. If the stream just ended, openraft would resend the rest at once, without
        // backoff.
        let result = match ready!(this.poll_answer(cx)) {
            Some(Ok(body)) => codec::read_append_result(&mut SharedReader::new(body)).map_err(bad),
            Some(Err(lost)) => Err(unreachable(lost).into()),
            None => {
                this.has_ended = true;
                return Poll::Ready(None);
            }
        };
        // This answer is still passed on, and the stream fails at the next poll. The entries to be purged may be
        // uncommitted, and then only this member's progress can free them.
        if let Ok(Ok(matched)) = &result {
            this.matched = matched.map(|id| LogIndex::new(id.index()));
            this.is_too_slow = !this.net.keeps_log_for(this.group, this.matched);
            this.net.transfers.pins.replicated(this.group, this.target, this.matched);
        }
        this.has_ended = !matches!(result, Ok(Ok(_)));
        Poll::Ready(Some(result))
    }
}

impl<S> Drop for Pipeline<S> {
    fn drop(&mut self) {
        let mut out = BytesMut::with_capacity(16);
        out.put_u64_le(self.group.get());
        out.put_u64_le(self.stream);
        // If the peer is down it has dropped the stream already.
        let _down = self.net.transport.send(self.node, Kind::AppendClose, &[out.freeze()]);
    }
}
