//! Flow control for the appends of all groups to one peer.
//!
//! A *replication stream* carries one group's appends to one follower. All streams to a peer share one *window*, a
//! limit on their unanswered bytes. Without it, many lagging groups together would overflow the peer's send queue. The
//! limits are checked before an append's size is known, so the last append can exceed them. An append counts from
//! when its entries start to be read from disk.
//!
//! Streams wait for the window in turn, and each turn can be a message of many megabytes. So a stream that has little
//! to send does not wait: small appends have an eighth of the window's size in addition.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicUsize, fence};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use headwater_core::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// Unanswered bytes of one replication stream.
const STREAM_BYTES_MAX: usize = 16 << 20;
/// Unanswered bytes to one peer: below the 64 MiB that its send queue holds.
const PEER_BYTES_MAX: usize = 48 << 20;
/// Less than this is small. Only streams with less in flight use the second half of a window.
pub(crate) const QUIET_BYTES: usize = 64 << 10;

/// The windows of all peers that this node replicates to.
#[derive(Default)]
pub(crate) struct Windows {
    by_peer: Mutex<BTreeMap<NodeId, Weak<Window>>>,
    count: AtomicUsize,
}

#[derive(Default)]
struct Window {
    bytes: AtomicUsize,
    /// The part of `bytes` that is in appends which are not small.
    large_bytes: AtomicUsize,
    freed: Arc<Notify>,
}

/// One replication stream's part of its peer's window.
pub(crate) struct InFlight {
    windows: Arc<Windows>,
    window: Arc<Window>,
    bytes: usize,
    large_bytes: usize,
    waiting: Option<Pin<Box<OwnedNotified>>>,
}

impl InFlight {
    pub(crate) fn new(windows: &Arc<Windows>, peer: NodeId) -> Self {
        let mut by_peer = windows.by_peer.lock();
        by_peer.retain(|_, window| window.strong_count() > 0);
        let window = by_peer.get(&peer).and_then(Weak::upgrade).unwrap_or_default();
        by_peer.insert(peer, Arc::downgrade(&window));
        windows.count.store(by_peer.len(), Relaxed);
        Self { windows: Arc::clone(windows), window, bytes: 0, large_bytes: 0, waiting: None }
    }

    /// Whether the stream may send, with `capacity` bytes for all peers. If not, the task is woken by an answer: its
    /// own if it has appends in flight, otherwise any from the same peer.
    pub(crate) fn may_send(&mut self, cx: &mut Context<'_>, capacity: usize, has_little: impl Fn() -> bool) -> bool {
        let size = (capacity / self.windows.count.load(Relaxed)).clamp(QUIET_BYTES, PEER_BYTES_MAX);
        let limit = if self.bytes < QUIET_BYTES { size } else { size / 2 };
        loop {
            let bytes = self.window.bytes.load(Relaxed);
            let has_small_space = || bytes.saturating_sub(self.window.large_bytes.load(Relaxed)) < size / 8;
            if (self.bytes < STREAM_BYTES_MAX && bytes < limit)
                || (self.bytes < QUIET_BYTES && has_small_space() && has_little())
            {
                self.waiting = None;
                return true;
            }
            if self.bytes > 0 {
                return false;
            }
            match self.waiting.as_mut().map(|freed| freed.as_mut().poll(cx)) {
                Some(Poll::Pending) => return false,
                _ => self.waiting = Some(Box::pin(Arc::clone(&self.window.freed).notified_owned())),
            }
            // Pairs with the fence in `free`: either this stream sees the freed space, or that call sees this
            // stream waiting.
            fence(SeqCst);
        }
    }

    /// Whether the stream has nothing in flight and waits for the answers of others.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn sent(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.window.bytes.fetch_add(bytes, Relaxed);
        if bytes >= QUIET_BYTES {
            self.large_bytes += bytes;
            self.window.large_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Frees the space of an answered append. Returns whether other streams are waiting for it.
    pub(crate) fn answered(&mut self, bytes: usize) -> bool {
        self.free(bytes, if bytes >= QUIET_BYTES { bytes } else { 0 })
    }

    fn free(&mut self, bytes: usize, large_bytes: usize) -> bool {
        if large_bytes > 0 {
            self.large_bytes -= large_bytes;
            self.window.large_bytes.fetch_sub(large_bytes, Relaxed);
        }
        self.bytes -= bytes;
        self.window.bytes.fetch_sub(bytes, Relaxed);
        fence(SeqCst);
        // Every waiting stream holds a reference.
        let has_waiters = Arc::strong_count(&self.window.freed) > 1;
        if has_waiters {
            self.window.freed.notify_waiters();
        }
        has_waiters
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.free(self.bytes, self.large_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn a_thousand_lagging_groups_share_their_peers_window() {
        let (windows, wakes) = (Arc::default(), Arc::<Wakes>::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let fill = |stream: &mut InFlight| {
            while stream.may_send(&mut Context::from_waker(&waker), 16 << 20, || false) {
                stream.sent(1 << 20);
            }
            stream.bytes >> 20
        };
        let mut to_other_peer = InFlight::new(&windows, NodeId::new(2));
        let mut streams: Vec<_> = (0..1000).map(|_| InFlight::new(&windows, NodeId::new(1))).collect();
        let sent: Vec<_> = streams.iter_mut().map(fill).filter(|sent| *sent > 0).collect();
        assert_eq!(sent, [4, 1, 1, 1, 1], "one stream gets at most half");
        assert_eq!(fill(&mut to_other_peer), 4);
        streams.remove(0);
        assert_eq!(wakes.0.load(Relaxed), 995);
        assert_eq!(fill(&mut streams[500]), 1);
    }

    #[test]
    fn small_appends_pass_a_window_that_large_ones_fill_up_to_an_eighth_of_it() {
        let windows = Arc::default();
        let _keeps_the_window = InFlight::new(&windows, NodeId::new(1));
        let send = |bytes: usize| {
            let mut stream = InFlight::new(&windows, NodeId::new(1));
            let may_send = stream.may_send(&mut Context::from_waker(Waker::noop()), 8 << 20, || bytes < QUIET_BYTES);
            may_send.then(|| stream.sent(bytes)).map(|()| stream)
        };
        for _ in 0..2 {
            let large = [send(8 << 20), send(8 << 20)];
            assert_eq!(large.each_ref().map(Option::is_some), [true, false]);
            let small: Vec<_> = (0..100).filter_map(|_| send(32 << 10)).collect();
            assert_eq!(small.len(), 32);
        }
    }
}
