//! Requests and their replies. All integers are little endian.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::{BufMut as _, Bytes, BytesMut};
use headwater_core::codec::SharedReader;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{GroupId, LogIndex, NodeId, StreamId, Term, UntypedNodeId};
use headwater_protocol::api::origins::WithOrigins;
use headwater_protocol::api::stream::StreamInfo;
use headwater_transport::Kind;
use serde::{Deserialize, Serialize};

use super::{JsonPayload, Malformed, Payload, Request, words};

/// An empty node asks to become a member.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) node_id: NodeId,
    pub(crate) name: String,
}

impl JsonPayload for JoinRequest {}

impl Request for JoinRequest {
    const KIND: Kind = Kind::Join;
    type Reply = ();
}

/// A member tells an empty node the id of the cluster that it has joined.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) cluster_id: String,
    pub(crate) node_id: NodeId,
    pub(crate) name: String,
}

impl JsonPayload for Invitation {}

impl Request for Invitation {
    const KIND: Kind = Kind::Bootstrap;
    type Reply = ();
}

/// Asks a peer which nodes it knows, and for its WebSocket address.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoutesQuery {}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoutesReply {
    pub(crate) cluster_id: Option<String>,
    pub(crate) cluster_name: Option<String>,
    /// The nodes that an empty node's routes lead to, once all have answered.
    pub(crate) routes: Option<BTreeSet<String>>,
    /// The addresses of the linked nodes, by name.
    pub(crate) peers: BTreeMap<String, String>,
    /// The address that the node advertises to WebSocket clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) websocket: Option<String>,
}

impl JsonPayload for RoutesQuery {}

impl JsonPayload for RoutesReply {}

impl Request for RoutesQuery {
    const KIND: Kind = Kind::Routes;
    type Reply = RoutesReply;
}

/// An encoded catalog entry, for the leader to propose.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CatalogWrite(pub(crate) Bytes);

impl Request for CatalogWrite {
    const KIND: Kind = Kind::CatalogWrite;
    type Reply = CatalogWritten;
}

impl Payload for CatalogWrite {
    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(Self(body))
    }
}

/// `1 | response`, or `0`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CatalogWritten {
    Applied(Bytes),
    NotLeader,
}

impl Payload for CatalogWritten {
    fn encode(&self) -> Bytes {
        match self {
            Self::Applied(response) => [&[1], &response[..]].concat().into(),
            Self::NotLeader => Bytes::from_static(&[0]),
        }
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(if body.first() == Some(&1) { Self::Applied(body.slice(1..)) } else { Self::NotLeader })
    }
}

/// Asks for the index of the last command that the catalog has applied. Format level 3.
pub(crate) struct AppliedQuery;

impl Request for AppliedQuery {
    const KIND: Kind = Kind::CatalogApplied;
    type Reply = LogIndex;
}

impl Payload for AppliedQuery {
    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_body: Bytes) -> Result<Self, Malformed> {
        Ok(Self)
    }
}

/// Asks for the receiver's own clock. It shares the kind of [`AppliedQuery`], so an older build sends that one's reply,
/// which is too short for a [`ClockReading`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClockQuery;

impl Request for ClockQuery {
    const KIND: Kind = Kind::CatalogApplied;
    type Reply = ClockReading;
}

impl Payload for ClockQuery {
    fn encode(&self) -> Bytes {
        Bytes::from_static(&[1])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        if *body == [1] { Ok(Self) } else { Err(Malformed::Not("a clock query")) }
    }
}

/// `1 u8 | time i64`, in nanoseconds since the Unix epoch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClockReading(pub(crate) i64);

impl Payload for ClockReading {
    fn encode(&self) -> Bytes {
        [&[1][..], &self.0.to_le_bytes()].concat().into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let time = body.strip_prefix(&[1]).and_then(|time| time.try_into().ok());
        time.map(|time| Self(i64::from_le_bytes(time))).ok_or(Malformed::Not("a clock reading"))
    }
}

/// Answered once the catalog is in effect up to this index. Older builds reject it.
pub(crate) struct CatalogBarrier(pub(crate) LogIndex);

impl Request for CatalogBarrier {
    const KIND: Kind = Kind::CatalogBarrier;
    type Reply = LogIndex;
}

impl Payload for CatalogBarrier {
    fn encode(&self) -> Bytes {
        self.0.encode()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        LogIndex::decode(body).map(Self)
    }
}

impl Payload for LogIndex {
    fn encode(&self) -> Bytes {
        words([self.get()])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        Ok(Self::new(body.u64()?))
    }
}

/// `level u16 | step u8`: prepares a node for a higher format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LevelRequest {
    pub(crate) level: FormatLevel,
    pub(crate) step: LevelStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LevelStep {
    /// Asks whether the node is ready. Changes nothing.
    Ask = 0,
    /// Marks the node's store as one that may hold the newer formats.
    Allow = 1,
}

impl Request for LevelRequest {
    const KIND: Kind = Kind::FormatLevel;
    type Reply = ();
}

impl Payload for LevelRequest {
    fn encode(&self) -> Bytes {
        let [low, high] = self.level.get().to_le_bytes();
        vec![low, high, self.step as u8].into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let [low, high, step @ 0..=1] = body[..] else { return Err(Malformed::Not("a format level")) };
        let step = if step == 0 { LevelStep::Ask } else { LevelStep::Allow };
        Ok(Self { level: FormatLevel::new(u16::from_le_bytes([low, high])), step })
    }
}

/// `group u64`: asks for the state of the receiver's member of a group, for a forced recovery.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MemberQuery(pub(crate) GroupId);

impl Request for MemberQuery {
    const KIND: Kind = Kind::GroupStanding;
    type Reply = MemberReport;
}

impl Payload for MemberQuery {
    fn encode(&self) -> Bytes {
        words([self.0.get()])
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        Ok(Self(GroupId::new(body.u64()?)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) standing: Option<headwater_core::rejoin::Standing>,
    pub(crate) committed: LogIndex,
    /// Time since the member last heard from a leader or a quorum.
    pub(crate) heard_ms: Option<u64>,
}

impl JsonPayload for MemberReport {}

/// Declares these incarnations permanently lost. Answered once the receiver's hard state records them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeclareLost(pub(crate) BTreeSet<UntypedNodeId>);

impl JsonPayload for DeclareLost {}

impl Request for DeclareLost {
    const KIND: Kind = Kind::DeclareLost;
    type Reply = ();
}

/// Asks for the description of a stream, by name, that the receiver leads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InfoQuery(pub(crate) String);

impl Request for InfoQuery {
    const KIND: Kind = Kind::StreamInfo;
    type Reply = WithOrigins<StreamInfo>;
}

impl Payload for InfoQuery {
    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(Self(String::from_utf8_lossy(&body).into_owned()))
    }
}

impl JsonPayload for WithOrigins<StreamInfo> {}

/// `source | space | target`: asks whether a stream that the receiver leads needs this dead-letter target. It shares
/// the kind of [`InfoQuery`]. No stream's name has a space, so an older build rejects it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TargetQuery {
    pub(crate) source: String,
    pub(crate) target: String,
}

impl Request for TargetQuery {
    const KIND: Kind = Kind::StreamInfo;
    type Reply = bool;
}

impl Payload for TargetQuery {
    fn encode(&self) -> Bytes {
        format!("{} {}", self.source, self.target).into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let names = String::from_utf8_lossy(&body);
        let (source, target) = names.split_once(' ').ok_or(Malformed::Not("a target query"))?;
        Ok(Self { source: source.to_owned(), target: target.to_owned() })
    }
}

impl JsonPayload for bool {}

/// `hops u8 | subject length u16 | headers length u32 | subject | headers | payload`: a JetStream API request.
/// The reply is the response body, or empty if the receiver is not the node to answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ApiCall {
    pub(crate) hops: u8,
    pub(crate) subject: Bytes,
    pub(crate) headers: Bytes,
    pub(crate) payload: Bytes,
}

impl Request for ApiCall {
    const KIND: Kind = Kind::ApiCall;
    type Reply = Bytes;
}

impl Payload for ApiCall {
    fn encode(&self) -> Bytes {
        let Self { hops, subject, headers, payload } = self;
        let mut out = BytesMut::with_capacity(7 + subject.len() + headers.len() + payload.len());
        out.put_u8(*hops);
        out.put_u16_le(u16::try_from(subject.len()).expect("`ApiRelay::call` rejects a longer one"));
        out.put_u32_le(u32::try_from(headers.len()).expect("bounded by max_payload"));
        for part in [subject, headers, payload] {
            out.extend_from_slice(part);
        }
        out.freeze()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        let hops = body.u8()?;
        let (subject, headers) = (usize::from(body.u16()?), body.u32()? as usize);
        Ok(Self { hops, subject: body.raw(subject)?, headers: body.raw(headers)?, payload: body.rest() })
    }
}

/// Asks for the total usage of the streams that the receiver leads. Format level 3.
pub(crate) struct UsageQuery;

impl Request for UsageQuery {
    const KIND: Kind = Kind::Usage;
    type Reply = StreamUsage;
}

impl Payload for UsageQuery {
    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_body: Bytes) -> Result<Self, Malformed> {
        Ok(Self)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StreamUsage {
    pub(crate) storage: u64,
    pub(crate) memory: u64,
    pub(crate) consumers: u64,
}

impl JsonPayload for StreamUsage {}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BalanceRequest {
    /// Answered with the node's load as JSON. The other replies are empty.
    Report,
    Move(headwater_core::balance::Move),
    /// An administrator made the receiver the leader of this term.
    Pin {
        stream: StreamId,
        term: Term,
        expires: bool,
    },
}

impl JsonPayload for BalanceRequest {}

impl JsonPayload for headwater_core::balance::NodeLoad {}

impl Request for BalanceRequest {
    const KIND: Kind = Kind::Balance;
    type Reply = Bytes;
}

/// An HTTP request to the admin API. `body` is JSON, or empty.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdminCall {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) body: String,
}

impl JsonPayload for AdminCall {}

impl Request for AdminCall {
    const KIND: Kind = Kind::AdminCall;
    type Reply = AdminReply;
}

/// `status u16 | body`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AdminReply {
    pub(crate) status: u16,
    pub(crate) body: Bytes,
}

impl Payload for AdminReply {
    fn encode(&self) -> Bytes {
        [&self.status.to_le_bytes(), &self.body[..]].concat().into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut body = SharedReader::new(body);
        Ok(Self { status: body.u16()?, body: body.rest() })
    }
}
