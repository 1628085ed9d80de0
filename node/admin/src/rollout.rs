//! The next safe step of a durability change.
//!
//! A change is first proposed: the new setting goes into the group's Raft log under the next *generation*, and that
//! entry's index is the *barrier*. Each voter then gets a *grant* to switch. If the new setting is stricter, the voter
//! first *drains*: it makes every entry up to the barrier as durable as the new setting promises.
//!
//! Durability moves one replica at a time: followers first, starting with the most caught up, and the leader last,
//! after a leadership transfer. A change to stricter durability waits while a voter lags or is unreachable
//! (I-12).

use std::cmp::Reverse;

use crate::ReplicaRole;
use crate::lint::{self, Checks};
use crate::observed::{GroupView, Observed, ReplicaView, ServerStream};
use crate::safety::{self, Acting, Progress};
use crate::step::{Plan, Step, WaitingOn};
use crate::time::Now;
use crate::wire::Durability;

/// The plan for a stream that no manifest describes, withheld if it breaks a rule.
pub fn checked(observed: &Observed, server: &ServerStream, now: Now) -> Plan {
    let plan = durability(observed, server, now);
    let mut checks = Checks::new(observed, now);
    match &plan.step {
        Some(step) => checks.durability_step(server, step),
        None if plan.waiting.is_empty() => checks.durability_in_sync(server),
        None => {}
    }
    checks.finish().map_or_else(|violations| lint::withheld(&violations), |()| plan)
}

/// The properties of a stream that decide which durability settings have an effect.
pub fn acting(server: &ServerStream) -> Acting {
    Acting { storage: crate::config::storage(&server.config), replicas: server.replicas() }
}

/// Plans the next step that brings the durability in the stream's configuration to the Raft log and to every voter.
pub fn durability(observed: &Observed, server: &ServerStream, now: Now) -> Plan {
    let Some(group) = &observed.group else {
        let why = observed.no_leader.clone().unwrap_or_default();
        return Plan::wait(vec![WaitingOn::Leader { why }]);
    };
    let mut unavailable = safety::missing(observed);
    unavailable.extend(stale(observed, now));
    let acting = acting(server);
    let target = Durability::target(&server.config, group.desired);
    if !acting.same(target, group.desired) {
        // A proposal changes no replica, so it is made even while a voter is down. That voter reads it when it returns.
        if stale(observed, now).iter().any(|w| is_about(w, &group.leader)) {
            return Plan::wait(unavailable);
        }
        return Plan::step(Step::ProposeDurability {
            generation: group.generation.saturating_add(1),
            durability: target,
        });
    }
    if !unavailable.is_empty() {
        return Plan::wait(unavailable);
    }
    if let Some(waiting) = safety::membership(observed, server.replicas()) {
        return Plan::wait(vec![waiting]);
    }
    match in_progress(observed, group, acting) {
        waiting if !waiting.is_empty() => Plan::wait(waiting),
        _ => next_move(observed, group, acting),
    }
}

/// Voters whose answer has grown old since the state was assembled.
fn stale(observed: &Observed, now: Now) -> Vec<WaitingOn> {
    observed
        .voters()
        .filter(|voter| voter.reach.is_reachable())
        .filter(|voter| now.since_ms(voter.at) > crate::observed::ANSWER_AGE_MAX_MS)
        .map(|voter| WaitingOn::Voter {
            node: voter.node.clone(),
            why: format!("its last answer is {} s old", now.since_ms(voter.at) / 1_000),
        })
        .collect()
}

fn is_about(waiting: &WaitingOn, name: &str) -> bool {
    matches!(waiting, WaitingOn::Voter { node, .. } if node == name)
}

fn in_progress(observed: &Observed, group: &GroupView, acting: Acting) -> Vec<WaitingOn> {
    observed
        .voters()
        .filter_map(|voter| match safety::progress(voter, group, acting) {
            Progress::Done | Progress::Pending => None,
            Progress::Moving => Some(WaitingOn::Drain {
                node: voter.node.clone(),
                persisted: voter.persisted(),
                barrier: group.barrier,
            }),
            Progress::Settling => Some(WaitingOn::Settling { node: voter.node.clone() }),
        })
        .collect()
}

/// The step for the next replica, once no other is switching.
fn next_move(observed: &Observed, group: &GroupView, acting: Acting) -> Plan {
    let mut pending: Vec<&ReplicaView> =
        observed.voters().filter(|voter| safety::progress(voter, group, acting) == Progress::Pending).collect();
    // Most caught up first: it drains fastest, and the promise rises with the last one anyway.
    pending.sort_by_key(|voter| (Reverse(safety::standing(voter)), voter.node.clone()));
    let Some(first) = pending.first() else {
        // Every voter has the desired durability. One that is still recovering shows in the status, and needs no step.
        return Plan::default();
    };
    if let Some(pod) = &observed.restarting {
        return Plan::wait(vec![WaitingOn::PodRestart { pod: pod.clone() }]);
    }

    let tightens = pending
        .iter()
        .any(|voter| voter.recorded.is_some_and(|recorded| acting.tightens(recorded.effective, group.desired)));
    // A relaxation frees a group that cannot keep up, so it does not wait for replicas to catch up.
    let unfit = if tightens { safety::unrecovered(observed) } else { safety::broken(observed) };
    if !unfit.is_empty() {
        return Plan::wait(unfit);
    }

    let follower = pending.iter().find(|voter| voter.node != group.leader);
    // A former leader that has just transferred leadership may have answered before it knew.
    if let Some(former) = follower.filter(|voter| voter.role == ReplicaRole::Leader) {
        return Plan::wait(vec![WaitingOn::Settling { node: former.node.clone() }]);
    }
    let alone = observed.voters().count() == 1;
    if let Some(node) = follower.or(alone.then_some(first)) {
        return Plan::step(Step::GrantDurability { node: node.node.clone(), generation: group.generation });
    }
    transfer_leadership(observed, group, acting)
}

/// Only the leader has yet to switch, so leadership goes to a voter that has already switched.
fn transfer_leadership(observed: &Observed, group: &GroupView, acting: Acting) -> Plan {
    let successor = observed
        .voters()
        .filter(|voter| voter.node != group.leader && voter.is_sound())
        .filter(|voter| safety::progress(voter, group, acting) == Progress::Done)
        .min_by_key(|voter| {
            let (persisted, accepted) = safety::standing(voter);
            // For a leader, the length of the Raft log matters more than the persisted index.
            (Reverse((accepted, persisted)), voter.node.clone())
        });
    match successor {
        Some(successor) => {
            Plan::step(Step::TransferLeadership { from: group.leader.clone(), to: successor.node.clone() })
        }
        None => Plan::wait(vec![WaitingOn::TransferTarget { leader: group.leader.clone() }]),
    }
}
