//! Turns messages into *dead letters* when a consumer gives them up, or a limit removes them first (ADR 75).
//!
//! Once the held letters reach their limit, the stream is *full of letters*. Its publishers then wait or are rejected
//! (`admission/held_letters.rs`), and its limits pause at a message that would become another letter. They continue when
//! a target has stored some.

mod batch;
mod copies;
mod received;
mod retained;

use headwater_protocol::api::dead_letters::HELD_BYTES_DEFAULT;

pub(super) use self::received::{Position, Received};
pub use self::retained::Kept;
use super::apply::steps::Steps;
use super::remove::Removals;
use super::slice::{Source, Stop};
use super::{Outline, Records, StreamState};
use crate::consumer::letters::{Body, Cause, LETTER_OVERHEAD, Letter, Original, Reason};
use crate::consumer::{ConsumerEntry, ConsumerOp, ConsumerSet};
use crate::ids::StreamSeq;

/// Budget units for adding or dropping a letter.
pub(super) const LETTER_COST: u64 = 16;

/// The letters that a term or an exhaustion makes.
pub(super) fn given_up(op: &ConsumerOp, entry: &ConsumerEntry, consumers: &ConsumerSet) -> Vec<(StreamSeq, Cause)> {
    let (id, runs, reason) = match op {
        ConsumerOp::Term { id, runs } => (*id, runs, Reason::Terminated),
        ConsumerOp::Exhausted { id, runs } => (*id, runs, Reason::MaxDeliver),
        _ => return Vec::new(),
    };
    let Some(state) = consumers.get(id) else { return Vec::new() };
    let letter = |seq| {
        let cause = state.cause(seq, reason)?;
        Some((seq, Cause { detail: entry.reasons.get(&(id, seq)).map_or("", String::as_str).into(), ..cause }))
    };
    runs.iter().flat_map(|run| state.pending_in(*run)).map_while(letter).collect()
}

impl StreamState {
    /// Reads what a letter says about a live message. The body is the one that it has once the message is removed.
    fn read_original(&self, seq: StreamSeq, source: &Source<'_>) -> Result<Original, Stop> {
        let read = source.with(seq, |record| Original {
            seq,
            stored_at: record.ts,
            subject: record.subject().into(),
            len: (record.headers().len() + record.payload_len()) as u32,
            body: Body::Retained { crc: record.crc },
        });
        match read {
            // An R1 stream continues without an unreadable message.
            Err(stop @ Stop::Damaged(_)) if source.records.is_damaged(seq) => {
                let Outline { subject, .. } = source.records.outline(seq).ok_or(stop)?;
                let stored_at = self.time_of_unreadable(seq, source)?;
                Ok(Original { seq, stored_at, subject, len: 0, body: Body::Damaged })
            }
            read => read,
        }
    }

    /// The bytes of held dead letters at which the stream holds back its publishers.
    #[doc(hidden)]
    pub fn max_held_bytes(&self) -> u64 {
        self.settings.max_held_bytes.unwrap_or(HELD_BYTES_DEFAULT)
    }

    /// Whether the held dead letters have reached their limit.
    #[doc(hidden)]
    #[inline]
    pub fn is_full_of_letters(&self) -> bool {
        self.consumers.letters.bytes() >= self.max_held_bytes()
    }

    /// The steps that continue the limits after a target has stored letters.
    pub(super) fn resume_limits(&mut self) -> Steps {
        // Each search of all subjects should be able to remove many messages.
        let searches =
            self.consumers.letters.has_paused_limit && 2 * self.consumers.letters.bytes() <= self.max_held_bytes();
        self.plan_limits(searches)
    }

    /// Makes a letter of a message that stays in the stream.
    pub(super) fn hold_letter(&mut self, seq: StreamSeq, cause: &Cause, source: &Source<'_>) -> Result<(), Stop> {
        source.check()?;
        let mut original = self.read_original(seq, source)?;
        if original.body != Body::Damaged {
            original.body = Body::InStream;
        }
        self.consumers.letters.push(Letter { cause: cause.clone(), original }, source.now);
        source.spend(LETTER_COST);
        Ok(())
    }

    /// Retains the messages from `next` on that letters refer to, because all messages are about to be removed.
    pub(super) fn retain_all(&mut self, next: &mut StreamSeq, source: &Source<'_>) -> Result<(), Stop> {
        while let Some(seq) = self.consumers.letters.next_reference(*next) {
            source.check()?;
            if self.is_live(seq) {
                let body = match source.records.resident_outline(seq) {
                    Some(outline) => Body::Retained { crc: outline.crc },
                    None => self.read_original(seq, source)?.body,
                };
                self.consumers.letters.set_body(seq, Some(&body));
            }
            source.spend(LETTER_COST);
            *next = seq.next();
        }
        Ok(())
    }

    /// Removes a live message because of a limit, and makes its letters. If it would be retained and the stream
    /// `is_full` of them, it leaves the message and returns false.
    pub(super) fn evict(
        &mut self,
        seq: StreamSeq,
        reason: Reason,
        is_full: bool,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<bool, Stop> {
        source.check()?;
        let causes = match source.records.resident_outline(seq) {
            Some(outline) => self.consumers.letters_for(seq, &outline.subject, reason),
            None => self.consumers.letters_for(seq, &self.read_original(seq, source)?.subject, reason),
        };
        if is_full && (!causes.is_empty() || self.consumers.letters.refers_to(seq)) {
            // The other limits find their next message without a search.
            self.consumers.letters.has_paused_limit |= reason == Reason::MaxMessagesPerSubject;
            return Ok(false);
        }
        let original = if causes.is_empty() { None } else { Some(self.read_original(seq, source)?) };
        // Nothing may stop after this, because the step would be run again.
        self.remove_one(seq, source, removals)?;
        source.spend(self.consumers.needs_cost() + LETTER_COST * causes.len() as u64);
        for (cause, original) in causes.into_iter().zip(original.iter().cycle()) {
            self.consumers.letters.push(Letter { cause, original: original.clone() }, source.now);
        }
        Ok(true)
    }
}

/// The bytes of dead letters that a round of the leader's timers may still make.
pub(super) struct Allowance(u64);

impl Allowance {
    /// A node that is short of memory holds the letters of only one message at a time.
    pub(super) fn new(state: &StreamState, has_memory: bool) -> Self {
        let limit = if has_memory { state.max_held_bytes() } else { 1 };
        Self(limit.saturating_sub(state.consumers.letters.bytes()))
    }

    /// Whether a message may expire in this round.
    pub(super) fn admits(&mut self, seq: StreamSeq, state: &StreamState, records: &dyn Records) -> bool {
        if !state.consumers.makes_letters() {
            return true;
        }
        if !records.is_ready(seq) {
            return false;
        }
        // Applying the expiry deals with an unreadable message.
        let Ok(Some(stored)) = records.stored_record(seq) else { return true };
        let record = stored.as_record();
        let made = state.consumers.letters_for(seq, record.subject(), Reason::Expired).len() as u64;
        let letters = made + u64::from(state.consumers.letters.refers_to(seq));
        let is_admitted = letters == 0 || self.0 > 0;
        self.0 = self.0.saturating_sub(letters * (LETTER_OVERHEAD + state.len_of(&record)));
        is_admitted
    }
}
