//! Keeps long lists of errors readable.

/// The first `max` items, followed by a count of the others if there are any.
pub fn capped(items: impl IntoIterator<Item = impl ToString>, max: usize) -> Vec<String> {
    let mut items = items.into_iter().fuse();
    let mut shown: Vec<String> = items.by_ref().take(max).map(|item| item.to_string()).collect();
    let omitted = items.count();
    shown.extend((omitted > 0).then(|| format!("and {omitted} more")));
    shown
}

#[cfg(test)]
mod tests {
    use super::capped;

    #[test]
    fn only_a_list_above_the_cap_ends_with_a_count() {
        assert_eq!(capped(1..=2, 2), ["1", "2"]);
        assert_eq!(capped(1..=9, 2), ["1", "2", "and 7 more"]);
    }
}
