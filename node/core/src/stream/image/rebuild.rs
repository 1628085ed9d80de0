//! The *rebuild* of the indexes that an image omits, from the frames of its live messages.
//!
//! An R1 stream has no peer to repair it, so its store may report a *hole*: frames that cannot be read. The rebuild
//! then verifies nothing. It removes the live messages that it did not find, and reports them as [`Lost`].

use std::collections::VecDeque;

use bytes::Bytes;

use crate::consumer::letters::Body;
use crate::frame::{Frame, FrameKind, Record, RecordFlags};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::apply::SeqRange;
use crate::stream::dedup::DedupWindow;
use crate::stream::digest::Digest;
use crate::stream::{StreamState, headers};

/// The rebuilt state does not match its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} mismatch: {found} in the blocks, {expected} in the checkpoint")]
pub struct Mismatch {
    /// What differs.
    pub what: &'static str,
    /// What the image says.
    pub expected: u64,
    /// What the blocks hold.
    pub found: u64,
}

#[derive(Debug)]
pub(super) struct IdEntry {
    pub(super) id: Bytes,
    pub(super) seq: StreamSeq,
    pub(super) ts: Timestamp,
}

/// The progress of a rebuild, and the totals of the live messages that it has found.
#[derive(Debug, Default)]
pub(in crate::stream) struct RebuildCounts {
    /// The sequence after the last one that was found.
    pub(in crate::stream) next: StreamSeq,
    pub(in crate::stream) messages: u64,
    pub(in crate::stream) bytes: u64,
    pub(in crate::stream) digest: Digest,
    /// The ids of removed messages from the image, ascending. They are merged with the ids from the frames, so that the
    /// duplicate window is filled in sequence order.
    pub(super) ids: VecDeque<IdEntry>,
    /// Some frames cannot be read.
    pub(in crate::stream) has_holes: bool,
    /// The ranges of sequences that the rebuild did not find, ascending. They are recorded only after a hole, because
    /// until then they can only be removed messages.
    missing: Vec<SeqRange>,
}

/// Live messages that were lost because their frames are unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The number of lost messages.
    pub messages: u64,
    /// The first lost sequence.
    pub first: StreamSeq,
    /// The last lost sequence.
    pub last: StreamSeq,
}

impl Lost {
    fn followed_by(self, later: Self) -> Self {
        Self { messages: self.messages + later.messages, first: self.first, last: later.last }
    }
}

impl RebuildCounts {
    pub(super) fn with_ids(ids: Vec<IdEntry>) -> Self {
        Self { ids: ids.into(), ..Self::default() }
    }

    /// Moves the ids from the image that precede `end` into the window.
    pub(super) fn restore_ids(&mut self, end: StreamSeq, window: &mut DedupWindow) {
        while let Some(IdEntry { id, seq, ts }) = self.ids.pop_front_if(|entry| entry.seq < end) {
            window.insert(&id, seq, ts);
        }
    }

    /// Records that the next sequence found is `to`, so the ones before it are missing.
    pub(in crate::stream) fn skip_to(&mut self, to: StreamSeq) {
        let first = self.next.max(StreamSeq::FIRST);
        if self.has_holes && first < to {
            self.missing.push(SeqRange { first, last: StreamSeq::new(to.get() - 1) });
        }
    }
}

impl StreamState {
    /// Adds one frame from the blocks to the rebuild. Frames must arrive oldest first. Other kinds of frames are
    /// ignored, as are messages that are beyond the image or were already seen. A removed message contributes at most
    /// its id.
    pub fn rebuild(&mut self, frame: &Frame) {
        let header = frame.header();
        if header.kind != FrameKind::Messages || header.stream != self.id {
            return;
        }
        let Some(mut counts) = self.rebuild.take() else {
            return;
        };
        for record in frame.records() {
            if record.seq > self.last_seq || record.seq < counts.next {
                continue;
            }
            counts.skip_to(record.seq);
            counts.next = record.seq.next();
            self.rebuild_id(&mut counts, &record);
            if self.is_live(record.seq) {
                counts.messages += 1;
                counts.bytes += self.len_of(&record);
                counts.digest.add(record.seq, record.crc);
                self.index_derived(&record);
            }
        }
        self.rebuild = Some(counts);
    }

    /// See [`Rebuild::ids`](crate::stream::Rebuild::ids).
    pub(in crate::stream) fn rebuild_ids(&mut self, frame: &Frame) {
        let Some(mut counts) = self.rebuild.take() else { return };
        for record in frame.records() {
            self.rebuild_id(&mut counts, &record);
        }
        self.rebuild = Some(counts);
    }

    fn rebuild_id(&mut self, counts: &mut RebuildCounts, record: &Record<'_>) {
        // A message that was removed before the stream's time was set back may carry a time in the future. Its id
        // is taken only from the image, which has the corrected time.
        if record.flags.has(RecordFlags::HAS_MSG_ID)
            && self.log_time.since_ns(record.ts) < self.settings.duplicate_window_ns
            && (record.seq > self.rewound_at || self.is_live(record.seq))
            && let Some(id) = headers::msg_id(record.headers())
        {
            counts.restore_ids(record.seq, &mut self.dedup);
            counts.ids.pop_front_if(|entry| entry.seq == record.seq);
            self.dedup.insert(id, record.seq, record.ts);
        }
    }

    /// Ends the rebuild and verifies it against the image. Returns the lost messages, which only
    /// [holes](crate::stream::Rebuild::hole) can cause.
    ///
    /// # Errors
    /// [`Mismatch`] if there was no hole, and the live messages found differ from the image's. The state must then not
    /// be used.
    pub fn finish_rebuild(&mut self) -> Result<Option<Lost>, Mismatch> {
        Ok(self.finish_rebuild_by_range()?.into_iter().reduce(Lost::followed_by))
    }

    /// As [`finish_rebuild`](Self::finish_rebuild), with each missing range by itself, oldest first. A report that
    /// spanned the intact messages in between would, once accepted, hide a later loss of them.
    ///
    /// # Errors
    /// As `finish_rebuild`.
    #[doc(hidden)]
    pub fn finish_rebuild_by_range(&mut self) -> Result<Vec<Lost>, Mismatch> {
        let Some(mut counts) = self.rebuild.take() else {
            return Ok(Vec::new());
        };
        let lost = if counts.has_holes { self.remove_lost(&mut counts) } else { Vec::new() };
        for (what, expected, found) in [
            ("messages", self.messages, counts.messages),
            ("bytes", self.bytes, counts.bytes),
            ("digest", self.digest.raw(), counts.digest.raw()),
        ] {
            if expected != found {
                self.rebuild = Some(counts);
                return Err(Mismatch { what, expected, found });
            }
        }
        self.schedules.finish_rebuild();
        counts.restore_ids(self.last_seq.next(), &mut self.dedup);
        self.dedup.expire(self.log_time, self.settings.duplicate_window_ns);
        Ok(lost)
    }

    /// Removes the live messages that the rebuild did not find, and replaces the image's totals with those found.
    fn remove_lost(&mut self, counts: &mut RebuildCounts) -> Vec<Lost> {
        counts.skip_to(self.last_seq.next());
        let lost_in = |range: &SeqRange| {
            let (first, last) = (range.first.max(self.first_seq).get(), range.last.get());
            let len = last.checked_sub(first)? + 1;
            let messages = len - (self.deleted.rank(last) - self.deleted.rank(first - 1));
            let first = self.live_from(range.first).next().unwrap_or(range.first);
            let last = self.last_live_up_to(range.last)?;
            (messages > 0).then_some(Lost { messages, first, last })
        };
        let mut lost: Vec<Lost> = counts.missing.iter().filter_map(lost_in).collect();
        (self.messages, self.bytes, self.digest) = (counts.messages, counts.bytes, counts.digest);
        for SeqRange { first, last } in &counts.missing {
            for seq in self.consumers.letters.retained_in(&(*first..=*last)) {
                self.consumers.letters.set_body(seq, Some(&Body::Damaged));
            }
            let first = (*first).max(self.first_seq);
            if first <= *last {
                self.deleted.insert_range(first.get()..=last.get());
                self.consumers.messages_removed(first, *last);
            }
        }
        if self.messages == 0 {
            self.first_seq = self.last_seq.next();
            self.deleted.clear();
        } else if self.deleted.remove(self.first_seq.get()) {
            self.advance_first();
        }
        // No live message separates the ranges before the first sequence.
        let passed = lost.partition_point(|range| range.last < self.first_seq);
        let oldest = lost.drain(..passed).reduce(Lost::followed_by);
        oldest.into_iter().chain(lost).collect()
    }
}
