//! Writes a connection's output in batches.

use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::outbox::Taken;
use crate::{ClientLimits, ConnHandle};

/// How often a connection with nothing to write frees its spare buffer.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes written before other tasks run. As much as a fan-out can queue in one turn.
const TURN_BYTES: usize = 8 << 20;

/// Runs until the output is finished and written, the connection is stopped, or the client stops reading.
pub(super) async fn run(conn: ConnHandle, mut to: impl AsyncWrite + Unpin, limits: ClientLimits) {
    let stopped = conn.stopped().clone();
    tokio::select! {
        () = write_all(&conn, &mut to, &limits) => {}
        () = stopped.cancelled() => {}
    }
    conn.0.out.discard();
    // Sends EOF to a client that is still reading. The client may already be gone.
    let _ = timeout(limits.write_deadline, to.shutdown()).await;
    conn.close();
}

async fn write_all(conn: &ConnHandle, to: &mut (impl AsyncWrite + Unpin), limits: &ClientLimits) {
    let mut batch = Vec::new();
    let mut trims = interval_at(Instant::now() + TRIM_INTERVAL, TRIM_INTERVAL);
    trims.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut turn_bytes = 0;
    loop {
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
        turn_bytes += batch.len();
        if turn_bytes > TURN_BYTES {
            turn_bytes = 0;
            tokio::task::yield_now().await;
        }
        let mut written = 0;
        while written < batch.len() {
            match timeout(limits.write_deadline, to.write(&batch[written..])).await {
                Ok(Ok(0)) => return conn.closing("Write Error"),
                Ok(Ok(bytes)) => {
                    written += bytes;
                    conn.output_written(bytes);
                }
                Ok(Err(error)) => {
                    tracing::debug!(client = conn.id(), %error, "cannot write to a client");
                    conn.closing("Write Error");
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
