//! The copy of a stored message that `republish` sends to subscribers.

use headwater_protocol::headers::{HeaderBlock, HeaderBuilder, name};
use headwater_protocol::mapping::Mapping;
use headwater_protocol::rfc3339;
use serde::{Deserialize, Serialize};

use super::admission::Publish;
use crate::hash::mix64;
use crate::ids::StreamSeq;

/// How often one stream republishes the same message. This ends cycles that validation cannot see, such as those
/// through other streams. It is above 1 because an application may publish a received copy again with its headers.
const PASSES_MAX: usize = 8;

/// Which messages are republished, and where.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepublishRule {
    /// Maps the stored subject to the destination.
    pub mapping: Mapping,
    /// Whether the payload is replaced by its size.
    pub headers_only: bool,
}

/// A message to send once the original may be acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Republished {
    /// Sequence of the original.
    pub seq: StreamSeq,
    /// Destination.
    pub subject: Vec<u8>,
    /// The original's headers, followed by headers that give its position in the stream.
    pub headers: Vec<u8>,
    /// Payload.
    pub payload: Vec<u8>,
}

impl RepublishRule {
    /// The copy of `stored`, whose subject's last message was `previous`.
    pub(super) fn copy(
        &self,
        stream: &str,
        stored: &Publish<'_>,
        seq: StreamSeq,
        previous: StreamSeq,
    ) -> Option<Republished> {
        let subject = self.mapping.apply(stored.subject, mix64(seq.get(), stored.now.get())).ok()??;
        let own = (name::STREAM.as_bytes(), stream.as_bytes());
        if HeaderBlock(stored.headers).iter().filter(|header| *header == own).count() >= PASSES_MAX {
            return None;
        }
        let mut headers = HeaderBuilder::from_block(stored.headers);
        headers
            .add(name::STREAM, stream)
            .add(name::SUBJECT, stored.subject)
            .add_number(name::SEQUENCE, seq.get())
            .add(name::TIME_STAMP, rfc3339::format(stored.now.get()))
            .add_number(name::LAST_SEQUENCE, previous.get());
        let payload = if self.headers_only {
            headers.add_number(name::MSG_SIZE, stored.payload.len() as u64);
            Vec::new()
        } else {
            stored.payload.to_vec()
        };
        Some(Republished { seq, subject, headers: headers.finish(), payload })
    }
}
