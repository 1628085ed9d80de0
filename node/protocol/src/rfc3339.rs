//! RFC 3339 times as Go writes them (`RFC3339Nano`), to and from nanoseconds since the Unix epoch.

use std::fmt;

use jiff::civil::{DateTime, datetime};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// Go's zero time, which JSON bodies show for "none yet".
const ZERO_TEXT: &str = "0001-01-01T00:00:00Z";

/// A point in time in a JSON body: nanoseconds since the epoch, or Go's zero time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ApiTime(Option<u64>);

impl ApiTime {
    /// Go's zero time: "none yet".
    pub const ZERO: Self = Self(None);

    /// A time `ns` nanoseconds after the epoch.
    pub const fn from_ns(ns: u64) -> Self {
        Self(Some(ns))
    }

    /// Nanoseconds since the epoch; `None` for the zero time.
    pub const fn ns(self) -> Option<u64> {
        self.0
    }

    /// Whether this is the zero time.
    pub const fn is_zero(self) -> bool {
        self.0.is_none()
    }
}

impl fmt::Display for ApiTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            // 64 bits of nanoseconds end in the year 2554, within jiff's range.
            Some(ns) => write!(f, "{}", Timestamp::from_nanosecond(ns.into()).map_err(|_| fmt::Error)?),
            None => f.write_str(ZERO_TEXT),
        }
    }
}

impl Serialize for ApiTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ApiTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

/// The text is not an RFC 3339 time, or lies beyond what 64 bits of nanoseconds can hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("parsing time {0:?} as \"2006-01-02T15:04:05Z07:00\"")]
pub struct TimeError(String);

impl std::str::FromStr for ApiTime {
    type Err = TimeError;

    /// Parses a time with any offset. Times before the epoch count as the epoch, year 1 as "none".
    fn from_str(text: &str) -> Result<Self, TimeError> {
        if text == ZERO_TEXT {
            return Ok(Self::ZERO);
        }
        parse(text).map(Self::from_ns).ok_or_else(|| TimeError(text.to_owned()))
    }
}

/// Formats nanoseconds since the epoch in UTC, without trailing zeros in the fraction.
pub fn format(ns: u64) -> String {
    ApiTime::from_ns(ns).to_string()
}

/// Nanoseconds since the epoch; earlier times count as the epoch.
///
/// The syntax is checked here because jiff's differs from Go's: it accepts leap seconds and other ISO 8601 forms, and
/// rejects fractions of more than nine digits, which Go truncates.
fn parse(text: &str) -> Option<u64> {
    const SECONDS: &str = "9999-99-99T99:59:59";
    let (seconds, rest) = text.split_at_checked(SECONDS.len())?;
    let (fraction, offset) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let is_fraction = fraction.strip_prefix('.').is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_digit()));
    if !matches_layout(seconds, SECONDS) || !(is_fraction || fraction.is_empty()) {
        return None;
    }
    let local: DateTime = text[..seconds.len() + fraction.len().min(".999999999".len())].parse().ok()?;
    let since_epoch = local.duration_since(EPOCH) - parse_offset(offset)?;
    u64::try_from(since_epoch.as_nanos().max(0)).ok()
}

/// Parses `Z` or `±hh:mm` as the time ahead of UTC.
fn parse_offset(text: &str) -> Option<SignedDuration> {
    match text.split_at_checked(1)? {
        ("Z" | "z", "") => Some(SignedDuration::ZERO),
        (sign @ ("+" | "-"), time) if matches_layout(time, "99:59") => {
            let offset = EPOCH.time().duration_until(time.parse().ok()?);
            Some(if sign == "-" { -offset } else { offset })
        }
        _ => None,
    }
}

/// Whether `text` matches `layout`, in which a digit stands for any digit up to it. Case is ignored.
fn matches_layout(text: &str, layout: &str) -> bool {
    text.len() == layout.len()
        && text.bytes().zip(layout.bytes()).all(|(found, wanted)| match wanted {
            b'0'..=b'9' => (b'0'..=wanted).contains(&found),
            _ => found.eq_ignore_ascii_case(&wanted),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn known_times() {
        for (ns, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400_000_000_000, "2000-02-29T00:00:00Z"),
            (1_796_058_757_024_082_469, "2026-11-30T17:12:37.024082469Z"),
            (1_500_000_000, "1970-01-01T00:00:01.5Z"),
            (u64::MAX, "2554-07-21T23:34:33.709551615Z"),
        ] {
            assert_eq!(format(ns), text);
            assert_eq!(text.parse(), Ok(ApiTime::from_ns(ns)));
        }
        assert_eq!("2026-01-02T03:04:05+02:00".parse(), "2026-01-02T01:04:05Z".parse::<ApiTime>());
        assert_eq!("1950-01-02T03:04:05Z".parse(), Ok(ApiTime::from_ns(0)));
        assert_eq!(ZERO_TEXT.parse(), Ok(ApiTime::ZERO));
        assert_eq!(ApiTime::ZERO.to_string(), ZERO_TEXT);
    }

    #[test]
    fn unusual_times_are_accepted() {
        for (text, ns) in [
            ("1970-01-01t00:00:01z", 1_000_000_000),
            ("1970-01-01T00:00:00.1234567899999Z", 123_456_789),
            ("1969-12-31T00:01:00.5-23:59", 500_000_000),
            ("1969-12-31T23:59:59.9Z", 0),
            ("0000-01-01T00:00:00+23:59", 0),
        ] {
            assert_eq!(text.parse(), Ok(ApiTime::from_ns(ns)), "{text}");
        }
    }

    #[test]
    fn malformed_times() {
        for text in [
            "",
            "x",
            "2026-13-01T00:00:00Z",
            "2026-02-29T00:00:00Z",
            "2026-01-01T24:00:00Z",
            "2026-01-01 00:00:00Z",
            "2026-01-01T00:00:00",
            "2026-01-01T00:00:00.Z",
            "2026-01-01T00:00:00Zx",
            "2600-01-01T00:00:00Z",
            "2026-01-00T00:00:00Z",
            "2026-01-01T00:00:00+25:00",
            "2026-01-01T00:00:00+24:00",
            "2026-01-01T00:00:00+01",
            "2026-01-01T00:00:00+0100",
            "2026-01-01T00:00:00+01:00:00",
            "2026-01-01T00:00:00Z[UTC]",
            "2026-01-01T00:00:00,5Z",
            "2026-01-01T00:00:00.0000000000xZ",
            "2026-01-01T00:00Z",
            "20260101T000000.000Z",
            "2016-12-31T23:59:60Z",
            "2554-07-21T23:34:33.709551616Z",
            "2026-01-01T00:00:0éZ",
        ] {
            assert!(text.parse::<ApiTime>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn format_and_parse_are_inverse(ns in any::<u64>()) {
            prop_assert_eq!(format(ns).parse(), Ok(ApiTime::from_ns(ns)));
        }

        #[test]
        fn any_text_is_answered(text in "[0-9TZ:.+-]{0,35}|.{0,12}") {
            let _ = text.parse::<ApiTime>();
        }
    }
}
