//! Feeds arbitrary bytes to this crate's decoders, for fuzzing. See `headwater::decoders`.

use bytes::Bytes;
use headwater_core::consumer::CarriedPull;
use headwater_core::ids::Timestamp;

use super::forward::{AckBuilder, BatchBuilder, read_acks, read_batch};
use crate::files::snapshot;

/// The first byte selects the decoder for the rest: a batch of publishes, its acks, or a snapshot mark.
///
/// # Panics
/// If a decoded value does not survive being encoded and decoded again.
pub fn decode_any(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let body = Bytes::copy_from_slice(rest);
    match kind % 3 {
        0 => {
            let Ok((stream, batch, messages)) = read_batch(body) else { return };
            let mut written = BatchBuilder::new(stream, batch);
            for message in &messages {
                let reply = message.fast_reply.as_deref().or(message.wants_ack.then_some(b"_"));
                written.push(reply, &message.subject, &message.headers, &message.payload);
                // A leadership transfer sends waiting pulls as a payload.
                if let Ok(pulls) = CarriedPull::decode_all(&message.payload, Timestamp::ZERO) {
                    let again = CarriedPull::encode_all(&pulls, Timestamp::ZERO);
                    assert_eq!(CarriedPull::decode_all(&again, Timestamp::ZERO).map(|all| all.len()), Ok(pulls.len()));
                }
            }
            let (again_stream, again_batch, again) =
                read_batch(written.finish()).expect("what was written can be read");
            assert_eq!((again_stream, again_batch, again.len()), (stream, batch, messages.len()));
            for (a, b) in again.iter().zip(&messages) {
                assert_eq!((&a.subject, &a.headers, &a.payload), (&b.subject, &b.headers, &b.payload));
                assert_eq!((&a.fast_reply, a.wants_ack), (&b.fast_reply, b.wants_ack));
            }
        }
        1 => {
            crate::verdict::decode_any(&body);
            let Ok((batch, acks)) = read_acks(body) else { return };
            let mut written = AckBuilder::new(batch);
            for (message, outcome) in &acks {
                written.push(*message, outcome);
            }
            assert_eq!(read_acks(written.finish()).expect("what was written can be read"), (batch, acks));
        }
        _ => snapshot::decode_any(rest),
    }
}
