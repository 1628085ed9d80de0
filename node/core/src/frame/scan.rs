//! Finds the next frame in a file whose tail may be torn.

use bytes::Bytes;

use super::HEADER_LEN;
use super::parse::{Frame, FrameError, header};

/// What [`scan`] found at a position in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameScan {
    /// A complete, valid frame of this many bytes.
    Complete(usize),
    /// An incomplete frame or zeroed space: the written data ends here.
    Torn,
    /// An invalid frame. At the end of the newest file this may be a torn write whose pages reached the disk out of
    /// order; anywhere else it is corruption. The caller decides, because it knows the position.
    Corrupt {
        /// What is wrong.
        error: FrameError,
        /// The offset of the next frame, if the header is valid.
        skip: Option<usize>,
    },
}

/// Classifies `bytes`, which run from a frame boundary to the end of the readable data. It copies the frame to verify
/// it, because scans run at startup on reused read buffers.
pub fn scan(bytes: &[u8]) -> FrameScan {
    let prefix = &bytes[..bytes.len().min(HEADER_LEN)];
    if bytes.len() < HEADER_LEN || prefix.iter().all(|&b| b == 0) {
        return FrameScan::Torn;
    }
    let header = match header(bytes) {
        Ok(header) => header,
        Err(error) => return FrameScan::Corrupt { error, skip: None },
    };
    let len = header.len as usize;
    if len > bytes.len() {
        return FrameScan::Torn;
    }
    match Frame::parse(Bytes::copy_from_slice(&bytes[..len])) {
        Ok(_) => FrameScan::Complete(len),
        Err(error) => FrameScan::Corrupt { error, skip: Some(len) },
    }
}
