//! The leader's timers: expiry, delete markers and schedules. A *round* is one call of [`Admission::run_timers`].
//!
//! Only one round is in flight at a time, so a round never repeats the work of the previous one. If a round's entries
//! are lost in a leader change, the next leader recomputes them from applied state.

use headwater_protocol::duration;
use headwater_protocol::headers::HeaderBuilder;

use super::{Admission, Plan, Publish};
use crate::frame::RecordFlags;
use crate::ids::{Ordinal, StreamSeq, Timestamp};
use crate::memory::Growth;
use crate::stream::dead_letters::Allowance;
use crate::stream::in_flight::Net;
use crate::stream::{Command, Expire, ExpireListed, PubRefusal, Records, StreamState, headers, stored_len};

/// Most messages that a round examines for the age limit, and most that it takes by TTL.
const EXPIRE_COUNT_MAX: u32 = 10_000;
/// Lowers that limit if each message may need a delete marker, which costs as much as a publish.
const MARKED_COUNT_MAX: usize = 1024;
/// Most payload bytes that a round reads for the age limit, and most that it reads for the markers of TTLs.
const EXPIRE_BYTES_MAX: usize = 32 << 20;

/// Truncates `seqs` to one round's limits. Only large messages count toward the limit on bytes, because the limit on
/// the count bounds the others.
fn one_round(seqs: impl Iterator<Item = StreamSeq>, records: &dyn Records) -> impl Iterator<Item = StreamSeq> {
    let mut bytes = 0;
    seqs.take(EXPIRE_COUNT_MAX as usize).take_while(move |seq| {
        let is_below_limit = bytes < EXPIRE_BYTES_MAX;
        bytes += records.resident_outline(*seq).map_or(0, |outline| outline.payload_len);
        is_below_limit
    })
}

fn round_len(state: &StreamState) -> usize {
    if state.settings().marker_ttl_ns.is_some() { MARKED_COUNT_MAX } else { EXPIRE_COUNT_MAX as usize }
}

/// The inputs of a round.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimerRound {
    /// The leader's clock.
    pub now: Timestamp,
    /// The stream cannot take new messages, so schedules wait. Expiry continues.
    pub is_full: bool,
    /// Other replicas exist, so an unreadable message waits for its repair.
    pub has_peers: bool,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Last entry of the newest round.
    round: Option<Ordinal>,
    /// No message that the age limit may still remove was stored before this time.
    oldest: Timestamp,
    /// As [`ExpireListed::age_from`], but possibly ahead of the log.
    age_from: StreamSeq,
    /// The number of never-expiring messages skipped since `age_from` was last logged.
    skipped: u32,
}

impl Timers {
    pub(super) fn rewind(&mut self) {
        self.oldest = Timestamp::ZERO;
    }
}

impl Admission {
    /// Sequences the work that is due, and returns whether there was any. It reads no message while nothing can be due.
    /// Work on messages that are not [ready](Records::is_ready) is left for a later round.
    pub fn run_timers(&mut self, state: &StreamState, records: &dyn Records, round: TimerRound) -> bool {
        self.sync(state);
        let is_busy = self.timers.round.is_some_and(|last| state.last_effective() < (self.term, last));
        let is_changing = self.in_flight.settings.is_some() || self.in_flight.stream_removal.is_some();
        if is_busy || state.is_applying() || is_changing || self.halted || state.is_removed() || state.settings().sealed
        {
            return false;
        }
        let before = (self.next_ordinal, self.last_seq);
        self.rewind_if_ahead(state, records, round.now);
        let expiry = if state.settings().allow_msg_ttl {
            self.list_expired(state, records, round).map(Command::ExpireListed)
        } else {
            self.expire_by_age(state, records, round.now).map(Command::Expire)
        };
        if let Some(command) = expiry.or_else(|| self.expire_ids(state, round.now))
            && self.propose(state, command, round.now).is_err()
        {
            self.timers = Timers::default();
        }
        // Until a rewind is applied, the oldest message can be later than those that follow it.
        self.timers.oldest = self.timers.oldest.min(self.last_ts);
        if !round.is_full && !state.is_full_of_letters() && self.pressure().admits(Growth::Message) {
            self.fire_schedules(state, records, round.now);
        }
        let has_acted = before != (self.next_ordinal, self.last_seq);
        self.timers.round = self.newest_in_flight().filter(|_| has_acted);
        has_acted
    }

    /// Whether it is known that no timer and no open batch needs a round before `until`.
    pub fn is_idle_until(&self, state: &StreamState, until: Timestamp) -> bool {
        self.in_flight_bytes() == 0
            && self.batches.is_empty()
            && (state.messages() == 0 || self.age_cutoff(state, until).is_none())
            && state.ttls.first().is_none_or(|(deadline, _)| until < *deadline)
            && state.schedules.due_at(until).next().is_none()
            && !self.has_stale_ids(state, until)
    }

    /// An expiry that only advances the log's time, for a round in which no message is due.
    fn expire_ids(&self, state: &StreamState, now: Timestamp) -> Option<Command> {
        self.has_stale_ids(state, now).then(|| {
            if state.settings().allow_msg_ttl {
                Command::ExpireListed(ExpireListed { now, age_from: state.age_from, seqs: Vec::new() })
            } else {
                Command::Expire(Expire { now, max_count: EXPIRE_COUNT_MAX })
            }
        })
    }

    /// Messages stored up to the returned time are too old. `None` if it is known that there are none.
    fn age_cutoff(&self, state: &StreamState, now: Timestamp) -> Option<Timestamp> {
        let cutoff = Timestamp::new(now.get().checked_sub(state.settings().limits.max_age_ns?)?);
        (self.timers.oldest <= cutoff).then_some(cutoff)
    }

    fn expire_by_age(&mut self, state: &StreamState, records: &dyn Records, now: Timestamp) -> Option<Expire> {
        let cutoff = self.age_cutoff(state, now)?;
        self.timers.oldest =
            state.time_of(state.next_live(StreamSeq::FIRST).filter(|seq| records.is_ready(*seq))?, records);
        let is_due = self.timers.oldest <= cutoff && self.allowance(state).admits(state.first_seq(), state, records);
        is_due.then_some(Expire { now, max_count: EXPIRE_COUNT_MAX })
    }

    fn allowance(&self, state: &StreamState) -> Allowance {
        Allowance::new(state, self.pressure().admits(Growth::Message))
    }

    fn list_expired(&mut self, state: &StreamState, records: &dyn Records, round: TimerRound) -> Option<ExpireListed> {
        let by_ttl = state
            .ttls
            .iter()
            .take_while(|(deadline, _)| *deadline <= round.now)
            .map(|(_, seq)| *seq)
            .take(round_len(state));
        // A marker needs the subject.
        let is_ready = |seq: &StreamSeq| state.settings().marker_ttl_ns.is_none() || records.is_ready(*seq);
        let mut allowance = self.allowance(state);
        let due = one_round(by_ttl, records).take_while(is_ready);
        let mut seqs: Vec<StreamSeq> = due.take_while(|seq| allowance.admits(*seq, state, records)).collect();
        self.list_too_old(state, records, round, &mut allowance, &mut seqs);
        // A long run of exempt messages is logged too, so that the next leader does not read it again.
        if seqs.is_empty() && self.timers.skipped < EXPIRE_COUNT_MAX {
            return None;
        }
        self.timers.skipped = 0;
        seqs.sort_unstable();
        seqs.dedup();
        if let Some(ttl_ns) = state.settings().marker_ttl_ns
            && self.place_markers(state, records, round, &seqs, ttl_ns).is_none()
        {
            self.timers = Timers::default();
            return None;
        }
        Some(ExpireListed { now: round.now, age_from: self.timers.age_from, seqs })
    }

    fn list_too_old(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        round: TimerRound,
        allowance: &mut Allowance,
        seqs: &mut Vec<StreamSeq>,
    ) {
        self.timers.age_from = self.timers.age_from.max(state.age_from);
        let Some(cutoff) = self.age_cutoff(state, round.now) else { return };
        for seq in one_round(state.live_from(self.timers.age_from), records).take_while(|seq| records.is_ready(*seq)) {
            let (ts, is_exempt) = match records.stored_record(seq) {
                Ok(Some(stored)) => (stored.as_record().ts, headers::never_expires(&stored.as_record())),
                _ if !round.has_peers && records.is_damaged(seq) => (state.time_of(seq, records), false),
                _ => break,
            };
            self.timers.oldest = ts;
            if ts > cutoff
                || seqs.len() >= 2 * round_len(state)
                || !(is_exempt || allowance.admits(seq, state, records))
            {
                break;
            }
            if is_exempt {
                self.timers.skipped += 1;
            } else {
                seqs.push(seq);
            }
            self.timers.age_from = seq.next();
        }
    }

    /// Admits a marker for each subject that removing `expired` would empty. A marker rolls up its subject and precedes
    /// the expiry in the log, so no crash can separate the two. `None` if the expiry must wait.
    fn place_markers(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        round: TimerRound,
        expired: &[StreamSeq],
        ttl_ns: u64,
    ) -> Option<()> {
        let mut headers = HeaderBuilder::new();
        let ttl = duration::format(i64::try_from(ttl_ns).unwrap_or(i64::MAX));
        headers.add("Nats-Marker-Reason", "MaxAge").add("Nats-TTL", ttl).add("Nats-Rollup", "sub");
        let headers = headers.finish();
        let flags = RecordFlags::MARKER.with(RecordFlags::HAS_TTL).with(RecordFlags::ROLLUP_SUBJECT);
        for seq in expired.iter().copied() {
            let subject: Box<[u8]> = match records.stored_record(seq) {
                Ok(Some(stored)) if stored.as_record().flags.has(RecordFlags::MARKER) => continue,
                Ok(Some(stored)) => stored.as_record().subject().into(),
                _ if round.has_peers => return None,
                _ => records.outline(seq)?.subject,
            };
            let mut last = self.last_of(state, records, &subject, self.last_seq).seq;
            if last != Some(seq) {
                continue;
            }
            while let Some(expiring) = last.filter(|last| expired.binary_search(last).is_ok()) {
                last = self.last_of(state, records, &subject, StreamSeq::new(expiring.get() - 1)).seq;
            }
            if last.is_none() {
                let marker = Publish { subject: &subject, headers: &headers, payload: &[], now: round.now };
                self.store_generated(state, records, &marker, flags).ok()?;
            }
        }
        Some(())
    }

    /// Admits a message that the server generated. No limit rejects it, because it has no publisher that could retry.
    pub(super) fn store_generated(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        flags: RecordFlags,
    ) -> Result<(), PubRefusal> {
        let Publish { subject, headers, payload, now } = *publish;
        let bytes = stored_len(state.settings().storage, subject.len(), headers.len(), payload.len()) as i64;
        let messages = i64::from(!flags.has(RecordFlags::MARKER));
        let net = if self.bypasses_limits(state, subject) { Net::default() } else { Net { messages, bytes } };
        let publish = Publish { now: now.max(self.last_ts), ..*publish };
        self.store(state, records, &publish, None, Plan { flags, net, ..Plan::default() }).map(drop)
    }
}
