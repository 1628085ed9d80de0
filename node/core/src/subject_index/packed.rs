//! An immutable array of integers with frame-of-reference bit packing.

/// Stores each value as its distance from the lowest, in as many bits as the largest distance needs.
#[derive(Clone, Debug)]
pub(super) struct Packed {
    base: u64,
    width: usize,
    words: Box<[u64]>,
}

impl Packed {
    pub(super) fn new(values: impl ExactSizeIterator<Item = u64> + Clone) -> Self {
        let base = values.clone().min().unwrap_or(0);
        let width = (u64::BITS - (values.clone().max().unwrap_or(0) - base).leading_zeros()) as usize;
        if width == 0 {
            return Self { base, width, words: Box::default() };
        }
        // The spare word lets every value be accessed as part of two adjacent words.
        let mut words = vec![0; (values.len() * width).div_ceil(64) + 1];
        for (at, value) in values.enumerate() {
            let bit = at * width;
            let pair = u128::from(value - base) << (bit % 64);
            words[bit / 64] |= pair as u64;
            words[bit / 64 + 1] |= (pair >> 64) as u64;
        }
        Self { base, width, words: words.into() }
    }

    pub(super) fn get(&self, at: usize) -> u64 {
        if self.width == 0 {
            return self.base;
        }
        let bit = at * self.width;
        let pair = u128::from(self.words[bit / 64]) | (u128::from(self.words[bit / 64 + 1]) << 64);
        self.base + ((pair >> (bit % 64)) as u64 & (u64::MAX >> (64 - self.width)))
    }

    /// The value, if all are equal.
    pub(super) fn constant(&self) -> Option<u64> {
        (self.width == 0).then_some(self.base)
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.words)
    }
}

#[cfg(test)]
mod tests {
    use super::Packed;
    use crate::hash::mix64;

    #[test]
    fn values_of_every_width_are_read_back() {
        for shift in 0..=64 {
            let value = |at: usize| mix64(at as u64, 1).unbounded_shr(shift).saturating_add(7);
            let packed = Packed::new((0..128).map(value));
            assert!((0..128).all(|at| packed.get(at) == value(at)), "{} bits", 64 - shift);
        }
    }
}
