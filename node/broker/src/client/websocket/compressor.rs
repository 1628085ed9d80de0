//! Compresses the output of WebSocket clients on another thread, so that it delays no stream.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use flate2::{Compress, Compression, FlushCompress};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::ConnHandle;
use crate::memory::Held;

/// The most bytes that are copied for the thread at a time. The rest waits in the outboxes.
pub(super) const QUEUED_BYTES_MAX: u32 = 512 << 10;
/// A flush ends with these bytes, which the receiver adds back (RFC 7692).
pub(super) const FLUSH_END: [u8; 4] = [0, 0, 0xff, 0xff];

/// The queue of one thread. Clones share it.
#[derive(Clone)]
pub(in crate::client) struct Compressor {
    thread: Handle,
    /// One permit for each byte.
    pub(super) queue: Arc<Semaphore>,
}

impl Compressor {
    pub(in crate::client) fn new(thread: Handle) -> Self {
        Self { thread, queue: Arc::new(Semaphore::new(QUEUED_BYTES_MAX as usize)) }
    }

    /// One frame for `conn`, or `None` if it is better sent as it is. `held` is charged for the copies.
    pub(super) async fn compress(
        &self,
        conn: &ConnHandle,
        bytes: &[u8],
        held: &mut Held,
    ) -> io::Result<Option<Vec<u8>>> {
        let permits = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(QUEUED_BYTES_MAX);
        let _queued = self.queue.acquire_many(permits).await.map_err(io::Error::other)?;
        // Streams and other nodes cannot always wait. More bandwidth is better than a closed client or a lost message.
        if conn.0.out.is_overrun() {
            return Ok(None);
        }
        held.set(2 * bytes.len());
        let copy = bytes.to_vec();
        let compressed = self.thread.spawn(async move { deflate(&copy) }).await.map_err(io::Error::other)?;
        held.set(compressed.as_ref().map_or(0, Vec::capacity));
        Ok(compressed)
    }
}

/// One compressed message, unless it would be no shorter.
pub(super) fn deflate(bytes: &[u8]) -> Option<Vec<u8>> {
    thread_local! {
        static DEFLATER: RefCell<Compress> = RefCell::new(new_deflater());
    }
    DEFLATER.with_borrow_mut(|deflater| {
        let mut out = Vec::with_capacity(bytes.len());
        let status = deflater.compress_vec(bytes, &mut out, FlushCompress::Sync);
        let is_whole = status.is_ok() && deflater.total_in() == bytes.len() as u64 && out.len() < bytes.len();
        // `reset` leaves a block open if the output did not fit, and the next message would then have no block header.
        if is_whole {
            deflater.reset();
        } else {
            *deflater = new_deflater();
        }
        out.truncate(out.strip_suffix(&FLUSH_END).filter(|_| is_whole)?.len());
        Some(out)
    })
}

fn new_deflater() -> Compress {
    Compress::new(Compression::fast(), false)
}
