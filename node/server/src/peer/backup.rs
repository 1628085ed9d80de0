//! The envelope of backup and restore calls. Format level 3.

use bytes::Bytes;
use headwater_core::codec::SharedReader;
use headwater_transport::Kind;

use super::{Malformed, Payload, Request};

/// `length of head u32 | head | data`. The head is JSON: a call's operation, or a reply's error if it has one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BackupMessage {
    pub(crate) head: Bytes,
    pub(crate) data: Bytes,
}

impl Request for BackupMessage {
    const KIND: Kind = Kind::Backup;
    type Reply = Self;
}

impl Payload for BackupMessage {
    fn encode(&self) -> Bytes {
        [&(self.head.len() as u32).to_le_bytes()[..], &self.head, &self.data].concat().into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        let len = body.u32()? as usize;
        Ok(Self { head: body.raw(len)?, data: body.rest() })
    }
}
