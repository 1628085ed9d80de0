//! Read buffers. An idle connection returns its buffer to a pool that all connections share.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::memory::{Held, Memory, Use};
pub(super) use crate::state::eviction::STALL_TIMEOUT;

/// The initial size of a buffer, and the only size that the pool keeps.
const BUFFER_BYTES_MIN: usize = 64 << 10;
/// A buffer doubles whenever a read fills it, up to this size.
const BUFFER_BYTES_MAX: usize = 256 << 10;
/// With less free space than this, the buffer is compacted or grown before a read.
const FREE_BYTES_MIN: usize = 4 << 10;
/// The most buffers that the pool keeps.
const POOLED_MAX: usize = 16;
/// The initial size once read buffers have used up their share of memory. It holds any control line.
const SMALL_BYTES: usize = 8 << 10;

/// The pool of empty buffers.
#[derive(Debug, Clone)]
pub(super) struct BufferPool {
    free: Arc<Mutex<Vec<Vec<u8>>>>,
    memory: Arc<Memory>,
    /// A second share of memory, one permit per byte. A message that does not fit in the first share waits for permits.
    overflow: Arc<Semaphore>,
    overflow_bytes: u32,
}

impl BufferPool {
    pub(super) fn new(memory: &Arc<Memory>) -> BufferPool {
        let overflow_bytes = u32::try_from(memory.share(Use::Input)).unwrap_or(u32::MAX);
        let overflow = Arc::new(Semaphore::new(overflow_bytes as usize));
        BufferPool { free: Arc::default(), memory: Arc::clone(memory), overflow, overflow_bytes }
    }

    fn has_space(&self, bytes: usize) -> bool {
        self.memory.used(Use::Input) + bytes <= self.memory.share(Use::Input)
    }

    fn get(&self) -> Vec<u8> {
        if !self.has_space(BUFFER_BYTES_MIN) {
            return vec![0; SMALL_BYTES];
        }
        self.free.lock().pop().unwrap_or_else(|| vec![0; BUFFER_BYTES_MIN])
    }

    fn put(&self, storage: Vec<u8>) {
        let mut pool = self.free.lock();
        if storage.len() == BUFFER_BYTES_MIN && pool.len() < POOLED_MAX {
            pool.push(storage);
        }
    }
}

/// The bytes that one connection has received and not yet parsed. An idle, empty buffer holds no storage.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    pool: BufferPool,
    storage: Vec<u8>,
    held: Held,
    overflow: Option<OwnedSemaphorePermit>,
    start: usize,
    end: usize,
    /// Bytes the next operation needs from its start, as far as known.
    wanted: usize,
    /// The last read used all the space there was.
    filled: bool,
}

impl ReadBuffer {
    pub(super) fn new(pool: BufferPool) -> ReadBuffer {
        ReadBuffer {
            held: pool.memory.hold(Use::Input, 0),
            overflow: None,
            pool,
            storage: Vec::new(),
            start: 0,
            end: 0,
            wanted: 0,
            filled: false,
        }
    }

    pub(super) fn unparsed(&self) -> &[u8] {
        &self.storage[self.start..self.end]
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }

    /// Whether the unparsed bytes may hold a whole operation.
    pub(super) fn is_worth_parsing(&self) -> bool {
        self.end - self.start >= self.wanted.max(1)
    }

    /// The operation at the front needs `total` bytes.
    pub(super) fn want(&mut self, total: usize) {
        self.wanted = total;
    }

    /// The socket probably holds more than was read.
    pub(super) fn is_filled(&self) -> bool {
        self.filled
    }

    /// Reads once; zero at the end of the stream. Cancel safe.
    pub(super) async fn fill(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        if self.overflow.is_some() && self.start > 0 {
            // The message that needed the overflow permits has been consumed.
            self.storage = self.unparsed().to_vec();
            (self.start, self.end, self.overflow) = (0, self.storage.len(), None);
            self.held.set(self.storage.len());
        }
        if self.wanted > self.storage.len().max(SMALL_BYTES) && !self.pool.has_space(self.wanted) {
            let bytes = u32::try_from(self.wanted).unwrap_or(u32::MAX).min(self.pool.overflow_bytes);
            self.overflow = Arc::clone(&self.pool.overflow).acquire_many_owned(bytes).await.ok();
        }
        if self.overflow.is_none() {
            return poll_fn(|cx| self.poll_fill(cx, from)).await;
        }
        loop {
            match tokio::time::timeout(STALL_TIMEOUT, poll_fn(|cx| self.poll_fill(cx, from))).await {
                Ok(read) => return read,
                // Waiters are assigned all free permits, so other clients can be waiting only if none is free.
                Err(stalled) if self.pool.overflow.available_permits() == 0 => return Err(stalled.into()),
                Err(_) => {}
            }
        }
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>, from: &mut (impl AsyncRead + Unpin)) -> Poll<io::Result<usize>> {
        self.ensure_capacity();
        self.held.set(self.storage.len());
        let mut space = ReadBuf::new(&mut self.storage[self.end..]);
        let polled = Pin::new(from).poll_read(cx, &mut space);
        let read = space.filled().len();
        self.filled = read > 0 && space.remaining() == 0;
        match polled {
            Poll::Ready(Ok(())) => {
                self.end += read;
                Poll::Ready(Ok(read))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => {
                self.release_if_empty();
                Poll::Pending
            }
        }
    }

    /// Returns the storage to the pool if the buffer is empty.
    fn release_if_empty(&mut self) {
        if self.start == self.end {
            self.pool.put(std::mem::take(&mut self.storage));
            self.held.set(0);
            (self.start, self.end) = (0, 0);
        }
    }

    fn ensure_capacity(&mut self) {
        if self.storage.is_empty() {
            self.storage = self.pool.get();
        }
        let unparsed = self.end - self.start;
        if unparsed == 0 {
            (self.start, self.end) = (0, 0);
        }
        let grown = if self.filled && self.pool.has_space(self.storage.len()) {
            (self.storage.len() * 2).min(BUFFER_BYTES_MAX)
        } else {
            0
        };
        let size = self.storage.len().max(grown).max(self.wanted);
        let free = self.storage.len() - self.end;
        let missing = self.wanted.saturating_sub(unparsed);
        if size == self.storage.len() && free >= FREE_BYTES_MIN.max(missing) {
            return;
        }
        if self.start > 0 {
            self.storage.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, unparsed);
        }
        if size > self.storage.len() || self.storage.len() == self.end {
            let size = size.max(self.end + FREE_BYTES_MIN);
            self.storage.reserve_exact(size - self.storage.len());
            self.storage.resize(size, 0);
        }
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.pool.put(std::mem::take(&mut self.storage));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_whole_whatever_is_consumed_between_reads() {
        let source: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
        let mut from = &source[..];
        let mut buffer =
            ReadBuffer::new(BufferPool::new(&Memory::new(headwater_core::memory::MemoryBudget::unlimited())));
        let (mut seen, mut step) = (0, 1);
        loop {
            let read = buffer.fill(&mut from).await.unwrap();
            if read == 0 {
                break;
            }
            // Leaves a remainder of varying size, and sometimes asks for more than that.
            step = (step * 7 + 3) % 90_000;
            let take = buffer.unparsed().len().saturating_sub(step % 5_000);
            assert_eq!(buffer.unparsed()[..take], source[seen..seen + take]);
            buffer.consume(take);
            seen += take;
            buffer.want(buffer.unparsed().len() + step);
        }
        assert_eq!(*buffer.unparsed(), source[seen..]);
        assert!(buffer.storage.len() <= 2 * BUFFER_BYTES_MAX);
    }

    #[tokio::test]
    async fn idle_connections_hold_no_storage() {
        let pool = BufferPool::new(&Memory::new(headwater_core::memory::MemoryBudget::unlimited()));
        let (mut near, mut far) = tokio::io::duplex(100);
        let mut buffer = ReadBuffer::new(pool.clone());
        tokio::io::AsyncWriteExt::write_all(&mut far, b"hello").await.unwrap();
        assert_eq!(buffer.fill(&mut near).await.unwrap(), 5);
        buffer.consume(5);
        let idle = tokio::time::timeout(Duration::from_millis(1), buffer.fill(&mut near));
        assert!(idle.await.is_err());
        assert!(buffer.storage.is_empty());
        assert_eq!(pool.free.lock().len(), 1);
        // The same storage serves the next read.
        tokio::io::AsyncWriteExt::write_all(&mut far, b"again").await.unwrap();
        assert_eq!(buffer.fill(&mut near).await.unwrap(), 5);
        assert_eq!(buffer.unparsed(), b"again");
        assert!(pool.free.lock().is_empty());
    }
}
