//! Replaces a leader ahead of openraft's timeouts, once its node has stopped probing (see `liveness`).
//!
//! A member *abandons* its leader when its node has withdrawn the promise to the leader's node, and the leader has sent
//! it nothing for [`CONTACT_PROMISE_MS`]. It then runs a pre-vote and campaigns, and it grants the pre-votes and votes
//! that openraft would reject for the leader's lease alone. Each voter decides that for itself, so an election takes a
//! majority that has abandoned the leader. If a takeover fails, openraft's timeouts still apply.
//!
//! Probes, appends and votes are all handled on one thread. Nothing here awaits between finding a leader abandoned and
//! handing a request to openraft, so a later promise or acknowledgement always follows that request.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use headwater_core::cluster::liveness::CONTACT_PROMISE_MS;
use headwater_core::hash::mix64;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::clock::{BootInstant, sleep_until};
use super::doubt::inquiry;
use super::elections::Claim;
use super::member::Member;
use super::poll::poll_once;
use super::sleep::Sleepers;
use super::types::*;

const CONTACT_PROMISE: Duration = Duration::from_millis(CONTACT_PROMISE_MS);
/// A member tries for this long. openraft's election timeout ends soon afterwards.
const TRYING_MAX: Duration = Duration::from_secs(2);
/// The first and the longest pause between two attempts. The other voters may withdraw their promises a little later.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The vote of the other member that this one follows, and that member's node.
pub(super) fn followed(group: GroupId, member: &Member) -> Option<(Vote, NodeId)> {
    let vote = member.raft.metrics().borrow_watched().vote;
    let leader = RaftNodeId::new(vote.leader_id().voted_for);
    let node = member.net.node_of(group, leader)?;
    (vote.is_committed() && leader != member.id).then_some((vote, node))
}

/// The leader's vote, and from when the member has abandoned it. `None` while a promise protects it.
fn abandoning(group: GroupId, member: &Member) -> Option<(Vote, BootInstant)> {
    let ((vote, node), contact) = (followed(group, member)?, member.shared.last_leader_request()?);
    member.shared.liveness.has_withdrawn(node, contact).then_some((vote, contact + CONTACT_PROMISE))
}

fn abandoned(group: GroupId, member: &Member) -> Option<Vote> {
    abandoning(group, member).filter(|(_, from)| *from <= BootInstant::now()).map(|(vote, _)| vote)
}

fn claim(group: GroupId, request: &VoteRequest<TypeConfig>) -> Claim {
    // The tie-break differs between groups, which spreads their leaders.
    (request.last_log_id, mix64(group.get(), request.vote.leader_id().voted_for))
}

pub(super) async fn answer_pre_vote(
    group: GroupId,
    member: &Member,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, GroupError> {
    let (claim, term) = (claim(group, &request), request.vote.leader_id().term);
    let mut response = member.raft.pre_vote(request).await?;
    response.vote_granted = response.vote_granted
        || (abandoned(group, member) == Some(response.vote)
            && term > response.vote.leader_id().term
            && claim.0 >= response.last_log_id
            && member.shared.backing.offer(claim));
    Ok(response)
}

pub(super) async fn answer_vote(
    group: GroupId,
    member: &Member,
    mut request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, GroupError> {
    // openraft overrides the lease of exactly this vote, and for this request only.
    request.leadership_transfer_from = abandoned(group, member).or(request.leadership_transfer_from);
    Ok(unconstrained(member.raft.vote(request)).await?)
}

/// Tries to take the leadership of the group. Returns when its leader has changed or is protected again.
pub(super) async fn run(sleepers: Sleepers, group: GroupId, member: Member) {
    let (end, mut pause) = (BootInstant::now() + TRYING_MAX, PAUSE_MIN);
    while let Some((vote, from)) = abandoning(group, &member)
        && BootInstant::now() < end
        && !member.shared.is_removed()
    {
        if BootInstant::now() < from {
            sleep_until(from).await;
            continue;
        }
        sleepers.wake(group, &member);
        if member.shared.may_take_over() && wins_pre_vote(group, &member, vote).await {
            campaign(&sleepers, group, &member, vote);
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// openraft runs no pre-vote during its leader's lease, so this one is separate.
async fn wins_pre_vote(group: GroupId, member: &Member, leader: Vote) -> bool {
    let Ok(own) = member.raft.pre_vote(inquiry()).await else { return false };
    let request = VoteRequest::new(Vote::new(leader.leader_id().term + 1, member.id.get()), own.last_log_id);
    let (members, claim) =
        (from_stored(&member.raft.metrics().borrow_watched().membership_config), claim(group, &request));
    let (backing, voters) = (&member.shared.backing, members.voters());
    if !voters.contains(&member.id) || !member.shared.floor.admits(&request) || !backing.offer(claim) {
        return false;
    }
    let others = voters.into_iter().filter(|id| *id != member.id && id.get() != leader.leader_id().voted_for);
    let request = &request;
    let mut answers: FuturesUnordered<_> =
        others.map(|id| async move { (id, member.ask_pre_vote(group, id, request).await) }).collect();
    let mut granted = BTreeSet::from([member.id]);
    while !members.is_quorum(&granted)
        && let Some((id, answer)) = answers.next().await
    {
        granted.extend(answer.is_some_and(|answer| answer.vote_granted).then_some(id));
    }
    backing.release(claim) && members.is_quorum(&granted)
}

/// Starts an election, unless the member's vote has changed. The only call of openraft that checks this is a leadership
/// transfer. The vote requests must not claim to be one, because the other voters would then ignore their promises.
fn campaign(sleepers: &Sleepers, group: GroupId, member: &Member, leader: Vote) {
    // The member may have fallen asleep during the pre-vote. Its node would then keep renewing the leader's lease.
    sleepers.wake(group, member);
    if abandoned(group, member) != Some(leader) || !member.shared.may_take_over() {
        return;
    }
    let term = &member.shared.takeover_term;
    let before = term.swap(leader.leader_id().term + 1, Ordering::AcqRel);
    let request = TransferLeaderRequest::new(leader, member.id.get(), None);
    if !matches!(poll_once(member.raft.handle_transfer_leader(request)), Some(Ok(Ok(())))) {
        term.store(before, Ordering::Release);
    }
}
