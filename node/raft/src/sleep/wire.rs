//! Encodes a keepalive and its answer.
//!
//! ```text
//! request:  session u64 | number u64 | groups that woke | the last heartbeat of each group that falls asleep
//! answer:   groups that woke, or did not fall asleep
//! groups:   count u32 | count × group u64
//! ```
//!
//! The heartbeats are laid out as in a frame of [`heartbeats`].

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::codec::SharedReader;
use headwater_core::ids::GroupId;

use crate::codec::BadMessage;
use crate::heartbeats;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Keepalive {
    pub(crate) session: u64,
    /// Counts from 0 in each session.
    pub(crate) number: u64,
    pub(crate) woken: Vec<GroupId>,
    pub(crate) heartbeats: Vec<Bytes>,
}

impl Keepalive {
    pub(crate) fn encode(&self) -> Bytes {
        let head = [self.session, self.number].map(u64::to_le_bytes).concat();
        [&head[..], &encode_groups(&self.woken), &heartbeats::encode_requests(self.heartbeats.iter())].concat().into()
    }

    pub(crate) fn decode(body: Bytes) -> Result<Self, BadMessage> {
        let mut r = SharedReader::new(body);
        let (session, number, woken) = (r.u64()?, r.u64()?, read_groups(&mut r)?);
        Ok(Self { session, number, woken, heartbeats: heartbeats::read_requests(r.rest())? })
    }
}

pub(crate) fn encode_groups(groups: &[GroupId]) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + 8 * groups.len());
    out.put_u32_le(u32::try_from(groups.len()).expect("fewer than 4 G groups"));
    groups.iter().for_each(|group| out.put_u64_le(group.get()));
    out.freeze()
}

pub(crate) fn read_groups(r: &mut SharedReader) -> Result<Vec<GroupId>, BadMessage> {
    (0..r.u32()?).map(|_| Ok(GroupId::new(r.u64()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepalive_survives_the_wire_and_every_cut_is_rejected() {
        let keepalive =
            Keepalive { session: 7, number: 3, woken: vec![GroupId::new(9)], heartbeats: vec!["beat".into()] };
        let bytes = keepalive.encode();
        assert_eq!(Keepalive::decode(bytes.clone()).unwrap(), keepalive);
        assert!((0..bytes.len()).all(|cut| Keepalive::decode(bytes.slice(..cut)).is_err()));
    }
}
