//! A stream's replicated state, the commands that change it, and the leader's sequencer.
//!
//! ```text
//! publish ─▶ Admission (leader) ─ frame ─▶ group's log ─▶ StreamState::apply (every replica)
//!              ▲  makes every check that can refuse a publish   │ only checks the void rule
//!              └────────────── applied(ordinal) ────────────────┘
//! ```
//!
//! [`Admission`] is the *sequencer*: it assigns sequences and timestamps, and encodes messages and commands as
//! *frames*, each of which is the payload of one log entry. A frame is *in flight* from then until the leader has
//! applied it. A message is *live* from when it is applied until it is removed.
//!
//! # The void rule
//!
//! openraft can reject one proposal and accept a later one, whose sequences would then leave a gap. So each frame
//! carries its term and an *ordinal*, its number within that term. Every replica treats an entry as *void* (a no-op) if
//! the frame's term differs from the entry's, or if its ordinal does not follow that of the last *effective* (not void)
//! entry. A frame therefore takes effect only on top of the frames that the sequencer assumed when it checked the
//! publishes.
//!
//! After an election or a rejected proposal, the leader resumes from applied state with a `Begin` entry (ADR 3). A
//! `Begin` may have any ordinal. It names the last effective entry and the next sequence that the sequencer started
//! from, and is void if they no longer match the state.

mod admission;
mod apply;
mod block_index;
mod block_summary;
mod command;
mod consumers;
mod counter;
mod dead_letters;
mod dedup;
mod digest;
mod headers;
mod history;
mod image;
mod in_flight;
mod limits;
mod memory_use;
mod origin;
mod queries;
mod refusal;
mod removal_count;
mod remove;
mod republish;
mod schedule;
mod slice;
mod state;
mod superseded;
mod ttl;

pub use admission::{
    AbandonReason, Admission, Admitted, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BatchPart, Copied, CopyError,
    FRAME_BYTES_TARGET, FRAME_COUNT_MAX, HEADERS_LEN_MAX, IN_FLIGHT_BYTES_MAX, Proposed, Publish, Refused, TimerRound,
};
pub use apply::{Applied, Damaged, Outcome, Progress, Rejection, SeqRange, StreamEvent, Void};
pub use block_index::{BlockIndex, BlockIndexBuilder, FrameEntry, FrameMessages, Rebuild};
#[doc(hidden)]
pub use block_summary::{BlockSummary, BlockSummaryBuilder, SummarizedBlock};
pub use command::{
    BeginBody, Command, ConfigChange, DeleteMessage, Expire, ExpireListed, Purge, Remove, decode_command,
};
pub use consumers::StreamView;
#[doc(hidden)]
pub use dead_letters::Kept;
pub use dedup::DedupWindow;
#[doc(hidden)]
pub use headers::is_dead_letter;
#[doc(hidden)]
pub use history::{ClosedBlock, History, Load, Unavailable};
pub use image::{IMAGE_VERSION, ImageCapture, Lost, Mismatch, Restoration, RestorePoint, Span};
#[doc(hidden)]
pub use image::{NatsExport, NatsExportError, NatsImport, NatsImported, NatsOutput};
pub use limits::{Discard, Limits, Retention, Settings, StorageKind, stored_len};
#[doc(hidden)]
pub use memory_use::{Footprint, MemoryUse};
pub use origin::{Advance, Cursor, Origin, OriginId, ReplacedSource};
pub use queries::StreamCounts;
pub use queries::scan::{Scan, Scanned};
pub use queries::search::Search;
pub use refusal::{FeatureError, PubRefusal};
#[doc(hidden)]
pub use removal_count::{ConsumerEdits, RemovalCount, Removed};
pub use republish::{RepublishRule, Republished};
pub use state::StreamState;
pub use ttl::Ttl;

use std::ops::RangeInclusive;

use crate::frame::{OwnedRecord, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};
use crate::seq_set::SeqSet;

/// Read access to stored messages. The store implements this.
pub trait Records {
    /// The message with this sequence, or `None` if the store does not have it. The store keeps a message until a
    /// checkpoint covers its removal, because replaying the removal may read it.
    ///
    /// # Errors
    /// [`Damaged`] if the message is stored but unreadable. Callers must not treat that as a missing message.
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged>;

    /// As [`record`](Self::record), without decompressing the payload. The state never needs more, and a full stream
    /// reads the message that it evicts at every publish, so a store should override this default.
    ///
    /// # Errors
    /// [`Damaged`] if the message is stored but unreadable.
    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        Ok(self.record(seq)?.map(StoredRecord::from))
    }

    /// Reads message `seq`, and returns the last sequence that the same read verified.
    ///
    /// # Errors
    /// [`Damaged`] if the message is stored but unreadable.
    fn readable_up_to(&self, seq: StreamSeq) -> Result<StreamSeq, Damaged> {
        self.stored_record(seq).map(|_| seq)
    }

    /// Whether reading this message would not wait for the disk. If it would, the store starts to load it and the
    /// caller tries again later. The answer differs between replicas, so it may delay a decision but never change one.
    fn is_ready(&self, seq: StreamSeq) -> bool {
        let _ = seq;
        true
    }

    /// Whether a message whose read just failed is permanently corrupt, as opposed to temporarily unreadable.
    fn is_damaged(&self, seq: StreamSeq) -> bool {
        let _ = seq;
        false
    }

    /// Whether the read of this message has just failed for a reason that may pass, such as an error of the device.
    #[doc(hidden)]
    fn may_become_readable(&self, seq: StreamSeq) -> bool {
        let _ = seq;
        false
    }

    /// The [`Outline`] of an unreadable message, taken from its block's index.
    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        let _ = seq;
        None
    }

    /// The outline of a message, if it is in memory. A store keeps the outlines of large messages, so that removing one
    /// does not read its payload.
    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        let _ = seq;
        None
    }

    /// The lengths of a message's subject with its headers, and of its payload as published, if they are known without
    /// a read.
    #[doc(hidden)]
    fn known_lens(&self, seq: StreamSeq) -> Option<(usize, usize)> {
        self.resident_outline(seq).map(|it| (it.subject.len() + it.headers_len, it.payload_len))
    }

    /// When the stream's first message was stored. `None` if it is unreadable. A store may remember the answer.
    #[doc(hidden)]
    fn first_time(&self, seq: StreamSeq) -> Option<Timestamp> {
        Some(self.stored_record(seq).ok()??.as_record().ts)
    }

    /// Whether [`first_time`](Self::first_time) would not wait for the disk, as for [`is_ready`](Self::is_ready).
    #[doc(hidden)]
    fn is_first_time_ready(&self, seq: StreamSeq) -> bool {
        self.is_ready(seq)
    }

    /// As [`resident_outline`](Self::resident_outline), for the stream's first message, which is about to be removed.
    /// A store may prepare for the removal of those that follow.
    fn first_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.resident_outline(seq)
    }

    /// The size of a message as limits count it, or 0 if neither the message nor its outline can be read.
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

/// Reports which messages are live. A store asks this before it discards any.
pub trait Live {
    /// The number of live messages in `seqs`.
    fn live_count(&self, seqs: RangeInclusive<StreamSeq>) -> u64;
    /// The live messages in `seqs`.
    fn live_seqs(&self, seqs: RangeInclusive<StreamSeq>) -> SeqSet;
    /// Whether this message is live.
    fn includes(&self, seq: StreamSeq) -> bool {
        self.live_count(seq..=seq) > 0
    }
    /// The removed messages in `seqs` that the store must still keep for dead letters, ascending.
    #[doc(hidden)]
    fn retained(&self, seqs: RangeInclusive<StreamSeq>) -> Vec<StreamSeq> {
        let _ = seqs;
        Vec::new()
    }
}

/// The metadata of a message, which is enough to remove it without reading its body.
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
    /// When its TTL expires, if it has one.
    pub deadline: Option<Timestamp>,
}

#[cfg(test)]
mod tests;
