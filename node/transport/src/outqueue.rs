//! Frames waiting to be written to one connection.
//!
//! A large frame can occupy the link for longer than an election timeout. It therefore has a bound of its own, so that
//! it neither waits for an empty queue nor keeps other frames out. A peer with format level 4 gets it in pieces, and
//! the frames that prove a node alive overtake it.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::{Charge, MemoryBudget, Pool};
use headwater_core::message_size::{LARGE_BYTES, OLDER_PAYLOAD_BYTES_MAX};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;

use super::Kind;
use super::frame::{self, Role};
use super::traffic::{Meter, Tally};

/// Parts of at least this size are queued by reference; smaller ones are cheaper to copy than to count.
const SHARE_BYTES_MIN: usize = 4 << 10;
/// Slices one vectored write carries at most.
const SLICES_MAX: usize = 64;
/// The link is closed if the peer reads nothing for this long.
const WRITE_STALL: Duration = Duration::from_secs(10);

/// Copied parts start a new buffer at this size, so that growing one never copies much.
const TAIL_BYTES_MAX: usize = 112 << 10;
/// The writer takes about this much at a time, and frees it before it takes more.
const WRITE_BYTES_MAX: usize = 2 << 20;
/// A growing queue updates its charge in steps of this size.
const CHARGE_STEP_BYTES: usize = 64 << 10;
/// The bytes of large frames that may wait for one peer.
const LARGE_QUEUED_BYTES_MAX: usize = 192 << 20;
/// The writer takes this much of a large frame at a time.
const PIECE_BYTES: usize = 256 << 10;
/// A client's message for a peer below format level 4, with its subjects and the rest of its batch.
const OLDER_CLIENT_FRAME_BYTES_MAX: usize = OLDER_PAYLOAD_BYTES_MAX + (512 << 10);

fn is_one_of(kind: u8, kinds: &[Kind]) -> bool {
    Kind::from_byte(kind).is_some_and(|kind| kinds.contains(&kind))
}

/// Whether nothing depends on a frame's place among the others. Answers are matched by id, and Raft's single requests
/// may arrive in any order. A ping with an id is a barrier.
fn may_overtake(role: Role, kind: u8, id: u64) -> bool {
    match role {
        Role::Response | Role::ResponseError | Role::Pong => true,
        Role::Ping => id == 0,
        Role::Request => {
            is_one_of(kind, &[Kind::Heartbeats, Kind::Keepalive, Kind::AppendUnary, Kind::PreVote, Kind::Vote])
        }
        Role::OneWay | Role::Piece => false,
    }
}

/// The memory that all send queues of a node share.
#[derive(Debug)]
pub(super) struct QueuePool {
    pub(super) budget: Arc<MemoryBudget>,
}

impl QueuePool {
    /// Whether a queue that holds `queued` bytes may grow.
    ///
    /// Routed messages are delivered at most once and are the first to be dropped. Other senders have flow control of
    /// their own and may overdraw the pool. A queue below its equal share always grows, so a stalled peer does not cut
    /// off the others.
    fn admits(self: &Arc<Self>, kind: u8, queued: usize) -> bool {
        let capacity = self.budget.capacity(Pool::Peers);
        let is_routed = kind == Kind::Routed as u8 || kind == Kind::RoutedInAccount as u8;
        let limit = if is_routed { capacity } else { capacity.saturating_mul(2) };
        // Every queue holds one reference.
        self.budget.charged(Pool::Peers) < limit || queued < limit / Arc::strong_count(self)
    }
}

/// Why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NotQueued {
    Closed,
    Full,
    TooLong,
}

/// Byte-bounded queue between any thread and the task that writes the connection.
#[derive(Debug)]
pub(super) struct OutQueue {
    state: Mutex<State>,
    /// Bytes that are queued or held by the writer, and that the kernel has not accepted yet.
    bytes: AtomicUsize,
    bytes_max: usize,
    /// Whether the peer reads frames in pieces.
    splits: bool,
    pool: Arc<QueuePool>,
    wake: Notify,
    pub(super) meter: Arc<Meter>,
}

#[derive(Debug)]
struct State {
    charge: Charge,
    chunks: VecDeque<Chunk>,
    tail: BytesMut,
    /// The bytes of large frames that the writer has not taken.
    large_bytes: usize,
    /// Whole frames that are written before the next piece.
    overtaking: Vec<Bytes>,
    closed: bool,
    /// The frames that were queued since the writer last took any.
    unmetered: Tally,
}

#[derive(Debug)]
enum Chunk {
    Bytes(Bytes),
    /// What is left of a large frame. No part is empty.
    Large(VecDeque<Bytes>),
}

impl State {
    fn push_small(&mut self, header: &[u8], parts: &[Bytes]) {
        if self.tail.len() >= TAIL_BYTES_MAX {
            self.chunks.push_back(Chunk::Bytes(std::mem::take(&mut self.tail).freeze()));
        }
        self.tail.extend_from_slice(header);
        for part in parts {
            if part.len() < SHARE_BYTES_MIN {
                self.tail.extend_from_slice(part);
            } else {
                self.chunks.push_back(Chunk::Bytes(self.tail.split().freeze()));
                self.chunks.push_back(Chunk::Bytes(part.clone()));
            }
        }
    }
}

impl OutQueue {
    pub(super) fn new(bytes_max: usize, pool: &Arc<QueuePool>) -> OutQueue {
        let charge = pool.budget.charge(Pool::Peers);
        let state = Mutex::new(State {
            charge,
            chunks: VecDeque::new(),
            tail: BytesMut::new(),
            large_bytes: 0,
            overtaking: Vec::new(),
            closed: false,
            unmetered: Tally::default(),
        });
        OutQueue {
            state,
            pool: Arc::clone(pool),
            bytes: AtomicUsize::new(0),
            bytes_max,
            splits: false,
            wake: Notify::new(),
            meter: Arc::default(),
        }
    }

    /// Makes the queue count its frames on a peer's meter.
    pub(super) fn with_meter(self, meter: Arc<Meter>) -> OutQueue {
        OutQueue { meter, ..self }
    }

    /// Sets the format level that the peer's hello announces.
    pub(super) fn for_peer_at(self, level: FormatLevel) -> OutQueue {
        OutQueue { splits: level >= FormatLevel::LARGE_MESSAGES, ..self }
    }

    /// The longest frame of this kind that the peer can handle. An older build would store any message that reaches it,
    /// and could then fail to replicate it.
    fn frame_bytes_max(&self, kind: u8) -> usize {
        if self.splits {
            frame::JOINED_BYTES_MAX
        } else if is_one_of(kind, &[Kind::PublishBatch, Kind::Service, Kind::ApiCall, Kind::Copy, Kind::InAccount]) {
            OLDER_CLIENT_FRAME_BYTES_MAX
        } else {
            frame::FRAME_BYTES_MAX
        }
    }

    /// Queues one frame. Large frames and others are bounded separately, and one that exceeds its bound passes when
    /// nothing else counts against that.
    pub(super) fn push(&self, role: Role, kind: u8, id: u64, parts: &[Bytes]) -> Result<(), NotQueued> {
        let body_bytes = parts.iter().map(Bytes::len).sum();
        let header =
            frame::header_within(self.frame_bytes_max(kind), role, kind, id, body_bytes).ok_or(NotQueued::TooLong)?;
        let frame_bytes = body_bytes + header.len();
        let mut state = self.state.lock();
        if state.closed {
            return Err(NotQueued::Closed);
        }
        let queued = self.bytes.load(Ordering::Relaxed);
        // Nothing overtakes on the link to an older peer, so its heartbeats must not wait behind a longer queue.
        let is_large = self.splits && frame_bytes > LARGE_BYTES;
        let (alike, bytes_max) = if is_large {
            (state.large_bytes, LARGE_QUEUED_BYTES_MAX)
        } else {
            (queued.saturating_sub(state.large_bytes), self.bytes_max)
        };
        if alike != 0 && (alike + frame_bytes > bytes_max || !self.pool.admits(kind, alike)) {
            return Err(NotQueued::Full);
        }
        self.bytes.fetch_add(frame_bytes, Ordering::Relaxed);
        state.unmetered.count_frame(role, body_bytes);
        if queued + frame_bytes >= state.charge.bytes() + CHARGE_STEP_BYTES {
            state.charge.set(queued + frame_bytes);
        }
        let shared = || {
            let parts = parts.iter().filter(|part| !part.is_empty()).cloned();
            std::iter::once(Bytes::copy_from_slice(&header)).chain(parts)
        };
        if is_large {
            let before = state.tail.split().freeze();
            state.chunks.extend([Chunk::Bytes(before), Chunk::Large(shared().collect())]);
            state.large_bytes += frame_bytes;
        } else if state.large_bytes > 0 && may_overtake(role, kind, id) {
            state.overtaking.extend(shared());
        } else {
            state.push_small(&header, parts);
        }
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Refuses further frames and lets the writer end once it has written what is queued.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    /// Moves what one write can carry into `chunks`; false when the queue is closed and empty.
    fn take(&self, chunks: &mut Vec<Bytes>) -> bool {
        let mut state = self.state.lock();
        self.meter.add_sent(std::mem::take(&mut state.unmetered));
        let charged = state.charge.bytes().min(self.bytes());
        state.charge.set(charged);
        let mut bytes = 0;
        while let Some(chunk) = state.chunks.pop_front_if(|_| bytes < WRITE_BYTES_MAX) {
            match chunk {
                Chunk::Bytes(chunk) => {
                    bytes += chunk.len();
                    chunks.push(chunk);
                }
                Chunk::Large(rest) => {
                    self.take_piece(&mut state, rest, chunks);
                    break;
                }
            }
        }
        if state.chunks.is_empty() && !state.tail.is_empty() {
            chunks.push(state.tail.split().freeze());
        }
        !(state.closed && chunks.is_empty())
    }

    /// Moves the overtaking frames and the next piece of a large frame into `chunks`, and puts its `rest` back.
    fn take_piece(&self, state: &mut State, mut rest: VecDeque<Bytes>, chunks: &mut Vec<Bytes>) {
        chunks.append(&mut state.overtaking);
        let mut left = rest.iter().map(Bytes::len).sum::<usize>().min(PIECE_BYTES);
        state.large_bytes -= left;
        let header = frame::header(Role::Piece, 0, 0, left).expect("a piece is within the limit");
        self.bytes.fetch_add(header.len(), Ordering::Relaxed);
        chunks.push(Bytes::copy_from_slice(&header));
        while left > 0
            && let Some(mut part) = rest.pop_front()
        {
            if part.len() > left {
                rest.push_front(part.split_off(left));
            }
            left -= part.len();
            chunks.push(part);
        }
        if !rest.is_empty() {
            state.chunks.push_front(Chunk::Large(rest));
        }
    }

    /// Writes queued frames, batched into vectored writes, until the queue is closed and drained.
    pub(super) async fn write_to(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut chunks = Vec::new();
        while self.take(&mut chunks) {
            if chunks.is_empty() {
                self.wake.notified().await;
                continue;
            }
            self.write_chunks(to, &chunks).await?;
            chunks.clear();
        }
        to.shutdown().await
    }

    async fn write_chunks(&self, to: &mut (impl AsyncWrite + Unpin), mut chunks: &[Bytes]) -> io::Result<()> {
        let mut skip = 0;
        while let Some(first) = chunks.first() {
            if skip == first.len() {
                chunks = &chunks[1..];
                skip = 0;
                continue;
            }
            let mut written = if chunks.len() == 1 {
                // `send` takes a shorter path through the kernel than `writev`.
                unless_stalled(to.write(&first[skip..])).await?
            } else {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                for (slice, chunk) in slices.iter_mut().zip(chunks) {
                    *slice = IoSlice::new(chunk);
                }
                slices[0] = IoSlice::new(&first[skip..]);
                unless_stalled(to.write_vectored(&slices[..chunks.len().min(SLICES_MAX)])).await?
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.bytes.fetch_sub(written, Ordering::Relaxed);
            while let Some(first) = chunks.first() {
                let left = first.len() - skip;
                if written < left {
                    skip += written;
                    break;
                }
                written -= left;
                chunks = &chunks[1..];
                skip = 0;
            }
        }
        unless_stalled(to.flush()).await
    }
}

/// Fails a write that takes longer than [`WRITE_STALL`]. Most finish at once, and need no timer.
async fn unless_stalled<T>(write: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut write = std::pin::pin!(write);
    match std::future::poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx))).await {
        Poll::Ready(result) => result,
        Poll::Pending => tokio::time::timeout(WRITE_STALL, write)
            .await
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped reading"))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::FrameBuffer;
    use super::*;

    fn pool(limit: u64) -> Arc<QueuePool> {
        Arc::new(QueuePool { budget: MemoryBudget::new(limit, Default::default()) })
    }

    #[tokio::test]
    async fn stalled_peers_share_one_bound_and_routed_messages_give_way_first() {
        let pool = pool(256 << 20);
        let [stalled, also_stalled, healthy] = [(); 3].map(|()| OutQueue::new(64 << 20, &pool));
        let body = [Bytes::from(vec![0; 1 << 20])];
        let push = |queue: &OutQueue, kind: Kind| queue.push(Role::OneWay, kind as u8, 0, &body).is_ok();
        let fill = |queue, kind| (0..64).filter(|_| push(queue, kind)).count();
        assert_eq!([fill(&stalled, Kind::Routed), fill(&also_stalled, Kind::Routed)], [16, 4]);
        assert_eq!(fill(&stalled, Kind::Append), 12);
        assert!(push(&healthy, Kind::Routed) && push(&healthy, Kind::Routed));
        drop((stalled, also_stalled));
        healthy.close();
        healthy.write_to(&mut tokio::io::sink()).await.unwrap();
        assert_eq!(pool.budget.charged(Pool::Peers), 0);
    }

    #[tokio::test]
    async fn frames_come_out_in_order_whatever_their_parts() {
        let queue = OutQueue::new(1 << 30, &pool(u64::MAX));
        let parts = [Bytes::from(vec![1; 100]), Bytes::from(vec![2; 5000]), Bytes::from(vec![3; 10])];
        for id in 0..200 {
            queue.push(Role::OneWay, 9, id, &parts).unwrap();
        }
        let queued = queue.bytes();
        queue.close();
        assert_eq!(queue.push(Role::OneWay, 9, 0, &[]), Err(NotQueued::Closed));
        // A pipe smaller than one frame makes every write partial.
        let (mut near, mut far) = tokio::io::duplex(1000);
        let write = async { queue.write_to(&mut near).await.unwrap() };
        let read = async {
            let (mut buffer, mut bytes, mut next_id) = (FrameBuffer::default(), 0, 0);
            loop {
                let filled = buffer.fill(&mut far).await.unwrap();
                if filled.bytes == 0 {
                    return (bytes, next_id);
                }
                bytes += filled.bytes;
                while let Some(frame) = buffer.next().unwrap() {
                    assert_eq!((frame.id, frame.body.len()), (next_id, 5110));
                    assert_eq!((frame.body[99], frame.body[100], frame.body[5100]), (1, 2, 3));
                    next_id += 1;
                }
            }
        };
        let ((), (bytes, frames)) = tokio::join!(write, read);
        assert_eq!((bytes, frames), (queued, 200));
        assert_eq!(queue.bytes(), 0);
    }

    /// The ids and lengths of the frames that arrive. `meanwhile` runs after the writer's first turn.
    fn arrivals(queue: &OutQueue, meanwhile: impl FnOnce()) -> Vec<(u64, usize)> {
        let (mut chunks, mut buffer) = (Vec::new(), FrameBuffer::default());
        queue.take(&mut chunks);
        meanwhile();
        queue.close();
        while queue.take(&mut chunks) {
            chunks.drain(..).for_each(|chunk| buffer.push(&chunk));
        }
        std::iter::from_fn(|| buffer.next().unwrap()).map(|frame| (frame.id, frame.body.len())).collect()
    }

    #[test]
    fn heartbeats_and_answers_overtake_a_large_frame_if_the_peer_reads_pieces() {
        let large = [Bytes::from(vec![1; 9]), Bytes::new(), Bytes::from(vec![2; LARGE_BYTES]), Bytes::new()];
        let orders =
            [(FormatLevel::FOUR, [1, 4, 6, 0, 2, 3, 5]), (FormatLevel::STREAM_FEATURES, [1, 2, 3, 4, 5, 6, 0])];
        for (level, order) in orders {
            let queue = OutQueue::new(8 << 20, &pool(u64::MAX)).for_peer_at(level);
            let push = |role, kind: Kind, id| queue.push(role, kind as u8, id, &[]).unwrap();
            push(Role::Request, Kind::Heartbeats, 1);
            queue.push(Role::Request, Kind::Append as u8, 2, &large).unwrap();
            let seen = arrivals(&queue, || {
                push(Role::Request, Kind::Append, 3);
                push(Role::Request, Kind::Heartbeats, 4);
                push(Role::Ping, Kind::Append, 5);
                push(Role::Response, Kind::Append, 6);
                push(Role::Ping, Kind::Append, 0);
            });
            assert_eq!(seen, order.map(|id| (id, if id == 2 { LARGE_BYTES + 9 } else { 0 })), "level {level}");
        }
    }

    #[test]
    fn large_frames_and_small_ones_do_not_keep_each_other_out() {
        let body = Bytes::from(vec![0; 65 << 20]);
        for (limit, large_frames) in [(u64::MAX, 2), (256 << 20, 1)] {
            let queue = OutQueue::new(64 << 20, &pool(limit)).for_peer_at(FormatLevel::FOUR);
            let push = |len| queue.push(Role::OneWay, Kind::Routed as u8, 0, &[body.slice(..len)]).is_ok();
            assert!(push(1));
            assert_eq!((0..9).filter(|_| push(body.len())).count(), large_frames);
            assert!(push(1));
        }
    }

    #[test]
    fn the_longest_frame_depends_on_the_peers_level() {
        let body = Bytes::from(vec![0; frame::JOINED_BYTES_MAX]);
        for (level, kind, bytes_max) in [
            (FormatLevel::FOUR, Kind::PublishBatch, 128 << 20),
            (FormatLevel::STREAM_FEATURES, Kind::Append, 64 << 20),
            (FormatLevel::STREAM_FEATURES, Kind::PublishBatch, OLDER_CLIENT_FRAME_BYTES_MAX),
        ] {
            let queue = OutQueue::new(100, &pool(u64::MAX)).for_peer_at(level);
            let push = |len: usize| queue.push(Role::OneWay, kind as u8, 0, &[body.slice(..len - frame::HEADER_BYTES)]);
            assert_eq!((push(bytes_max + 1), push(bytes_max)), (Err(NotQueued::TooLong), Ok(())));
        }
    }

    #[test]
    fn the_bound_counts_bytes_and_lets_one_large_frame_pass() {
        let queue = OutQueue::new(100, &pool(u64::MAX));
        let large = [Bytes::from(vec![0; 500])];
        queue.push(Role::OneWay, 0, 0, &large).unwrap();
        assert_eq!(queue.push(Role::OneWay, 0, 0, &[]), Err(NotQueued::Full));
        let too_long = [Bytes::from(vec![0; frame::FRAME_BYTES_MAX])];
        assert_eq!(queue.push(Role::OneWay, 0, 0, &too_long), Err(NotQueued::TooLong));
    }
}
