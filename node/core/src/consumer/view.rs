//! What a consumer asks of its stream.

use super::config::Filters;
use crate::ids::StreamSeq;
use crate::ids::Timestamp;
use crate::stream::StreamState;

/// Which messages exist. This is enough to apply a consumer operation, and is identical on every replica at the same
/// log index.
pub trait LiveMessages {
    /// The sequence that the next stored message will get: last sequence + 1, also when the stream is empty.
    fn next_seq(&self) -> StreamSeq;
    /// Whether the message is stored (neither evicted, purged, deleted, nor not yet written).
    fn contains(&self, seq: StreamSeq) -> bool;
}

/// Whether a message can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readable {
    /// Delivery may proceed for this message and all up to the given sequence. If a read fails after all, the reader
    /// handles the error.
    UpTo(StreamSeq),
    /// This replica cannot read it now. Another one is about to take over as leader, or the error may pass.
    Elsewhere,
    /// It is permanently unreadable: it is damaged, and the stream has no other replica.
    Nowhere,
}

/// The leader's view of the stream's applied messages. A filter that [`Filters::is_all`] matches everything.
pub trait MessageView: LiveMessages {
    /// The lowest stored sequence ≥ `from` whose subject matches.
    fn next_matching(&self, filters: &Filters, from: StreamSeq) -> Option<StreamSeq>;
    /// Exact number of stored messages ≥ `from` whose subject matches.
    fn count_matching(&self, filters: &Filters, from: StreamSeq) -> u64;
    /// The highest stored sequence whose subject matches.
    fn last_matching(&self, filters: &Filters) -> Option<StreamSeq>;
    /// The last stored message of every subject that matches; any order.
    fn last_per_subject(&self, filters: &Filters) -> Vec<StreamSeq>;
    /// The lowest sequence whose message was stored at or after `at`; [`LiveMessages::next_seq`] if there is none.
    fn first_at_or_after(&self, at: Timestamp) -> StreamSeq;
    /// Bytes of subject, headers and payload of a stored message, or of what is delivered of it without its payload.
    fn message_len(&self, seq: StreamSeq, headers_only: bool) -> Option<u64>;
    /// Whether the stored message `seq` can be read.
    fn readable(&self, seq: StreamSeq) -> Readable;
    /// Bytes of the stream's name.
    fn stream_name_len(&self) -> usize;

    /// The lowest `max` stored sequences ≥ `from` whose subject matches, ascending.
    fn matching_from(&self, filters: &Filters, from: StreamSeq, max: usize) -> Vec<StreamSeq> {
        let first = self.next_matching(filters, from);
        std::iter::successors(first, |seq| self.next_matching(filters, seq.next())).take(max).collect()
    }

    /// The last stored message at or below `up_to` of every subject that matches; any order. The default leaves out the
    /// subjects that have a later one.
    #[doc(hidden)]
    fn last_per_subject_up_to(&self, filters: &Filters, up_to: StreamSeq) -> Vec<StreamSeq> {
        self.last_per_subject(filters).into_iter().filter(|seq| *seq <= up_to).collect()
    }

    /// Matching messages that are stored and not yet durable enough to be seen.
    fn count_withheld(&self, _filters: &Filters) -> u64 {
        0
    }

    /// Whether a message can be read without waiting for the disk. If not, it is being loaded.
    fn is_ready(&self, _seq: StreamSeq) -> bool {
        true
    }

    /// [`message_len`](Self::message_len), if that is known without a read. With `headers_only` it is a little less.
    #[doc(hidden)]
    fn known_len(&self, _seq: StreamSeq, _headers_only: bool) -> Option<usize> {
        None
    }

    /// When a message was stored, if that is known.
    fn stored_at(&self, _seq: StreamSeq) -> Option<Timestamp> {
        None
    }

    /// Passes a stored message's subject to `read`, unless the message is not [ready](Self::is_ready) or cannot be read
    /// for now. A subject that is permanently lost is empty.
    #[doc(hidden)]
    fn with_subject(&self, _seq: StreamSeq, read: &mut dyn FnMut(&[u8])) {
        read(&[]);
    }

    /// The state behind the view. With it, expensive searches and counts run in slices.
    fn stream(&self) -> Option<&StreamState> {
        None
    }

    /// Whether the stream has interest retention.
    fn removes_unneeded(&self) -> bool {
        false
    }

    /// The stream's `max_msg_size`.
    fn message_len_max(&self) -> Option<u64> {
        None
    }
}
