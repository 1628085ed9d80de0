//! Writes a connection's output in batches.

use std::cell::Cell;
use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::outbox::{Chunk, Taken};
use crate::state::conn::CloseReason;
use crate::{ClientLimits, ConnHandle};

/// How often a connection with nothing to write frees its spare buffer.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes written before other tasks run. As much as a fan-out can queue in one turn.
const TURN_BYTES: usize = 8 << 20;
/// The writers of a thread share those bytes, but each may write this much.
const TURN_BYTES_MIN: usize = 64 << 10;

thread_local! {
    /// Counts the writes of at least [`TURN_BYTES_MIN`]. It wraps.
    static LARGE_WRITES: Cell<usize> = const { Cell::new(0) };
}

/// Shortens a writer's turns while others write much too, so that all of them together hold up nothing for long.
struct Turn {
    bytes_left: usize,
    /// [`LARGE_WRITES`] after this writer's last one.
    seen: usize,
}

impl Turn {
    fn new() -> Self {
        Self { bytes_left: TURN_BYTES, seen: LARGE_WRITES.get() }
    }

    /// How many of `bytes` to write now.
    fn allow(&mut self, bytes: usize) -> usize {
        if bytes >= TURN_BYTES_MIN {
            let writers = LARGE_WRITES.get().wrapping_sub(self.seen).saturating_add(1);
            self.seen = LARGE_WRITES.get().wrapping_add(1);
            LARGE_WRITES.set(self.seen);
            self.bytes_left = self.bytes_left.min(TURN_BYTES / writers).max(TURN_BYTES_MIN.min(self.bytes_left));
        }
        bytes.min(self.bytes_left.max(TURN_BYTES_MIN))
    }
}

/// Where a connection's output goes.
pub(super) trait Output: Send + 'static {
    /// Whether the client answers [`Self::close`], so that the socket must stay open for a moment.
    const AWAITS_CLOSE: bool = false;

    /// Writes the start of `bytes`, and returns its length.
    fn write(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<usize>> + Send;

    /// Answers a ping of the protocol underneath NATS, if one is waiting.
    fn answer_ping(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Tells a client that is still reading that nothing follows.
    fn close(&mut self) -> impl Future<Output = io::Result<()>> + Send;
}

/// Output without framing.
pub(super) struct Plain<W>(pub(super) W);

impl<W: AsyncWrite + Send + Unpin + 'static> Output for Plain<W> {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).await
    }

    async fn close(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}

/// Runs until the output is finished and written, the connection is stopped, or the client stops reading.
/// Returns `to`, because dropping it shuts the socket down even if [`Output::close`] has left it open.
pub(super) async fn run<O: Output>(conn: ConnHandle, mut to: O, limits: ClientLimits) -> O {
    let stopped = conn.stopped().clone();
    tokio::select! {
        () = write_all(&conn, &mut to, &limits) => {}
        () = stopped.cancelled() => {}
    }
    conn.0.out.discard();
    // The client may already be gone.
    let _ = timeout(limits.write_deadline, to.close()).await;
    conn.close();
    to
}

async fn write_all(conn: &ConnHandle, to: &mut impl Output, limits: &ClientLimits) {
    let mut batch = Chunk::default();
    let mut trims = interval_at(Instant::now() + TRIM_INTERVAL, TRIM_INTERVAL);
    trims.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut turn = Turn::new();
    loop {
        if to.answer_ping().await.is_err() {
            return conn.closing(CloseReason::WriteError);
        }
        match conn.take_output(&mut batch) {
            Taken::Bytes => {}
            Taken::Nothing => {
                conn.output_woken().await;
                continue;
            }
            Taken::Spare => {
                tokio::select! {
                    biased;
                    () = conn.output_woken() => {}
                    _ = trims.tick() => conn.0.out.trim(),
                }
                continue;
            }
            Taken::End => return,
        }
        let mut written = 0;
        while written < batch.len() {
            if turn.bytes_left == 0 {
                turn.bytes_left = TURN_BYTES;
                tokio::task::yield_now().await;
            }
            let end = written + turn.allow(batch.len() - written);
            let mut write = pin!(to.write(&batch[written..end]));
            let result = loop {
                let result = timeout(limits.write_deadline, &mut write).await;
                // A write that the node itself holds up gets more time.
                if result.is_ok() || !conn.0.out.is_held_up() {
                    break result;
                }
            };
            match result {
                Ok(Ok(0)) => return conn.closing(CloseReason::WriteError),
                Ok(Ok(bytes)) => {
                    written += bytes;
                    turn.bytes_left = turn.bytes_left.saturating_sub(bytes);
                    conn.output_written(bytes);
                }
                Ok(Err(error)) => {
                    tracing::debug!(client = conn.id(), %error, "cannot write to a client");
                    conn.closing(CloseReason::WriteError);
                    return;
                }
                Err(_) => {
                    conn.close_slow();
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_writers_share_one_turn_and_a_lone_one_has_all_of_it() {
        let mut turns: Vec<_> = (0..100).map(|_| Turn::new()).collect();
        assert_eq!([(); 2].map(|()| turns[0].allow(TURN_BYTES)), [TURN_BYTES; 2]);
        let mut round = || turns.iter_mut().map(|turn| turn.allow(TURN_BYTES)).sum::<usize>();
        round();
        assert!((TURN_BYTES / 2..=TURN_BYTES).contains(&round()));
    }
}
