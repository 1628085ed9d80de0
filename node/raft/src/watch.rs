//! The watch channel that openraft uses.
//!
//! openraft sends on several such channels for each entry. tokio's channel spreads its waiters over eight lists and
//! locks each list on every send, which helps only with many threads. This channel has a single list, in which a
//! receiver stays while its task polls other things.

use std::future::poll_fn;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker, ready};

use openraft::rt::watch::{self, RecvError, SendError};
use openraft::rt::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use smallvec::SmallVec;
use tokio::task::coop;

use crate::registration::{Registration, WakeCount};

pub struct Watch;

struct Shared<T> {
    value: RwLock<T>,
    /// Changes only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    next_receiver: AtomicU64,
    /// The waker of each waiting receiver, by its id.
    waiting: Mutex<SmallVec<[(u64, Waker); 2]>>,
    wakes: WakeCount,
    /// Whether a new value counts as a change. Without it, all do.
    is_change: OnceLock<Mutex<Filter<T>>>,
    is_frozen: AtomicBool,
}

type Filter<T> = Box<dyn FnMut(&T) -> bool + Send>;

impl<T> Shared<T> {
    fn wake_all(&self) {
        let mut waiting = self.waiting.lock();
        if waiting.is_empty() {
            return;
        }
        self.wakes.increment();
        let woken = std::mem::take(&mut *waiting);
        drop(waiting);
        woken.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen: u64,
    registered: Option<Registration>,
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(init),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            next_receiver: AtomicU64::new(0),
            waiting: Mutex::default(),
            wakes: WakeCount::default(),
            is_change: OnceLock::new(),
            is_frozen: AtomicBool::new(false),
        });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        if self.0.is_frozen.load(SeqCst) {
            return false;
        }
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        if self.0.is_change.get().is_some_and(|is_change| !is_change.lock()(&value)) {
            return true;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> {
        poll_fn(|cx| {
            // The waker is still registered, so any change since the last poll has yet to wake it. This needs no lock.
            if self.registered == Some(self.shared.wakes.registration(cx.waker())) {
                return Poll::Pending;
            }
            let budget = ready!(coop::poll_proceed(cx));
            let mut waiting = self.shared.waiting.lock();
            // Read first, so that the last sender's last value is not missed.
            let is_closed = self.shared.senders.load(SeqCst) == 0;
            let version = self.shared.version.load(SeqCst);
            if std::mem::replace(&mut self.seen, version) != version {
                budget.made_progress();
                return Poll::Ready(Ok(()));
            }
            if is_closed {
                budget.made_progress();
                return Poll::Ready(Err(RecvError(())));
            }
            match waiting.iter_mut().find(|(id, _)| *id == self.id) {
                Some((_, waker)) => waker.clone_from(cx.waker()),
                None => waiting.push((self.id, cx.waker().clone())),
            }
            self.registered = Some(self.shared.wakes.registration(cx.waker()));
            Poll::Pending
        })
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.wake_all();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, SeqCst);
        Self { shared: Arc::clone(shared), id: shared.next_receiver.fetch_add(1, SeqCst), seen, registered: None }
    }

    /// Discards all further values, which saves computing them for a channel that nobody reads.
    pub(super) fn freeze(&self) {
        self.shared.is_frozen.store(true, SeqCst);
    }

    /// From now on, a new value wakes the channel's receivers only if its `key` differs. They always read the newest
    /// value. A channel keeps the first key that it is given.
    pub(super) fn wake_only_for<K: PartialEq + Send + 'static>(&self, key: impl Fn(&T) -> K + Send + 'static) {
        let value = self.shared.value.read();
        let mut last = key(&value);
        let is_change = move |value: &T| std::mem::replace(&mut last, key(value)) != last;
        self.shared.is_change.get_or_init(|| Mutex::new(Box::new(is_change)));
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, SeqCst);
        self.shared.waiting.lock().retain(|(id, _)| *id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::rt::watch::{Watch as _, WatchReceiver as _, WatchSender as _};

    use super::*;

    #[test]
    fn the_runtime_passes_the_test_suite_of_openraft() {
        openraft::rt::testing::Suite::<crate::runtime::Runtime>::test_all();
    }

    #[tokio::test]
    async fn the_channel_closes_with_its_last_sender_and_after_its_last_value() {
        let (first, mut receiver) = Watch::channel(0);
        let second = first.clone();
        drop(first);
        assert!(receiver.changed().now_or_never().is_none());
        second.send(1).unwrap();
        drop(second);
        assert!(receiver.changed().await.is_ok());
        assert!(receiver.changed().await.is_err());
        assert_eq!(*receiver.borrow_watched(), 1);
    }

    #[test]
    fn a_value_with_the_same_key_is_stored_and_wakes_nobody() {
        let (sender, mut receiver) = Watch::channel((0, 0));
        receiver.wake_only_for(|value| value.0);
        for (value, is_change) in [((0, 1), false), ((1, 1), true), ((1, 2), false), ((0, 2), true)] {
            sender.send(value).unwrap();
            assert_eq!(receiver.changed().now_or_never().is_some(), is_change, "{value:?}");
            assert_eq!(*receiver.borrow_watched(), value);
        }
    }

    #[test]
    fn a_frozen_channel_computes_no_values() {
        let (sender, receiver) = Watch::channel(0);
        receiver.freeze();
        assert!(!sender.send_if_modified(|_| unreachable!("nobody reads the value")));
    }

    #[test]
    fn abandoned_waits_do_not_pile_up() {
        let (sender, mut receiver) = Watch::channel(0);
        for _ in 0..10 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.waiting.lock().len(), 1);
    }

    #[tokio::test]
    async fn dropping_the_last_sender_wakes_a_waiting_receiver() {
        let (sender, mut receiver) = Watch::channel(0);
        let waiting = tokio::spawn(async move { receiver.changed().await });
        tokio::task::yield_now().await;
        drop(sender);
        let ended = tokio::time::timeout(std::time::Duration::from_secs(10), waiting).await;
        assert!(ended.unwrap().unwrap().is_err());
    }
}
