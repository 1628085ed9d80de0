//! The requests of mirrors and sources, which a stream's leader answers. Format level 3, and 4 for dead letters.

use bytes::Bytes;
use headwater_core::codec::SharedReader;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::Cursor;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::Batch;
use headwater_transport::Kind;
use serde::{Deserialize, Serialize};

use super::{JsonPayload, Malformed, Payload, Request};

/// Asks an origin for its next messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The name of the stream that copies.
    pub(crate) copier: String,
    /// The position up to which the copier has received messages.
    pub(crate) after: Cursor,
    /// The sequence up to which the copier has stored messages, so that the origin may remove them.
    pub(crate) stored: StreamSeq,
    pub(crate) start_seq: u64,
    pub(crate) start_ns: Option<u64>,
    pub(crate) filters: Vec<String>,
    pub(crate) consumer: FeedConsumer,
    /// A batch ends with the message that reaches this size.
    pub(crate) bytes_max: usize,
    /// Whether the batch ends before that message instead, even if it is then empty.
    #[serde(default)]
    pub(crate) is_strict: bool,
    /// Whether the origin waits a moment if it has no messages.
    pub(crate) waits: bool,
}

impl JsonPayload for Fetch {}

/// The consumer that keeps the copier's position at the origin.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FeedConsumer {
    /// The origin creates it, unless it has limits retention.
    Implicit(String),
    /// A client has created it.
    Named { name: String, deliver_subject: String },
}

#[derive(Clone, Debug)]
pub(crate) enum CopyVerb {
    Fetch(Box<Fetch>),
    /// An encoded batch. The answer is the batch without its messages.
    Import(Bytes),
    /// An encoded batch of dead letters from the stream `source`. The answer's `through` says how far they are stored.
    DeadLetters {
        source: String,
        batch: Bytes,
    },
}

/// `name | 0 and JSON, 1 and a batch, or 2 and the source's name and a batch`. A name follows its length, a `u16`.
#[derive(Clone, Debug)]
pub(crate) struct CopyRequest {
    pub(crate) stream: String,
    pub(crate) verb: CopyVerb,
}

/// A batch, or a zero and an error as JSON.
pub(crate) struct CopyReply(pub(crate) Result<Batch, ApiError>);

impl Request for CopyRequest {
    const KIND: Kind = Kind::Copy;
    type Reply = CopyReply;
}

impl Payload for CopyRequest {
    fn encode(&self) -> Bytes {
        let name = |name: &str| {
            let len = u16::try_from(name.len()).expect("the name was found in the catalog");
            [&len.to_le_bytes()[..], name.as_bytes()].concat()
        };
        let (tag, source, body) = match &self.verb {
            CopyVerb::Fetch(fetch) => (0, Vec::new(), fetch.encode()),
            CopyVerb::Import(batch) => (1, Vec::new(), batch.clone()),
            CopyVerb::DeadLetters { source, batch } => (2, name(source), batch.clone()),
        };
        [&name(&self.stream)[..], &[tag], &source, &body].concat().into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        let name = |body: &mut SharedReader| {
            let len = body.u16()?;
            String::from_utf8(body.raw(len.into())?.into()).map_err(|_| Malformed::Not("a stream name"))
        };
        let stream = name(&mut body)?;
        let verb = match body.u8()? {
            0 => CopyVerb::Fetch(Box::new(Fetch::decode(body.rest())?)),
            1 => CopyVerb::Import(body.rest()),
            2 => CopyVerb::DeadLetters { source: name(&mut body)?, batch: body.rest() },
            _ => return Err(Malformed::Not("a fetch, an import or dead letters")),
        };
        Ok(Self { stream, verb })
    }
}

impl Payload for CopyReply {
    fn encode(&self) -> Bytes {
        match &self.0 {
            Ok(batch) => batch.encode().into(),
            Err(error) => format!("\0{}", headwater_protocol::json::to_string(error)).into(),
        }
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(Self(match body.strip_prefix(&[0]) {
            Some(error) => Err(serde_json::from_slice(error)?),
            None => Ok(Batch::decode(body).map_err(|_| Malformed::Not("a batch"))?),
        }))
    }
}
