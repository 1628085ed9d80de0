//! The rules that a plan must obey, checked independently of the planner. A plan that breaks one is withheld,
//! so that a bug in the planner stalls a change instead of risking a quorum.
//!
//! A replica is "in motion" from the grant of a new durability until it has completed the switch.

use crate::ReplicaRole;
use crate::observed::{ANSWER_AGE_MAX_MS, GroupView, Observed, ReplicaView, ServerStream};
use crate::step::{Plan, Step, WaitingOn};
use crate::time::Now;
use crate::wire::Durability;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Nothing is done while paused.
    PausedMeansStill,
    /// A step is taken only if it is known whether the stream exists.
    KnownStream,
    /// A stream is created only if it was observed to be absent.
    CreateOnlyAbsent,
    /// Only the owner changes or deletes a stream, and only as its policy allows.
    PolicyAllows,
    /// A stream is deleted only while the object that owns it is being deleted, under policy Delete.
    DeleteOnlyOnRequest,
    /// Nothing but deletion happens to an object that is being deleted.
    DeletingMeansDelete,
    /// Immutable fields are not changed.
    ImmutableStays,
    /// The step carries the generation that was observed.
    GenerationSeen,
    /// A replica is changed only if every voter has answered recently.
    EveryVoterInView,
    /// At most one replica is in motion.
    OneInMotion,
    /// The leader switches last, after it has transferred leadership.
    LeaderLast,
    /// A change to stricter durability needs every voter to have recovered.
    TightenOnlySound,
    /// A grant goes to a voter that needs it.
    GrantNeeded,
    /// Leadership goes from the leader to a voter that has recovered and switched.
    HeirFit,
    /// A change of the replica count and a durability change exclude each other.
    ResizeAlone,
    /// No replica is put in motion while a pod is being restarted.
    RestartAlone,
    /// A plan that is not done and has no step says what it waits for.
    WaitingSaysWhy,
}

/// A broken rule, and what breaks it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{rule:?}: {why}")]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// What breaks it.
    pub why: String,
}

/// The plan to follow in place of one that breaks a rule, which is a bug in the planner.
pub fn withheld(violations: &[Violation]) -> Plan {
    let why: Vec<String> = violations.iter().map(ToString::to_string).collect();
    Plan::wait(vec![WaitingOn::Refused { why: format!("the plan breaks a rule: {}", why.join("; ")) }])
}

/// Collects the violations of one plan.
pub struct Checks<'a> {
    observed: &'a Observed,
    now: Now,
    found: Vec<Violation>,
}

impl<'a> Checks<'a> {
    pub fn new(observed: &'a Observed, now: Now) -> Self {
        Self { observed, now, found: Vec::new() }
    }

    /// # Errors
    /// Every violation found.
    pub fn finish(self) -> Result<(), Vec<Violation>> {
        if self.found.is_empty() { Ok(()) } else { Err(self.found) }
    }

    /// Records a violation of `rule` unless `holds`.
    pub fn require(&mut self, holds: bool, rule: Rule, why: impl Into<String>) {
        if !holds {
            let why = why.into();
            self.found.push(Violation { rule, why });
        }
    }

    /// Checks that a step carries the generation that follows from the observation.
    pub fn seen(&mut self, seen: u64, carried: u64) {
        let why = format!("generation {carried} where {seen} was expected");
        self.require(seen == carried, Rule::GenerationSeen, why);
    }

    /// Checks a step of a durability change.
    pub fn durability_step(&mut self, server: &ServerStream, step: &Step) {
        match step {
            Step::ProposeDurability { generation, .. } => {
                if let Some(group) = self.group() {
                    self.seen(group.generation.saturating_add(1), *generation);
                }
            }
            Step::GrantDurability { node, generation } => {
                if let Some(group) = self.group() {
                    self.seen(group.generation, *generation);
                    self.grant(server, group, node);
                }
            }
            Step::TransferLeadership { from, to } => {
                if let Some(group) = self.group() {
                    self.transfer(server, group, from, to);
                }
            }
            other => self.require(false, Rule::PolicyAllows, other.kind()),
        }
    }

    /// Checks a plan that has nothing left to do.
    pub fn durability_in_sync(&mut self, server: &ServerStream) {
        let synced = self.group().is_some_and(|group| {
            in_force(server, Durability::target(&server.config, group.desired)) == in_force(server, group.desired)
                && self.observed.voters().all(|voter| {
                    voter.reach.is_reachable()
                        && voter.recorded.is_some_and(|recorded| {
                            recorded.granted.is_none()
                                && in_force(server, recorded.effective) == in_force(server, group.desired)
                        })
                })
        });
        self.require(synced, Rule::WaitingSaysWhy, "durability is not as wanted");
    }

    /// Checks a step that changes the number of replicas.
    pub fn resize(&mut self) {
        let moving: Vec<String> = self.moving().map(|v| v.node.clone()).collect();
        self.require(moving.is_empty(), Rule::ResizeAlone, moving.join(", "));
        self.all_voters_answer();
        self.no_pod_restarts();
    }

    fn grant(&mut self, server: &ServerStream, group: &GroupView, node: &str) {
        self.all_voters_answer();
        self.no_pod_restarts();
        let moving: Vec<String> = self.moving().map(|v| v.node.clone()).collect();
        self.require(moving.is_empty(), Rule::OneInMotion, moving.join(", "));
        let unsettled = self.unsettled(server, group);
        self.require(unsettled.is_empty(), Rule::OneInMotion, unsettled.join(", "));

        let voter = self.observed.voters().find(|voter| voter.node == node);
        let Some(recorded) = voter.and_then(|voter| voter.recorded) else {
            self.require(false, Rule::GrantNeeded, format!("{node} is not a known voter"));
            return;
        };
        let same = in_force(server, recorded.effective) == in_force(server, group.desired);
        self.require(!same, Rule::GrantNeeded, format!("{node} already has the durability that it is granted"));

        let voters = self.observed.voters().count();
        let leads = node == group.leader || voter.is_some_and(|voter| voter.role == ReplicaRole::Leader);
        self.require(voters == 1 || !leads, Rule::LeaderLast, format!("{node} leads"));

        let tightens = self.observed.voters().any(|voter| {
            voter.recorded.is_some_and(|recorded| {
                in_force(server, recorded.effective).tightens_to(in_force(server, group.desired))
            })
        });
        let unrecovered: Vec<String> =
            self.observed.voters().filter(|voter| !voter.phase.serves()).map(|voter| voter.node.clone()).collect();
        if tightens {
            self.require(unrecovered.is_empty(), Rule::TightenOnlySound, unrecovered.join(", "));
        }
    }

    fn transfer(&mut self, server: &ServerStream, group: &GroupView, from: &str, to: &str) {
        self.all_voters_answer();
        let moving: Vec<String> = self.moving().map(|v| v.node.clone()).collect();
        self.require(moving.is_empty(), Rule::OneInMotion, moving.join(", "));
        self.require(from == group.leader, Rule::HeirFit, format!("{from} does not lead"));
        self.require(from != to, Rule::HeirFit, "from and to are the same");
        let target = self.observed.voters().find(|voter| voter.node == to);
        let is_ready = target.is_some_and(|target| {
            target.phase.serves()
                && target
                    .recorded
                    .is_some_and(|recorded| in_force(server, recorded.effective) == in_force(server, group.desired))
        });
        self.require(is_ready, Rule::HeirFit, format!("{to} has not recovered or not switched"));
        let waiting: Vec<String> = self
            .observed
            .voters()
            .filter(|voter| voter.node != group.leader)
            .filter(|voter| {
                voter
                    .recorded
                    .is_none_or(|recorded| in_force(server, recorded.effective) != in_force(server, group.desired))
            })
            .map(|voter| voter.node.clone())
            .collect();
        self.require(waiting.is_empty(), Rule::LeaderLast, waiting.join(", "));
    }

    fn group(&mut self) -> Option<&'a GroupView> {
        let observed: &'a Observed = self.observed;
        self.require(observed.group.is_some(), Rule::EveryVoterInView, "no leader was seen");
        observed.group.as_ref()
    }

    fn no_pod_restarts(&mut self) {
        let pod = self.observed.restarting.clone();
        self.require(pod.is_none(), Rule::RestartAlone, pod.unwrap_or_default());
    }

    fn all_voters_answer(&mut self) {
        let missing: Vec<String> = self
            .observed
            .voters()
            .filter(|voter| !voter.reach.is_reachable() || self.now.since_ms(voter.at) > ANSWER_AGE_MAX_MS)
            .map(|voter| voter.node.clone())
            .collect();
        let has_voters = self.observed.voters().next().is_some();
        self.require(has_voters, Rule::EveryVoterInView, "no voter is known");
        self.require(missing.is_empty(), Rule::EveryVoterInView, missing.join(", "));
    }

    fn moving(&self) -> impl Iterator<Item = &'a ReplicaView> {
        let observed: &'a Observed = self.observed;
        observed.voters().filter(|voter| voter.recorded.is_none_or(|recorded| recorded.granted.is_some()))
    }

    /// Voters that have switched according to the Raft log, but do not report the new durability themselves.
    fn unsettled(&self, server: &ServerStream, group: &GroupView) -> Vec<String> {
        let wanted = in_force(server, group.desired);
        self.observed
            .voters()
            .filter(|voter| {
                let by_log = voter.recorded.is_some_and(|recorded| in_force(server, recorded.effective) == wanted);
                let by_report = voter.effective.is_some_and(|own| in_force(server, own) == wanted);
                by_log && !by_report
            })
            .map(|voter| voter.node.clone())
            .collect()
    }
}

fn in_force(server: &ServerStream, durability: Durability) -> Durability {
    durability.acting(crate::config::storage(&server.config), server.replicas())
}
