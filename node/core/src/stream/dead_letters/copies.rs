//! Dead letters below format level 5, where a checkpoint cannot refer to a removed message (ADR 77).
//!
//! A replica therefore copies its retained messages into their letters, and the leader bounds what is retained.

use std::sync::Arc;

use bytes::Bytes;
use headwater_protocol::api::dead_letters::HELD_BYTES_DEFAULT;
use headwater_protocol::subject;

use super::LETTER_COST;
use crate::budget::Budget;
use crate::consumer::letters::{Body, Original};
use crate::ids::StreamSeq;
use crate::stream::{Command, Records, StreamState};

impl StreamState {
    /// The most bytes of dead letters whose messages a client may remove.
    #[doc(hidden)]
    pub fn max_copied_bytes(&self) -> u64 {
        self.max_held_bytes().max(HELD_BYTES_DEFAULT)
    }

    /// Whether `command` may remove a message that a letter would then need a copy of.
    #[doc(hidden)]
    pub fn removes_held_message(&self, command: &Command) -> bool {
        let removes = |message: &Original| match command {
            Command::Purge(purge) => {
                let filter = purge.filter.as_deref().filter(|filter| !filter.is_empty()).unwrap_or(">");
                purge.seq.is_none_or(|end| end == StreamSeq::ZERO || message.seq < end)
                    && subject::overlaps(filter.as_bytes(), &message.subject)
            }
            // An erasure drops the letters.
            Command::DeleteMessage(delete) => !delete.erase && delete.seq == message.seq,
            _ => false,
        };
        self.consumers.letters.originals().any(|message| message.body == Body::InStream && removes(message))
    }

    /// Copies retained messages into their letters, and returns whether none is left. It stops when the budget is spent,
    /// at a message that is not [ready](Records::is_ready), and at an unreadable one that a peer can repair.
    #[doc(hidden)]
    pub fn copy_retained(&mut self, records: &dyn Records, has_peers: bool, budget: &mut Budget) -> bool {
        assert!(!self.is_applying(), "the store lacks the messages of an unfinished entry");
        let held = &mut self.consumers.letters;
        loop {
            let Some((seq, bytes)) = held.retained_from(StreamSeq::FIRST).next().map(|(seq, it)| (seq, it.bytes))
            else {
                return true;
            };
            if budget.is_spent() || !records.is_ready(seq) {
                return false;
            }
            let body = match records.stored_record(seq) {
                // A slice of the record would keep its whole frame in memory.
                Ok(Some(stored)) => stored.published().map_or(Body::Damaged, |record| {
                    Body::Copied(Arc::new([record.headers(), record.payload()].map(Bytes::copy_from_slice)))
                }),
                read if !has_peers && (read.is_ok() || records.is_damaged(seq)) => Body::Damaged,
                _ => return false,
            };
            held.set_body(seq, Some(&body));
            budget.spend(LETTER_COST + bytes / 256);
        }
    }
}
