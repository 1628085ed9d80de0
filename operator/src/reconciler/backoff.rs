//! Pauses between reconciles: spread out, and growing after failures.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

/// The pause after the second failure in a row.
const FIRST: Duration = Duration::from_secs(1);
/// Longest pause after failures. Nothing announces that their cause is gone, so it is short.
const LONGEST: Duration = Duration::from_secs(20);

/// `pause` with a jitter of ± 10 % that is fixed for each object, so that objects listed together are not reconciled
/// together.
pub(crate) fn spread(pause: Duration, uid: &str) -> Duration {
    let mut hasher = DefaultHasher::new();
    uid.hash(&mut hasher);
    // 90 to 110 %.
    let percent = 90 + u32::try_from(hasher.finish() % 21).unwrap_or(10);
    pause * percent / 100
}

/// No pause after one failure. Then it doubles from [`FIRST`] to [`LONGEST`].
pub(crate) fn after(failures: u32, uid: &str) -> Duration {
    let Some(doublings) = failures.checked_sub(2) else { return Duration::ZERO };
    spread(FIRST.saturating_mul(1 << doublings.min(16)).min(LONGEST), uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_spread_by_a_tenth() {
        for (failures, seconds) in [(1, 0), (2, 1), (3, 2), (6, 16), (7, 20), (u32::MAX, 20)] {
            let pause = after(failures, "uid").as_millis();
            assert!((seconds * 900..=seconds * 1100).contains(&pause), "{failures}: {pause} ms");
        }
        let pauses: std::collections::HashSet<_> = (0..100).map(|n| spread(FIRST, &n.to_string())).collect();
        assert!(pauses.len() > 10);
    }
}
