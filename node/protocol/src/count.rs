//! Formats counts for messages.

use std::fmt::Display;

/// A number with its noun, such as "1 stream" or "2 entries". The noun must have a regular plural.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0, 1, 11].map(|n| counted(n, "stream")), ["0 streams", "1 stream", "11 streams"]);
        assert_eq!([1, 2].map(|n| counted(n, "entry")), ["1 entry", "2 entries"]);
        assert_eq!(counted(2, "key"), "2 keys");
    }
}
