//! What the store keeps in memory about a block's messages: samples that estimate how much of the block is live,
//! checksums for reading single records, and the outlines (subject, lengths and checksum) of large messages. Small
//! messages cost nothing individually.

use std::ops::Range;

use headwater_core::frame::{HEADER_LEN, RecordsCrc};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{BlockIndex, FrameEntry, FrameMessages, Live, Outline};

/// A frame up to this size is always read whole: one read is cheaper than three.
const SMALL_FRAME_BYTES: u32 = 2 << 10;
/// A message of this size keeps its outline in memory, so that removing it reads nothing.
const LARGE_MESSAGE_BYTES: u64 = 32 << 10;
/// Sampled messages in a full block, which estimate its live share with a standard error of at most 2.2 percentage
/// points.
const SAMPLES_PER_BLOCK: u64 = 512;

#[derive(Debug, Clone)]
struct LargeMessage {
    seq: StreamSeq,
    deadline: Option<Timestamp>,
    /// In [`Summary::subjects`].
    subject: Range<u32>,
    headers_len: u32,
    payload_len: u32,
    crc: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Summary {
    /// Messages in the file, removed ones included.
    held: u64,
    /// Bytes of their frames.
    bytes: u64,
    /// Bytes of their subjects. It is an upper bound if only the totals of the block were loaded.
    subject_bytes: u64,
    sample_bytes: u64,
    /// For every `sample_bytes` of frames, the message at one of these bytes.
    samples: Vec<StreamSeq>,
    /// By offset, for the frames whose records are read singly.
    records_crcs: Vec<(u32, RecordsCrc)>,
    large: Vec<LargeMessage>,
    /// Consecutive large messages on one subject share it.
    subjects: Vec<u8>,
}

impl Summary {
    pub(super) fn new(block_bytes_max: u64) -> Self {
        Self { sample_bytes: (block_bytes_max / SAMPLES_PER_BLOCK).max(1), ..Self::default() }
    }

    pub(super) fn of(index: &BlockIndex, block_bytes_max: u64) -> Self {
        let mut summary = Self::new(block_bytes_max);
        index.frame_messages().for_each(|messages| summary.add(&messages));
        summary
    }

    /// For a cold block: the number of its messages and the bytes of their frames.
    pub(super) fn of_totals(held: u64, bytes: u64) -> Self {
        Self { held, bytes, subject_bytes: bytes, ..Self::default() }
    }

    pub(super) fn without_details(&self) -> Self {
        Self { subject_bytes: self.subject_bytes, ..Self::of_totals(self.held, self.bytes) }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.samples.capacity() * size_of::<StreamSeq>()
            + self.records_crcs.capacity() * size_of::<(u32, RecordsCrc)>()
            + self.large.capacity() * size_of::<LargeMessage>()
            + self.subjects.capacity()
    }

    pub(super) fn samples(&self) -> &[StreamSeq] {
        &self.samples
    }

    /// Adds the block's next frame.
    pub(super) fn add(&mut self, messages: &FrameMessages<'_>) {
        let FrameEntry { offset, len, base_seq, count } = messages.entry();
        let start = self.bytes;
        self.held += u64::from(count);
        self.bytes += u64::from(len);
        let mut sample_at = self.next_sample_at();
        if len <= SMALL_FRAME_BYTES && sample_at >= self.bytes {
            self.subject_bytes += messages.subject_bytes();
            return;
        }
        let mut lens = Vec::with_capacity(count as usize);
        let records_crc = RecordsCrc::of((0..count).map(|nth| {
            let (len, subject_len, crc) = messages.lens_and_crc(nth);
            self.subject_bytes += subject_len;
            lens.push(len);
            crc
        }));
        if len > SMALL_FRAME_BYTES && count > 1 {
            self.records_crcs.push((offset, records_crc));
        }
        // Each record stands for its share of the frame, which spreads out framing and compression.
        let total = u128::from(lens.iter().sum::<u64>());
        let reaches = |lens: u64, bytes: u64| u128::from(lens) * u128::from(len) > u128::from(bytes) * total;
        let mut passed = 0;
        for (nth, record_len) in (0..count).zip(lens) {
            let seq = StreamSeq::new(base_seq.get() + u64::from(nth));
            passed += record_len;
            while reaches(passed, sample_at - start) {
                self.samples.push(seq);
                sample_at = self.next_sample_at();
            }
            if reaches(record_len, LARGE_MESSAGE_BYTES) {
                self.add_large(seq, &messages.outline(nth));
            }
        }
    }

    /// The offset of the next sample. It is scattered within its interval, so that samples do not fall into step with a
    /// periodic workload.
    fn next_sample_at(&self) -> u64 {
        let nth = self.samples.len() as u64;
        let scatter = (nth * nth).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
        nth * self.sample_bytes + (scatter.saturating_mul(self.sample_bytes) >> 16)
    }

    fn add_large(&mut self, seq: StreamSeq, outline: &Outline) {
        if !self.subjects.ends_with(&outline.subject) {
            self.subjects.extend_from_slice(&outline.subject);
        }
        let end = self.subjects.len() as u32;
        self.large.push(LargeMessage {
            seq,
            deadline: outline.deadline,
            subject: end - outline.subject.len() as u32..end,
            headers_len: outline.headers_len as u32,
            payload_len: outline.payload_len as u32,
            crc: outline.crc,
        });
    }

    pub(super) fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn subject_bytes(&self) -> u64 {
        self.subject_bytes
    }

    /// `None` if the frame at `offset` is to be read whole.
    pub(super) fn records_crc(&self, offset: u32) -> Option<RecordsCrc> {
        let nth = self.records_crcs.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
        Some(self.records_crcs[nth].1)
    }

    pub(super) fn has_large_messages(&self) -> bool {
        !self.large.is_empty()
    }

    /// The outline of a large message.
    pub(super) fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        let large = &self.large[self.large.binary_search_by_key(&seq, |large| large.seq).ok()?];
        Some(Outline {
            subject: self.subjects[large.subject.start as usize..large.subject.end as usize].into(),
            headers_len: large.headers_len as usize,
            payload_len: large.payload_len as usize,
            crc: large.crc,
            deadline: large.deadline,
        })
    }

    /// Estimates the bytes that compaction would keep, given that `left` messages are live. Exact for none and for all.
    /// Without samples, all messages count as equally long.
    pub(super) fn live_bytes(&self, left: u64, samples: &[StreamSeq], live: &dyn Live) -> u64 {
        if left == 0 {
            return 0;
        }
        if left >= self.held {
            return self.bytes;
        }
        let hits = samples.iter().filter(|seq| live.includes(**seq)).count() as u64;
        let (part, whole) = if samples.is_empty() { (left, self.held) } else { (hits, samples.len() as u64) };
        let sampled = self.bytes.saturating_mul(part) / whole;
        // At worst every run of live messages needs a new frame header.
        sampled + HEADER_LEN as u64 * left.min(self.held - left)
    }
}
