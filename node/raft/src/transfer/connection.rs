//! The socket of one transfer, with its timeouts.
//!
//! The receiver answers twice: with the files that it wants, and with its vote. Each answer follows work that grows
//! with the stream, which is verifying the blocks that it has, and installing the snapshot. No fixed timeout fits that,
//! so in the *paged* protocol the receiver sends a keepalive byte every few seconds until the answer is ready.
//!
//! Keepalives come from a timer and prove no progress, while the sender keeps its turn and its pins. So they pause
//! while the receiver's disk hangs, and the sender has a generous limit for a hang that the receiver does not notice.

use std::io;
use std::time::Duration;

use headwater_transport::Socket;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};

use super::FileEntry;
use crate::liveness::Liveness;

/// A peer that neither accepts nor sends a chunk for this long is considered dead.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the sender waits for an install by a receiver that sends no keepalives.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
/// How long the sender waits for a keepalive. Before the first, the receiver writes and fsyncs the last file.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long keepalives may delay an answer, plus a second for each file and for each MiB of the snapshot.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_secs(1800);

const KEEPALIVE: u8 = 0;
const ANSWER_FOLLOWS: u8 = 1;

/// Either end of a transfer's bulk connection.
pub(crate) struct Connection {
    socket: Socket,
    is_paged: bool,
    /// At the receiver: tells whether its disk hangs.
    liveness: Option<Liveness>,
}

fn answer_timeout(files: &[FileEntry]) -> Duration {
    ANSWER_TIMEOUT_MIN + Duration::from_secs(files.iter().map(|file| 1 + (file.bytes >> 20)).sum())
}

/// Runs `work` on the socket, and fails if it takes longer than `limit`. The errors name the peer, because a file can
/// end early too.
async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};
    match timeout(limit, work).await {
        Ok(Err(error)) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {
            Err(io::Error::new(error.kind(), "the peer closed the connection"))
        }
        Ok(done) => done,
        Err(_) => Err(io::Error::new(TimedOut, format!("the peer stalled for {} s", limit.as_secs()))),
    }
}

impl Connection {
    pub(crate) fn new(socket: Socket, is_paged: bool) -> Self {
        Self { socket, is_paged, liveness: None }
    }

    /// At the receiver: sends no keepalives while `liveness` reports that this node's disk hangs.
    pub(crate) fn watching_disk(self, liveness: &Liveness) -> Self {
        Self { liveness: Some(liveness.clone()), ..self }
    }

    pub(super) async fn read(&mut self, buf: &mut [u8]) -> io::Result<()> {
        within(CHUNK_TIMEOUT, self.socket.read_exact(buf)).await.map(drop)
    }

    /// Also flushes. TLS would otherwise hold the last bytes back while the throttle waits.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        within(CHUNK_TIMEOUT, self.socket.write_last(bytes)).await
    }

    /// Reads what [`with_length`] made, unless it is longer than `bytes_max`.
    pub(super) async fn read_message(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let len = within(CHUNK_TIMEOUT, self.socket.read_u32_le()).await? as usize;
        if len > bytes_max {
            return Err(io::Error::other(format!("a message of {len} bytes is above the limit of {bytes_max}")));
        }
        let mut message = vec![0; len];
        self.read(&mut message).await?;
        Ok(message)
    }

    /// At the receiver: runs `work` to its end, and sends keepalives meanwhile.
    pub(crate) async fn keep_alive<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        if !self.is_paged {
            return work.await;
        }
        loop {
            if let Ok(done) = timeout(KEEPALIVE_EVERY, &mut work).await {
                return done;
            }
            if self.liveness.as_ref().is_some_and(|liveness| liveness.own().has_hung_disk()) {
                continue;
            }
            // Work on files must not be cancelled. The answer meets the same error.
            if self.write(&[KEEPALIVE]).await.is_err() {
                return work.await;
            }
        }
    }

    /// At the receiver: ends the keepalives with an answer.
    pub(crate) async fn answer(&mut self, answer: &[u8]) -> io::Result<()> {
        let marker: &[u8] = if self.is_paged { &[ANSWER_FOLLOWS] } else { &[] };
        self.write(&[marker, answer].concat()).await
    }

    /// At the sender: waits for the start of the next answer while keepalives arrive, up to a limit that grows with the
    /// snapshot's `files`.
    pub(super) async fn skip_keepalives(&mut self, files: &[FileEntry]) -> io::Result<()> {
        if !self.is_paged {
            return Ok(());
        }
        let (began, limit) = (Instant::now(), answer_timeout(files));
        loop {
            match within(KEEPALIVE_TIMEOUT, self.socket.read_u8()).await? {
                KEEPALIVE if began.elapsed() < limit => {}
                KEEPALIVE => {
                    let why = "the peer takes too long to verify or install the snapshot";
                    return Err(io::Error::new(io::ErrorKind::TimedOut, why));
                }
                ANSWER_FOLLOWS => return Ok(()),
                other => return Err(io::Error::other(format!("the receiver sent the unknown marker {other}"))),
            }
        }
    }

    /// At the sender: waits for the install of `files`, and returns the receiver's encoded vote.
    pub(crate) async fn read_vote(&mut self, files: &[FileEntry]) -> io::Result<[u8; 17]> {
        self.skip_keepalives(files).await?;
        let (mut vote, limit) = ([0; 17], if self.is_paged { CHUNK_TIMEOUT } else { INSTALL_TIMEOUT });
        within(limit, self.socket.read_exact(&mut vote)).await?;
        Ok(vote)
    }
}

/// Puts a message's length in front of it.
pub(super) fn with_length(message: &[u8]) -> io::Result<Vec<u8>> {
    let len = u32::try_from(message.len()).map_err(io::Error::other)?;
    Ok([&len.to_le_bytes()[..], message].concat())
}

/// The two ends of a connection in memory.
#[cfg(test)]
pub(super) fn pair(is_paged: bool) -> (Connection, Connection) {
    let (one, other) = tokio::io::duplex(64 << 10);
    (Connection::new(Box::new(one), is_paged), Connection::new(Box::new(other), is_paged))
}

#[cfg(test)]
mod tests {
    use headwater_core::cluster::fitness::Condition;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keepalives_let_an_install_outlast_the_timeout_of_an_older_receiver() {
        for is_paged in [true, false] {
            let (mut sender, mut receiver) = pair(is_paged);
            let install = async {
                receiver.keep_alive(sleep(2 * INSTALL_TIMEOUT)).await;
                receiver.answer(&[7; 17]).await.unwrap();
            };
            let (vote, ()) = futures::join!(sender.read_vote(&[]), install);
            assert_eq!(vote.ok(), is_paged.then_some([7; 17]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_gives_up_on_a_silent_receiver() {
        let (mut sender, _receiver) = pair(true);
        assert_eq!(sender.read_vote(&[]).await.unwrap_err().to_string(), "the peer stalled for 60 s");
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_gives_up_on_a_receiver_whose_disk_hangs_for_long() {
        for (hang, is_answered) in [(KEEPALIVE_TIMEOUT / 2, true), (2 * KEEPALIVE_TIMEOUT, false)] {
            let ((mut sender, receiver), liveness) = (pair(true), Liveness::default());
            let mut receiver = receiver.watching_disk(&liveness);
            liveness.set_own(Condition { disk_delay_ms: u16::MAX, is_unfit: true, ..Condition::default() });
            let work = async {
                sleep(hang).await;
                liveness.set_own(Condition::default());
                sleep(INSTALL_TIMEOUT).await;
            };
            let install = async {
                receiver.keep_alive(work).await;
                receiver.answer(&[7; 17]).await.unwrap();
            };
            let (vote, ()) = futures::join!(sender.read_vote(&[]), install);
            assert_eq!(vote.is_ok(), is_answered, "{hang:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keepalives_count_for_a_time_that_grows_with_the_snapshot() {
        for (bytes, is_answered) in [(1_u64 << 20, false), (1 << 32, true)] {
            let files = [FileEntry { name: "checkpoint".into(), bytes, identity: None }];
            let (mut sender, mut receiver) = pair(true);
            let install = async {
                receiver.keep_alive(sleep(2 * ANSWER_TIMEOUT_MIN)).await;
                receiver.answer(&[7; 17]).await.unwrap();
            };
            let (vote, ()) = futures::join!(sender.read_vote(&files), install);
            assert_eq!(vote.is_ok(), is_answered, "{bytes}");
        }
    }

    /// Releases before format level 4 expect the bare answer.
    #[tokio::test(start_paused = true)]
    async fn an_older_sender_gets_neither_keepalives_nor_markers() {
        let (mut sender, mut receiver) = pair(false);
        receiver.keep_alive(sleep(3 * KEEPALIVE_EVERY)).await;
        receiver.answer(&[7]).await.unwrap();
        drop(receiver);
        let mut received = Vec::new();
        sender.socket.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, [7]);
    }
}
