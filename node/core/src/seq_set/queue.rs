//! Ascending numbers in four bytes each, which are cheap to add at the back and to remove at the front.

use std::collections::VecDeque;

/// A sorted queue of numbers that span less than 2³².
#[derive(Clone, Debug)]
pub struct Queue {
    /// At or below the first number.
    base: u64,
    offsets: VecDeque<u32>,
}

impl Queue {
    /// The numbers from `first` to `last`, which must be few.
    pub(super) fn of_run(first: u64, last: u64) -> Self {
        let mut offsets = VecDeque::with_capacity((last - first) as usize + 2);
        offsets.extend(0..=(last - first) as u32);
        Self { base: first, offsets }
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn get(&self, at: usize) -> Option<u64> {
        self.offsets.get(at).map(|offset| self.base + u64::from(*offset))
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.get(self.len().checked_sub(1)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.offsets.iter().map(|offset| self.base + u64::from(*offset))
    }

    /// How many are below `number`.
    pub(super) fn count_below(&self, number: u64) -> usize {
        self.offsets.partition_point(|offset| self.base + u64::from(*offset) < number)
    }

    /// The distance from the first number.
    pub(super) fn span_to(&self, number: u64) -> u64 {
        number - self.get(0).unwrap_or(self.base)
    }

    /// Adds a number above all others. False if it is too far from the first.
    pub(super) fn push_back(&mut self, number: u64) -> bool {
        if number - self.base > u32::MAX.into() {
            // Half of the range stays free, so that this is not repeated for every number.
            if self.span_to(number) > (u32::MAX / 2).into() {
                return false;
            }
            let first = self.offsets.front().copied().unwrap_or(0);
            self.offsets.iter_mut().for_each(|offset| *offset -= first);
            self.base += u64::from(first);
        }
        if self.len() == self.offsets.capacity() {
            self.offsets.reserve_exact(self.len() / 4 + 4);
        }
        self.offsets.push_back((number - self.base) as u32);
        true
    }

    /// Removes a number, and returns whether it was in the queue.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        // Limits usually remove the first number. Checking it first avoids a search, which would miss the cache at
        // every step.
        let at = if self.get(0) == Some(number) { 0 } else { self.count_below(number) };
        if self.get(at) != Some(number) {
            return false;
        }
        self.offsets.remove(at);
        if self.len() * 4 < self.offsets.capacity() {
            self.offsets.shrink_to(self.len() * 2);
        }
        true
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.offsets.capacity() * size_of::<u32>()
    }
}
