//! A compact set of sequences.
//!
//! Most subjects hold one message (key-value), a contiguous run (a single-subject stream), or very many. Each case has
//! its own representation, and a set switches between them as it grows and shrinks.

mod queue;

use std::ops::{Range, RangeInclusive};

use roaring::RoaringTreemap;

use self::queue::Queue;
use crate::hash;
use crate::ids::StreamSeq;
use crate::stream::Live;

/// Up to this many sequences that are not contiguous stay in a queue, which is then smaller than a bitmap.
const FEW_MAX: usize = 64;
/// Sequences that are on average this far apart stay in a queue too. A bitmap would save at most two bytes for each,
/// and miss the cache several times for every change.
const SPARSE_GAP: u64 = 1 << 8;
/// The most sparse sequences in a queue, which bounds the cost of a removal from its middle.
const SPARSE_MAX: usize = 8192;

/// A set of sequences. Appending is the common case and costs a few nanoseconds.
#[derive(Clone, Debug, Default)]
pub enum SeqSet {
    /// No sequences.
    #[default]
    Empty,
    /// Every sequence from the first to the second, both included.
    Range(u64, u64),
    /// A few sequences, or sparse ones, in a sorted queue.
    Few(Box<Queue>),
    /// Many sequences, in a bitmap.
    Many(Box<RoaringTreemap>),
}

impl SeqSet {
    /// Appends a sequence. It is ignored unless it is higher than all others.
    pub fn push_back(&mut self, seq: StreamSeq) {
        let seq = seq.get();
        match self {
            Self::Empty => *self = Self::Range(seq, seq),
            Self::Range(first, last) => {
                if seq == *last + 1 {
                    *last = seq;
                } else if seq > *last {
                    let (first, last) = (*first, *last);
                    *self = Self::scattered(first, last);
                    self.push_back(StreamSeq::new(seq));
                }
            }
            Self::Few(few) => {
                if few.last().is_some_and(|last| seq <= last) {
                    return;
                }
                let is_sparse = || few.len() < SPARSE_MAX && few.span_to(seq) >= SPARSE_GAP * few.len() as u64;
                if !((few.len() < FEW_MAX || is_sparse()) && few.push_back(seq)) {
                    let mut many: RoaringTreemap = few.iter().collect();
                    many.insert(seq);
                    *self = Self::Many(Box::new(many));
                }
            }
            Self::Many(many) => {
                // Unlike `insert`, this does not search, which would miss the cache at every step.
                let _lower = many.try_push(seq);
            }
        }
    }

    /// Adds a sequence that is lower than all others.
    pub(crate) fn push_front(&mut self, seq: StreamSeq) {
        match self {
            Self::Many(many) => _ = many.insert(seq.get()),
            Self::Range(first, _) if seq.get() + 1 == *first => *first -= 1,
            Self::Range(first, last) => {
                *self = Self::scattered(*first, *last);
                self.push_front(seq);
            }
            Self::Empty | Self::Few(_) => *self = Self::of([seq].into_iter().chain(self.iter())),
        }
    }

    /// Removes the sequences below `kept`, which is in the set, and returns their number.
    pub(crate) fn remove_below(&mut self, kept: StreamSeq) -> u64 {
        let removed = self.count_in(0..kept.get());
        match self {
            Self::Range(first, _) => *first = kept.get(),
            Self::Many(many) if many.len() - removed > FEW_MAX as u64 => _ = many.remove_range(..kept.get()),
            Self::Few(few) => *self = Self::of(few.iter().skip(removed as usize).map(StreamSeq::new)),
            _ => *self = Self::of(std::iter::successors(Some(kept), |seq| self.next_after(*seq))),
        }
        removed
    }

    fn of(ascending: impl Iterator<Item = StreamSeq>) -> Self {
        let mut set = Self::Empty;
        ascending.for_each(|seq| set.push_back(seq));
        set
    }

    fn scattered(first: u64, last: u64) -> Self {
        if last - first < FEW_MAX as u64 {
            Self::Few(Box::new(Queue::of_run(first, last)))
        } else {
            let mut many = RoaringTreemap::new();
            many.insert_range(first..=last);
            Self::Many(Box::new(many))
        }
    }

    /// Removes a sequence, and returns whether it was in the set.
    pub fn remove(&mut self, seq: StreamSeq) -> bool {
        let seq = seq.get();
        match self {
            Self::Empty => false,
            Self::Range(first, last) => {
                if seq < *first || seq > *last {
                    return false;
                }
                if first == last {
                    *self = Self::Empty;
                } else if seq == *first {
                    *first += 1;
                } else if seq == *last {
                    *last -= 1;
                } else {
                    *self = Self::scattered(*first, *last);
                    return self.remove(StreamSeq::new(seq));
                }
                true
            }
            Self::Few(few) => {
                let was = few.remove(seq);
                if few.len() <= 1 {
                    *self = few.last().map_or(Self::Empty, |only| Self::Range(only, only));
                }
                was
            }
            Self::Many(many) => {
                let was = many.remove(seq);
                if was && many.is_empty() {
                    *self = Self::Empty;
                } else if was && hash::mix64(seq, 0).is_multiple_of(16) && many.len() <= FEW_MAX as u64 * 3 / 4 {
                    // Counting visits every container, so only a sample of the removals does it.
                    *self = Self::of(many.iter().map(StreamSeq::new));
                }
                was
            }
        }
    }

    /// The lowest sequence.
    pub fn first(&self) -> Option<StreamSeq> {
        match self {
            Self::Empty => None,
            Self::Range(first, _) => Some(*first),
            Self::Few(few) => few.get(0),
            Self::Many(many) => many.min(),
        }
        .map(StreamSeq::new)
    }

    /// The highest sequence.
    pub fn last(&self) -> Option<StreamSeq> {
        match self {
            Self::Empty => None,
            Self::Range(_, last) => Some(*last),
            Self::Few(few) => few.last(),
            Self::Many(many) => many.max(),
        }
        .map(StreamSeq::new)
    }

    /// The number of sequences.
    pub fn len(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Range(first, last) => last - first + 1,
            Self::Few(few) => few.len() as u64,
            Self::Many(many) => many.len(),
        }
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// Whether the set contains `seq`.
    pub fn contains(&self, seq: StreamSeq) -> bool {
        let seq = seq.get();
        match self {
            Self::Empty => false,
            Self::Range(first, last) => (*first..=*last).contains(&seq),
            Self::Few(few) => few.get(few.count_below(seq)) == Some(seq),
            Self::Many(many) => many.contains(seq),
        }
    }

    /// How many are at or below `seq`.
    pub fn rank(&self, seq: StreamSeq) -> u64 {
        let seq = seq.get();
        match self {
            Self::Empty => 0,
            Self::Range(first, last) => (seq.min(*last) + 1).saturating_sub(*first),
            Self::Few(few) => few.count_below(seq.saturating_add(1)) as u64,
            Self::Many(many) => many.rank(seq),
        }
    }

    /// How many are at or above `seq`.
    pub fn count_from(&self, seq: StreamSeq) -> u64 {
        match (self, seq.get().checked_sub(1)) {
            (_, None) => self.len(),
            (Self::Many(many), _) => many.range_cardinality(seq.get()..),
            (_, Some(below)) => self.len() - self.rank(StreamSeq::new(below)),
        }
    }

    /// How many are in `seqs`.
    pub(crate) fn count_in(&self, seqs: Range<u64>) -> u64 {
        match self {
            Self::Many(many) => many.range_cardinality(seqs),
            _ => self.count_from(StreamSeq::new(seqs.start)).saturating_sub(self.count_from(StreamSeq::new(seqs.end))),
        }
    }

    /// The lowest at or above `seq`.
    pub fn next_from(&self, seq: StreamSeq) -> Option<StreamSeq> {
        let seq = seq.get();
        match self {
            Self::Empty => None,
            Self::Range(first, last) => (seq <= *last).then_some(seq.max(*first)),
            Self::Few(few) => few.get(few.count_below(seq)),
            Self::Many(many) => {
                let mut rest = many.iter();
                rest.advance_to(seq);
                rest.next()
            }
        }
        .map(StreamSeq::new)
    }

    /// The lowest above `seq`.
    pub fn next_after(&self, seq: StreamSeq) -> Option<StreamSeq> {
        seq.get().checked_add(1).and_then(|from| self.next_from(StreamSeq::new(from)))
    }

    /// The highest at or below `seq`.
    pub fn last_up_to(&self, seq: StreamSeq) -> Option<StreamSeq> {
        match self {
            Self::Empty => None,
            Self::Range(first, last) => (seq.get() >= *first).then_some(seq.get().min(*last)),
            Self::Few(few) => few.count_below(seq.get().saturating_add(1)).checked_sub(1).and_then(|at| few.get(at)),
            Self::Many(many) => {
                let mut rest = many.iter();
                rest.advance_back_to(seq.get());
                rest.next_back()
            }
        }
        .map(StreamSeq::new)
    }

    /// The `n`-th lowest, counted from zero.
    pub fn nth(&self, n: u64) -> Option<StreamSeq> {
        match self {
            Self::Empty => None,
            Self::Range(first, last) => first.checked_add(n).filter(|seq| seq <= last),
            Self::Few(few) => usize::try_from(n).ok().and_then(|n| few.get(n)),
            Self::Many(many) => many.select(n),
        }
        .map(StreamSeq::new)
    }

    /// The sequences, ascending.
    pub fn iter(&self) -> Box<dyn Iterator<Item = StreamSeq> + '_> {
        match self {
            Self::Empty => Box::new(std::iter::empty()),
            Self::Range(first, last) => Box::new((*first..=*last).map(StreamSeq::new)),
            Self::Few(few) => Box::new(few.iter().map(StreamSeq::new)),
            Self::Many(many) => Box::new(many.iter().map(StreamSeq::new)),
        }
    }

    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Empty | Self::Range(..) => 0,
            Self::Few(few) => few.heap_bytes(),
            Self::Many(many) => many.bitmaps().map(|(_, part)| bitmap_bytes(part)).sum(),
        }
    }
}

/// An estimate of the memory of a bitmap, allowing for spare capacity and container headers.
#[cfg(test)]
pub(crate) fn bitmap_bytes(bitmap: &roaring::RoaringBitmap) -> usize {
    bitmap.serialized_size() * 3 / 2 + bitmap.statistics().n_containers as usize * 48
}

impl Live for SeqSet {
    fn live_count(&self, seqs: RangeInclusive<StreamSeq>) -> u64 {
        // A reversed range counts as empty.
        self.count_in(seqs.start().get()..seqs.end().next().get())
    }

    fn live_seqs(&self, seqs: RangeInclusive<StreamSeq>) -> SeqSet {
        let mut live = SeqSet::Empty;
        let from = std::iter::successors(self.next_from(*seqs.start()), |seq| self.next_after(*seq));
        from.take_while(|seq| seq <= seqs.end()).for_each(|seq| live.push_back(seq));
        live
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::SeqSet;
    use crate::ids::StreamSeq;

    fn check(set: &SeqSet, model: &BTreeSet<u64>, probe: u64) {
        let seq = StreamSeq::new(probe);
        let get = |s: Option<StreamSeq>| s.map(StreamSeq::get);
        assert_eq!(set.len(), model.len() as u64);
        assert_eq!(set.is_empty(), model.is_empty());
        assert_eq!(get(set.first()), model.first().copied());
        assert_eq!(get(set.last()), model.last().copied());
        assert_eq!(set.contains(seq), model.contains(&probe));
        assert_eq!(set.rank(seq), model.range(..=probe).count() as u64);
        assert_eq!(set.count_from(seq), model.range(probe..).count() as u64);
        assert_eq!(get(set.next_from(seq)), model.range(probe..).next().copied());
        assert_eq!(get(set.next_after(seq)), model.range(probe + 1..).next().copied());
        assert_eq!(get(set.last_up_to(seq)), model.range(..=probe).next_back().copied());
        assert_eq!(get(set.nth(probe)), model.iter().nth(probe as usize).copied());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn behaves_as_a_sorted_set(
            steps in proptest::collection::vec((0u64..4, any::<proptest::sample::Index>()), 1..400),
            probes in proptest::collection::vec(0u64..900, 4),
        ) {
            let (mut set, mut model, mut next) = (SeqSet::default(), BTreeSet::new(), 0u64);
            for (gap, pick) in steps {
                if gap == 3 && !model.is_empty() {
                    let removed = *model.iter().nth(pick.index(model.len())).unwrap();
                    assert!(set.remove(StreamSeq::new(removed)));
                    assert!(!set.remove(StreamSeq::new(removed)));
                    model.remove(&removed);
                } else {
                    next += 1 + gap / 2;
                    set.push_back(StreamSeq::new(next));
                    model.insert(next);
                }
                check(&set, &model, probes[0]);
            }
            for probe in probes {
                check(&set, &model, probe);
            }
            let all: Vec<u64> = set.iter().map(StreamSeq::get).collect();
            prop_assert_eq!(all, model.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_long_run_costs_two_numbers_until_it_breaks() {
        let mut set = SeqSet::default();
        for seq in 1..=1_000 {
            set.push_back(StreamSeq::new(seq));
        }
        assert!(matches!(set, SeqSet::Range(1, 1_000)));
        assert!(set.remove(StreamSeq::new(500)));
        assert!(matches!(set, SeqSet::Many(_)));
        assert_eq!(set.len(), 999);
    }

    #[test]
    fn a_set_returns_to_its_smallest_form() {
        for (gap, is_bitmap) in [(2, true), (100_000, false)] {
            let mut set = SeqSet::default();
            (1..=500).for_each(|n| set.push_back(StreamSeq::new(n * gap)));
            assert_eq!(matches!(set, SeqSet::Many(_)), is_bitmap);
            assert!((1..500).all(|n| set.remove(StreamSeq::new(n * gap))));
            assert_eq!((set.heap_bytes(), set.len(), set.first()), (0, 1, Some(StreamSeq::new(500 * gap))));
        }
    }

    #[test]
    fn a_queue_follows_sequences_past_every_multiple_of_four_billion() {
        for (gap, is_bitmap) in [(1 << 27, false), (1 << 29, true), (1 << 33, true)] {
            let (mut set, mut model) = (SeqSet::default(), BTreeSet::new());
            for seq in (1..200).map(|n| n * gap) {
                set.push_back(StreamSeq::new(seq));
                model.insert(seq);
                if model.len() > 10 {
                    assert!(set.remove(StreamSeq::new(model.pop_first().unwrap())));
                }
                [0, seq - gap, seq - 1, seq].into_iter().for_each(|probe| check(&set, &model, probe));
            }
            assert!(is_bitmap || matches!(set, SeqSet::Few(_)));
        }
    }

    #[test]
    fn a_bitmap_is_searched_in_every_kind_of_container() {
        let dense = (200_000..210_000).step_by(2).chain(230_000..230_010);
        let sparse = [400_000, 400_007, (1 << 32) - 1, 1 << 32, (3 << 32) + 5];
        let mut model: BTreeSet<u64> = (65_000..66_000).chain(66_100..66_200).chain(dense).chain(sparse).collect();
        let mut set = SeqSet::default();
        model.iter().for_each(|seq| set.push_back(StreamSeq::new(*seq)));
        assert!(model.remove(&65_300) && set.remove(StreamSeq::new(65_300)));
        let edges = [1, 65_000, 65_300, 65_536, 66_000, 66_100, 66_200, 140_000, 200_000, 210_000, 220_000, 262_143];
        for edge in edges.into_iter().chain(sparse).chain([2 << 32, 5 << 32]) {
            (edge - 1..=edge + 1).for_each(|probe| check(&set, &model, probe));
        }
    }
}
