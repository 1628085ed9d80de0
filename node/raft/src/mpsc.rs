//! The bounded channel that openraft uses.
//!
//! Each group has several channels, which seldom hold more than one message. tokio's channel allocates blocks of 32
//! slots and cycles through them, so with many groups every message misses the CPU's cache. This channel returns to its
//! first slot whenever it is empty.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use openraft::rt::OptionalSend;
use openraft::rt::mpsc::{self, SendError, TryRecvError};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop::{cooperative, poll_proceed};

use crate::registration::{Registration, WakeCount};

/// An empty channel with more slots than this frees them.
const KEPT_SLOTS_MAX: usize = 32;

pub struct Mpsc;

struct State<T> {
    queue: VecDeque<T>,
    limit: usize,
    senders: usize,
    has_receiver: bool,
    receiving: Option<Waker>,
    /// Senders that found the channel full. They resume in no particular order.
    sending: Vec<Waker>,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    /// Counts how often `receiving` was woken.
    wakes: WakeCount,
}

pub struct Sender<T>(Arc<Shared<T>>);

pub struct WeakSender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    registered: Option<Registration>,
}

impl mpsc::Mpsc for Mpsc {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(limit: usize) -> (Sender<T>, Receiver<T>) {
        let state =
            State { queue: VecDeque::new(), limit, senders: 1, has_receiver: true, receiving: None, sending: vec![] };
        let shared = Arc::new(Shared { state: Mutex::new(state), wakes: WakeCount::default() });
        (Sender(Arc::clone(&shared)), Receiver { shared, registered: None })
    }
}

impl<T> Shared<T> {
    fn wake_receiver(&self, mut state: MutexGuard<'_, State<T>>) {
        if let Some(waker) = state.receiving.take() {
            self.wakes.increment();
            drop(state);
            waker.wake();
        }
    }

    fn push(&self, mut state: MutexGuard<'_, State<T>>, message: T) -> Result<(), SendError<T>> {
        if !state.has_receiver {
            return Err(SendError(message));
        }
        state.queue.push_back(message);
        self.wake_receiver(state);
        Ok(())
    }
}

fn wake_senders<T>(mut state: MutexGuard<'_, State<T>>) {
    let sending = std::mem::take(&mut state.sending);
    drop(state);
    sending.into_iter().for_each(Waker::wake);
}

impl<T> Sender<T> {
    pub(super) fn has_capacity(&self) -> bool {
        let state = self.0.state.lock();
        state.has_receiver && state.queue.len() < state.limit
    }

    /// Sends without regard to the limit.
    pub(super) fn push(&self, message: T) -> Result<(), SendError<T>> {
        self.0.push(self.0.state.lock(), message)
    }
}

impl<T: OptionalSend> mpsc::MpscSender<Mpsc, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + OptionalSend {
        let mut message = Some(message);
        cooperative(poll_fn(move |cx| {
            let mut state = self.0.state.lock();
            if state.has_receiver && state.queue.len() >= state.limit {
                if !state.sending.iter().any(|waker| waker.will_wake(cx.waker())) {
                    state.sending.push(cx.waker().clone());
                }
                return Poll::Pending;
            }
            Poll::Ready(self.0.push(state, message.take().expect("it is not polled after it is ready")))
        }))
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T: OptionalSend> mpsc::MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.state.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(Arc::clone(&self.0))
        })
    }
}

impl<T> Receiver<T> {
    /// Takes the oldest message. If there is none, the next message wakes `waker`.
    fn take(&mut self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.shared.state.lock();
        let Some(message) = state.queue.pop_front() else {
            if state.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            if let Some(waker) = waker {
                state.receiving = Some(waker.clone());
                self.registered = Some(self.shared.wakes.registration(waker));
            }
            return Err(TryRecvError::Empty);
        };
        if state.queue.is_empty() {
            if state.queue.capacity() > KEPT_SLOTS_MAX {
                state.queue = VecDeque::new();
            } else {
                // Moves its head to the first slot.
                state.queue.clear();
            }
        }
        wake_senders(state);
        Ok(message)
    }
}

impl<T: OptionalSend> mpsc::MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        poll_fn(|cx| {
            // The waker is still registered, so nothing has been sent since the last poll. This needs no lock.
            if self.registered == Some(self.shared.wakes.registration(cx.waker())) {
                return Poll::Pending;
            }
            let budget = ready!(poll_proceed(cx));
            match self.take(Some(cx.waker())) {
                Err(TryRecvError::Empty) => Poll::Pending,
                taken => {
                    budget.made_progress();
                    Poll::Ready(taken.ok())
                }
            }
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.take(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            self.0.wake_receiver(state);
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.has_receiver = false;
        // Dropped after the lock is released, because a message may hold a sender.
        let _unread = (std::mem::take(&mut state.queue), state.receiving.take());
        wake_senders(state);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use openraft::rt::mpsc::{Mpsc as _, MpscReceiver as _, MpscSender as _};
    use tokio::task::{spawn, yield_now};
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn senders_of_a_full_channel_all_get_through_in_their_own_order() {
        let (sender, mut receiver) = Mpsc::channel(2);
        for task in 0..3 {
            let sender = sender.clone();
            spawn(async move {
                for n in 0..500 {
                    assert!(sender.send((task, n)).await.is_ok());
                }
            });
        }
        drop(sender);
        let mut next = [0; 3];
        while let Some((task, n)) = timeout(TIMEOUT, receiver.recv()).await.unwrap() {
            assert_eq!(n, next[task]);
            next[task] += 1;
        }
        assert_eq!(next, [500; 3]);
    }

    #[tokio::test]
    async fn dropping_the_receiver_drops_its_messages_and_fails_a_waiting_sender() {
        struct Message(#[expect(dead_code, reason = "only dropped")] Sender<Message>);
        let (sender, receiver) = Mpsc::channel(1);
        let state = Arc::downgrade(&sender.0);
        assert!(sender.send(Message(sender.clone())).await.is_ok());
        let waiting = spawn(async move { sender.send(Message(sender.clone())).await.is_err() });
        yield_now().await;
        drop(receiver);
        assert!(timeout(TIMEOUT, waiting).await.unwrap().unwrap());
        assert!(state.upgrade().is_none());
    }

    #[tokio::test]
    async fn a_busy_channel_lets_other_tasks_run_and_frees_its_slots_afterwards() {
        let (sender, mut receiver) = Mpsc::channel(10_000);
        let other = spawn(async {});
        for n in 0..10_000 {
            sender.send(n).await.unwrap();
        }
        assert!(other.now_or_never().is_some());
        let other = spawn(async {});
        for n in 0..10_000 {
            assert_eq!(receiver.recv().await, Some(n));
        }
        assert!(other.now_or_never().is_some());
        assert_eq!(receiver.shared.state.lock().queue.capacity(), 0);
    }
}
