//! Frames waiting to be written to one connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use headwater_core::memory::{Charge, MemoryBudget, Pool};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;

use super::Kind;
use super::frame::{self, Role};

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
    pool: Arc<QueuePool>,
    wake: Notify,
}

#[derive(Debug)]
struct State {
    charge: Charge,
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    closed: bool,
}

impl OutQueue {
    pub(super) fn new(bytes_max: usize, pool: &Arc<QueuePool>) -> OutQueue {
        let charge = pool.budget.charge(Pool::Peers);
        let state = Mutex::new(State { charge, chunks: VecDeque::new(), tail: BytesMut::new(), closed: false });
        OutQueue { state, pool: Arc::clone(pool), bytes: AtomicUsize::new(0), bytes_max, wake: Notify::new() }
    }

    /// Queues one frame. A frame larger than the bound passes when nothing else is queued.
    pub(super) fn push(&self, role: Role, kind: u8, id: u64, parts: &[Bytes]) -> Result<(), NotQueued> {
        let body_bytes = parts.iter().map(Bytes::len).sum();
        let header = frame::header(role, kind, id, body_bytes).ok_or(NotQueued::TooLong)?;
        let frame_bytes = body_bytes + header.len();
        let mut state = self.state.lock();
        if state.closed {
            return Err(NotQueued::Closed);
        }
        let queued = self.bytes.load(Ordering::Relaxed);
        if queued != 0 && (queued + frame_bytes > self.bytes_max || !self.pool.admits(kind, queued)) {
            return Err(NotQueued::Full);
        }
        self.bytes.fetch_add(frame_bytes, Ordering::Relaxed);
        if queued + frame_bytes >= state.charge.bytes() + CHARGE_STEP_BYTES {
            state.charge.set(queued + frame_bytes);
        }
        if state.tail.len() >= TAIL_BYTES_MAX {
            let full = std::mem::take(&mut state.tail).freeze();
            state.chunks.push_back(full);
        }
        state.tail.extend_from_slice(&header);
        for part in parts {
            if part.len() < SHARE_BYTES_MIN {
                state.tail.extend_from_slice(part);
            } else {
                let before = state.tail.split().freeze();
                state.chunks.push_back(before);
                state.chunks.push_back(part.clone());
            }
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
        let charged = state.charge.bytes().min(self.bytes());
        state.charge.set(charged);
        let mut bytes = 0;
        while let Some(chunk) = state.chunks.pop_front_if(|_| bytes < WRITE_BYTES_MAX) {
            bytes += chunk.len();
            chunks.push(chunk);
        }
        if state.chunks.is_empty() && !state.tail.is_empty() {
            chunks.push(state.tail.split().freeze());
        }
        !(state.closed && chunks.is_empty())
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
