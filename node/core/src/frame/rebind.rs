//! Moves a frame to another stream.

use super::{Frame, FrameCrc, HEADER_LEN};
use crate::ids::StreamId;

impl Frame {
    /// Appends this frame to `out` with its stream id replaced by `stream`. Its records are unchanged.
    pub fn append_as(&self, stream: StreamId, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(self.bytes());
        let copy = &mut out[start..];
        copy[16..24].copy_from_slice(&stream.get().to_le_bytes());
        let mut crc = FrameCrc::new(&copy[8..HEADER_LEN]);
        self.records().for_each(|record| crc.record(record.crc.to_le_bytes()));
        let crc = crc.finish(&copy[self.header().table as usize..]);
        copy[4..8].copy_from_slice(&crc.to_le_bytes());
    }
}
