//! RFC 3339 times in UTC, as servers write them, to nanoseconds since the epoch.

/// Nanoseconds since 1970 of an RFC 3339 time in UTC (`2026-01-02T03:04:05.000000006Z`), or `None`
/// if `text` is not one. Offsets other than `Z` are not accepted: no server sends them.
pub(crate) fn parse_rfc3339(text: &str) -> Option<u64> {
    let time = text.parse::<jiff::Timestamp>().ok().filter(|_| text.ends_with('Z'))?;
    u64::try_from(time.as_nanosecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::parse_rfc3339;

    #[test]
    fn utc_times_parse_to_nanoseconds() {
        assert_eq!(parse_rfc3339("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse_rfc3339("2000-03-01T00:00:00.5Z"), Some(951_868_800_500_000_000));
        assert_eq!(parse_rfc3339("2024-02-29T23:59:59.000000001Z"), Some(1_709_251_199_000_000_001));
        assert_eq!(parse_rfc3339("2026-11-30T17:09:09.123456789Z"), Some(1_796_058_549_123_456_789));
    }

    #[test]
    fn malformed_times_and_offsets_are_rejected() {
        for text in
            ["", "2024-02-29", "2024-13-01T00:00:00Z", "2024-01-01T00:00:00+01:00", "2024-01-01T00:00:00.x1Z", "T.Z"]
        {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
