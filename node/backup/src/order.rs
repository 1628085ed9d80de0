//! Orders streams that copy from each other.

use std::collections::BTreeSet;

use crate::StreamName;

/// Groups items so that the first stream of each pair is in an earlier group than the second, cycles aside.
pub(crate) fn waves<T>(
    mut items: Vec<T>,
    name: fn(&T) -> &StreamName,
    pairs: &[(StreamName, StreamName)],
) -> Vec<Vec<T>> {
    let mut waves = Vec::new();
    while !items.is_empty() {
        let left: BTreeSet<_> = items.iter().map(name).collect();
        let blocked: BTreeSet<_> =
            pairs.iter().filter(|(first, _)| left.contains(first)).map(|(_, second)| second).collect();
        let is_cycle = left.is_subset(&blocked);
        waves.push(items.extract_if(.., |item| is_cycle || !blocked.contains(name(item))).collect());
    }
    waves
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_are_ordered_and_cycles_end() {
        let name = |letter: char| letter.to_string().parse::<StreamName>().unwrap();
        let pairs = [('c', 'b'), ('b', 'a'), ('z', 'd'), ('x', 'y'), ('y', 'x')].map(|(a, b)| (name(a), name(b)));
        let names = |letters: &str| letters.chars().map(name).collect::<Vec<_>>();
        assert_eq!(waves(names("abcdxy"), |name| name, &pairs), ["cd", "b", "a", "xy"].map(names));
    }
}
