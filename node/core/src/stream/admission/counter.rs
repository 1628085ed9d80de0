//! Counters. The leader computes each total and stores it as the payload, so replicas apply an ordinary message.

use dashu_int::IBig;

use super::{Admission, Publish};
use crate::stream::headers::PublishHeaders;
use crate::stream::refusal::FeatureError;
use crate::stream::{PubRefusal, Records, StreamState};

const PREFIX: &str = "{\"val\":\"";
const SUFFIX: &str = "\"}";

fn integer(text: &[u8]) -> Option<IBig> {
    let digits = text.strip_prefix(b"+").or_else(|| text.strip_prefix(b"-")).unwrap_or(text);
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The stored body of a counter.
pub(super) fn payload(total: &IBig) -> Vec<u8> {
    format!("{PREFIX}{total}{SUFFIX}").into_bytes()
}

/// Validates a message with `Nats-Incr: text`.
pub(super) fn increment(publish: &Publish<'_>, found: &PublishHeaders<'_>, text: &[u8]) -> Result<IBig, FeatureError> {
    let increment = integer(text).ok_or(FeatureError::IncrementInvalid)?;
    if !publish.payload.is_empty() {
        return Err(FeatureError::CounterPayload);
    }
    let texts = [found.rollup, found.expected_stream, found.expected_last_msg_id, found.expected_last_subject];
    if texts.iter().any(Option::is_some) || found.expected_last_seq.or(found.expected_last_subject_seq).is_some() {
        return Err(FeatureError::IncrementInvalid);
    }
    Ok(increment)
}

impl Admission {
    /// The value of a counter after everything in flight.
    pub(super) fn counter(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        subject: &[u8],
    ) -> Result<IBig, PubRefusal> {
        let last = self.last_of(state, records, subject, self.last_seq);
        if !last.is_certain && (last.seq.is_some() || state.subjects().omitted(subject) > 0) {
            return Err(PubRefusal::NotReady);
        }
        let Some(seq) = last.seq else { return Ok(IBig::ZERO) };
        if seq > state.last_seq()
            && let Some((_, total)) = self.in_flight.counters.newest(subject)
        {
            return Ok(total.clone());
        }
        let stored = || {
            let record = records.stored_record(seq).ok()??.published()?;
            integer(record.payload().strip_prefix(PREFIX.as_bytes())?.strip_suffix(SUFFIX.as_bytes())?)
        };
        Ok(stored().ok_or(FeatureError::CounterBroken)?)
    }

    /// The total, in decimal, of the counter that the newest admitted message incremented.
    pub fn last_counter_value(&self) -> Option<String> {
        self.last_total.as_ref().map(IBig::to_string)
    }
}
