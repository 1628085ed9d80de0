//! A multimap from a 32-bit hash to slots. Linear hashing resizes it one bucket at a time.

/// Average number of pairs in a bucket above which one bucket is split.
const LOAD: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct Postings {
    /// Unordered pairs of hash and slot. There is at least one bucket.
    buckets: Vec<Vec<(u32, u32)>>,
    len: usize,
}

impl Default for Postings {
    fn default() -> Self {
        Self { buckets: vec![Vec::new()], len: 0 }
    }
}

fn bucket_of(hash: u32, buckets: usize) -> usize {
    let round = buckets.next_power_of_two();
    let bucket = hash as usize & (round - 1);
    if bucket < buckets { bucket } else { bucket - round / 2 }
}

impl Postings {
    fn bucket_mut(&mut self, hash: u32) -> &mut Vec<(u32, u32)> {
        let at = bucket_of(hash, self.buckets.len());
        &mut self.buckets[at]
    }

    pub(super) fn get(&self, hash: u32) -> impl Iterator<Item = u32> {
        self.buckets[bucket_of(hash, self.buckets.len())].iter().filter(move |pair| pair.0 == hash).map(|pair| pair.1)
    }

    pub(super) fn has_at_least(&self, hash: u32, count: usize) -> bool {
        self.buckets[bucket_of(hash, self.buckets.len())].len() >= count && self.get(hash).count() >= count
    }

    pub(super) fn insert(&mut self, hash: u32, slot: u32) {
        let bucket = self.bucket_mut(hash);
        if bucket.len() == bucket.capacity() {
            // Doubling would leave a third of the map unused.
            bucket.reserve_exact((bucket.len() + bucket.len() / 8 + 1).next_multiple_of(16) - bucket.len());
        }
        bucket.push((hash, slot));
        self.len += 1;
        let new = self.buckets.len();
        if self.len > LOAD * new {
            let split = self.bucket_mut(new as u32);
            let moved: Vec<_> = split.extract_if(.., |pair| bucket_of(pair.0, new + 1) == new).collect();
            *split = fitted(split);
            self.buckets.push(fitted(&moved));
        }
    }

    pub(super) fn remove(&mut self, hash: u32, slot: u32) {
        let bucket = self.bucket_mut(hash);
        let Some(at) = bucket.iter().position(|pair| *pair == (hash, slot)) else { return };
        bucket.swap_remove(at);
        if bucket.capacity() > 2 * bucket.len() + 16 {
            *bucket = fitted(bucket);
        }
        self.len -= 1;
        let last = self.buckets.len() - 1;
        if self.len < LOAD / 2 * last {
            let merged = self.buckets.remove(last);
            self.bucket_mut(last as u32).extend(merged);
            if self.buckets.capacity() > 4 * last {
                self.buckets.shrink_to(2 * last);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let pairs: usize = self.buckets.iter().map(Vec::capacity).sum();
        pairs * size_of::<(u32, u32)>() + self.buckets.capacity() * size_of::<Vec<()>>()
    }
}

/// A copy with little spare capacity, in one of few sizes so that the allocator can reuse freed buckets.
fn fitted(pairs: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let mut bucket = Vec::with_capacity(pairs.len().next_multiple_of(16));
    bucket.extend_from_slice(pairs);
    bucket
}
