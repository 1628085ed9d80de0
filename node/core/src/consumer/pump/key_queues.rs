//! The leader's record of which keys have a message outstanding, and which messages wait for them.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::ids::StreamSeq;
use crate::memory::trim;

/// The hash of a key's tokens. Keys that collide share one order, which costs only parallelism.
pub(super) type Key = u64;

#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    /// Messages that are assigned and not released.
    outstanding: HashMap<StreamSeq, Key>,
    /// How many of those each key has. More than one only if they were delivered before the order was turned on.
    busy: HashMap<Key, u32>,
    waiting: BTreeMap<StreamSeq, Key>,
    /// The same messages by key.
    queues: BTreeSet<(Key, StreamSeq)>,
    /// The first waiting message of each key that is not busy.
    ready: BTreeSet<StreamSeq>,
}

impl KeyQueues {
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_waiting(&self, seq: StreamSeq) -> bool {
        self.waiting.contains_key(&seq)
    }

    pub(super) fn first_waiting(&self) -> Option<StreamSeq> {
        self.waiting.keys().next().copied()
    }

    /// The oldest waiting message that may be delivered.
    pub(super) fn first_ready(&self) -> Option<(StreamSeq, Key)> {
        self.ready.first().map(|seq| (*seq, self.waiting[seq]))
    }

    /// Whether a further message of this key must wait. There must be no [ready](Self::first_ready) message.
    pub(super) fn is_busy(&self, key: Key) -> bool {
        self.busy.contains_key(&key)
    }

    /// Queues a message of a busy key.
    pub(super) fn wait(&mut self, seq: StreamSeq, key: Key) {
        debug_assert!(self.is_busy(key), "a message waits only for an outstanding one");
        self.waiting.insert(seq, key);
        self.queues.insert((key, seq));
    }

    /// Makes a message outstanding.
    pub(super) fn start(&mut self, seq: StreamSeq, key: Key) {
        if self.outstanding.insert(seq, key).is_none() {
            *self.busy.entry(key).or_default() += 1;
        }
        self.stop_waiting(seq);
    }

    /// Forgets a message that was settled or removed.
    pub(super) fn release(&mut self, seq: StreamSeq) {
        let Some(key) = self.outstanding.remove(&seq) else { return self.stop_waiting(seq) };
        if let Entry::Occupied(mut count) = self.busy.entry(key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.advance(key);
    }

    /// Forgets the messages in `first..=last` that `is_gone` selects.
    pub(super) fn release_within(&mut self, first: StreamSeq, last: StreamSeq, is_gone: impl Fn(StreamSeq) -> bool) {
        let mut seqs: Vec<StreamSeq> = self.waiting.range(first..=last).map(|(seq, _)| *seq).collect();
        if last.get() - first.get() < self.outstanding.len() as u64 {
            seqs.extend((first.get()..=last.get()).map(StreamSeq::new));
        } else {
            seqs.extend(self.outstanding.keys().filter(|seq| (first..=last).contains(seq)));
        }
        seqs.into_iter().filter(|seq| is_gone(*seq)).for_each(|seq| self.release(seq));
    }

    pub(super) fn trim(&mut self) {
        trim!(self.outstanding, self.busy);
    }

    fn stop_waiting(&mut self, seq: StreamSeq) {
        if let Some(key) = self.waiting.remove(&seq) {
            self.queues.remove(&(key, seq));
            self.ready.remove(&seq);
            self.advance(key);
        }
    }

    /// Makes a key's first waiting message ready, unless the key is busy.
    fn advance(&mut self, key: Key) {
        if !self.is_busy(key)
            && let Some((_, seq)) = self.queues.range((key, StreamSeq::ZERO)..).next().filter(|(of, _)| *of == key)
        {
            self.ready.insert(*seq);
        }
    }
}
