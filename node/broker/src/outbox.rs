//! Bytes on their way to one client.
//!
//! With TLS or compression they pass another thread. Such an outbox is *held up* unless its socket is full: what waits
//! in it then waits for the node, so publishers are slowed and the client is not to blame.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use headwater_core::message_size::LARGE_BYTES;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::memory::{AccountOutput, Held, Memory, Use};
use crate::payloads::Payload;
use crate::reply_cache::ReplyCache;

/// A buffer stops doubling at this size, so a long queue is never copied and is freed as it is written.
const CHUNK_BYTES: usize = 256 << 10;
/// Enough for a short control line, or for the framing of a message.
pub(super) const LINE_BYTES: usize = 64;
/// An idle connection keeps a buffer up to this size, which is not charged.
const KEPT_BYTES: usize = 1 << 10;
/// A client with less than this waiting does not count as lagging when the node is short of memory.
pub(super) const LAGGING_BYTES_MIN: usize = 32 << 10;
/// A large message counts for at most this fraction of a connection's limit. With its framing, or in base64, it can
/// exceed the whole limit, and a client that reads at once is no slow consumer.
const LARGE_DIVISOR: usize = 4;
/// Held-up output counts in whole steps, so that few messages change the node's total, and small replies never wait.
const HELD_UP_STEP_BYTES: usize = 1 << 10;

/// The part of a pending large message that does not count against the connection's limit.
#[derive(Debug)]
struct Exempt {
    bytes: usize,
    /// The pending bytes up to the end of the message.
    until_end: usize,
}

/// Bytes that are written together.
#[derive(Debug)]
pub(crate) enum Chunk {
    Own(Vec<u8>),
    Shared(Arc<Payload>),
}

impl Default for Chunk {
    fn default() -> Self {
        Self::Own(Vec::new())
    }
}

impl std::ops::Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(payload) => payload.bytes(),
        }
    }
}

/// What an outbox holds, as [`Outbox::inspect`] finds it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Holding {
    /// Its buffers, and its part of each shared payload.
    pub(super) bytes: usize,
    /// What of that is the node's largest payload, which does not count against the share.
    pub(super) exempt_bytes: usize,
    /// For how long inspections have found that nothing is written.
    pub(super) stalled_for: Duration,
    /// For how long they have found it far beyond what a sender that waits would queue.
    pub(super) hoarding_for: Duration,
}

/// Output of one connection. `S` is a handle to a subscription, which its [`ReplyCache`] holds.
#[derive(Debug)]
pub(super) struct Outbox<S> {
    state: Mutex<OutState<S>>,
    memory: Arc<Memory>,
    pending_bytes_max: usize,
    /// Changes under the lock.
    is_held_up: AtomicBool,
    wake: Notify,
    drained: Notify,
}

/// What the lock of an [`Outbox`] guards.
#[derive(Debug)]
pub(super) struct OutState<S> {
    /// Written before `tail`.
    full: VecDeque<Chunk>,
    tail: Vec<u8>,
    /// The writer's batch, if that is shared.
    writing: Weak<Payload>,
    /// The value of `written` at an inspection that found bytes pending, and its time.
    stalled: Option<(u64, Instant)>,
    hoarding_since: Option<Instant>,
    /// Bytes that the kernel has not taken yet, including the writer's batch.
    pending: usize,
    /// Bytes that it has taken.
    written: u64,
    /// This outbox's part of the node's held-up output.
    held_up: usize,
    exempt: Vec<Exempt>,
    /// The capacity of `full`, `tail` and the writer's batch.
    allocated: usize,
    held: Held,
    /// No further bytes are accepted. Pending ones are still written.
    finished: bool,
    pub(super) messages: u64,
    pub(super) message_bytes: u64,
    pub(super) replies: ReplyCache<S>,
    /// The reply subjects of publishes that streams have yet to answer. Kept only in lame duck mode.
    pub(super) unanswered: BTreeSet<Box<[u8]>>,
    /// The connection ends once those are answered.
    pub(super) is_dismissed: bool,
    /// Although it is dismissed, its publishes are still taken while it is watched for a gap between them.
    pub(super) awaits_gap: bool,
    /// A request has come too late to be served on this connection.
    pub(super) has_late_request: bool,
}

impl<S> OutState<S> {
    pub(super) fn is_finished(&self) -> bool {
        self.finished
    }

    fn set_allocated(&mut self, bytes: usize) {
        self.allocated = bytes;
        self.held.set(bytes.saturating_sub(KEPT_BYTES));
    }

    fn free(&mut self, buffer: Vec<u8>) {
        self.set_allocated(self.allocated.saturating_sub(buffer.capacity()));
    }

    fn discard(&mut self) {
        (self.full, self.tail, self.pending, self.finished) = (VecDeque::new(), Vec::new(), 0, true);
        self.exempt.clear();
        self.writing = Weak::new();
        self.set_allocated(0);
    }

    /// The pending bytes that count against the connection's limit.
    fn counted(&self) -> usize {
        self.pending.saturating_sub(self.exempt.iter().map(|exempt| exempt.bytes.min(exempt.until_end)).sum())
    }

    #[cold]
    fn grow(&mut self, size: usize) {
        if !self.tail.is_empty() && self.tail.len() + size > CHUNK_BYTES {
            self.full.push_back(Chunk::Own(std::mem::take(&mut self.tail)));
        }
        let before = self.tail.capacity();
        // A multiple of the size, so that equal large messages leave no gap.
        let chunk = CHUNK_BYTES / size * size;
        let wanted =
            if matches!(self.full.back(), Some(Chunk::Own(_))) { chunk } else { (2 * before).min(CHUNK_BYTES) };
        self.tail.reserve_exact(size.max(wanted.saturating_sub(self.tail.len())));
        self.set_allocated(self.allocated + self.tail.capacity() - before);
    }
}

/// How a write to an outbox went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pushed {
    /// Bytes now waiting for this connection.
    Waiting(usize),
    /// As `Waiting`, and the output of all connections now exceeds its share.
    NodeFull(usize),
    /// The connection is closing.
    Closed,
    /// The pending output exceeds the connection's limit, so it must be closed.
    Overflow,
}

/// The result of [`Outbox::take`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    Bytes,
    Nothing,
    /// Nothing to write, and there is a spare buffer to free if the connection stays idle.
    Spare,
    End,
}

impl<S> Outbox<S> {
    pub(super) fn new(pending_bytes_max: usize, memory: &Arc<Memory>) -> Self {
        let state = Mutex::new(OutState {
            full: VecDeque::new(),
            tail: Vec::new(),
            writing: Weak::new(),
            stalled: None,
            hoarding_since: None,
            pending: 0,
            written: 0,
            held_up: 0,
            exempt: Vec::new(),
            allocated: 0,
            held: memory.hold(Use::Output, 0),
            finished: false,
            messages: 0,
            message_bytes: 0,
            replies: ReplyCache::new(),
            unanswered: BTreeSet::new(),
            is_dismissed: false,
            awaits_gap: false,
            has_late_request: false,
        });
        let (memory, is_held_up) = (Arc::clone(memory), AtomicBool::new(false));
        Outbox { state, memory, pending_bytes_max, is_held_up, wake: Notify::new(), drained: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, OutState<S>> {
        self.state.lock()
    }

    /// Appends about `size` bytes with `write` while the lock is held.
    pub(super) fn push_locked(&self, state: &mut OutState<S>, size: usize, write: impl FnOnce(&mut Vec<u8>)) -> Pushed {
        if state.finished {
            return Pushed::Closed;
        }
        let allocated = state.allocated;
        if state.tail.capacity() - state.tail.len() < size {
            state.grow(size);
        }
        let (len, capacity) = (state.tail.len(), state.tail.capacity());
        write(&mut state.tail);
        if state.tail.capacity() != capacity {
            state.set_allocated(state.allocated + state.tail.capacity() - capacity);
        }
        self.after_push(state, state.tail.len() - len, state.allocated > allocated)
    }

    /// Appends what `write_head` writes, then `payload` by reference, and then the end of the line.
    #[cold]
    pub(super) fn push_shared(
        &self,
        state: &mut OutState<S>,
        write_head: impl FnOnce(&mut Vec<u8>),
        payload: Arc<Payload>,
    ) -> Pushed {
        if state.finished {
            return Pushed::Closed;
        }
        let mut head = std::mem::replace(&mut state.tail, b"\r\n".to_vec());
        let (len, capacity) = (head.len(), head.capacity());
        write_head(&mut head);
        head.shrink_to_fit();
        let added = head.len() - len + payload.bytes().len() + state.tail.len();
        state.set_allocated(state.allocated + head.capacity() + state.tail.capacity() - capacity);
        state.full.extend([Chunk::Own(head), Chunk::Shared(payload)]);
        self.after_push(state, added, true)
    }

    #[inline(always)]
    fn after_push(&self, state: &mut OutState<S>, added: usize, has_grown: bool) -> Pushed {
        let pending = state.pending;
        state.pending += added;
        if added > LARGE_BYTES.max(self.pending_bytes_max / LARGE_DIVISOR) {
            let bytes = added - self.pending_bytes_max / LARGE_DIVISOR;
            state.exempt.push(Exempt { bytes, until_end: state.pending });
        }
        self.count_held_up(state);
        let exceeds = |shares| has_grown && self.memory.output_bytes() / shares > self.memory.share(Use::Output);
        // At twice the share there is no time left to search for the slowest client.
        if state.counted() > self.pending_bytes_max || (pending > LAGGING_BYTES_MIN && exceeds(2)) {
            state.discard();
            self.count_held_up(state);
            return Pushed::Overflow;
        }
        // A busy writer checks again by itself.
        if pending == 0 {
            self.wake.notify_one();
        }
        if exceeds(1) { Pushed::NodeFull(state.pending) } else { Pushed::Waiting(state.pending) }
    }

    /// Appends a control line, such as PONG or `-ERR`.
    pub(super) fn push_control(&self, write: impl FnOnce(&mut Vec<u8>)) -> Pushed {
        self.push_locked(&mut self.state.lock(), LINE_BYTES, write)
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.state.lock().pending
    }

    /// Whether so much output is pending that publishers should pause briefly.
    pub(super) fn is_crowded(&self, waiting: usize) -> bool {
        waiting > self.pending_bytes_max / 2 || (waiting > LAGGING_BYTES_MIN && self.memory.is_tight())
    }

    /// Returns once the outbox is no longer crowded.
    pub(super) async fn until_drained(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.is_crowded(self.pending_bytes()) || self.state.lock().finished {
                return;
            }
            drained.await;
        }
    }

    pub(super) fn is_held_up(&self) -> bool {
        self.is_held_up.load(Relaxed)
    }

    pub(super) fn set_held_up(&self, is_held_up: bool) {
        let state = &mut *self.state.lock();
        self.is_held_up.store(is_held_up, Relaxed);
        self.count_held_up(state);
        self.drained.notify_waiters();
    }

    fn count_held_up(&self, state: &mut OutState<S>) {
        let bytes = if self.is_held_up() { state.pending / HELD_UP_STEP_BYTES * HELD_UP_STEP_BYTES } else { 0 };
        if bytes != state.held_up {
            self.memory.held_up_changed(std::mem::replace(&mut state.held_up, bytes), bytes);
        }
    }

    pub(super) fn count_for(&self, account: &Arc<AccountOutput>) {
        self.state.lock().held.count_for(account);
    }

    pub(super) fn pending_bytes_max(&self) -> usize {
        self.pending_bytes_max
    }

    /// Measures the outbox and its progress since earlier calls. `None` if nothing is pending.
    pub(super) fn inspect(&self, now: Instant, hoard_bytes: usize) -> Option<Holding> {
        let state = &mut *self.state.lock();
        if state.pending == 0 {
            (state.stalled, state.hoarding_since) = (None, None);
            return None;
        }
        let shared = state.full.iter().filter_map(|chunk| match chunk {
            Chunk::Own(_) => None,
            Chunk::Shared(payload) => Some(Arc::clone(payload)),
        });
        let (mut bytes, mut exempt_bytes) = (state.held.bytes(), 0);
        for payload in shared.chain(state.writing.upgrade()) {
            // The reference that is held here does not count.
            let part = payload.bytes().len() / (Arc::strong_count(&payload) - 1).max(1);
            bytes += part;
            if payload.bytes().len() == self.memory.largest_bytes() {
                exempt_bytes = part;
            }
        }
        let unchanged = state.stalled.filter(|(written, _)| *written == state.written && !self.is_held_up());
        let (_, stalled_since) = *state.stalled.insert(unchanged.unwrap_or((state.written, now)));
        let hoards = bytes - exempt_bytes > hoard_bytes && !self.is_held_up();
        state.hoarding_since = hoards.then(|| state.hoarding_since.unwrap_or(now));
        let hoarding_for = now - state.hoarding_since.unwrap_or(now);
        Some(Holding { bytes, exempt_bytes, stalled_for: now - stalled_since, hoarding_for })
    }

    /// Whether publishers should wait for the node to catch up with this outbox.
    pub(super) fn is_behind(&self, waiting: usize) -> bool {
        self.is_held_up()
            && waiting >= HELD_UP_STEP_BYTES
            && (waiting > self.pending_bytes_max / 4 || self.memory.is_behind())
    }

    /// Whether output has outrun the node although publishers wait.
    pub(super) fn is_overrun(&self) -> bool {
        self.state.lock().counted() > self.pending_bytes_max / 2 || self.memory.is_overrun()
    }

    /// Returns once the outbox is no longer behind, or has written what it holds now, which others cannot delay.
    pub(super) async fn until_caught_up(&self) {
        let end = {
            let state = self.state.lock();
            state.written + state.pending as u64
        };
        self.until(|state| state.written >= end || !self.is_behind(state.pending)).await;
    }

    /// Makes [`until`](Self::until) check its condition now.
    pub(super) fn recheck(&self) {
        self.drained.notify_waiters();
    }

    /// Returns once `holds`, which is checked after each write.
    pub(super) async fn until(&self, holds: impl Fn(&OutState<S>) -> bool) {
        loop {
            let drained = self.drained.notified();
            let is_done = holds(&self.state.lock());
            if is_done {
                return;
            }
            drained.await;
        }
    }

    /// Accepts no more bytes. The writer ends after the pending ones.
    pub(super) fn finish(&self) {
        self.state.lock().finished = true;
        self.wake.notify_one();
        self.drained.notify_waiters();
    }

    /// Drops all output and accepts no more.
    pub(super) fn discard(&self) {
        let mut state = self.state.lock();
        state.discard();
        self.count_held_up(&mut state);
        drop(state);
        self.finish();
    }

    /// Frees the spare buffer, if there is one.
    pub(super) fn trim(&self) {
        let mut state = self.state.lock();
        if state.tail.is_empty() {
            let spare = std::mem::take(&mut state.tail);
            state.free(spare);
            state.full.shrink_to_fit();
        }
    }

    /// Takes back `batch`, which has been written, and replaces it with the next bytes to write.
    pub(super) fn take(&self, batch: &mut Chunk) -> Taken {
        let state = &mut *self.state.lock();
        let next = match state.full.pop_front() {
            Some(chunk) => chunk,
            None if state.tail.is_empty() => Chunk::default(),
            None => Chunk::Own(std::mem::take(&mut state.tail)),
        };
        if let Chunk::Shared(payload) = &next {
            state.writing = Arc::downgrade(payload);
        }
        match std::mem::replace(batch, next) {
            Chunk::Own(mut spare) => {
                let is_kept =
                    spare.capacity() <= KEPT_BYTES || (spare.capacity() <= LARGE_BYTES && !self.memory.is_busy());
                if state.tail.capacity() == 0 && is_kept {
                    spare.clear();
                    state.tail = spare;
                } else {
                    state.free(spare);
                }
            }
            Chunk::Shared(_) => state.writing = Weak::new(),
        }
        if !batch.is_empty() {
            Taken::Bytes
        } else if state.finished {
            Taken::End
        } else if state.allocated > KEPT_BYTES {
            Taken::Spare
        } else {
            Taken::Nothing
        }
    }

    /// Records that `bytes` of the writer's batch have left, and returns the number of messages ever queued.
    pub(super) fn written(&self, bytes: usize) -> u64 {
        let mut state = self.state.lock();
        state.pending = state.pending.saturating_sub(bytes);
        state.written += bytes as u64;
        if state.pending == 0 {
            state.hoarding_since = None;
        }
        self.count_held_up(&mut state);
        state.exempt.retain_mut(|exempt| {
            exempt.until_end = exempt.until_end.saturating_sub(bytes);
            exempt.until_end > 0
        });
        self.drained.notify_waiters();
        state.messages
    }

    /// Returns when there may be something to write, or the end was reached.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl<S> Drop for Outbox<S> {
    fn drop(&mut self) {
        self.memory.held_up_changed(self.state.get_mut().held_up, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_gather_and_overflow_ends_the_outbox() {
        let out = Outbox::<()>::new(100, &Memory::new(headwater_core::memory::MemoryBudget::unlimited()));
        let mut batch = Chunk::default();
        assert_eq!(out.take(&mut batch), Taken::Nothing);
        assert_eq!(out.push_control(|to| to.extend([1; 40])), Pushed::Waiting(40));
        assert_eq!(out.take(&mut batch), Taken::Bytes);
        // What the writer holds still counts.
        assert_eq!(out.push_control(|to| to.extend([2; 40])), Pushed::Waiting(80));
        assert!(out.is_crowded(80));
        out.written(40);
        assert_eq!(out.pending_bytes(), 40);
        assert_eq!(out.push_control(|to| to.extend([3; 61])), Pushed::Overflow);
        assert_eq!(out.push_control(|to| to.extend([3; 1])), Pushed::Closed);
        assert_eq!(out.take(&mut batch), Taken::End);
    }

    #[test]
    fn a_message_beyond_the_limit_is_delivered_unless_four_large_ones_wait() {
        const LEN: usize = LARGE_BYTES + 1;
        let memory = Memory::new(headwater_core::memory::MemoryBudget::unlimited());
        let out = Outbox::<()>::new(1 << 20, &memory);
        let push = |len| out.push_locked(&mut out.lock(), len, |to| to.extend_from_slice(&vec![0; len]));
        assert_eq!([push(LEN), push(10)], [Pushed::Waiting(LEN), Pushed::Waiting(LEN + 10)]);
        let mut batch = Chunk::default();
        while out.take(&mut batch) == Taken::Bytes {
            out.written(batch.len());
        }
        assert!(memory.used(Use::Output) < LEN, "its buffer is not kept");
        for count in 1..=4 {
            assert_eq!(push(LEN), Pushed::Waiting(count * LEN));
        }
        assert_eq!(push(1), Pushed::Overflow);
    }

    #[test]
    fn finish_still_writes_what_is_there() {
        let out = Outbox::<()>::new(100, &Memory::new(headwater_core::memory::MemoryBudget::unlimited()));
        out.push_control(|to| to.extend(*b"bye"));
        out.finish();
        let mut batch = Chunk::default();
        assert_eq!(out.take(&mut batch), Taken::Bytes);
        assert_eq!(&*batch, b"bye");
        assert_eq!(out.take(&mut batch), Taken::End);
    }
}
