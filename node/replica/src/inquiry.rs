//! The four requests that travel as a [`PeerRequest::Standing`], and are told apart by what follows their ids.

use bytes::Bytes;
use headwater_core::ids::{NodeId, RaftNodeId, StreamId};
use headwater_core::loss::Losses;

use crate::env::{PEER_TIMEOUT, encode_numbers};
use crate::ports::{Env, PeerRequest};

/// The length of the stream's id and the member's.
const IDS_BYTES: usize = 2 * size_of::<u64>();
const VERIFY: &[u8] = b"verify";
const REFILL: &[u8] = b"refill";

/// What one member of a stream's group is asked. [`PeerRequest::Standing`] describes the answers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Inquiry {
    /// Whether it is healthy, and where its log ends.
    Standing,
    /// To merge these losses into its own.
    Losses(Losses),
    /// To verify its blocks.
    Verify,
    /// For an offer to refill the sender.
    Refill,
}

impl Inquiry {
    fn encode(&self, stream: StreamId, member: RaftNodeId) -> Bytes {
        let mut body = encode_numbers([stream.get(), member.get()]).to_vec();
        match self {
            Self::Standing => {}
            Self::Losses(losses) => body.extend(serde_json::to_vec(losses).expect("plain data")),
            Self::Verify => body.extend_from_slice(VERIFY),
            Self::Refill => body.extend_from_slice(REFILL),
        }
        body.into()
    }

    /// Reads what follows the ids in `body`.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        match body.get(IDS_BYTES..).unwrap_or_default() {
            [] => Some(Self::Standing),
            VERIFY => Some(Self::Verify),
            REFILL => Some(Self::Refill),
            json => serde_json::from_slice(json).ok().map(Self::Losses),
        }
    }
}

impl Env {
    /// Returns the answer of `member`, which is on `node`.
    pub(crate) async fn inquire(
        &self,
        node: NodeId,
        stream: StreamId,
        member: RaftNodeId,
        inquiry: Inquiry,
    ) -> Option<Bytes> {
        self.request(node, PeerRequest::Standing, inquiry.encode(stream, member), PEER_TIMEOUT).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inquiries_keep_their_wire_format() {
        let cases = [
            (Inquiry::Standing, ""),
            (Inquiry::Losses(Losses::default()), "[]"),
            (Inquiry::Verify, "verify"),
            (Inquiry::Refill, "refill"),
        ];
        for (inquiry, suffix) in cases {
            let body = inquiry.encode(StreamId::new(1), RaftNodeId::new(2));
            assert_eq!(body.to_vec(), [&1_u64.to_le_bytes()[..], &2_u64.to_le_bytes()[..], suffix.as_bytes()].concat());
            assert_eq!(Inquiry::decode(&body), Some(inquiry));
        }
        assert_eq!(Inquiry::decode(&[0; 8]), Some(Inquiry::Standing));
        assert_eq!(Inquiry::decode(&[0; 17]), None);
    }
}
