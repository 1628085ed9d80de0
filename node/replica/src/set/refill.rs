//! Repairs the corrupt voter of a pair in place, from the other one (ADR 79).
//!
//! The corrupt voter asks its peer for an [`Offer`], which the peer makes once it has read all of its own blocks. If
//! [`headwater_core::refill`] accepts that, the voter discards its files and its log, and reopens as a replica that may
//! have lost acknowledged entries. The pair then resumes from the peer's log (see `rejoin`).
//!
//! A peer that runs an earlier release makes no offer, so the corrupt voter keeps its files.

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::{LogPosition, RaftNodeId, StreamId};
use headwater_core::refill::{Corrupt, Offer, is_in_every_quorum};

use super::rejoin::logged_members;
use crate::Replicas;
use crate::inquiry::Inquiry;
use crate::ports::Env;

/// Whether the corrupt member `own` may discard its data, because its only peer can refill it. Otherwise has that peer
/// verify its blocks. `applied` is the last entry that the member is known to have applied.
pub(crate) async fn has_offer(env: &Env, entry: &StreamEntry, own: RaftNodeId, applied: LogPosition) -> bool {
    let peers = Vec::from_iter(entry.members().filter(|peer| peer.raft_id != own && entry.votes(peer.raft_id)));
    let [peer] = peers[..] else { return false };
    // An in-memory stream never resumes.
    if env.is_in_memory() || !entry.votes(own) {
        return false;
    }
    let answer = env.inquire(entry.node_of(peer), entry.id, peer.raft_id, Inquiry::Refill).await;
    let Some(offer) = answer.and_then(|json| serde_json::from_slice::<Offer>(&json).ok()) else { return false };
    let (committed, last) =
        env.wal.group(entry.group).map_or((None, None), |log| (log.committed.max(log.purged), log.last));
    let corrupt =
        Corrupt { id: own, committed: committed.unwrap_or_default().max(applied), last: last.unwrap_or_default() };
    corrupt.may_discard(peer.raft_id, &offer)
}

impl Replicas {
    /// What `member` can offer to a corrupt peer. `None` until it has verified its blocks, which it starts if need be.
    pub(super) async fn offer(&self, stream: StreamId, member: RaftNodeId) -> Option<Offer> {
        let replica = self.get(stream).filter(|replica| replica.spec().raft_id == member && !replica.is_stopped())?;
        let members = match replica.raft_state() {
            Some(state) => state.members,
            None => logged_members(self, stream).await?,
        };
        if replica.corruption().is_some() || !is_in_every_quorum(member, &members.configs) {
            return None;
        }
        replica.0.refill_verification.lock().extend();
        let is_verified = self.poll_verified(&replica, |driver| &driver.refill_verification);
        Some(Offer { state: self.standing_as(stream, member).filter(|_| is_verified)?, configs: members.configs })
    }
}
