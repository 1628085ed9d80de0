//! The leader's part of message schedules: validating them, and producing their messages.

use std::borrow::Cow;

use headwater_protocol::headers::HeaderBuilder;
use headwater_protocol::mapping::SUBJECT_BYTES_MAX;
use headwater_protocol::{rfc3339, subject};

use super::reads::Probe;
use super::{Admission, FRAME_COUNT_MAX, IN_FLIGHT_BYTES_MAX, Plan, Publish};
use crate::frame::RecordFlags;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::headers::{FeatureHeaders, PublishHeaders};
use crate::stream::refusal::FeatureError;
use crate::stream::schedule::{PURGE, Pattern};
use crate::stream::{PubRefusal, Records, StreamState, Ttl};

impl Admission {
    /// Validates a schedule, and returns its flags. Other messages get none.
    pub(super) fn check_schedule(
        &self,
        state: &StreamState,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
        features: &FeatureHeaders<'_>,
    ) -> Result<RecordFlags, PubRefusal> {
        let settings = self.settings(state);
        let Some(pattern) = Pattern::of(features)? else { return Ok(RecordFlags::NONE) };
        let require = |holds: bool, error: FeatureError| if holds { Ok(()) } else { Err(error) };
        require(pattern.first(publish.now).is_some(), FeatureError::SchedulePattern)?;
        require(features.schedule_ttl.is_none_or(|ttl| Ttl::parse(ttl).is_some()), FeatureError::ScheduleTtl)?;
        require(features.schedule_rollup.is_none_or(|rollup| rollup == b"sub"), FeatureError::ScheduleRollup)?;
        if features.schedule_ttl.is_some() && !settings.allow_msg_ttl {
            return Err(PubRefusal::TtlDisabled);
        }
        let is_sibling = |other: &[u8]| {
            other != publish.subject
                && other.len() <= SUBJECT_BYTES_MAX
                && subject::is_valid_literal(other)
                && settings.subjects.iter().any(|filter| subject::matches(filter.as_bytes(), other))
        };
        let is_target = |target| is_sibling(target) && self.transformed(state, target, publish.now).is_ok();
        require(features.target.is_some_and(is_target), FeatureError::ScheduleTarget)?;
        require(
            features.source.is_none_or(is_sibling) && features.source != features.target,
            FeatureError::ScheduleSource,
        )?;
        require(found.rollup.is_none_or(|rollup| rollup.eq_ignore_ascii_case(b"sub")), FeatureError::ScheduleRollup)?;
        Ok(RecordFlags::SCHEDULE.with(RecordFlags::ROLLUP_SUBJECT))
    }

    /// Validates a message that cancels a schedule, and returns its flags. Other messages get none.
    pub(super) fn check_cancellation(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        features: &FeatureHeaders<'_>,
        plan: &mut Plan,
    ) -> Result<RecordFlags, FeatureError> {
        let scheduler = match (features.scheduler, features.schedule_next) {
            (None, None) => return Ok(RecordFlags::NONE),
            (Some(scheduler), Some(PURGE)) if scheduler != publish.subject && subject::is_valid_literal(scheduler) => {
                scheduler
            }
            _ => return Err(FeatureError::Scheduler),
        };
        let stored = self.stored_subject(state, records, scheduler, publish.now);
        let last = self.last_of(state, records, &stored, self.last_seq).seq;
        if last.is_some_and(|seq| !self.is_schedule(state, &stored, seq)) {
            return Err(FeatureError::Scheduler);
        }
        if *stored != *scheduler {
            plan.set_header(publish, "Nats-Scheduler", &String::from_utf8_lossy(&stored));
        }
        Ok(RecordFlags::UPDATES_SCHEDULE)
    }

    /// Whether a message of `subject`, stored or in flight, is a schedule.
    pub(super) fn is_schedule(&self, state: &StreamState, subject: &[u8], seq: StreamSeq) -> bool {
        state.schedules.contains(seq) || self.in_flight.schedules.newest(subject) == Some(&(seq, ()))
    }

    /// Resolves a subject that a header names: to itself if it has messages, and otherwise through the stream's
    /// transform.
    pub(super) fn stored_subject<'a>(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        named: &'a [u8],
        now: Timestamp,
    ) -> Cow<'a, [u8]> {
        match self.transformed(state, named, now) {
            Ok(Some(mapped)) if self.last_of(state, records, named, self.last_seq).seq.is_none() => mapped.into(),
            _ => named.into(),
        }
    }

    /// Admits the messages of due schedules, at most a frame's worth. Payloads count with their uncompressed size,
    /// because each is decompressed and compressed again.
    pub(super) fn fire_schedules(&mut self, state: &StreamState, records: &dyn Records, now: Timestamp) {
        let (records, mut fired, mut bytes) = (&Probe::new(records), 0, 0);
        for (due, seq) in state.schedules.due_at(now) {
            let is_full = fired == FRAME_COUNT_MAX || bytes >= IN_FLIGHT_BYTES_MAX || (fired > 0 && !self.has_room());
            if records.has_missed() || is_full {
                break;
            }
            if let Some(payload_len) = self.fire(state, records, seq, due, now) {
                (fired, bytes) = (fired + 1, bytes + payload_len);
            }
        }
    }

    /// Admits the message of one due schedule, and returns the length of its payload. `None` if the schedule stays due,
    /// because it cannot be read or an entry in flight may replace or remove it.
    fn fire(
        &mut self,
        state: &StreamState,
        records: &Probe<'_>,
        seq: StreamSeq,
        due: Timestamp,
        now: Timestamp,
    ) -> Option<usize> {
        let read = |seq| records.stored_record(seq).ok()?;
        let stored = read(seq)?;
        let schedule = stored.as_record();
        let own = self.last_of(state, records, schedule.subject(), seq);
        let newest = self.last_of(state, records, schedule.subject(), self.last_seq);
        if own.seq != Some(seq) || !own.is_certain || newest.seq > Some(state.last_seq()) {
            return None;
        }
        let found = FeatureHeaders::scan(schedule.headers());
        let next = Pattern::of(&found).ok()??.next(due, now);
        let source = found.source.map(|source| self.stored_subject(state, records, source, now));
        let sampled = source.and_then(|source| self.last_of(state, records, &source, state.last_seq()).seq);
        let content = sampled.map_or_else(|| Some(stored.clone()), read)?.published()?;

        let mut headers = inherited_headers(content.headers());
        headers.add("Nats-Scheduler", schedule.subject());
        headers
            .add("Nats-Schedule-Next", next.map_or_else(|| PURGE.to_vec(), |next| rfc3339::format(next.get()).into()));
        let mut flags = RecordFlags::UPDATES_SCHEDULE;
        if let Some(ttl) = found.schedule_ttl {
            let raised = Ttl::parse(ttl)?.raised_for_markers(self.settings(state));
            headers.add("Nats-TTL", raised.as_ref().map_or(ttl, String::as_bytes));
            flags = flags.with(RecordFlags::HAS_TTL);
        }
        if let Some(rollup) = found.schedule_rollup {
            headers.add("Nats-Rollup", rollup);
            flags = flags.with(RecordFlags::ROLLUP_SUBJECT);
        }
        if content.flags().has(RecordFlags::MARKER) {
            flags = flags.with(RecordFlags::MARKER);
        }
        // A transform that was set after the schedule, and cannot map its target, leaves the target as it is.
        let target = found.target?;
        let mapped = self.transformed(state, target, now).ok().flatten();
        let subject = mapped.as_deref().unwrap_or(target);
        let publish = Publish { subject, headers: &headers.finish(), payload: content.payload(), now };
        if self.settings(state).republish.is_some() {
            // Storing needs this lookup for republishing and cannot be undone, so probe for a cache miss first.
            self.last_of(state, records, subject, self.last_seq);
        }
        if records.has_missed() {
            return None;
        }
        self.store_generated(state, records.records, &publish, flags).ok().map(|()| publish.payload.len())
    }
}

/// The headers of `block` without those that were instructions for storing it.
fn inherited_headers(block: &[u8]) -> HeaderBuilder {
    HeaderBuilder::from_untrusted(block, |name| {
        let prefixes = ["Nats-Schedule", "Nats-Expected-", "Nats-Batch-"];
        !matches!(name, b"Nats-Msg-Id" | b"Nats-TTL" | b"Nats-Rollup")
            && !prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
    })
}
