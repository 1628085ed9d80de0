//! Durations as Go writes them (`1h30m`, `250ms`), or with days (`7d`): the text used in manifests and stream metadata.

use std::fmt;
use std::str::FromStr;

use headwater_protocol::duration::{HOUR, Syntax, SyntaxError};

/// A non-negative duration in nanoseconds; at most `i64::MAX` ns (about 292 years), as in Go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GoDuration(i64);

/// Why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// No text.
    #[error("is empty; write a duration such as 90s or 72h")]
    Empty,
    /// A part does not start with digits.
    #[error("is not a duration; write a number and a unit, such as 90s or 72h")]
    NumberExpected,
    /// A number is followed by none of `ns us µs ms s m h d`.
    #[error("has an unknown unit; the units are ns, us, ms, s, m, h and d (a day is 24h)")]
    UnitExpected,
    /// More than 292 years.
    #[error("is longer than 292 years")]
    TooLong,
}

const MANIFEST: Syntax = Syntax { unit_ns, allows_leading_point: false };

/// Go's units plus days. Of the two characters for "micro", manifests accept only the micro sign.
fn unit_ns(unit: &str) -> Option<i64> {
    match unit {
        "d" => Some(24 * HOUR),
        "\u{3bc}s" => None,
        _ => (Syntax::GO.unit_ns)(unit),
    }
}

fn starts_with_unit(text: &str) -> bool {
    (1..="µs".len()).any(|len| text.get(..len).and_then(unit_ns).is_some())
}

impl GoDuration {
    /// The zero duration.
    pub const ZERO: Self = Self(0);

    /// From nanoseconds; a negative count becomes zero.
    pub fn from_nanos(ns: i64) -> Self {
        Self(ns.max(0))
    }

    /// From milliseconds; it saturates at 292 years.
    pub fn from_millis(ms: u64) -> Self {
        Self(i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000_000))
    }

    /// In nanoseconds.
    pub fn as_nanos(self) -> i64 {
        self.0
    }

    /// In whole milliseconds, rounded down.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0 / 1_000_000).unwrap_or(0)
    }
}

impl FromStr for GoDuration {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Self, DurationError> {
        if text.is_empty() {
            return Err(DurationError::Empty);
        }
        let ns = MANIFEST.parse(text).map_err(|error| match error {
            // In `1h 30m` the unit is valid, and what follows it is not a number.
            SyntaxError::Unit(found) if starts_with_unit(found) => DurationError::NumberExpected,
            SyntaxError::Unit(_) => DurationError::UnitExpected,
            SyntaxError::Number => DurationError::NumberExpected,
            SyntaxError::Overflow => DurationError::TooLong,
        })?;
        i64::try_from(ns).map(Self).map_err(|_| DurationError::TooLong)
    }
}

impl fmt::Display for GoDuration {
    /// Go's own form (`1h30m0s`, `250ms`, `0s`), with zero parts at the end left out: `1h30m`, `72h`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        if rest == 0 {
            return f.write_str("0s");
        }
        for (unit, scale) in [("h", 3_600_000_000_000), ("m", 60_000_000_000), ("s", 1_000_000_000)] {
            if rest >= scale {
                write!(f, "{}{unit}", rest / scale)?;
                rest %= scale;
            }
        }
        for (unit, scale) in [("ms", 1_000_000), ("us", 1_000), ("ns", 1)] {
            if rest >= scale {
                write!(f, "{}{unit}", rest / scale)?;
                rest %= scale;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_parse() {
        for (text, ns) in [
            ("0", 0),
            ("0s", 0),
            ("100ms", 100_000_000),
            ("1.5h", 5_400_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1d12h", 129_600_000_000_000),
            ("2us3ns", 2_003),
            ("1.s", 1_000_000_000),
            ("0.5d", 43_200_000_000_000),
            ("1.9ns", 1),
            ("2µs", 2_000),
            ("0.25s", 250_000_000),
            ("1.000000001s", 1_000_000_001),
        ] {
            assert_eq!(text.parse(), Ok(GoDuration(ns)), "{text}");
        }
    }

    #[test]
    fn an_invalid_duration_says_why() {
        for (text, why) in [
            ("", DurationError::Empty),
            ("1w", DurationError::UnitExpected),
            ("5", DurationError::UnitExpected),
            ("-5s", DurationError::NumberExpected),
            ("+5s", DurationError::NumberExpected),
            ("1h.5s", DurationError::NumberExpected),
            ("1h 30m", DurationError::NumberExpected),
            ("5min", DurationError::NumberExpected),
            ("1\u{3bc}s", DurationError::UnitExpected),
            ("h", DurationError::NumberExpected),
            (".5s", DurationError::NumberExpected),
            ("99999999999h", DurationError::TooLong),
            ("9223372036854775807ns1ns", DurationError::TooLong),
            ("99999999999999999999s", DurationError::TooLong),
        ] {
            assert_eq!(text.parse::<GoDuration>(), Err(why), "{text}");
        }
    }

    #[test]
    fn printed_durations_parse_to_themselves() {
        for ns in [0, 1, 999, 1_500, 10_000_000, 61_000_000_000, 5_400_000_000_000, i64::MAX] {
            let shown = GoDuration(ns).to_string();
            assert_eq!(shown.parse(), Ok(GoDuration(ns)), "{shown}");
        }
        assert_eq!(GoDuration::from_millis(5_400_000).to_string(), "1h30m");
    }
}
