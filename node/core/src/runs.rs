//! Run-length encoding of a set of sequences, as state images store it. The cost depends on the number of runs, not on
//! the number of sequences.

use roaring::RoaringTreemap;

/// The first sequence and the length of every run, ascending. Adjacent runs are merged.
pub(crate) fn of(set: &RoaringTreemap) -> impl Iterator<Item = (u64, u64)> {
    let parts = set.bitmaps().flat_map(|(high, part)| {
        let mut part = part.iter();
        let ranges = std::iter::from_fn(move || part.next_range().map(|range| range.into_inner()));
        ranges.map(move |(first, last)| ((u64::from(high) << 32) + u64::from(first), u64::from(last - first) + 1))
    });
    let mut parts = parts.peekable();
    std::iter::from_fn(move || {
        let (first, mut len) = parts.next()?;
        while let Some((_, more)) = parts.next_if(|(next, _)| *next == first + len) {
            len += more;
        }
        Some((first, len))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_run_that_spans_several_bitmaps_is_merged() {
        let mut set = RoaringTreemap::new();
        set.insert_range(5..3 << 32);
        set.insert(7 << 32);
        set.insert_range((3 << 32) + 1..=(3 << 32) + 9);
        assert_eq!(of(&set).collect::<Vec<_>>(), [(5, (3 << 32) - 5), ((3 << 32) + 1, 9), (7 << 32, 1)]);
        assert_eq!(of(&RoaringTreemap::new()).count(), 0);
    }

    proptest! {
        #[test]
        fn runs_rebuild_the_original_set(
            ranges in proptest::collection::vec((0u64..200_000, 1u64..70_000, any::<bool>()), 0..12),
        ) {
            let mut set = RoaringTreemap::new();
            for (first, len, adds) in ranges {
                let range = first..first + len;
                if adds { set.insert_range(range) } else { set.remove_range(range) };
            }
            let mut again = RoaringTreemap::new();
            let mut end = None;
            for (first, len) in of(&set) {
                prop_assert!(len > 0 && end.is_none_or(|end| first > end));
                again.insert_range(first..first + len);
                end = Some(first + len);
            }
            prop_assert_eq!(again, set);
        }
    }
}
