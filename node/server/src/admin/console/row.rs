//! One group as the console shows it. `ui/types.d.ts` describes the same JSON.

use headwater_admin::safety::{self, Progress};
use headwater_admin::wire::{
    Contents, Durability, GroupReport, NodeReport, OriginReport, RecoveryRecord, RecoveryReport, Snapshot, Watermarks,
};
use headwater_admin::{
    NodeAnswer, Now, ReplicaPhase, ReplicaRole, ServerStream, Step, StreamView, WaitingOn, assemble, render, rollout,
};
use serde::Serialize;

use super::gather::NoSample;
use super::held::Held;
use super::kind::Kind;
use super::lag::Lag;
use super::sample::{Details, ReplicaSample};
use super::status::{Group, Status};

/// Each node with its details of the page, or the reason why it sent none.
pub(super) type Answers<'a> = [(&'a NodeReport, Result<Details, NoSample>)];

#[derive(Serialize)]
pub(super) struct Row<'a> {
    name: &'a str,
    kind: Kind,
    takes_dead_letters: bool,
    pub(super) status: Status,
    pub(super) rate: Option<f64>,
    is_asleep: bool,
    contents: Option<Contents>,
    lag: Option<&'a Lag>,
    held: Option<&'a Held>,
    origins: Vec<&'a OriginReport>,
    problems: Vec<String>,
    change: Option<Change>,
    replicas: Vec<Replica<'a>>,
}

#[derive(Serialize)]
struct Replica<'a> {
    node: &'a str,
    /// The replica's progress in a durability change.
    progress: Option<&'static str>,
    state: Option<ReplicaState>,
}

#[derive(Serialize)]
struct ReplicaState {
    role: ReplicaRole,
    term: u64,
    phase: ReplicaPhase,
    watermarks: Watermarks,
    snapshot: Option<Snapshot>,
    durability: Durability,
    last_recovery: Option<RecoveryRecord>,
}

#[derive(Serialize)]
struct Change {
    /// `None` if only the set of replicas changes.
    target: Option<Durability>,
    barrier: Option<u64>,
    /// Each item completes the phrase "Waiting for".
    waiting: Vec<String>,
}

/// What the planner needs besides the replicas' reports.
pub(super) struct Planning {
    pub(super) stream: ServerStream,
    pub(super) fence_holder: Option<String>,
    pub(super) now: Now,
}

impl<'a> Row<'a> {
    /// Calls `planning` only for a group that is changing.
    pub(super) fn new(group: &'a Group, answers: &'a Answers<'a>, planning: impl FnOnce() -> Option<Planning>) -> Self {
        let samples: Vec<_> = group.members.iter().map(|member| find(answers, &member.node, group.id)).collect();
        let briefs: Vec<_> = samples.iter().map(|sample| sample.ok().map(ReplicaSample::brief)).collect();
        let (status, leader) = group.assess(&briefs);
        let leading = leader.and_then(|(at, _)| samples[at].ok());
        let newest =
            leading.or_else(|| samples.iter().flatten().copied().max_by_key(|each| each.report.watermarks.applied));
        let mut row = Self {
            name: &group.name,
            kind: group.kind,
            takes_dead_letters: group.takes_dead_letters,
            status,
            rate: None,
            is_asleep: leading.is_some_and(|sample| sample.is_asleep),
            contents: newest.and_then(|sample| sample.details.contents),
            lag: leading.and_then(|sample| sample.lag.as_ref()),
            held: newest.and_then(|sample| sample.held.as_ref()),
            origins: leading
                .into_iter()
                .flat_map(|each| each.details.mirror.iter().chain(&each.details.sources))
                .collect(),
            problems: Vec::new(),
            change: None,
            replicas: Vec::new(),
        };
        for (member, sample) in group.members.iter().zip(samples) {
            row.problems.extend(problems(group, sample).iter().map(|problem| format!("{}: {problem}", member.node)));
            row.replicas.push(Replica {
                node: &member.node,
                progress: None,
                state: sample.ok().map(ReplicaState::from),
            });
        }
        row.problems.sort();
        row.replicas.sort_by_key(|replica| replica.node);
        let target = group.target.filter(|_| leader.is_some_and(|(_, leader)| group.changes_durability(&leader)));
        if (target.is_some() || group.is_moving)
            && let Some(leading) = leading
            && let Some(planning) = planning()
        {
            row.explain(&leading.report, target.map(|(target, _)| target), answers, &planning);
        }
        row
    }

    /// Runs the planner on these reports, without taking its step.
    fn explain(
        &mut self,
        leader: &GroupReport,
        target: Option<Durability>,
        answers: &Answers<'_>,
        planning: &Planning,
    ) {
        let Planning { stream, fence_holder, now } = planning;
        let answers: Vec<_> =
            answers.iter().map(|(node, _)| planner_input(node, answers, leader.group, *now)).collect();
        let observed = assemble(&leader.account, &leader.stream, &answers, StreamView::Present(stream.clone()), *now);
        let (plan, acting) = (rollout::durability(&observed, stream, *now), rollout::acting(stream));
        let proposed = observed.group.as_ref().filter(|group| target.is_some_and(|to| acting.same(to, group.desired)));
        for replica in self.replicas.iter_mut().filter(|replica| target.is_some() && replica.state.is_some()) {
            let voter = observed.voters().find(|voter| voter.node == replica.node);
            replica.progress = voter.map(|voter| match proposed.map(|group| safety::progress(voter, group, acting)) {
                Some(Progress::Done) => "done",
                Some(Progress::Moving | Progress::Settling) => "switching",
                Some(Progress::Pending) | None => "queued",
            });
        }
        let planner = fence_holder.as_deref().unwrap_or("the planner");
        let step = plan.step.iter().map(|step| format!("{planner} to {}", describe_step(step)));
        let waiting = plan.waiting.iter().map(describe_wait).chain(step).collect();
        self.change = Some(Change { target, barrier: proposed.and_then(|group| group.barrier), waiting });
    }
}

impl From<&ReplicaSample> for ReplicaState {
    fn from(ReplicaSample { report, details, .. }: &ReplicaSample) -> Self {
        let GroupReport { role, term, phase, watermarks, snapshot, effective, .. } = *report;
        Self { role, term, phase, watermarks, snapshot, durability: effective, last_recovery: details.last_recovery }
    }
}

/// Why a node has no sample of its replica.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Missing<'a> {
    #[error("not a member of the cluster")]
    NotAMember,
    #[error("{0}")]
    NoAnswer(&'a NoSample),
    #[error("has not opened its replica")]
    Unopened,
}

fn find<'a>(answers: &'a Answers<'a>, node: &str, group: u64) -> Result<&'a ReplicaSample, Missing<'a>> {
    let (_, details) = answers.iter().find(|(each, _)| each.name == node).ok_or(Missing::NotAMember)?;
    let details = details.as_ref().map_err(Missing::NoAnswer)?;
    details.replicas.iter().find(|sample| sample.report.group == group).ok_or(Missing::Unopened)
}

fn problems(group: &Group, sample: Result<&ReplicaSample, Missing<'_>>) -> Vec<String> {
    let sample = match sample {
        Ok(sample) => sample,
        Err(why) => return vec![why.to_string()],
    };
    let losses = sample.report.losses.iter().map(|loss| format!("data loss: {loss}"));
    let lagging = group.is_lagging(&sample.brief()).then(|| "lags behind the leader".to_owned());
    losses.chain(sample.report.phase_why.clone()).chain(lagging).collect()
}

fn planner_input(node: &NodeReport, answers: &Answers<'_>, group: u64, at: Now) -> NodeAnswer {
    let report = find(answers, &node.name, group).map_err(|why| why.to_string()).map(|sample| RecoveryReport {
        cluster_id: String::new(),
        node: node.name.clone(),
        node_id: node.node_id,
        boot_id: String::new(),
        groups: vec![sample.report.clone()],
        space: None,
        format_level: node.format_level.unwrap_or_default(),
    });
    NodeAnswer { name: node.name.clone(), url: String::new(), pod: None, at, report }
}

fn describe_step(step: &Step) -> String {
    match step {
        Step::ProposeDurability { .. } => "start the change".to_owned(),
        Step::GrantDurability { node, .. } => format!("switch {node}"),
        other => render::step(other),
    }
}

fn describe_wait(wait: &WaitingOn) -> String {
    match wait {
        WaitingOn::Leader { .. } => "a leader to be elected".to_owned(),
        WaitingOn::Voter { node, .. } => format!("{node} to come back"),
        WaitingOn::Recovery { node, .. } => format!("{node} to recover"),
        WaitingOn::Drain { node, barrier: Some(barrier), .. } => format!("{node} to persist up to index {barrier}"),
        WaitingOn::Drain { node, .. } | WaitingOn::Settling { node } => format!("{node} to report the new setting"),
        WaitingOn::TransferTarget { leader } => format!("a follower that can take over from {leader}"),
        WaitingOn::Membership { voters, replicas, learners } => {
            format!("the membership change ({voters} voting, {learners} catching up, {replicas} wanted)")
        }
        other => other.to_string(),
    }
}
