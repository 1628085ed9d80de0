//! Replaces a leader ahead of openraft's timeouts, once its node has stopped probing (see `liveness`).
//!
//! A member *abandons* its leader when its node has withdrawn the promise to the leader's node, and the leader has sent
//! it nothing for [`CONTACT_PROMISE_MS`]. It then runs a pre-vote and campaigns, and it grants the pre-votes and votes
//! that openraft would reject for the leader's lease alone. Each voter decides that for itself, so an election takes a
//! majority that has abandoned the leader. If a takeover fails, openraft's timeouts still apply.
//!
//! A candidate that has not won asks the voters how they voted, and campaigns again if the vote is split. Elapsed time
//! alone starts no election, because the last one may only be waiting for a disk or a slow link.
//!
//! Probes, appends and votes are all handled on one thread. Nothing here awaits between finding a leader abandoned and
//! handing a request to openraft, so a later promise or acknowledgement always follows that request.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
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
/// After a split vote, a candidate leaves the next election to a better one for this long.
const BETTER_FIRST: Duration = Duration::from_millis(250);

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
    let mut has_campaigned = false;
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
            has_campaigned = true;
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
    if has_campaigned {
        retry_split_votes(&sleepers, group, &member, end).await;
    }
}

/// Campaigns again after each split vote. Returns when the member is no longer a candidate, or at `end`.
async fn retry_split_votes(sleepers: &Sleepers, group: GroupId, member: &Member, end: BootInstant) {
    let (mut pause, mut has_waited) = (PAUSE_MIN, false);
    while BootInstant::now() < end && !member.shared.is_removed() {
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
        let Ok(own) = member.raft.pre_vote(inquiry()).await else { return };
        let vote = own.vote;
        if vote.is_committed() || vote.leader_id().voted_for != member.id.get() {
            return;
        }
        if !member.shared.may_take_over() {
            continue;
        }
        let Some(best) = best_of_split_vote(group, member, own).await else { continue };
        if best != member.id && !has_waited {
            (pause, has_waited) = (BETTER_FIRST, true);
        } else if wins_pre_vote(group, member, vote).await {
            campaign(sleepers, group, member, vote);
            (pause, has_waited) = (PAUSE_MIN, false);
        }
    }
}

/// Whether it is worth asking this voter. A request to a failed node could take its whole timeout.
fn is_up(group: GroupId, member: &Member, voter: RaftNodeId) -> bool {
    member.net.node_of(group, voter).is_some_and(|node| !member.shared.liveness.has_withdrawn(node, BootInstant::now()))
}

/// The best candidate of the member's term, if the voters that answer can elect none. `own` is the member's answer.
async fn best_of_split_vote(group: GroupId, member: &Member, own: VoteResponse<TypeConfig>) -> Option<RaftNodeId> {
    let members = from_stored(&member.raft.metrics().borrow_watched().membership_config);
    let (term, request) = (own.vote.leader_id().term, &inquiry());
    let others: Vec<_> =
        members.voters().into_iter().filter(|id| *id != member.id && is_up(group, member, *id)).collect();
    let asked = others.into_iter().map(|id| async move { Some((id, member.ask_pre_vote(group, id, request).await?)) });
    let mut answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    answers.push((member.id, own));

    let mut best: Option<(Claim, RaftNodeId)> = None;
    for (id, answer) in &answers {
        let (its_term, candidate) = (answer.vote.leader_id().term, answer.vote.leader_id().voted_for);
        if its_term < term {
            continue;
        }
        // A voter in an earlier term may still vote for a rival. It has rejected this member, whose request came first.
        let may_elect =
            |vote: &Vote| *vote == answer.vote || (vote.leader_id().term < term && candidate != member.id.get());
        let voters: BTreeSet<_> = answers.iter().filter(|(_, it)| may_elect(&it.vote)).map(|(id, _)| *id).collect();
        if its_term > term || answer.vote.is_committed() || members.is_quorum(&voters) {
            return None;
        }
        if id.get() == candidate {
            best = best.max(Some((claim(group, &VoteRequest::new(answer.vote, answer.last_log_id)), *id)));
        }
    }
    best.map(|(_, id)| id)
}

/// openraft runs no pre-vote during its leader's lease, so this one is separate. `from` is the member's vote.
async fn wins_pre_vote(group: GroupId, member: &Member, from: Vote) -> bool {
    let Ok(own) = member.raft.pre_vote(inquiry()).await else { return false };
    let request = VoteRequest::new(Vote::new(from.leader_id().term + 1, member.id.get()), own.last_log_id);
    let (members, claim) =
        (from_stored(&member.raft.metrics().borrow_watched().membership_config), claim(group, &request));
    let (backing, voters) = (&member.shared.backing, members.voters());
    if !voters.contains(&member.id) || !member.shared.floor.admits(&request) || !backing.offer_own(claim) {
        return false;
    }
    let is_asked = |id: RaftNodeId| {
        if from.is_committed() { id.get() != from.leader_id().voted_for } else { is_up(group, member, id) }
    };
    let others = voters.into_iter().filter(|id| *id != member.id && is_asked(*id));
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
fn campaign(sleepers: &Sleepers, group: GroupId, member: &Member, from: Vote) {
    // The member may have fallen asleep during the pre-vote. Its node would then keep renewing the leader's lease.
    sleepers.wake(group, member);
    // A candidate follows no leader, and so has no promise to keep.
    if (from.is_committed() && abandoned(group, member) != Some(from)) || !member.shared.may_take_over() {
        return;
    }
    let term = &member.shared.takeover_term;
    let before = term.swap(from.leader_id().term + 1, Ordering::AcqRel);
    let request = TransferLeaderRequest::new(from, member.id.get(), None);
    if !matches!(poll_once(member.raft.handle_transfer_leader(request)), Some(Ok(Ok(())))) {
        term.store(before, Ordering::Release);
    }
}
