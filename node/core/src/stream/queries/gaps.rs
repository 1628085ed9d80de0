//! Finds the ends of a run of removed sequences, at a cost that depends on that run alone.

use roaring::RoaringTreemap;

/// Runs up to this length are walked word by word. Longer ones are bisected.
const WALK_MAX: u32 = 1 << 16;

/// The lowest value at or above `from` that is not in the set, which must not contain `u64::MAX`.
pub(super) fn next_absent(set: &RoaringTreemap, from: u64) -> u64 {
    if !set.contains(from) {
        return from;
    }
    let low = from as u32;
    let part = set.bitmaps().find(|(high, _)| u64::from(*high) == from >> 32);
    let run = part.and_then(|(_, part)| part.range(low..=low.saturating_add(WALK_MAX)).next_range());
    let from = from + 1 + run.map_or(0, |run| u64::from(run.end() - low));
    if !set.contains(from) {
        return from;
    }
    from + run_len(u64::MAX - from, |known, len| set.range_cardinality(from + known..from + len))
}

/// The highest value at or below `up_to` that is not in the set, which must not contain 0.
pub(super) fn last_absent(set: &RoaringTreemap, up_to: u64) -> u64 {
    if !set.contains(up_to) {
        return up_to;
    }
    up_to - run_len(up_to, |known, len| set.range_cardinality(up_to - len + 1..=up_to - known))
}

/// The length of a run, by exponential search. `count(a, b)` counts the members at distances `a..b` from its start.
fn run_len(mut most: u64, count: impl Fn(u64, u64) -> u64) -> u64 {
    let mut known = 0;
    while known < most {
        let len = known + (known + 1).min((most - known).div_ceil(2));
        let present = known + count(known, len);
        if present == len { known = len } else { most = present }
    }
    known
}

#[cfg(test)]
mod tests {
    use roaring::RoaringTreemap;

    use super::{last_absent, next_absent};

    #[test]
    fn both_ends_of_a_run_are_found_from_anywhere_in_it() {
        for (base, is_inserted_singly) in [(0, false), (0, true), ((1 << 32) - 70, false), ((1 << 32) - 70, true)] {
            let (mut set, mut runs, mut before) = (RoaringTreemap::new(), Vec::new(), base);
            for len in [1, 2, 63, 64, 5_000, 65_536, 65_537, 65_538, 3, 100_000_000, 1] {
                let after = before + len + 1;
                if is_inserted_singly && len < 100_000 {
                    set.extend(before + 1..after);
                } else {
                    set.insert_range(before + 1..after);
                }
                runs.push((before, after));
                before = after;
            }
            for (before, after) in runs {
                assert_eq!((last_absent(&set, after), next_absent(&set, after)), (after, after));
                for at in [before + 1, u64::midpoint(before, after), after - 1] {
                    assert_eq!((last_absent(&set, at), next_absent(&set, at)), (before, after), "at {at}");
                }
            }
        }
    }
}
