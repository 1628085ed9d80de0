//! Per-message time to live.

use headwater_protocol::duration;

use super::limits::Settings;
use crate::ids::Timestamp;

/// Shortest TTL accepted.
const TTL_NS_MIN: u64 = 1_000_000_000;

/// Value of `Nats-TTL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The message is exempt from the stream's age limit.
    Never,
    /// The message expires this many ns after its timestamp.
    After(u64),
}

impl Ttl {
    /// Seconds as an integer, a Go duration of at least a second, or `never`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        if text.eq_ignore_ascii_case("never") {
            return Some(Self::Never);
        }
        let ns = match text.parse::<u64>() {
            Ok(seconds) => seconds.checked_mul(1_000_000_000)?,
            Err(_) => duration::parse_unsigned(text)?,
        };
        (ns >= TTL_NS_MIN).then_some(Self::After(ns))
    }

    /// The header value to store instead, if a message with this TTL could expire before an older marker of its
    /// subject and so leave no marker of its own.
    pub(super) fn raised_for_markers(self, settings: &Settings) -> Option<String> {
        let shortest = settings.marker_ttl_ns.filter(|_| settings.limits.max_msgs_per_subject != Some(1))?;
        matches!(self, Self::After(ns) if ns < shortest).then(|| (shortest / TTL_NS_MIN).to_string())
    }

    /// When a message with this timestamp expires, if ever.
    pub fn deadline(self, ts: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::After(ns) => Some(ts.plus_ns(ns)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Ttl;

    #[test]
    fn ttl_values() {
        for (text, expected) in [
            ("never", Some(Ttl::Never)),
            ("NEVER", Some(Ttl::Never)),
            ("5", Some(Ttl::After(5_000_000_000))),
            ("5s", Some(Ttl::After(5_000_000_000))),
            ("1500ms", Some(Ttl::After(1_500_000_000))),
            ("1m", Some(Ttl::After(60_000_000_000))),
            ("999ms", None),
            ("0", None),
            ("-1", None),
            ("1.5", None),
            ("18446744073709551616", None),
            ("", None),
            ("soon", None),
        ] {
            assert_eq!(Ttl::parse(text.as_bytes()), expected, "{text}");
        }
    }
}
