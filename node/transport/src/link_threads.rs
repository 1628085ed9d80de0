//! *Link threads* take the work that grows with a link's bytes off the transport's own thread: system calls, TLS, and
//! cutting the stream into frames (ADR 69). Handshakes, timers and every call of the handler stay where they were.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// Which node has opened a link. A leader's data leaves on its outgoing links, and a follower's arrives on incoming ones.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Outgoing,
    Incoming,
}

#[derive(Default)]
pub(super) struct LinkThreads(Mutex<Vec<Thread>>);

struct Thread {
    tasks: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    /// For each direction, every link on this thread holds one reference.
    links: [Arc<()>; 2],
}

/// Where one link does its I/O: on a link thread, or in the link's own task if there is none.
pub(super) struct Place(Option<(mpsc::UnboundedSender<BoxFuture<'static, ()>>, Arc<()>)>);

impl LinkThreads {
    /// Returns what the new thread has to run. Each link sends it two tasks, which bounds the queue.
    pub(super) fn add(&self) -> BoxFuture<'static, ()> {
        let (tasks, mut queue) = mpsc::unbounded_channel();
        self.0.lock().push(Thread { tasks, links: Default::default() });
        Box::pin(async move {
            while let Some(task) = queue.recv().await {
                tokio::spawn(task);
            }
        })
    }

    /// Lets a socket that a link thread will poll next move there.
    pub(super) fn prepare(&self, mover: &Mover) {
        // A simulated connection has no descriptor to move.
        mover.0.store(!self.0.lock().is_empty() && !tokio::simulated::is_active(), Ordering::Relaxed);
    }

    /// Gives a link the thread with the fewest links of its direction, and then the fewest in all.
    pub(super) fn assign(&self, direction: Direction, mover: &Mover) -> Place {
        let load = |thread: &&Thread| {
            let counts = thread.links.each_ref().map(Arc::strong_count);
            (counts[direction as usize], counts[0] + counts[1])
        };
        self.prepare(mover);
        let threads = self.0.lock();
        let chosen = threads.iter().min_by_key(load);
        Place(chosen.map(|thread| (thread.tasks.clone(), Arc::clone(&thread.links[direction as usize]))))
    }
}

impl Place {
    pub(super) fn is_link_thread(&self) -> bool {
        self.0.is_some()
    }

    /// Runs `work` there, until the result is dropped.
    pub(super) fn run<F>(&self, work: F) -> impl Future<Output = io::Result<()>> + use<F>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let Some((tasks, _)) = &self.0 else { return Either::Left(work) };
        let (task, result) = work.remote_handle();
        let sent = tasks.send(Box::pin(task)).map_err(|_| io::Error::other("the link's thread has ended"));
        Either::Right(async move {
            sent?;
            result.await
        })
    }
}

/// Makes a [`MovableTcp`] move to the thread that polls it next.
#[derive(Clone, Default)]
pub(super) struct Mover(Arc<AtomicBool>);

/// A TCP stream that can change threads beneath TLS. Otherwise the thread that opened it would be woken for each event.
pub(super) struct MovableTcp {
    /// `None` after a failed move.
    stream: Option<TcpStream>,
    mover: Mover,
}

impl MovableTcp {
    pub(super) fn new(stream: TcpStream, mover: &Mover) -> Self {
        Self { stream: Some(stream), mover: mover.clone() }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if self.mover.0.load(Ordering::Relaxed) {
            self.mover.0.store(false, Ordering::Relaxed);
            self.stream = self.stream.take().map(|stream| TcpStream::from_std(stream.into_std()?)).transpose()?;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for MovableTcp {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for MovableTcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_of_one_direction_get_different_threads_also_after_a_reconnect() {
        let threads = LinkThreads::default();
        let assign = |direction| threads.assign(direction, &Mover::default());
        assert!(!assign(Direction::Outgoing).is_link_thread());
        let _running = [threads.add(), threads.add()];
        let share_a_thread = |one: &Place, other: &Place| {
            one.0.as_ref().zip(other.0.as_ref()).is_some_and(|((one, _), (other, _))| one.same_channel(other))
        };
        let [first, incoming, second] = [Direction::Outgoing, Direction::Incoming, Direction::Outgoing].map(assign);
        assert!(!share_a_thread(&first, &incoming) && !share_a_thread(&first, &second));
        drop(second);
        assert!(!share_a_thread(&first, &assign(Direction::Outgoing)));
    }
}
