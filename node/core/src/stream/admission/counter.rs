//! Counters. The leader computes each total and stores it as the payload, so replicas apply an ordinary message.

use dashu_int::IBig;
use headwater_protocol::copy::Message;
use headwater_protocol::headers::HeaderBuilder;
use headwater_protocol::headers::name::STREAM_SOURCE;

use super::{Admission, HEADERS_LEN_MAX, Publish};
use crate::stream::counter::{Counter, integer, total_in};
use crate::stream::headers::{FeatureHeaders, PublishHeaders};
use crate::stream::refusal::FeatureError;
use crate::stream::{Origin, PubRefusal, Records, StreamState};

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
    ) -> Result<Counter, PubRefusal> {
        let last = self.last_of(state, records, subject, self.last_seq);
        if !last.is_certain && (last.seq.is_some() || state.subjects().omitted(subject) > 0) {
            return Err(PubRefusal::NotReady);
        }
        let Some(seq) = last.seq else { return Ok(Counter::default()) };
        if seq > state.last_seq()
            && let Some((_, counter)) = self.in_flight.counters.newest(subject)
        {
            return Ok(counter.clone());
        }
        let stored = || {
            let record = records.stored_record(seq).ok()??.published()?;
            Counter::read(record.headers(), record.payload())
        };
        Ok(stored().ok_or(FeatureError::CounterBroken)?)
    }

    /// Adds an origin's message to the counter of `subject`. Returns the message with the sum in place of the origin's
    /// total, and the new counter. `None` if the stream has no counters.
    pub(super) fn sum(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        origin: &Origin,
        subject: &[u8],
        message: &Message,
    ) -> Result<Option<(Message, Counter)>, PubRefusal> {
        let Some(name) = &origin.counter_name else { return Ok(None) };
        if FeatureHeaders::scan(&message.headers).increment.is_none() {
            return Err(FeatureError::IncrementMissing.into());
        }
        // Such a share would not fit into the headers, and parsing it could take minutes.
        if message.payload.len() > HEADERS_LEN_MAX {
            return Err(PubRefusal::HeadersTooLarge);
        }
        let value = total_in(&message.payload).ok_or(FeatureError::CounterBroken)?;
        let mut counter = self.counter(state, records, subject)?;
        let change = counter.set_share(name, &message.subject, value);
        let mut builder = HeaderBuilder::from_block(&message.headers);
        builder.remove(STREAM_SOURCE).set("Nats-Incr", change.to_string());
        counter.write_shares(&mut builder);
        let headers = builder.finish();
        if headers.len() > HEADERS_LEN_MAX {
            return Err(PubRefusal::HeadersTooLarge);
        }
        let (subject, payload) = (message.subject.clone(), counter.payload().into());
        Ok(Some((Message { subject, headers: headers.into(), payload, ..*message }, counter)))
    }

    /// The total, in decimal, of the counter that the newest admitted message incremented.
    pub fn last_counter_value(&self) -> Option<String> {
        self.last_total.as_ref().map(IBig::to_string)
    }
}
