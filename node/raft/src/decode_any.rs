//! Feeds arbitrary bytes to the decoders of Raft messages, for fuzzing. See `headwater::decoders`.

use bytes::{Bytes, BytesMut};

use headwater_core::codec::SharedReader;

use super::codec;
use super::sleep::wire::Keepalive;
use super::types::{Members, Vote};
use super::{heartbeats, transfer};

/// The first byte selects the decoder for the rest: an append request or its result, a vote request or its response, a
/// frame of heartbeats or a keepalive, the answers to heartbeats, a snapshot header, or a log entry.
///
/// # Panics
/// If a decoded value does not survive being encoded and decoded again.
pub fn decode_any(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let body = Bytes::copy_from_slice(bytes);
    let mut out = BytesMut::new();
    match kind % 8 {
        0 => append_request(body),
        1 => {
            if let Ok(result) = codec::read_append_result(&mut SharedReader::new(body)) {
                codec::put_append_result(&mut out, &result);
                assert_eq!(codec::read_append_result(&mut SharedReader::new(out.freeze())).ok(), Some(result));
            }
        }
        2 => {
            let own = Vote::new_committed(0, 1);
            if let Ok(request) = codec::read_vote_request(&mut SharedReader::new(body), &own) {
                codec::put_vote_request(&mut out, &request);
                assert_eq!(codec::read_vote_request(&mut SharedReader::new(out.freeze()), &own).ok(), Some(request));
            }
        }
        3 => {
            if let Ok(response) = codec::read_vote_response(&mut SharedReader::new(body)) {
                codec::put_vote_response(&mut out, &response);
                assert_eq!(codec::read_vote_response(&mut SharedReader::new(out.freeze())).ok(), Some(response));
            }
        }
        4 => {
            if let Ok(keepalive) = Keepalive::decode(body.clone()) {
                assert_eq!(Keepalive::decode(keepalive.encode()).ok(), Some(keepalive));
            }
            for request in heartbeats::read_requests(body).unwrap_or_default() {
                let mut r = SharedReader::new(request);
                if r.u64().is_ok() && r.u64().is_ok() {
                    append_request(r.rest());
                }
            }
        }
        5 => {
            if let Ok(answers) = heartbeats::read_answers(body) {
                let again = heartbeats::read_answers(heartbeats::encode_answers(&answers));
                assert_eq!(again.ok(), Some(answers));
            }
        }
        6 => transfer::decode_any(&body),
        _ => {
            if let Some((kind, payload)) = bytes.split_first()
                && let Ok(entry) = codec::entry_from(3, 41, *kind, Bytes::copy_from_slice(payload))
            {
                let (kind, payload) = codec::entry_payload(&entry);
                assert_eq!(
                    codec::entry_from(3, 41, kind, payload).map(|entry| entry.payload).ok(),
                    Some(entry.payload)
                );
            }
            if let Ok(members) = serde_json::from_slice::<Members>(bytes) {
                let stored = super::types::to_stored(&members);
                let again = super::types::from_stored(&stored);
                assert_eq!(super::types::from_stored(&super::types::to_stored(&again)), again);
                let _ = (members.voters(), members.is_joint());
            }
        }
    }
}

fn append_request(body: Bytes) {
    let Ok(request) = codec::read_append_request(&mut SharedReader::new(body)) else { return };
    let wire = Bytes::from(codec::append_request(BytesMut::new(), &request).concat());
    let again = codec::read_append_request(&mut SharedReader::new(wire)).expect("what was written can be read");
    assert_eq!(format!("{again:?}"), format!("{request:?}"));
}
