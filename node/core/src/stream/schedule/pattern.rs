//! The value of `Nats-Schedule`, and when it fires.

use headwater_protocol::duration;
use headwater_protocol::rfc3339::ApiTime;

use super::cron::{self, ZonedCron};
use crate::ids::Timestamp;
use crate::stream::headers::FeatureHeaders;
use crate::stream::refusal::FeatureError;

const SECOND_NS: u64 = 1_000_000_000;

pub(in crate::stream) enum Pattern {
    At(Timestamp),
    Every { interval_ns: u64 },
    Cron(Box<ZonedCron>),
}

impl Pattern {
    /// `None` if the message is not a schedule.
    pub(in crate::stream) fn of(found: &FeatureHeaders<'_>) -> Result<Option<Self>, FeatureError> {
        let zone = found.time_zone.map(|name| cron::zone(name).ok_or(FeatureError::ScheduleTimeZone)).transpose()?;
        let Some(text) = found.schedule else { return Ok(None) };
        let text = String::from_utf8_lossy(text);
        let pattern = match text.split_once(' ') {
            Some(("@at" | "@every", _)) if zone.is_some() => None,
            Some(("@at", time)) => parse_time(time.as_bytes()).map(Self::At),
            Some(("@every", interval)) => duration::parse_unsigned(interval)
                .filter(|ns| *ns >= SECOND_NS)
                .map(|interval_ns| Self::Every { interval_ns }),
            _ => ZonedCron::parse(&text, zone).map(|cron| Self::Cron(Box::new(cron))),
        };
        pattern.map(Some).ok_or(FeatureError::SchedulePattern)
    }

    /// When a schedule that was stored at `ts` first fires.
    pub(in crate::stream) fn first(&self, ts: Timestamp) -> Option<Timestamp> {
        match self {
            Self::At(at) => Some(*at),
            Self::Every { interval_ns } => {
                let nearest_second = ts.plus_ns(SECOND_NS / 2).get() / SECOND_NS * SECOND_NS;
                Some(Timestamp::new(nearest_second).plus_ns(*interval_ns))
            }
            Self::Cron(cron) => cron.after(ts),
        }
    }

    /// When a schedule that was `due` and fires `now` fires again. Missed occurrences are skipped.
    pub(in crate::stream) fn next(&self, due: Timestamp, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::At(_) => None,
            Self::Every { interval_ns } if due.plus_ns(*interval_ns) > now => Some(due.plus_ns(*interval_ns)),
            _ => self.first(now),
        }
    }
}

pub(super) fn parse_time(text: &[u8]) -> Option<Timestamp> {
    std::str::from_utf8(text).ok()?.parse::<ApiTime>().ok()?.ns().map(Timestamp::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_fire_at_these_times() {
        // 28 March 2026 is a Saturday. Berlin skips from 02:00 to 03:00 on the next day.
        let stored = parse_time(b"2026-03-28T12:00:00.6Z").unwrap();
        for (text, zone, first, second) in [
            ("@every 90s", None, "03-28T12:01:31", "03-28T12:03:01"),
            ("* * * * * *", None, "03-28T12:00:01", "03-28T12:00:02"),
            ("@hourly", None, "03-28T13:00:00", "03-28T14:00:00"),
            ("@weekly", None, "03-29T00:00:00", "04-05T00:00:00"),
            ("@monthly", Some("Asia/Kolkata"), "03-31T18:30:00", "04-30T18:30:00"),
            ("5/20 0 0 ? apr mon-wed", None, "04-01T00:00:05", "04-01T00:00:25"),
            ("0 0 0 1 * 1", None, "03-30T00:00:00", "04-01T00:00:00"),
            ("0 0 0 */10 * 1", None, "03-30T00:00:00", "03-31T00:00:00"),
            ("0 0 18 * * *", Some("Europe/Berlin"), "03-28T17:00:00", "03-29T16:00:00"),
            ("0 30 2 * * *", Some("Europe/Berlin"), "03-29T01:00:00", "03-30T00:30:00"),
            ("0 30 2 25,26 10 *", Some("Europe/Berlin"), "10-25T00:30:00", "10-26T01:30:00"),
        ] {
            let found = FeatureHeaders {
                schedule: Some(text.as_bytes()),
                time_zone: zone.map(str::as_bytes),
                ..Default::default()
            };
            let pattern = Pattern::of(&found).unwrap().unwrap();
            let [first, second] = [first, second].map(|time| parse_time(format!("2026-{time}Z").as_bytes()).unwrap());
            assert_eq!(pattern.first(stored), Some(first), "{text}");
            assert_eq!(pattern.next(first, first.plus_ns(70_000_000)), Some(second), "{text}");
        }
    }
}
