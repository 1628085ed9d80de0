//! Liveness between nodes, which lets all groups of a failed node elect new leaders at once (ADR 62).
//!
//! A node *probes* each peer over a connection of its own, so that no probe waits behind data. The answer is a
//! *promise* not to help replace the node's leaders ahead of Raft's timeouts. When the probes stop, the peer waits for
//! its promise to expire and *withdraws* it, which starts a `takeover`. A closed connection only shortens the wait for
//! another probe, and never the promise.
//!
//! Each probe and answer also carries its sender's [`Condition`].
//!
//! ```text
//! header:     "headwater-liveness 1 " | boot epoch u64
//! probe:      promise in ms u64 | condition
//! answer:     epoch u64 | condition           The epoch changes with each withdrawal.
//! condition:  disk delay in ms u16 | links u16 | is unfit u8 | disk test in ms u16
//! ```

mod probes;
mod promises;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use headwater_core::cluster::fitness::{Condition, FRESH_MS};
use headwater_core::ids::NodeId;
use headwater_transport::Socket;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

const HEADER: &[u8] = b"headwater-liveness 1 ";
const MESSAGE_BYTES: usize = 15;
/// Stands for a disk that has not been tested.
const UNTESTED: u16 = u16::MAX;
/// A connection that has been silent for this long beyond a promise is closed. By default, the link to a dead peer has
/// timed out by then, so that the peer does not seem to answer again.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A peer's condition counts for this long.
const CONDITION_AGE_MAX: Duration = Duration::from_secs(1);

/// What a node knows of its peers' liveness, and has promised them. Clones share it.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct Liveness(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    own: Condition,
    /// The nodes that count as links, once they are known.
    members: Option<Vec<NodeId>>,
    conditions: BTreeMap<NodeId, (Condition, Instant)>,
    probed: BTreeMap<NodeId, probes::Probed>,
    promised: BTreeMap<NodeId, promises::Promised>,
}

impl State {
    fn is_two_way(&self, node: NodeId) -> bool {
        self.probed.get(&node).is_some_and(probes::Probed::answers)
            && self.promised.get(&node).is_some_and(promises::Promised::is_heard)
    }
}

impl Liveness {
    /// Whether a bulk connection with this header carries probes.
    pub fn is_header(header: &[u8]) -> bool {
        header.starts_with(HEADER)
    }

    /// What this node reports of itself. The links are counted now, because a count from a busy thread could be old
    /// enough to make the peers look worse off.
    pub fn own(&self) -> Condition {
        let state = self.0.lock();
        let count = |members: &Vec<NodeId>| members.iter().filter(|node| state.is_two_way(**node)).count();
        let links = state.members.as_ref().map(|members| u16::try_from(count(members)).unwrap_or(u16::MAX));
        Condition { links: links.unwrap_or(state.own.links), ..state.own }
    }

    pub fn set_members(&self, members: Vec<NodeId>) {
        self.0.lock().members = Some(members);
    }

    /// An unfit node also leaves elections to others at first.
    pub fn set_own(&self, condition: Condition) {
        self.0.lock().own = condition;
    }

    /// What `node` has recently reported of itself.
    pub fn condition_of(&self, node: NodeId) -> Option<Condition> {
        let (condition, at) = *self.0.lock().conditions.get(&node)?;
        (at.elapsed() < CONDITION_AGE_MAX).then_some(condition)
    }

    /// The most links that one of these nodes has reported within `age`.
    pub fn most_links(&self, nodes: impl Iterator<Item = NodeId>, age: Duration) -> Option<u16> {
        let state = self.0.lock();
        let reports = nodes.filter_map(|node| state.conditions.get(&node));
        reports.filter(|(_, at)| at.elapsed() < age).map(|(condition, _)| condition.links).max()
    }

    /// Whether `node` answers this node's probes, and its own arrive here.
    pub fn is_two_way(&self, node: NodeId) -> bool {
        self.0.lock().is_two_way(node)
    }

    /// Whether the probes of `node` arrive here.
    pub fn hears(&self, node: NodeId) -> bool {
        self.0.lock().promised.get(&node).is_some_and(promises::Promised::is_heard)
    }

    /// Whether a peer has just reported more links than this node has.
    pub fn has_better_linked_peer(&self) -> bool {
        let peers = Vec::from_iter(self.0.lock().conditions.keys().copied());
        self.most_links(peers.into_iter(), Duration::from_millis(FRESH_MS.into())) > Some(self.own().links)
    }

    async fn send(&self, socket: &mut Socket, number: u64) -> io::Result<()> {
        socket.write_last(&encode(number, self.own())).await
    }

    /// Returns the number that the next message begins with. Fails if `silence` ends before it arrives.
    async fn receive(&self, socket: &mut Socket, from: NodeId, silence: impl Future<Output = ()>) -> io::Result<u64> {
        let mut message = [0; MESSAGE_BYTES];
        tokio::select! {
            biased;
            read = socket.read_exact(&mut message) => read?,
            () = silence => return Err(io::ErrorKind::TimedOut.into()),
        };
        let (number, condition) = decode(&message);
        self.0.lock().conditions.insert(from, (condition, Instant::now()));
        Ok(number)
    }
}

fn encode(number: u64, condition: Condition) -> [u8; MESSAGE_BYTES] {
    let mut message = [0; MESSAGE_BYTES];
    let mut out = &mut message[..];
    out.put_u64_le(number);
    out.put_u16_le(condition.disk_delay_ms);
    out.put_u16_le(condition.links);
    out.put_u8(condition.is_unfit.into());
    out.put_u16_le(condition.disk_test_ms.unwrap_or(UNTESTED));
    message
}

fn decode(message: &[u8; MESSAGE_BYTES]) -> (u64, Condition) {
    let mut r = &message[..];
    let (number, disk_delay_ms, links, is_unfit) = (r.get_u64_le(), r.get_u16_le(), r.get_u16_le(), r.get_u8() != 0);
    let disk_test_ms = Some(r.get_u16_le()).filter(|ms| *ms != UNTESTED);
    (number, Condition { disk_delay_ms, disk_test_ms, links, is_unfit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_matches_its_golden_bytes() {
        for (disk_test_ms, [low, high]) in [(Some(300), [0x2c, 1]), (None, [0xff, 0xff])] {
            let condition = Condition { disk_delay_ms: 800, disk_test_ms, links: 2, is_unfit: true };
            let golden = [0x90, 1, 0, 0, 0, 0, 0, 0, 0x20, 3, 2, 0, 1, low, high];
            assert_eq!((encode(400, condition), decode(&golden)), (golden, (400, condition)));
        }
        assert!(Liveness::is_header(b"headwater-liveness 1 \x07\0\0\0\0\0\0\0"));
    }
}
