//! The receiving side of Raft messages. It finds the member that a message is for, wakes that member if its group
//! sleeps (an idle group replaces heartbeats with *keepalives*: see `sleep`), and passes the message to openraft.
//!
//! The appends of one *replication stream*, a leader's pipeline to one follower, are answered in the order in which
//! they arrived. A snapshot is *staged*, written and fsynced in a separate directory, before openraft sees it.
//!
//! Some requests are rejected here, because openraft lacks the facts or would panic:
//!
//! - A vote request at a leader whose lease keepalives have renewed.
//! - A vote request whose log may lack entries that this member acknowledged and then lost (see `doubt`).
//! - A pre-vote while an election waits for a slow disk (see `elections`).
//! - An append or snapshot that conflicts with committed entries.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId, UntypedNodeId};
use headwater_storage::disk::{Disk, RealDisk};
use openraft::raft::TransferLeaderRequest;
use openraft::rt::mpsc::{Mpsc as _, MpscReceiver as _, SendError};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::append::Append;
use super::codec;
use super::heartbeats;
use super::liveness::Liveness;
use super::member::{Member, NotServed};
use super::member_state::MemberState;
use super::mpsc::{self, Mpsc};
use super::sleep::Sleepers;
use super::snapshot_receiver;
use super::tags;
use super::takeover;
use super::timing::HEARTBEAT_ANSWER_MAX;
use super::transfer;
use super::types::*;
use headwater_transport::{Kind, Rejection, Respond, Socket};

/// Requests of one replication stream that may wait for openraft. The sender keeps at most half as many in flight.
const STREAM_WINDOW: usize = 256;

/// An append and its responder. Dropping it answers with an error, which ends the stream at the sender.
type Request = (Append, Respond);

/// The receiving end of a replication stream: its member, the sender's id for it, and the queue of the task that
/// answers its requests.
struct Feed {
    member: Member,
    stream: u64,
    queue: mpsc::Sender<Request>,
}

/// Replication streams by sender and group. A leader has one stream to a member, so a newer stream replaces the older.
type Streams = HashMap<(NodeId, GroupId), Feed>;

/// Routes Raft messages to this node's groups.
#[derive(Clone)]
pub struct Receiver {
    disk: Arc<dyn Disk>,
    members: Arc<Mutex<HashMap<GroupId, Member>>>,
    streams: Arc<Mutex<Streams>>,
    pub(super) sleepers: Sleepers,
    liveness: Liveness,
    removals: Arc<Semaphore>,
}

/// Each removal of a staging directory takes a thread, and thousands of replicas can finish their recovery in one tick.
const REMOVALS_AT_ONCE: usize = 2;

impl Default for Receiver {
    fn default() -> Self {
        Self::staging_on(Arc::new(RealDisk))
    }
}

impl Receiver {
    /// A receiver that stages incoming snapshots on `disk`.
    pub fn staging_on(disk: Arc<dyn Disk>) -> Self {
        let removals = Arc::new(Semaphore::new(REMOVALS_AT_ONCE));
        let (sleepers, liveness) = Default::default();
        Self { disk, members: Arc::default(), streams: Arc::default(), sleepers, liveness, removals }
    }

    #[doc(hidden)]
    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// Answers a peer's probes until their connection ends, and takes over its groups whenever they stop. Must run on
    /// the thread that handles the peers' requests.
    #[doc(hidden)]
    pub async fn on_probes(&self, from: NodeId, header: Bytes, socket: Socket) {
        let error = self.liveness.answer(from, &header, socket, || self.take_over_from(from)).await;
        tracing::debug!(%from, %error, "a peer's connection for probes has ended");
    }

    fn take_over_from(&self, node: NodeId) {
        let mut members: Vec<_> = self.members.lock().iter().map(|(group, member)| (*group, member.clone())).collect();
        members.retain(|(group, member)| takeover::followed(*group, member).is_some_and(|(_, at)| at == node));
        if !members.is_empty() {
            tracing::info!(node_id = node.get(), groups = members.len(), "a peer that leads has stopped probing");
        }
        for (group, member) in members {
            spawn(takeover::run(self.sleepers.clone(), group, member));
        }
    }

    /// How many groups have a member on this node.
    #[doc(hidden)]
    pub fn group_count(&self) -> usize {
        self.members.lock().len()
    }

    pub(super) fn add(&self, group: GroupId, member: Member) {
        self.members.lock().insert(group, member);
    }

    /// Stops routing messages to the group's member, and cancels its incoming snapshot.
    pub(super) fn remove(&self, group: GroupId) {
        let removed = self.members.lock().remove(&group);
        if let Some(member) = removed {
            // In this order, a transfer that starts meanwhile sees one of the two.
            member.shared.set_removed();
            member.incoming.newest.lock().cancel();
            self.sleepers.remove(group, &member);
        }
    }

    /// The members here that `is_due` selects and that do not sleep, by their groups.
    pub(super) fn waking_members(&self, is_due: impl Fn(GroupId, GroupKind) -> bool) -> Vec<(GroupId, Member)> {
        let members = self.members.lock();
        members
            .iter()
            .filter(|(group, member)| is_due(**group, member.kind) && !member.shared.sleep.is_asleep())
            .map(|(group, member)| (*group, member.clone()))
            .collect()
    }

    /// Removes the files of incomplete snapshots for the group's member, after any running transfer has ended.
    pub(super) async fn clear_staging(&self, group: GroupId, disk: Arc<dyn Disk>) -> io::Result<()> {
        let incoming = self.members.lock().get(&group).map(|member| Arc::clone(&member.incoming));
        match incoming {
            Some(incoming) => incoming.clear(disk, &self.removals).await,
            None => Ok(()),
        }
    }

    /// The member that a message is for. Ids are never reused, so a message for a former member on this node finds
    /// none.
    pub(super) fn member(&self, group: GroupId, target: RaftNodeId) -> Option<Member> {
        self.members.lock().get(&group).filter(|m| m.id == target).cloned()
    }

    /// While a data thread hangs, this node sends no keepalives, so the sleeping groups that it leads fail over.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.sleepers.set_stalled(is_stalled);
    }

    /// The link to `node` is lost. Ends its replication streams, and wakes the groups that sleep with it.
    pub fn on_down(&self, node: UntypedNodeId) {
        let node = NodeId::from_untyped(node);
        self.streams.lock().retain(|(from, _), _| *from != node);
        self.sleepers.on_down(node);
    }

    /// Handles an `AppendClose` message: the sender has ended a replication stream.
    pub fn on_close(&self, from: UntypedNodeId, body: Bytes) {
        let mut r = SharedReader::new(body);
        let (Ok(group), Ok(stream)) = (r.u64().map(GroupId::new), r.u64()) else {
            tracing::warn!(from = from.get(), "the end of a replication stream does not parse");
            return;
        };
        self.end(NodeId::from_untyped(from), group, stream);
    }

    fn end(&self, from: NodeId, group: GroupId, stream: u64) {
        let mut streams = self.streams.lock();
        if streams.get(&(from, group)).is_some_and(|feed| feed.stream == stream) {
            streams.remove(&(from, group));
        }
    }

    /// Handles an append of a replication stream. It runs on the data thread between socket reads, so it must not
    /// block.
    fn append(&self, from: NodeId, body: Bytes, respond: Respond) -> Result<(), (Respond, NotServed)> {
        let mut r = SharedReader::new(body);
        let parsed = (|| Ok::<_, codec::BadMessage>((codec::read_address(&mut r)?, r.u64()?, r.u8()? != 0)))();
        let parsed = parsed.and_then(|head| Ok((head, codec::read_append_request(&mut r)?)));
        let (((group, target), stream, is_first), request) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => return Err((respond, error.into())),
        };
        let mut streams = self.streams.lock();
        if is_first {
            let Some(member) = self.member(group, target) else {
                return Err((respond, NotServed::NoMember { group, target }));
            };
            let (queue, requests) = Mpsc::channel(STREAM_WINDOW);
            streams.insert((from, group), Feed { member: member.clone(), stream, queue });
            let this = self.clone();
            spawn(async move {
                serve_stream(&member.shared, requests).await;
                this.end(from, group, stream);
            });
        }
        let feed = streams.get(&(from, group)).filter(|feed| (feed.member.id, feed.stream) == (target, stream));
        let Some(feed) = feed else { return Err((respond, NotServed::StreamEnded)) };
        self.sleepers.wake(group, &feed.member);
        if let Some(known) = &feed.member.shared.tags {
            tags::read(&**known, &request.entries, &r.rest());
        }
        // The lock on `streams` is held, so no other sender can fill the queue between the check and the push.
        let append =
            if feed.queue.has_capacity() { Append::new(&feed.member, request) } else { Err(NotServed::StreamFull) };
        let (respond, why) = match append {
            Ok(append) => match feed.queue.push((append, respond)) {
                Ok(()) => return Ok(()),
                Err(SendError((_, respond))) => (respond, NotServed::StreamEnded),
            },
            Err(why) => (respond, why),
        };
        // Later appends must not be accepted without this one, so the stream ends.
        streams.remove(&(from, group));
        Err((respond, why))
    }

    /// Handles any Raft request from a peer.
    pub fn on_request(&self, from: UntypedNodeId, kind: Kind, body: Bytes, respond: Respond) {
        let from = NodeId::from_untyped(from);
        if kind == Kind::Append {
            if let Err((respond, why)) = self.append(from, body, respond) {
                respond.send(Err(Rejection::failed(why)));
            }
            return;
        }
        let this = self.clone();
        spawn(async move {
            let answer = match kind {
                Kind::Keepalive => this.sleepers.answer(|group, id| this.member(group, id), from, body).await,
                Kind::Heartbeats => this.answer_heartbeats(body).await,
                Kind::AppendUnary => this.answer_append(SharedReader::new(body)).await,
                _ => this.answer(kind, SharedReader::new(body)).await,
            };
            respond.send(answer.map(|b| vec![b]).map_err(Rejection::failed));
        });
    }

    /// Answers each heartbeat of a frame. A slow group delays the others by at most [`HEARTBEAT_ANSWER_MAX`].
    async fn answer_heartbeats(&self, body: Bytes) -> Result<Bytes, NotServed> {
        let requests = heartbeats::read_requests(body)?;
        let answers = join_all(requests.into_iter().map(|request| async {
            let answer = self.answer_append(SharedReader::new(request));
            let answer = tokio::time::timeout(HEARTBEAT_ANSWER_MAX, answer).await;
            answer.unwrap_or(Err(NotServed::Slow)).map_err(Rejection::failed)
        }));
        Ok(heartbeats::encode_answers(&answers.await))
    }

    fn wake_recipient(&self, r: &mut SharedReader) -> Result<(GroupId, Member), NotServed> {
        let (group, target) = codec::read_address(r)?;
        let member = self.member(group, target).ok_or(NotServed::NoMember { group, target })?;
        self.sleepers.wake(group, &member);
        Ok((group, member))
    }

    /// Separate from [`answer`](Self::answer), whose future is too large to keep one for each heartbeat of a frame.
    async fn answer_append(&self, mut r: SharedReader) -> Result<Bytes, NotServed> {
        let (_, member) = self.wake_recipient(&mut r)?;
        let result = Append::new(&member, codec::read_append_request(&mut r)?)?.result(Some(&member.shared)).await?;
        let mut out = BytesMut::with_capacity(64);
        codec::put_append_result(&mut out, &result);
        Ok(out.freeze())
    }

    async fn answer(&self, kind: Kind, mut r: SharedReader) -> Result<Bytes, NotServed> {
        let (group, member) = self.wake_recipient(&mut r)?;
        let (raft, mut out) = (&member.raft, BytesMut::with_capacity(64));
        match kind {
            Kind::Vote => {
                let request = member.read_vote_request(&mut r)?;
                member.check_lease(&request)?;
                codec::put_vote_response(&mut out, &takeover::answer_vote(group, &member, request).await?);
            }
            Kind::PreVote if member.shared.awaits_slow_election() => return Err(NotServed::SlowElection),
            Kind::PreVote => {
                let request = member.read_vote_request(&mut r)?;
                member.check_lease(&request)?;
                codec::put_vote_response(&mut out, &takeover::answer_pre_vote(group, &member, request).await?);
            }
            Kind::TransferLeader => {
                let from = codec::read_vote(&mut r)?;
                let to = r.u64().map_err(codec::BadMessage::from)?;
                let last = codec::read_log_id(&mut r)?;
                let taken = raft.handle_transfer_leader(TransferLeaderRequest::new(from, to, last)).await;
                taken.map_err(|e| GroupError::Stopped(e.into()))?.map_err(|e| GroupError::Rejected(e.into()))?;
            }
            other => return Err(NotServed::NotARequest(other)),
        }
        Ok(out.freeze())
    }

    /// Receives a snapshot over a *bulk* connection, one opened for this transfer alone, and installs it unless the
    /// member's log already covers it. `transfer` describes the protocol.
    pub async fn on_bulk(&self, header: Bytes, socket: Socket) -> io::Result<()> {
        let header = transfer::Header::decode(&header)?;
        let member = self.member(header.group, header.target).ok_or_else(|| {
            io::Error::other(format!("member {} of group {} is not here", header.target, header.group))
        })?;
        self.sleepers.wake(header.group, &member);
        Box::pin(snapshot_receiver::receive(&member, Arc::clone(&self.disk), header, socket)).await
    }
}

/// Answers the requests of one replication stream in order. Ends after the first one that openraft rejects.
async fn serve_stream(shared: &MemberState, mut requests: mpsc::Receiver<Request>) {
    while let Some((append, respond)) = requests.recv().await {
        let result = match append.result(Some(shared)).await {
            Ok(result) => result,
            Err(why) => return respond.send(Err(Rejection::failed(why))),
        };
        let mut out = BytesMut::with_capacity(48);
        codec::put_append_result(&mut out, &result);
        respond.send(Ok(vec![out.freeze()]));
        if result.is_err() {
            return;
        }
    }
}
