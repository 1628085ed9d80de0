//! The next safe step of a durability change.
//!
//! Durability moves one replica at a time: followers first, starting with the most caught up, and the leader last, after
//! a leadership transfer. A change to stricter durability waits while a voter lags or is unreachable (I-12).

use std::cmp::Reverse;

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

/// Carries the durability in the server's configuration into the group's log and to every voter.
pub fn durability(observed: &Observed, server: &ServerStream, now: Now) -> Plan {
    let Some(group) = &observed.group else {
        let why = observed.no_leader.clone().unwrap_or_default();
        return Plan::wait(vec![WaitingOn::Leader { why }]);
    };
    let mut away = safety::missing(observed);
    away.extend(stale(observed, now));
    let acting = acting(server);
    let target = Durability::from_config(&server.config);
    if !acting.same(target, group.desired) {
        // A wish, not yet a move: it is recorded although a voter is away, which then returns with it.
        if stale(observed, now).iter().any(|w| is_about(w, &group.leader)) {
            return Plan::wait(away);
        }
        return Plan::step(Step::ProposeDurability {
            generation: group.generation.saturating_add(1),
            durability: target,
        });
    }
    if !away.is_empty() {
        return Plan::wait(away);
    }
    if let Some(waiting) = safety::membership(observed, server.replicas()) {
        return Plan::wait(vec![waiting]);
    }
    match under_way(observed, group, acting) {
        waiting if !waiting.is_empty() => Plan::wait(waiting),
        _ => next_move(observed, group, acting),
    }
}

/// Voters whose answer has grown old since it was put together.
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

fn under_way(observed: &Observed, group: &GroupView, acting: Acting) -> Vec<WaitingOn> {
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

/// The next replica to move, once none is on its way.
fn next_move(observed: &Observed, group: &GroupView, acting: Acting) -> Plan {
    let mut pending: Vec<&ReplicaView> =
        observed.voters().filter(|voter| safety::progress(voter, group, acting) == Progress::Pending).collect();
    // Most caught up first: it drains fastest, and the promise rises with the last one anyway.
    pending.sort_by_key(|voter| (Reverse(safety::standing(voter)), voter.node.clone()));
    let Some(first) = pending.first() else {
        // All voters have what is wanted; one that has not recovered is status, not work.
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
    let alone = observed.voters().count() == 1;
    if let Some(node) = follower.or(alone.then_some(first)) {
        return Plan::step(Step::GrantDurability { node: node.node.clone(), generation: group.generation });
    }
    hand_over(observed, group, acting)
}

/// Only the leader is left: somebody who has moved already takes over.
fn hand_over(observed: &Observed, group: &GroupView, acting: Acting) -> Plan {
    let heir = observed
        .voters()
        .filter(|voter| voter.node != group.leader && voter.is_sound())
        .filter(|voter| safety::progress(voter, group, acting) == Progress::Done)
        .min_by_key(|voter| {
            let (persisted, accepted) = safety::standing(voter);
            // To lead, the log counts first.
            (Reverse((accepted, persisted)), voter.node.clone())
        });
    match heir {
        Some(heir) => Plan::step(Step::TransferLeadership { from: group.leader.clone(), to: heir.node.clone() }),
        None => Plan::wait(vec![WaitingOn::TransferTarget { leader: group.leader.clone() }]),
    }
}
