//! Fuzzing entry point: decodes arbitrary bytes as a link's frames and as a handshake. See `headwater::decoders`.

use bytes::Bytes;

use super::frame::{self, FrameBuffer, HEADER_BYTES};
use super::hello;

/// The role, kind, id and body of each decoded frame, and the error that ended the stream.
type Decoded = (Vec<(frame::Role, u8, u64, Bytes)>, Option<frame::FrameError>);

fn decode<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Decoded {
    let (mut buffer, mut frames) = (FrameBuffer::default(), Vec::new());
    for piece in pieces {
        buffer.push(piece);
        loop {
            match buffer.next_unjoined() {
                Ok(Some(frame)) => frames.push((frame.role, frame.kind, frame.id, frame.body)),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

/// Decodes the bytes after the first: whole, split at the offset that the first byte gives, and byte by byte.
///
/// # Panics
/// If a decoder contradicts itself.
pub fn decode_any(bytes: &[u8]) {
    let Some((cut, wire)) = bytes.split_first() else { return };
    let whole = decode([wire]);
    let cut = usize::from(*cut).min(wire.len());
    assert_eq!(decode([&wire[..cut], &wire[cut..]]), whole);
    assert_eq!(decode(wire.chunks(1)), whole);
    let (frames, ended) = whole;
    let mut written = Vec::new();
    for (role, kind, id, body) in frames {
        written.extend_from_slice(
            &frame::header(role, kind, id, body.len()).expect("a decoded frame is within the limit"),
        );
        written.extend_from_slice(&body);
    }
    assert!(wire.starts_with(&written), "frames have one encoding");
    assert!(ended.is_none() || wire.len() >= written.len() + HEADER_BYTES, "an error needs a complete header");
    let mut joining = FrameBuffer::default();
    joining.push(wire);
    while let Ok(Some(frame)) = joining.next() {
        assert_ne!(frame.role, frame::Role::Piece, "pieces are joined");
    }
    hello::decode_any(wire);
    super::in_account::decode_any(wire);
}
