//! The random numbers of the simulation on this thread. SplitMix64 gives a seed the same sequence on every platform.

use std::cell::Cell;

thread_local! {
    static STATE: Cell<u64> = const { Cell::new(0) };
    static ENTROPY: Cell<u64> = const { Cell::new(0) };
}

pub(crate) fn reseed(seed: u64) {
    STATE.set(seed);
    ENTROPY.set(!seed);
}

/// What the operating system gives as random bytes. It is a sequence of its own, because a library may ask for some
/// only in the first simulation of a process.
pub(crate) fn entropy() -> u64 {
    ENTROPY.with(step)
}

/// Any number.
pub fn next() -> u64 {
    STATE.with(step)
}

fn step(state: &Cell<u64>) -> u64 {
    let z = state.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    state.set(z);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A number below `bound`, or 0 if `bound` is 0.
pub fn below(bound: u64) -> u64 {
    next().checked_rem(bound).unwrap_or(0)
}

/// An index into `len` items.
pub fn index(len: usize) -> usize {
    below(len as u64) as usize
}

/// True once in `n` calls, on average.
pub fn one_in(n: u64) -> bool {
    below(n) == 0
}

/// One of `items`.
pub fn pick<T: Copy>(items: &[T]) -> T {
    items[index(items.len())]
}
