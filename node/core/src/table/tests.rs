use std::cell::Cell;
use std::collections::BTreeMap;

use super::{Map, Table};
use crate::hash::mix64;

#[test]
fn rehashing_is_spread_evenly_and_memory_follows_the_entries() {
    const ENTRIES: u64 = 500_000;
    let (mut table, rehashed) = (Table::default(), Cell::new(0));
    let hash_of = |entry: &u64| {
        rehashed.set(rehashed.get() + 1);
        mix64(*entry, 1)
    };
    for step in 0..2 * ENTRIES {
        let entry = step % ENTRIES;
        if step < ENTRIES {
            table.insert_unique(mix64(entry, 1), entry, hash_of);
        } else {
            assert_eq!(table.remove(mix64(entry, 1), |found| *found == entry, hash_of), Some(entry));
        }
        if step % 1_000 == 999 {
            assert!(rehashed.take() < 6_000, "at step {step}");
            assert!(table.allocation_size() < 40 * table.len() + 20_000, "at step {step}");
        }
    }
    assert!(table.allocation_size() < 5_000);
}

#[test]
fn a_map_agrees_with_a_sorted_map_while_it_grows_and_shrinks() {
    let (mut map, mut model) = (Map::default(), BTreeMap::new());
    for step in 0..210_000 {
        let key = (mix64(step, 1) % 10_000).to_string();
        assert_eq!(map.get(key.as_str()), model.get(&key));
        match (step / 40_000 % 2, step % 2) {
            (0, 0) => assert_eq!(map.insert(key.clone(), step), model.insert(key, step)),
            (0, _) => assert_eq!(map.get_or_insert_with(key.clone(), || step), model.entry(key).or_insert(step)),
            _ => assert_eq!(map.remove(key.as_str()), model.remove(&key)),
        }
        assert_eq!(map.len(), model.len());
    }
    assert_eq!(map.into_iter().collect::<BTreeMap<_, _>>(), model);
}
