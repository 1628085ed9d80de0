//! Answers requests from the replicas on other nodes.
//!
//! The most delicate answer is a replica's [`Standing`]: whether it is healthy, and where its log ends. A quarantined
//! peer, which is corrupt or may have lost acknowledged entries, discards its files or resumes with its log on the
//! strength of these answers (see `rejoin`), so a replica must never claim more than it has.

use bytes::Bytes;
use headwater_core::ids::{Generation, RaftNodeId, StreamId};
use headwater_core::read_lease;
use headwater_core::rejoin::Standing;
use headwater_raft::{GroupError, GroupState};

use super::shrink::Finding;
use crate::env::{decode_numbers, encode_numbers};
use crate::forward::read_batch;
use crate::inquiry::Inquiry;
use crate::ports::PeerRequest;
use crate::{Replica, Replicas};

/// Why a peer's request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("the {0:?} request does not parse")]
    Malformed(PeerRequest),
    #[error("not led here")]
    NotLeader,
    #[error("the member is a voter, or the voters are changing")]
    NotALearner,
    #[error(transparent)]
    Group(#[from] GroupError),
}

impl Replicas {
    /// Only [`PeerRequest::RemoveLearner`], a request that carries losses and one for an offer ever suspend.
    pub async fn serve(&self, request: PeerRequest, body: Bytes) -> Result<Bytes, ServeError> {
        let malformed = || ServeError::Malformed(request);
        let [stream] = decode_numbers(&body).ok_or_else(malformed)?.map(StreamId::new);
        let leader = || self.get(stream).filter(Replica::leads).ok_or(ServeError::NotLeader);
        match request {
            PeerRequest::Standing => {
                // A peer whose catalog is ahead must not mistake this member's log for its successor's, so the request
                // names a member. Release 0.1.0 (format level 2) names none.
                let Some([_, member]) = decode_numbers(&body) else {
                    return Ok(serde_json::to_vec(&self.standing(stream)).expect("plain data").into());
                };
                let inquiry = Inquiry::decode(&body).ok_or_else(malformed)?;
                Ok(self.answer_inquiry(stream, RaftNodeId::new(member), inquiry).await.into())
            }
            PeerRequest::ReadIndex => read_index(&leader()?).ok_or(ServeError::NotLeader),
            PeerRequest::RemoveLearner => {
                let [_, learner] = decode_numbers(&body).ok_or_else(malformed)?;
                remove_learner(&leader()?, RaftNodeId::new(learner)).await.map(|()| Bytes::new())
            }
            PeerRequest::OpenBatches => {
                let (_, kind, parts) = read_batch(body).map_err(|_| malformed())?;
                leader()?.import(kind, &parts).ok_or_else(malformed)
            }
        }
    }

    async fn answer_inquiry(&self, stream: StreamId, member: RaftNodeId, inquiry: Inquiry) -> Vec<u8> {
        let asked = || self.get(stream).filter(|replica| replica.spec().raft_id == member);
        match inquiry {
            Inquiry::Standing => {
                // Peers that resumed from the log of a removed member would never have a leader. A forced recovery
                // needs no election, so it may still use that log.
                let is_removed = asked().is_some_and(|replica| !replica.is_stopped() && replica.0.has_lost_its_vote());
                let standing = if is_removed { Some(Standing::Rejoining) } else { self.standing_as(stream, member) };
                serde_json::to_vec(&standing).expect("plain data")
            }
            Inquiry::Losses(theirs) => {
                let saved = match asked() {
                    Some(replica) => replica.0.adopt_losses(theirs).await,
                    None => None,
                };
                serde_json::to_vec(&saved).expect("plain data")
            }
            Inquiry::Verify => {
                let running = asked().filter(|replica| !replica.is_stopped());
                vec![running.map_or(Finding::Unknown, |follower| self.poll_follower(&follower)) as u8]
            }
            Inquiry::Refill => serde_json::to_vec(&self.offer(stream, member).await).expect("plain data"),
        }
    }

    /// `stream u64 | generation u64 | raft id u64`: that replica has made its earlier entries as durable as the
    /// durability change `generation` requires.
    pub fn on_drained(&self, body: Bytes) {
        if let Some([stream, generation, member]) = decode_numbers(&body)
            && let Some(leader) = self.get(StreamId::new(stream)).filter(Replica::leads)
        {
            leader.0.complete_change(Generation::new(generation), RaftNodeId::new(member));
        }
    }

    /// `stream u64 | eligible u8`: the quarantined replicas are resuming with the logs that they have. Unless this
    /// member leads a quorum, it restarts its Raft task to forget how far those logs had reached.
    pub fn on_start_over(&self, body: Bytes) {
        let Some(replica) = decode_numbers(&body).and_then(|[stream]| self.get(StreamId::new(stream))) else { return };
        if !replica.raft_state().is_some_and(|group| group.leads_a_majority()) {
            replica.0.turn(|machine, fx| machine.request_restart(body.get(8) == Some(&1), fx));
        }
    }

    /// What this node's replica tells its peers about itself. `None` if it has nothing that a peer could rely on, for
    /// example while it is being opened, or after it has stopped and before it is quarantined.
    pub fn standing(&self, stream: StreamId) -> Option<Standing> {
        self.member_standing(stream).map(|(_, standing)| standing)
    }

    /// As [`standing`](Self::standing), but `None` while the log on this node is still that of `member`'s predecessor.
    #[doc(hidden)]
    pub fn standing_as(&self, stream: StreamId, member: RaftNodeId) -> Option<Standing> {
        let (own, standing) = self.member_standing(stream)?;
        (standing == Standing::Rejoining || own == member).then_some(standing)
    }

    fn member_standing(&self, stream: StreamId) -> Option<(RaftNodeId, Standing)> {
        let replica = self.get(stream).filter(|replica| !replica.is_stopped());
        let group = replica.as_ref().and_then(Replica::raft_state);
        let leads = group.as_ref().is_some_and(GroupState::leads_a_majority);
        // Once the replica leads, it must not report a quarantine, or a peer could resume beside it with a shorter log.
        if let Some((member, standing)) = self.quarantine_of(stream).filter(|_| !leads) {
            return Some(match replica {
                // It was reopened as a new member, which has none of that log.
                Some(replica) if replica.spec().raft_id != member => (replica.spec().raft_id, Standing::Rejoining),
                // Its log grows after it has resumed, and stays if it then stops.
                _ => {
                    let same = self.get(stream).filter(|replica| replica.spec().raft_id == member);
                    (member, standing.with_log(same.map(|replica| replica.0.log_end())))
                }
            });
        }
        let (replica, group) = (replica?, group?);
        let own = replica.spec().raft_id;
        let is_rejoining = self.env.read_catalog(|catalog| {
            Some(catalog.stream(stream)?.rejoined.get(&own).is_some_and(|member| !member.votes))
        })?;
        // The catalog learns of a promotion after the group does, so the group's membership decides. In a joint
        // membership, the first configuration holds the former voters, on which the promotion still depends.
        if is_rejoining && !group.members.configs.first().is_some_and(|voters| voters.contains(&own)) {
            // Once its own log makes this member a voter, it rejects candidates with shorter logs, so peers must take
            // its log into account. So they must if it is in memory, because the voters may have lost theirs.
            let counts = group.members.voters().contains(&own) || replica.0.env.is_in_memory();
            let standing =
                if counts { Standing::MayHaveLost { last: replica.0.log_end() } } else { Standing::Rejoining };
            // While it leads, its peers must neither resume nor count on it. It gives no answer, which makes them wait.
            return (!leads).then_some((own, standing));
        }
        if self.env.wal.doubt(replica.spec().group).is_some() && !leads {
            // This member's WAL tail was corrupt, so it may have lost acknowledged entries. No peer may discard its own
            // log because it counts on this one.
            return Some((own, Standing::MayHaveLost { last: replica.0.log_end() }));
        }
        let repairing = replica.corruption().is_some();
        Some((own, Standing::Sound { last: replica.0.log_end(), repairing, leads }))
    }
}

/// The position that a follower must have applied before it answers reads. Only a leader with its lease knows it.
fn read_index(replica: &Replica) -> Option<Bytes> {
    if !replica.has_leader_lease() {
        return None;
    }
    if let Some(group) = replica.raft() {
        group.expect_follower_reads(read_lease::LEASE);
    }
    // Messages in flight count, because the follower does not see the acks of fast-ingest batches.
    let (applied, seq) =
        replica.0.read(|machine| Some((machine.applied().get(), machine.leader()?.admission.last_seq().get())))?;
    // The positions of an R1 stream mean nothing to a former follower.
    Some(match replica.0.read_index().filter(|_| replica.is_replicated()) {
        Some(at) => encode_numbers([applied, seq, replica.spec().group.get(), at.term.get(), at.index.get()]),
        None => encode_numbers([applied, seq]),
    })
}

/// Removes a learner that wants to discard its files, so that it cannot be promoted meanwhile.
async fn remove_learner(leader: &Replica, learner: RaftNodeId) -> Result<(), ServeError> {
    let group = leader.raft().ok_or(ServeError::NotLeader)?;
    let members = group.state().members;
    if members.is_joint() || members.voters().contains(&learner) {
        return Err(ServeError::NotALearner);
    }
    // Also if it is no member: only a commit proves that no other leader, now or later, counts on its vote.
    Ok(group.remove_learners([learner].into()).await?)
}
