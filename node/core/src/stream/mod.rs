//! What a stream is: its replicated state, the commands that change it, and the leader's sequencer.
//!
//! ```text
//! publish ─▶ Admission (leader) ─ frame ─▶ group's log ─▶ StreamState::apply (every replica)
//!              ▲  decides everything that may be refused        │ decides nothing but void or not
//!              └────────────── applied(ordinal) ────────────────┘
//! ```

mod admission;
mod apply;
mod block_index;
mod command;
mod consumers;
mod dedup;
mod digest;
mod headers;
mod image;
mod in_flight;
mod limits;
mod origin;
mod queries;
mod refusal;
mod remove;
mod republish;
mod schedule;
mod slice;
mod state;
mod ttl;

pub use admission::{
    AbandonReason, Admission, Admitted, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BatchPart, Copied, CopyError,
    FRAME_BYTES_TARGET, FRAME_COUNT_MAX, HEADERS_LEN_MAX, IN_FLIGHT_BYTES_MAX, Proposed, Publish, Refused, TimerRound,
};
pub use apply::{Applied, Damaged, Outcome, Progress, Rejection, SeqRange, StreamEvent, Void};
pub use block_index::{BlockIndex, BlockIndexBuilder, FrameEntry, FrameMessages, Rebuild};
pub use command::{
    BeginBody, Command, ConfigChange, DeleteMessage, Expire, ExpireListed, Purge, Remove, decode_command,
};
pub use consumers::StreamView;
pub use dedup::DedupWindow;
pub use image::{IMAGE_VERSION, ImageCapture, Lost, Mismatch, Restoration, RestorePoint, Span};
pub use limits::{Discard, Limits, Retention, Settings, StorageKind, stored_len};
pub use origin::{Advance, Cursor, Origin, OriginId, ReplacedSource};
pub use queries::StreamCounts;
pub use queries::scan::{Scan, Scanned};
pub use queries::search::Search;
pub use refusal::{FeatureError, PubRefusal};
pub use republish::{RepublishRule, Republished};
pub use state::StreamState;
pub use ttl::Ttl;

use std::ops::RangeInclusive;

use crate::frame::{OwnedRecord, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};
use crate::seq_set::SeqSet;

/// Where message bodies are: implemented by the store.
pub trait Records {
    /// The message with this sequence, as long as it is live or its removal is not yet covered by a
    /// checkpoint; `None` if it is not kept here.
    ///
    /// # Errors
    /// [`Damaged`] if it is kept and cannot be read: never to be taken for a message that is not there.
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged>;

    /// As [`record`](Self::record), without a look at the payload. The state asks for nothing else: what leaves a stream
    /// is looked up at every publish once that is full, and must not be decompressed for it. So a store has its own.
    ///
    /// # Errors
    /// [`Damaged`] if it is kept and cannot be read.
    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        Ok(self.record(seq)?.map(StoredRecord::from))
    }

    /// As [`record`](Self::record), for several: the last one that was read together with it.
    ///
    /// # Errors
    /// [`Damaged`] if it is kept and cannot be read.
    fn readable_up_to(&self, seq: StreamSeq) -> Result<StreamSeq, Damaged> {
        self.stored_record(seq).map(|_| seq)
    }

    /// Whether reading this message would not wait for the disk. If it would, the store starts to load it and the caller
    /// tries again later. The answer differs between replicas, so it may delay a decision but never change one.
    fn is_ready(&self, seq: StreamSeq) -> bool {
        let _ = seq;
        true
    }

    /// Whether a message that could not be read just now is damaged, so that it never can be.
    fn is_damaged(&self, seq: StreamSeq) -> bool {
        let _ = seq;
        false
    }

    /// What the index of its block knows of a message that cannot be read.
    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        let _ = seq;
        None
    }

    /// The outline of a message, if it is in memory. A store keeps those of large messages, so that removing one does
    /// not read its payload.
    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        let _ = seq;
        None
    }

    /// As [`resident_outline`](Self::resident_outline), for the stream's first message, which is about to be removed.
    /// A store may prepare for the removal of those that follow.
    fn first_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.resident_outline(seq)
    }

    /// Bytes that a message counts for; 0 if nothing is known of it.
    fn stored_len(&self, storage: StorageKind, seq: StreamSeq) -> u64 {
        if let Some(outline) = self.resident_outline(seq) {
            return stored_len(storage, outline.subject.len(), outline.headers_len, outline.payload_len);
        }
        let lens = |stored: StoredRecord| {
            let record = stored.as_record();
            (record.subject().len(), record.headers().len(), record.payload_len())
        };
        let lens = match self.stored_record(seq) {
            Ok(stored) => stored.map(lens),
            Err(_) => self.outline(seq).map(|o| (o.subject.len(), o.headers_len, o.payload_len)),
        };
        lens.map_or(0, |(subject, headers, payload)| stored_len(storage, subject, headers, payload))
    }
}

/// Which messages are live: what a store asks before it lets go of any.
pub trait Live {
    /// How many of these sequences.
    fn live_count(&self, seqs: RangeInclusive<StreamSeq>) -> u64;
    /// Which of them.
    fn live_seqs(&self, seqs: RangeInclusive<StreamSeq>) -> SeqSet;
    /// Whether this message is live.
    fn includes(&self, seq: StreamSeq) -> bool {
        self.live_count(seq..=seq) > 0
    }
}

/// A message without its body: enough to remove it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// Its subject.
    pub subject: Box<[u8]>,
    /// Bytes of its header block.
    pub headers_len: usize,
    /// Bytes of its payload.
    pub payload_len: usize,
    /// CRC32C of its record.
    pub crc: u32,
    /// When its TTL is over, if it has one.
    pub deadline: Option<Timestamp>,
}

#[cfg(test)]
mod tests;
