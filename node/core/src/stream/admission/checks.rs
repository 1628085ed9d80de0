//! The checks that a published message must pass, in their order.

use headwater_protocol::api::dead_letters;

use super::{Admission, Admitted, Decision, HEADERS_LEN_MAX, Plan, Publish, counter};
use crate::frame::{FrameKind, RecordFlags};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::headers::{BadHeader, FeatureHeaders, PublishHeaders};
use crate::stream::in_flight::Net;
use crate::stream::{Discard, FeatureError, PubRefusal, Records, Settings, StreamState, stored_len};

impl Admission {
    /// Decides whether and how a message is stored. `publish.now` is its timestamp.
    pub(super) fn decide(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
    ) -> Result<Decision, PubRefusal> {
        self.check_open(state)?;
        let settings = self.settings(state);
        // A promoted mirror gets its subjects shortly before its settings.
        if settings.is_mirror() {
            return Err(PubRefusal::NotReady);
        }
        check_size(settings, publish)?;
        self.check_payload(publish.payload)?;
        let mut plan = Plan::default();
        let mut increment = None;
        if !publish.headers.is_empty() {
            // The headers of counters and schedules are plain text on a stream without the feature.
            let has_features = settings.allow_msg_counter || settings.allow_msg_schedules || settings.allow_msg_ttl;
            let features = if has_features { FeatureHeaders::scan(publish.headers) } else { FeatureHeaders::default() };
            if settings.allow_msg_counter {
                increment = features.increment.map(|text| counter::increment(publish, found, text)).transpose()?;
            }
            if found.has_source {
                return Err(PubRefusal::SourceHeader);
            }
            if found.expected_stream.is_some_and(|name| name != settings.name.as_bytes()) {
                return Err(PubRefusal::WrongStream);
            }
            let window_ns = settings.duplicate_window_ns;
            // Expected sequences are checked before duplicates: a publisher that expects the wrong sequence must learn
            // the right one, even if its message id is known.
            self.check_subject_sequence(state, records, publish, found)?;
            self.check_last_sequence(found)?;
            let mut flags = RecordFlags::NONE;
            if self.settings(state).allow_msg_schedules {
                flags = self.check_schedule(state, publish, found, &features)?;
                flags = flags.with(self.check_cancellation(state, records, publish, &features, &mut plan)?);
            }
            if let Some(id) = found.msg_id {
                if window_ns > 0
                    && let Some(duplicate) = self.duplicate(state, id, publish.now, window_ns)
                {
                    return Ok(Decision::Duplicate(duplicate));
                }
                flags = flags.with(RecordFlags::HAS_MSG_ID);
            }
            self.check_last_msg_id(state, found)?;
            let settings = self.settings(state);
            if settings.allow_msg_ttl && features.is_marker() {
                flags = flags.with(RecordFlags::MARKER);
            }
            plan.flags = flags.with(rollup_flags(settings, found)?).with(ttl_flags(settings, found)?);
            if flags.has(RecordFlags::SCHEDULE) && found.rollup.is_none() {
                plan.set_header(publish, "Nats-Rollup", "sub");
            }
            if let Some(raised) = found.ttl.and_then(|ttl| ttl.raised_for_markers(settings)) {
                plan.set_header(publish, "Nats-TTL", &raised);
            }
        }
        if self.settings(state).allow_msg_counter {
            let increment = increment.ok_or(FeatureError::IncrementMissing)?;
            let mut counter = self.counter(state, records, publish.subject)?;
            counter.total += increment;
            // A counter stream has no schedules or TTLs, so nothing above has changed the headers.
            (plan.headers, plan.payload) = (counter.headers(publish.headers), Some(counter.payload()));
            plan.counter = Some(counter);
        }
        // Mirrors and sources would take the message for a dead letter, and ignore its id, rollup and TTL.
        if found.has_letter_position {
            plan.remove_header(publish, dead_letters::header::POSITION);
        }
        let stored = plan.rewritten(publish);
        check_size(self.settings(state), &stored)?;
        let net = self.check_capacity(state, records, &stored, plan.flags)?;
        Ok(Decision::Store(Plan { net, ..plan }))
    }

    /// Checks the limits of the stream, its account and the node. Returns the message's net effect on the stream's
    /// totals.
    pub(super) fn check_capacity(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        flags: RecordFlags,
    ) -> Result<Net, PubRefusal> {
        self.check_held_letters(state, flags)?;
        if self.bypasses_limits(state, publish.subject) {
            // The message will be dropped, but its id stays in the duplicate window.
            if flags.has(RecordFlags::HAS_MSG_ID) {
                self.check_growth(state, publish, flags)?;
            }
            return Ok(Net::default());
        }
        let net = self.check_limits(state, records, publish, flags)?;
        self.check_account(state, publish, flags, net)?;
        self.check_growth(state, publish, flags)?;
        Ok(net)
    }

    /// Checks that the stream accepts messages at all.
    pub(super) fn check_open(&self, state: &StreamState) -> Result<(), PubRefusal> {
        if self.halted {
            return Err(PubRefusal::NotReady);
        }
        if state.is_removed() || self.in_flight.stream_removal.is_some() {
            return Err(PubRefusal::StreamNotFound);
        }
        if self.settings(state).sealed { Err(PubRefusal::Sealed) } else { Ok(()) }
    }

    pub(super) fn duplicate(&self, state: &StreamState, id: &[u8], ts: Timestamp, window_ns: u64) -> Option<Admitted> {
        if let Some(seq) = self.in_flight.ids.lookup(id, ts, window_ns) {
            let ordinal = self
                .in_flight
                .pending
                .iter()
                .find(|pending| pending.kind == FrameKind::Messages && seq <= pending.last_seq)
                .map(|pending| pending.ordinal)
                .or(self.open.as_ref().map(|open| open.ordinal));
            return Some(Admitted { seq, ordinal, duplicate_of: Some(seq), batch: None });
        }
        let seq = state.dedup().lookup(id, ts, window_ns)?;
        Some(Admitted { seq, ordinal: None, duplicate_of: Some(seq), batch: None })
    }

    fn check_last_sequence(&self, found: &PublishHeaders<'_>) -> Result<(), PubRefusal> {
        // A malformed number counts as a mismatch.
        let bad = found.bad == Some(BadHeader::LastSequence);
        if bad || found.expected_last_seq.is_some_and(|seq| seq != self.last_seq.get()) {
            return Err(PubRefusal::WrongLastSequence(self.last_seq));
        }
        Ok(())
    }

    fn check_last_msg_id(&self, state: &StreamState, found: &PublishHeaders<'_>) -> Result<(), PubRefusal> {
        let Some(expected) = found.expected_last_msg_id else { return Ok(()) };
        let last = match &self.in_flight.last_msg_id {
            Some((_, id)) => id.as_deref(),
            None => state.last_msg_id(),
        };
        if last == Some(expected) {
            return Ok(());
        }
        Err(PubRefusal::WrongLastMsgId(String::from_utf8_lossy(last.unwrap_or_default()).into_owned()))
    }

    fn check_subject_sequence(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
    ) -> Result<(), PubRefusal> {
        let bad_subject_seq = found.bad == Some(BadHeader::LastSubjectSequence);
        let expected = found.expected_last_subject_seq;
        if expected.is_none() && !bad_subject_seq {
            return match found.expected_last_subject {
                Some(_) => Err(PubRefusal::LastSubjectWithoutSequence),
                None => Ok(()),
            };
        }
        let subject = found.expected_last_subject.unwrap_or(publish.subject);
        let last = self.last_of(state, records, subject, self.before_batch.unwrap_or(self.last_seq));
        if !last.is_certain {
            return Err(PubRefusal::WrongLastSequenceInFlight);
        }
        let last = last.seq.unwrap_or(StreamSeq::ZERO);
        if Some(last.get()) == expected { Ok(()) } else { Err(PubRefusal::WrongLastSequence(last)) }
    }

    /// Records a message's size, which is freed if a later message on its subject replaces it before it is applied.
    pub(super) fn note_len(&mut self, state: &StreamState, stored: &Publish<'_>, seq: StreamSeq) {
        let Settings { discard, limits, .. } = self.settings(state);
        if *discard == Discard::New
            && limits.max_bytes.is_some()
            && limits.max_msgs_per_subject.is_some()
            && !self.bypasses_limits(state, stored.subject)
        {
            self.in_flight.lens.push_back((seq, len_in(state, stored)));
        }
    }

    /// Checks the stream's limits, and returns the message's net effect on the stream's totals.
    pub(super) fn check_limits(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        flags: RecordFlags,
    ) -> Result<Net, PubRefusal> {
        let settings = self.settings(state);
        let limits = settings.limits;
        let len = len_in(state, publish);
        // The message would not fit even in an empty stream.
        if limits.max_bytes.is_some_and(|max| len > max) {
            return Err(PubRefusal::MaxBytes);
        }
        let mut net = Net { messages: 1, bytes: len as i64 };
        if settings.discard == Discard::Old {
            return Ok(net);
        }
        let is_rollup = flags.bits() & RecordFlags::ROLLUPS != 0;
        let per_subject = settings.discard_new_per_subject && !is_rollup;
        if let Some(max) = limits.max_msgs_per_subject {
            let max = max.max(1);
            let open = self.open.as_ref().map(|open| &open.builder);
            let in_flight = self.in_flight.subjects(open, false).get(publish.subject);
            let stored = state.subjects().get(publish.subject);
            // The messages of a partly applied frame are in both indexes.
            let listed = stored.map_or(0, |set| set.rank(state.last_seq()));
            // Messages are omitted only until the limit is applied. Their size then counts as 0.
            let omitted = state.subjects().omitted(publish.subject);
            let applied = listed + omitted;
            let total = applied + in_flight.map_or(0, |set| set.len());
            if total >= max {
                if per_subject {
                    return Err(PubRefusal::MaxMessagesPerSubject);
                }
                // This message evicts the subject's oldest message that no message in flight evicts already.
                net.messages = 0;
                if limits.max_bytes.is_some() {
                    let freed = match stored.and_then(|set| set.nth((total - max).checked_sub(omitted)?)) {
                        Some(evicted) => Some(records.stored_len(state.settings().storage, evicted)),
                        None => in_flight
                            .and_then(|set| set.nth((total - max).checked_sub(applied)?))
                            .and_then(|evicted| self.in_flight.len_of(evicted)),
                    };
                    net.bytes -= freed.unwrap_or(0) as i64;
                }
            }
        }
        let after =
            |total: u64, in_flight: i64, change: i64| i128::from(total) + i128::from(in_flight) + i128::from(change);
        let (messages, bytes) = state.totals_for_admission();
        let messages = after(messages, self.in_flight.net.messages, net.messages);
        if net.messages > 0 && limits.max_msgs.is_some_and(|max| messages > i128::from(max)) {
            return Err(PubRefusal::MaxMessages);
        }
        let bytes = after(bytes, self.in_flight.net.bytes, net.bytes);
        if net.bytes > 0
            && limits.max_bytes.is_some_and(|max| bytes > i128::from(max))
            && !self.is_key_removal(state, publish, flags)
        {
            return Err(PubRefusal::MaxBytes);
        }
        Ok(net)
    }
}

fn len_in(state: &StreamState, publish: &Publish<'_>) -> u64 {
    stored_len(state.settings().storage, publish.subject.len(), publish.headers.len(), publish.payload.len())
}

fn check_size(settings: &Settings, publish: &Publish<'_>) -> Result<(), PubRefusal> {
    let body_len = (publish.headers.len() + publish.payload.len()) as u64;
    if settings.limits.max_msg_size.is_some_and(|max| body_len > max) {
        return Err(PubRefusal::MessageTooLarge);
    }
    if publish.headers.len() > HEADERS_LEN_MAX {
        return Err(PubRefusal::HeadersTooLarge);
    }
    Ok(())
}

pub(super) fn rollup_flags(settings: &Settings, found: &PublishHeaders<'_>) -> Result<RecordFlags, PubRefusal> {
    let Some(value) = found.rollup else {
        return Ok(RecordFlags::NONE);
    };
    if !settings.allow_rollup || settings.deny_purge {
        return Err(PubRefusal::Rollup("rollup not permitted".to_owned()));
    }
    // nats-server ignores case, and reports an invalid value in lower case.
    match &value.to_ascii_lowercase()[..] {
        b"sub" => Ok(RecordFlags::ROLLUP_SUBJECT),
        b"all" => Ok(RecordFlags::ROLLUP_ALL),
        other => {
            let other = String::from_utf8_lossy(other);
            Err(PubRefusal::Rollup(format!("rollup value invalid: {other:?}")))
        }
    }
}

pub(super) fn ttl_flags(settings: &Settings, found: &PublishHeaders<'_>) -> Result<RecordFlags, PubRefusal> {
    let bad = found.bad == Some(BadHeader::Ttl);
    if found.ttl.is_none() && !bad {
        return Ok(RecordFlags::NONE);
    }
    if !settings.allow_msg_ttl {
        return Err(PubRefusal::TtlDisabled);
    }
    if bad {
        return Err(PubRefusal::TtlInvalid);
    }
    Ok(RecordFlags::HAS_TTL)
}
