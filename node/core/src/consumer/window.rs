//! The delivered and not yet settled messages of one consumer.

mod ring;

use std::collections::VecDeque;
use std::sync::Arc;

use self::ring::Ring;
use super::config::ConsumerConfig;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// A message that was delivered and is neither settled nor exhausted.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Pending {
    /// The message.
    pub seq: StreamSeq,
    /// Consumer sequence of its first delivery.
    pub cseq: ConsumerSeq,
    /// When it was last delivered or reported as in progress.
    pub delivered_at: Timestamp,
    /// When it is to be delivered again.
    pub due: Timestamp,
    /// How often it was delivered, at least 1.
    pub deliveries: u32,
}

impl Pending {
    /// Counts the wait that `config` allows from the last delivery.
    pub(super) fn restart_wait(&mut self, config: &ConsumerConfig) {
        self.due = self.timeout(config);
    }

    /// Whether a nak has set the due time.
    pub(super) fn is_naked(&self, config: &ConsumerConfig) -> bool {
        self.due != self.timeout(config)
    }

    fn timeout(&self, config: &ConsumerConfig) -> Timestamp {
        self.delivered_at.plus_ns(config.wait_after_ns(self.deliveries))
    }
}

/// Entries at which a ring is full.
const RING_LEN: usize = 512;

/// The entries in sequence order, in rings of bounded size. Clones share each ring until one changes it.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    /// Each with the highest sequence that it may hold. None is empty.
    older: VecDeque<(StreamSeq, Arc<Ring>)>,
    newest: Arc<Ring>,
    len: usize,
    redelivered: usize,
}

impl Eq for Window {}

/// How the entries are divided into rings does not matter.
impl PartialEq for Window {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Entries that were delivered more than once.
    pub(super) fn redelivered(&self) -> usize {
        self.redelivered
    }

    pub(super) fn first(&self) -> Option<&Pending> {
        self.ring(0).first()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Pending> {
        self.iter_from(StreamSeq::ZERO)
    }

    /// The entries at or after `seq`.
    pub(super) fn iter_from(&self, seq: StreamSeq) -> impl Iterator<Item = &Pending> {
        (self.ring_of(seq)..self.older.len() + 1).flat_map(move |at| self.ring(at).iter_from(seq))
    }

    pub(super) fn get(&self, seq: StreamSeq) -> Option<&Pending> {
        self.ring(self.ring_of(seq)).get(seq)
    }

    /// The first entry at or after `seq`.
    pub(super) fn next_from(&self, seq: StreamSeq) -> Option<&Pending> {
        self.iter_from(seq).next()
    }

    /// Adds an entry; one for the same message is replaced.
    pub(super) fn insert(&mut self, entry: Pending) {
        if let Some(last) = self.newest.last().map(|last| last.seq).filter(|_| self.newest.len() >= RING_LEN) {
            self.older.push_back((last, std::mem::replace(&mut self.newest, Arc::new(Ring::with_capacity(RING_LEN)))));
        }
        self.change_rings(entry.seq, entry.seq, |ring| ring.insert(entry));
    }

    /// Changes the entries from `first` through `last`. `change` must leave `seq` and `cseq` alone.
    pub(super) fn update_range(&mut self, first: StreamSeq, last: StreamSeq, mut change: impl FnMut(&mut Pending)) {
        self.change_rings(first, last, |ring| ring.update_range(first, last, &mut change));
    }

    /// Removes the entries from `first` through `last`, and calls `removed` with each.
    pub(super) fn remove_range(&mut self, first: StreamSeq, last: StreamSeq, mut removed: impl FnMut(&Pending)) {
        self.change_rings(first, last, |ring| ring.remove_range(first, last, &mut removed));
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn ring_of(&self, seq: StreamSeq) -> usize {
        if self.older.back().is_none_or(|(last, _)| *last < seq) {
            return self.older.len();
        }
        self.older.partition_point(|(last, _)| *last < seq)
    }

    fn ring(&self, at: usize) -> &Ring {
        self.older.get(at).map_or(&self.newest, |(_, ring)| ring)
    }

    fn change_rings(&mut self, first: StreamSeq, last: StreamSeq, mut change: impl FnMut(&mut Ring)) {
        let mut at = self.ring_of(first);
        let mut counted = |ring: &mut Ring| {
            (self.len, self.redelivered) = (self.len - ring.len(), self.redelivered - ring.redelivered());
            change(ring);
            (self.len, self.redelivered) = (self.len + ring.len(), self.redelivered + ring.redelivered());
        };
        while let Some((end, ring)) = self.older.get_mut(at) {
            let (end, ring) = (*end, Arc::make_mut(ring));
            counted(ring);
            if ring.len() == 0 {
                self.older.remove(at);
            } else {
                at += 1;
            }
            if last <= end {
                return;
            }
        }
        counted(Arc::make_mut(&mut self.newest));
    }
}
