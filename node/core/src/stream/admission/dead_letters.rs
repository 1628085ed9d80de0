//! Admits dead letters at their target. A letter that cannot be stored holds up the later ones, and is never skipped.

use headwater_protocol::api::dead_letters::{self, header};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::{Batch, Message};
use headwater_protocol::headers::{HeaderBlock, HeaderBuilder};

use super::{Admission, HEADERS_LEN_MAX, Plan, Publish};
use crate::frame::RecordFlags;
use crate::ids::Timestamp;
use crate::stream::dead_letters::Position;
use crate::stream::image::is_deliverable_subject;
use crate::stream::{CopyError, PubRefusal, Records, StreamState};

impl Admission {
    /// The number of the last dead letter from `source` that is applied or in flight.
    #[doc(hidden)]
    pub fn last_letter_from(&self, state: &StreamState, source: &str, epoch: u64) -> u64 {
        let sender = Position::sender_of(source, epoch);
        self.copies.letters.last_of(sender).max(state.received.last_of(sender))
    }

    /// Admits the letters of a batch that the stream does not have yet, in frames of their own. It stops at one that
    /// must wait for backpressure to ease, or for a read.
    ///
    /// # Errors
    /// Why the next letter is rejected. Earlier ones may have been admitted.
    #[doc(hidden)]
    pub fn admit_dead_letters(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        source: &str,
        batch: &Batch,
        now: Timestamp,
    ) -> Result<(), ApiError> {
        self.sync(state);
        self.check_open(state).map_err(rejected)?;
        let settings = self.settings(state);
        if !settings.dead_letters_from.contains(source) {
            return Err(error::stream_general(dead_letters::not_listed(&settings.name, source)));
        }
        self.rewind_if_ahead(state, records, now);
        let sender = Position::sender_of(source, batch.incarnation);
        self.seal_open();
        self.copies.is_open = true;
        let mut result = Ok(true);
        for letter in &batch.messages {
            if letter.seq > self.last_letter_from(state, source, batch.incarnation) {
                result = self.admit_letter(state, records, Position { sender, number: letter.seq }, letter, now);
            }
            if result != Ok(true) {
                break;
            }
        }
        self.seal_open();
        self.copies.is_open = false;
        result.map(drop)
    }

    /// Returns false if the letter must wait.
    fn admit_letter(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        position: Position,
        letter: &Message,
        now: Timestamp,
    ) -> Result<bool, ApiError> {
        let Message { subject, payload, .. } = letter;
        let now = now.max(self.last_ts);
        if !self.has_room() || !self.is_ready(state, records, &Publish { subject, headers: &[], payload: &[], now }) {
            return Ok(false);
        }
        // The source may have been restored from a forged archive.
        if !is_deliverable_subject(subject) || letter.headers.len() > 3 * HEADERS_LEN_MAX {
            return Err(error::stream_general("the next dead letter has an invalid subject or header size"));
        }
        if self.bypasses_limits(state, subject) {
            let subject = String::from_utf8_lossy(subject);
            return Err(error::stream_general(format_args!("no consumer of this interest stream wants {subject:?}")));
        }
        if self.settings(state).limits.max_msg_size.is_some_and(|max| published_len(letter) as u64 > max) {
            return Err(rejected(PubRefusal::MessageTooLarge));
        }
        self.check_payload(payload).map_err(rejected)?;
        let mut headers = HeaderBuilder::from_block(&letter.headers);
        headers.add(header::POSITION, position.to_header());
        // Without flags, the message's own id, TTL and rollup have no effect here.
        let publish = Publish { subject, headers: &headers.finish(), payload, now };
        self.check_held_letters(state, RecordFlags::NONE).map_err(rejected)?;
        let net = self.check_limits(state, records, &publish, RecordFlags::NONE).map_err(rejected)?;
        // Memory pressure does not reject a letter, because only storing it frees its source's memory.
        self.check_account(state, &publish, RecordFlags::NONE, net).map_err(rejected)?;
        self.store(state, records, &publish, None, Plan { net, ..Plan::default() }).map_err(rejected)?;
        self.copies.letters.record(position);
        Ok(true)
    }
}

fn rejected(why: PubRefusal) -> ApiError {
    CopyError::Stream(why).into()
}

/// At most the size that a letter's message had, so that a target can have the `max_msg_size` of its source.
fn published_len(letter: &Message) -> usize {
    let own = HeaderBlock(&letter.headers).iter().filter(|(name, _)| !name.starts_with(header::PREFIX.as_bytes()));
    own.map(|(name, value)| name.len() + value.len()).sum::<usize>() + letter.payload.len()
}
