//! The times of a consumer's oldest messages in its status.
//!
//! The status holds times, which kubectl shows as ages, so a backlog that does not move needs no writes. But a status
//! can be many minutes old, and a consumer that keeps up would then seem to lag by as much. Recent times are therefore
//! left out, except those of the first sample.

use headwater_crds::ConsumerStatus;
use headwater_protocol::rfc3339::ApiTime;

use super::ObservedConsumer;
use super::wire::ConsumerReport;
use crate::Now;

/// A message counts as lag from this age (ms).
const LAG_MIN_MS: i64 = 60_000;

fn parse(time: &str) -> Option<Now> {
    let ns = time.parse::<ApiTime>().ok()?.ns()?;
    i64::try_from(ns / 1_000_000).ok().map(Now::from_unix_ms)
}

fn age_ms(time: Option<&str>, now: Now) -> Option<i64> {
    Some(now.since_ms(parse(time?)?))
}

fn is_lag(time: Option<&str>, now: Now) -> bool {
    age_ms(time, now).is_some_and(|age| age >= LAG_MIN_MS)
}

/// Whether the oldest undelivered and the oldest unacknowledged message count as lag. This changes with time alone, so
/// it is part of a consumer's fingerprint.
pub fn is_lagging(report: &ConsumerReport, now: Now) -> [bool; 2] {
    [&report.oldest_undelivered, &report.oldest_unacknowledged].map(|time| is_lag(time.as_deref(), now))
}

/// The times in a status, in the same order.
pub(super) fn times(status: &ConsumerStatus) -> [Option<&str>; 2] {
    [status.oldest_undelivered.as_deref(), status.oldest_unacknowledged.as_deref()]
}

/// Those of the `observed` times that the status shows. If there are messages but no time, the node could not read it
/// before its deadline, and the previous time stays.
pub(super) fn shown(observed: &ObservedConsumer, previous: Option<&ConsumerStatus>, now: Now) -> [Option<String>; 2] {
    let sampled = previous.filter(|previous| previous.observed_at.is_some()).map(times);
    [0, 1].map(|index: usize| {
        let time = observed.oldest[index].as_deref();
        if time.is_none() && observed.counts.is_some_and(|counts| counts[index] > 0) {
            return sampled.and_then(|earlier| earlier[index]).map(str::to_owned);
        }
        let is_shown = is_lag(time, now) || sampled.is_none_or(|earlier| earlier[index] == time);
        time.filter(|_| is_shown).map(str::to_owned)
    })
}

/// Whether a lag has begun or ended since `old`, or `old` makes one seem more than twice as long as it is.
pub(super) fn has_jumped(old: &ConsumerStatus, new: &ConsumerStatus) -> bool {
    let Some(now) = new.observed_at.as_deref().and_then(parse) else { return false };
    times(old).into_iter().zip(times(new)).any(|(old, new)| match (age_ms(old, now), age_ms(new, now)) {
        (Some(seeming), Some(actual)) => seeming / 2 > actual,
        (seeming, actual) => seeming != actual,
    })
}
