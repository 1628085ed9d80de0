//! A seeded hash for in-memory tables, and fixed hashes for digests and anything stored.

use std::hash::{BuildHasher, Hash};
use std::sync::LazyLock;

use hashbrown::DefaultHashBuilder;

/// Hashes a key that a client chose, with foldhash and a seed that differs between processes.
///
/// The value must not be stored or sent, and no result may depend on it (I-10).
#[inline]
pub fn seeded<K: Hash + ?Sized>(key: &K) -> u64 {
    static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);
    // Mixed once more, because a table chooses its shard by the middle bits.
    fold(HASHER.hash_one(key), K0)
}

const K0: u64 = 0x9e37_79b9_7f4a_7c15;
const K1: u64 = 0xd6e8_feb8_6659_fd93;

fn fold(a: u64, b: u64) -> u64 {
    let wide = u128::from(a) * u128::from(b);
    (wide as u64) ^ ((wide >> 64) as u64)
}

fn read(bytes: &[u8]) -> u64 {
    let mut raw = [0; 8];
    raw[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(raw)
}

/// A hash of a byte string that is the same in every process. Tables use [`seeded`].
pub fn bytes(input: &[u8]) -> u64 {
    let mut state = fold(input.len() as u64 ^ K0, K1);
    let (chunks, rest) = input.as_chunks::<16>();
    for chunk in chunks {
        state = fold(read(&chunk[..8]) ^ state, read(&chunk[8..]) ^ K0);
    }
    let (low, high) = rest.split_at(rest.len().min(8));
    fold(fold(read(low) ^ state, read(high) ^ K1), K0)
}

/// Hashes two numbers into one. A stream's digest is the sum of these over its live messages.
pub fn mix64(a: u64, b: u64) -> u64 {
    let mut x = a.wrapping_mul(K0) ^ b.rotate_left(32).wrapping_mul(K1);
    x ^= x >> 32;
    x = x.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x ^= x >> 29;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 32)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    #[test]
    fn similar_keys_have_well_spread_hashes() {
        let hashes: HashSet<u64> = (0..20_000).map(|i| super::bytes(format!("orders.{i}.new").as_bytes())).collect();
        assert_eq!(hashes.len(), 20_000);
        let low: HashSet<u64> = hashes.iter().map(|h| h & 0xffff).collect();
        assert!(low.len() > 15_000, "low bits spread over only {} values", low.len());
    }

    #[test]
    fn length_matters_even_for_zero_bytes() {
        assert_ne!(super::bytes(b"\0"), super::bytes(b"\0\0"));
    }
}
