//! The fuzzing entry point for what a WebSocket client sends. See `headwater::decoders`.

use super::decoder::{Decoder, End};
use super::upgrade;
use crate::settings::WebSocketSettings;

/// Decoding stops after this much output, because a short input can inflate to megabytes.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// Reads the bytes as an HTTP request, and as frames in one piece and in several.
///
/// # Panics
/// If the pieces change the result, or the decoder holds more than it was given.
pub fn decode_any(bytes: &[u8]) {
    let mut settings = WebSocketSettings::new(([127, 0, 0, 1], 0).into());
    (settings.compression, settings.token_cookie) = (true, Some("token".to_owned()));
    settings.allowed_origins = vec!["https://a.example".to_owned()];
    settings.same_origin = bytes.len().is_multiple_of(2);
    let frames = match upgrade::answer(bytes, &settings) {
        Ok(Some((upgrade, length))) => {
            assert!(upgrade.response.starts_with(b"HTTP/1.1 101 "));
            &bytes[length..]
        }
        Ok(None) | Err(_) => bytes,
    };
    let (whole, end) = decode(frames, usize::MAX, 4096);
    for (input, output) in [(1, 4096), (7, 3)] {
        let (pieces, other_end) = decode(frames, input, output);
        let common = whole.len().min(pieces.len());
        assert_eq!(whole[..common], pieces[..common]);
        if common < OUTPUT_BYTES_MAX {
            assert_eq!(end, other_end);
            // How much of a corrupt message comes out before the fault depends on the pieces.
            assert!(whole.len() == pieces.len() || matches!(end, Some(End::Fault(_))));
        }
    }
}

/// Decodes `frames` in pieces of these sizes.
pub(super) fn decode(frames: &[u8], input: usize, output: usize) -> (Vec<u8>, Option<End>) {
    let (mut decoder, mut all, mut out) = (Decoder::new(true), Vec::new(), vec![0; output]);
    for piece in frames.chunks(input) {
        decoder.push(piece);
        loop {
            match decoder.read(&mut out) {
                Ok(0) => break,
                Ok(length) => all.extend_from_slice(&out[..length]),
                Err(end) => return (all, Some(end)),
            }
            if all.len() >= OUTPUT_BYTES_MAX {
                return (all, None);
            }
        }
        assert!(decoder.held_bytes() < 64 << 10, "only a control frame and an inflater wait for more input");
    }
    (all, None)
}
