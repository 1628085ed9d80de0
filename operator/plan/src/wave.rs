//! Orders the steps of many durability changes, so that the streams switch on one node after another.
//!
//! Each stream is still planned and checked by itself, from its own replicas. A wave only delays a step until its
//! node has the turn, and chooses which follower goes first.

use std::collections::BTreeSet;

use headwater_crds::{ConditionType, Reason, ReplicaRole, StreamStatus};

use crate::observed::{Observed, StreamView};
use crate::rollout::acting;
use crate::safety::{self, Progress};
use crate::step::{Plan, Step, WaitingOn};
use crate::time::Now;
use crate::wire::Durability;

/// Streams of one cluster that must be changing at once for a wave to start.
pub const STREAMS_MIN: usize = 10;
/// After this long (ms) the turn passes on, so that a slow flush or new arrivals do not hold back the other streams.
pub const TURN_MAX_MS: i64 = 15_000;

/// What a stream needs from a wave.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// A proposal, which changes no replica and needs no turn.
    Proposal,
    /// A step on any one of these nodes.
    Step(Vec<String>),
    /// Time for its last step to take effect, on this node if it is known.
    Time(Option<String>),
    /// Nothing that a wave can do: it is done, or needs another kind of step, or waits for something else.
    Nothing,
}

impl Need {
    /// `plan` is the stream's plan for `observed`.
    pub fn of(observed: &Observed, plan: &Plan) -> Self {
        match (&plan.step, plan.waiting.first()) {
            (Some(Step::ProposeDurability { .. }), _) => Self::Proposal,
            (Some(Step::GrantDurability { node, .. }), _) => {
                let others = pending_followers(observed).filter(|other| *other != node);
                Self::Step(std::iter::once(node).chain(others).cloned().collect())
            }
            (Some(Step::TransferLeadership { from, .. }), _) => Self::Step(vec![from.clone()]),
            (None, Some(WaitingOn::Drain { node, .. } | WaitingOn::Settling { node })) => {
                Self::Time(Some(node.clone()))
            }
            // The reports of one poll can straddle a leadership transfer.
            (None, Some(WaitingOn::Leader { .. })) => Self::Time(None),
            _ => Self::Nothing,
        }
    }

    /// Whether a step can be taken while `node` has the turn.
    pub fn is_due(&self, node: Option<&str>) -> bool {
        match self {
            Self::Proposal => true,
            Self::Step(nodes) => nodes.iter().any(|own| Some(own.as_str()) == node),
            Self::Time(_) | Self::Nothing => false,
        }
    }
}

/// The followers that have yet to switch. The conditions for a grant are the same for all of them.
fn pending_followers(observed: &Observed) -> impl Iterator<Item = &String> {
    let is_pending = |voter: &&crate::ReplicaView| match (&observed.group, &observed.stream) {
        (Some(group), StreamView::Present(server)) => {
            voter.node != group.leader
                && voter.role != ReplicaRole::Leader
                && safety::progress(voter, group, acting(server)) == Progress::Pending
        }
        _ => false,
    };
    observed.voters().filter(is_pending).map(|voter| &voter.node)
}

/// The stream's step while `node` has the turn, if it has one. It must pass [`crate::lint()`] like any other.
pub fn step_on(node: Option<&str>, observed: &Observed, plan: &Plan) -> Option<Step> {
    let step = plan.step.as_ref().filter(|_| Need::of(observed, plan).is_due(node))?;
    Some(match step {
        Step::GrantDurability { generation, .. } => {
            Step::GrantDurability { node: node?.to_owned(), generation: *generation }
        }
        other => other.clone(),
    })
}

/// The node on which the streams of a wave switch.
#[derive(Clone, Debug, Default)]
pub struct Turn(Option<(String, Now)>);

impl Turn {
    /// Keeps the turn with a node until its streams have switched, and then passes it on in the order of names.
    pub fn advance(&mut self, needs: &[Need], now: Now) -> Option<&str> {
        let keeps = self.0.as_ref().is_some_and(|(node, since)| {
            let is_busy = |need: &Need| match need {
                Need::Step(nodes) => nodes.contains(node),
                Need::Time(on) => on.as_ref() == Some(node),
                // That stream is about to need a step, most likely on this node too.
                Need::Proposal => true,
                Need::Nothing => false,
            };
            (0..TURN_MAX_MS).contains(&now.since_ms(*since)) && needs.iter().any(is_busy)
        });
        if !keeps {
            let wanted: BTreeSet<&String> = needs
                .iter()
                .flat_map(|need| if let Need::Step(nodes) = need { nodes.as_slice() } else { &[] })
                .collect();
            let later = wanted.iter().find(|node| self.0.as_ref().is_some_and(|(last, _)| **node > last));
            if let Some(next) = later.or(wanted.first()) {
                self.0 = Some(((*next).clone(), now));
            }
        }
        self.0.as_ref().map(|(node, _)| node.as_str())
    }
}

/// Lowers the observed promise to what holds throughout the change. No status is written between a wave's steps, so
/// the one from before them must not promise more.
pub fn anticipate(observed: &mut Observed) {
    let (Some(group), StreamView::Present(server)) = (&mut observed.group, &observed.stream) else { return };
    let target = Durability::target(&server.config, group.desired);
    let allow_async_flush = group.promise.allow_async_flush || target.allow_async_flush;
    let [current, target] = [group.promise, target].map(|each| Durability { allow_async_flush, ..each });
    group.promise = if current.tightens_to(target) { current } else { target };
}

/// The end of the message that [`announce`] writes. The command that it names leaves it out.
#[doc(hidden)]
pub const FOLLOW_HINT: &str = "; follow them with: kubectl headwater rollout status";

/// Replaces the next step in the status of a stream that joins a wave, because it would soon be outdated.
pub fn announce(status: &mut StreamStatus) {
    status.operation = None;
    for condition in &mut status.conditions {
        if condition.r#type == ConditionType::Reconciling.as_str() {
            condition.reason = Reason::Rolling.as_str().to_owned();
            condition.message = format!(
                "many streams are changing durability, and switch together on one node after another{FOLLOW_HINT}"
            );
        }
    }
}
