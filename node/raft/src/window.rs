//! Flow control for the appends of all groups to one peer.
//!
//! A *replication stream* carries one group's appends to one follower. All streams to a peer share one *window*, a
//! limit on their unanswered bytes. Without it, many lagging groups together would overflow the peer's send queue. The
//! limits are checked before an append's size is known, so the last append can exceed them. An append counts from
//! when its entries start to be read from disk.
//!
//! One append can have many megabytes, so waiting streams share the window by bytes (weighted fair queuing): one with
//! a tenth as much to send waits for a tenth of the others. A backlog counts as at most 1 MiB, so streams with more
//! take equal turns. Small appends have an eighth of the window's size in addition, and wait only when that is full. A
//! new stream counts as having the whole log to send.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize, fence};
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};

use headwater_core::ids::NodeId;
use parking_lot::Mutex;

/// Unanswered bytes of one replication stream.
const STREAM_BYTES_MAX: usize = 16 << 20;
/// Unanswered bytes to one peer: below the 64 MiB that its send queue holds.
const PEER_BYTES_MAX: usize = 48 << 20;
/// Less than this is small. Only streams with less in flight use the second half of a window.
const QUIET_BYTES: usize = 64 << 10;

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
    has_waiters: AtomicBool,
    queue: Mutex<Queue>,
}

/// The streams that wait for a window. Each answer wakes all of them in order, so that one which has nothing to send
/// after all holds up no other.
#[derive(Default)]
struct Queue {
    /// The bytes that a stream which had always waited would have sent by now.
    clock: u64,
    arrivals: u64,
    waiters: BTreeMap<Place, Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The queue's clock at which the stream has earned its `bytes`.
    due: u64,
    arrival: u64,
    bytes: usize,
}

/// One replication stream's part of its peer's window.
pub(crate) struct InFlight {
    windows: Arc<Windows>,
    window: Arc<Window>,
    bytes: usize,
    large_bytes: usize,
    waiting: Option<Place>,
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
    /// own if it has appends in flight, otherwise any from the same peer. `unsent` counts the bytes that it has to send.
    pub(crate) fn may_send(&mut self, cx: &mut Context<'_>, capacity: usize, unsent: impl Fn() -> usize) -> bool {
        let size = (capacity / self.windows.count.load(Relaxed)).clamp(QUIET_BYTES, PEER_BYTES_MAX);
        let limit = if self.bytes < QUIET_BYTES { size } else { size / 2 };
        let has_space = |this: &Self| {
            let bytes = this.window.bytes.load(Relaxed);
            (this.bytes < STREAM_BYTES_MAX && bytes < limit)
                || (this.bytes < QUIET_BYTES
                    && bytes.saturating_sub(this.window.large_bytes.load(Relaxed)) < size / 8
                    && this.waiting.is_none_or(|place| place.bytes < QUIET_BYTES)
                    && unsent() < QUIET_BYTES)
        };
        if !has_space(self) {
            if self.bytes > 0 {
                return false;
            }
            self.wait(cx.waker(), self.waiting.map_or_else(&unsent, |place| place.bytes));
            // Pairs with the fence in `free`: either this stream sees the freed space, or that call sees this
            // stream waiting.
            fence(SeqCst);
            if !has_space(self) {
                return false;
            }
        }
        self.stop_waiting();
        true
    }

    fn wait(&mut self, waker: &Waker, bytes: usize) {
        let mut queue = self.window.queue.lock();
        let place = *self.waiting.get_or_insert_with(|| {
            queue.arrivals += 1;
            Place { due: queue.clock + bytes as u64, arrival: queue.arrivals, bytes }
        });
        queue.waiters.entry(place).and_modify(|old| old.clone_from(waker)).or_insert_with(|| waker.clone());
        self.window.has_waiters.store(true, Relaxed);
    }

    fn stop_waiting(&mut self) {
        let Some(place) = self.waiting.take() else { return };
        let mut queue = self.window.queue.lock();
        queue.clock += place.bytes.div_ceil(queue.waiters.len()) as u64;
        queue.waiters.remove(&place);
        self.window.has_waiters.store(!queue.waiters.is_empty(), Relaxed);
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
        let has_waiters = self.window.has_waiters.load(Relaxed);
        if has_waiters {
            self.window.queue.lock().waiters.values().for_each(Waker::wake_by_ref);
        }
        has_waiters
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.stop_waiting();
        self.free(self.bytes, self.large_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Poll, Wake};
    use std::time::Duration;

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
            while stream.may_send(&mut Context::from_waker(&waker), 16 << 20, || 1 << 20) {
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
            let may_send = stream.may_send(&mut Context::from_waker(Waker::noop()), 8 << 20, || bytes);
            may_send.then(|| stream.sent(bytes)).map(|()| stream)
        };
        for _ in 0..2 {
            let large = [send(8 << 20), send(8 << 20)];
            assert_eq!(large.each_ref().map(Option::is_some), [true, false]);
            let small: Vec<_> = (0..100).filter_map(|_| send(32 << 10)).collect();
            assert_eq!(small.len(), 32);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_streams_share_the_window_by_bytes() {
        let (windows, order) = (Arc::default(), Arc::new(Mutex::new(Vec::new())));
        let sizes = [vec![1 << 20; 40], vec![128 << 10]].concat();
        for bytes in sizes {
            let (mut stream, order) = (InFlight::new(&windows, NodeId::new(1)), Arc::clone(&order));
            tokio::spawn(async move {
                loop {
                    let mut may_send = |cx: &mut Context<'_>| stream.may_send(cx, 128 << 10, || bytes);
                    std::future::poll_fn(|cx| if may_send(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
                    stream.sent(bytes);
                    order.lock().push(bytes);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    stream.answered(bytes);
                    tokio::task::yield_now().await;
                }
            });
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let order = order.lock();
        let gaps: Vec<_> = order.split(|bytes| *bytes == 128 << 10).map(<[_]>::len).collect();
        let later = &gaps[gaps.len() / 2..gaps.len() - 1];
        assert!(!later.is_empty() && later.iter().all(|gap| (3..=8).contains(gap)), "{gaps:?}");
    }
}
