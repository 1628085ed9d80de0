//! The words of statuses and events.
//!
//! Steps and waits carry JetStream's keys. Here they are put in the fields of the object's own kind, and each wait gets
//! its advice. Messages are also normalized, so that a change of their numbers alone causes no status write or event.

mod cluster;
mod fields;
mod steps;
mod waits;

#[doc(hidden)]
pub use cluster::{cluster_message, roll_waits, scale_refusal, scale_step};
#[doc(hidden)]
pub use fields::Kind;
pub(crate) use fields::{SETTING_KEYS, value};
pub(crate) use steps::durability;
#[doc(hidden)]
pub use steps::step;
pub(crate) use waits::{BY_ITSELF, CHECK_NODES, CHECK_REPLICA};
#[doc(hidden)]
pub use waits::{wait, wait_reason};

/// Longest unit: `MiB`, `ms`, `s`.
const UNIT_LETTERS_MAX: usize = 3;

/// The message without its numbers. Messages about waits contain indexes, sizes and ages, which change constantly. A
/// name such as `n1` is kept.
pub fn wording(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().filter(|word| !is_number(word)).collect();
    words.join(" ")
}

/// Whether a word is a number, with a unit or not: `12`, `(3/5),`, `1.5GiB`.
fn is_number(word: &str) -> bool {
    let word = word.trim_start_matches(|c: char| c.is_ascii_punctuation());
    word.starts_with(|c: char| c.is_ascii_digit())
        && word.chars().filter(|c| c.is_alphabetic()).count() <= UNIT_LETTERS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_do_not_count_and_names_do() {
        for (one, other, same) in [
            ("n1 is CatchingUp: 12 behind", "n1 is CatchingUp: 7 behind", true),
            ("1MiB are free (0.5%), for 12s", "900KiB are free (20%), for 3ms", true),
            ("the volume of n1 is full", "the volume of n2 is full", false),
            ("hw-1: 2 of 3 groups", "hw-2: 2 of 3 groups", false),
            ("at 10.0.0.1:8222", "at 10.0.0.2:8222", true),
        ] {
            assert_eq!(wording(one) == wording(other), same, "{one} / {other}");
        }
    }
}
