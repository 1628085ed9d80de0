//! Splits a frame into *parts*: smaller frames that hold the messages that remain after others were removed.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Frame, FrameCrc, HEADER_LEN, PART, Record};
use crate::ids::StreamSeq;

impl Frame {
    /// One frame for each run of messages that `is_kept` accepts, in order. The records are copied unchanged, so their
    /// CRCs and the stream's digest stay the same.
    pub fn parts(&self, is_kept: impl Fn(StreamSeq) -> bool) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut run: Vec<Record<'_>> = Vec::new();
        for record in self.records() {
            if is_kept(record.seq) {
                run.push(record);
            } else {
                parts.extend(self.part(&std::mem::take(&mut run)));
            }
        }
        parts.extend(self.part(&run));
        parts
    }

    pub(super) fn part(&self, run: &[Record<'_>]) -> Option<Bytes> {
        if run.is_empty() || run.len() == self.header().count as usize {
            return (!run.is_empty()).then(|| self.bytes().clone());
        }
        let records: usize = run.iter().map(|record| record.bytes().len()).sum();
        let (table, len) = (HEADER_LEN + records, HEADER_LEN + records + 4 * run.len());
        let mut out = BytesMut::with_capacity(len);
        out.put_slice(&self.bytes()[..HEADER_LEN]);
        out[0..4].copy_from_slice(&(len as u32).to_le_bytes());
        out[9] |= PART;
        out[56..60].copy_from_slice(&(run.len() as u32).to_le_bytes());
        out[60..64].copy_from_slice(&(table as u32).to_le_bytes());
        let mut crc = FrameCrc::new(&out[8..HEADER_LEN]);
        let mut offsets = Vec::with_capacity(4 * run.len());
        for record in run {
            offsets.put_u32_le(out.len() as u32);
            crc.record(record.crc.to_le_bytes());
            out.put_slice(record.bytes());
        }
        out.put_slice(&offsets);
        out[4..8].copy_from_slice(&crc.finish(&offsets).to_le_bytes());
        Some(out.freeze())
    }
}
