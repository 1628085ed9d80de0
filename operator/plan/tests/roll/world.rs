//! A model of a StreamCluster: pods start and stop, groups elect leaders, and a StatefulSet recreates missing pods from
//! its newest template. It has only the states that the planner distinguishes, so a small cluster can be searched
//! exhaustively.

use headwater_crds::{ReplicaPhase, ReplicaRole, SyncMode};
use headwater_plan::Now;
use headwater_plan::cluster::CATALOG_VOTERS_MAX;
use headwater_plan::roll::{
    ClusterView, Decision, NodeAnswers, Operation, PodState, PodView, RollStep, Settings, decide, lint,
};
use headwater_plan::wire::{
    Durability, GroupReport, RecoveryReport, RestartCheck, RestartRisk, RiskKind, Voter, Watermarks,
};

const ALWAYS: Durability = Durability { sync_mode: SyncMode::Always, sync_interval_ms: None, allow_async_flush: true };

/// The lifecycle state of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Life {
    /// It is terminating.
    Leaving,
    /// It does not exist; the StatefulSet will create it.
    Absent,
    /// Its container does not run.
    Broken,
    /// Its node starts and does not answer yet.
    Starting,
    /// It serves, and its replicas catch up.
    Recovering,
    /// It is ready and has recovered.
    Up,
    /// The node is ready, but its replicas have failed.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Pod {
    pub(crate) uid: u32,
    pub(crate) revision: u32,
    pub(crate) life: Life,
    pub(crate) boot: u32,
    /// A step of the roll removed it, and it has not recovered yet.
    pub(crate) taken: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    pub(crate) stream: &'static str,
    pub(crate) voters: Vec<usize>,
    pub(crate) leader: Option<usize>,
    /// The replica that is switching to another durability.
    pub(crate) moving: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) now_ms: i64,
    pub(crate) revision: u32,
    /// Whether containers of the newest template run.
    pub(crate) runs: bool,
    pub(crate) pods: Vec<Pod>,
    pub(crate) groups: Vec<Group>,
    pub(crate) recorded: Option<Operation>,
    pub(crate) paused: bool,
    pub(crate) manual: bool,
    pub(crate) busy: bool,
    /// Another PodDisruptionBudget refuses every eviction.
    pub(crate) refuses: bool,
}

pub(crate) fn name(pod: usize) -> String {
    format!("hw-{pod}")
}

pub(crate) fn index(name: &str) -> usize {
    name.trim_start_matches("hw-").parse().unwrap()
}

impl World {
    /// `pods` healthy pods on revision 1. The first five vote in the catalog and in one stream, and the others are the
    /// catalog's learners. Pod 0 leads both groups.
    pub(crate) fn new(pods: usize) -> Self {
        let group = |stream| Group {
            stream,
            voters: (0..pods.min(CATALOG_VOTERS_MAX)).collect(),
            leader: Some(0),
            moving: None,
        };
        let pod = |n: usize| Pod { uid: n as u32, revision: 1, life: Life::Up, boot: 1, taken: false };
        Self {
            now_ms: 0,
            revision: 1,
            runs: true,
            pods: (0..pods).map(pod).collect(),
            groups: vec![group(""), group("ORDERS")],
            recorded: None,
            paused: false,
            manual: false,
            busy: false,
            refuses: false,
        }
    }

    pub(crate) fn add(&mut self, stream: &'static str, voters: &[usize]) {
        self.groups.push(Group { stream, voters: voters.to_vec(), leader: voters.first().copied(), moving: None });
    }

    /// Changes the pod template.
    pub(crate) fn template(&mut self, runs: bool) {
        self.revision += 1;
        self.runs = runs;
    }

    pub(crate) fn now(&self) -> Now {
        Now::from_unix_ms(self.now_ms)
    }

    /// Whether all of the pod's replicas have recovered.
    pub(crate) fn is_fit(&self, pod: usize) -> bool {
        self.pods[pod].life == Life::Up
    }

    fn answers(&self, pod: usize) -> bool {
        matches!(self.pods[pod].life, Life::Recovering | Life::Up | Life::Failed)
    }

    pub(crate) fn is_converged(&self) -> bool {
        self.pods.iter().all(|pod| pod.life == Life::Up && pod.revision == self.revision)
    }

    /// Groups whose leader is gone elect another, if most of their voters run.
    pub(crate) fn elect(&mut self) {
        for group in 0..self.groups.len() {
            let Group { voters, leader, .. } = &self.groups[group];
            let able: Vec<usize> = voters.iter().copied().filter(|pod| self.answers(*pod)).collect();
            let quorum = able.len() * 2 > voters.len();
            let stays = leader.is_some_and(|leader| able.contains(&leader));
            let successor = able.iter().copied().find(|pod| self.is_fit(*pod)).or(able.first().copied());
            if !quorum {
                self.groups[group].leader = None;
            } else if !stays {
                self.groups[group].leader = successor;
            }
        }
    }

    /// Moves one pod to its next lifecycle state. False if nothing changes.
    pub(crate) fn advance(&mut self, pod: usize) -> bool {
        let next = match self.pods[pod].life {
            Life::Leaving => Life::Absent,
            Life::Absent => {
                self.pods[pod].uid += 100;
                self.pods[pod].revision = self.revision;
                if self.runs { Life::Starting } else { Life::Broken }
            }
            Life::Starting => {
                self.pods[pod].boot += 1;
                Life::Recovering
            }
            Life::Recovering => {
                self.pods[pod].taken = false;
                Life::Up
            }
            Life::Broken | Life::Up | Life::Failed => return false,
        };
        self.pods[pod].life = next;
        self.elect();
        true
    }

    /// The node's process crashes and is restarted.
    pub(crate) fn crash(&mut self, pod: usize) {
        if self.answers(pod) {
            self.pods[pod].life = Life::Starting;
            self.elect();
        }
    }

    pub(crate) fn view(&self) -> ClusterView {
        let there = (0..self.pods.len()).filter(|pod| self.pods[*pod].life != Life::Absent);
        ClusterView {
            replicas: self.pods.len(),
            revision: Some(format!("r{}", self.revision)),
            pods: there.map(|pod| self.pod(pod)).collect(),
            busy: self.busy.then(|| "the cluster is being scaled".to_owned()),
            settings: Settings {
                paused: self.paused,
                manual: self.manual,
                recovery_timeout_ms: 900_000,
                leader_transfer_timeout_ms: 30_000,
            },
        }
    }

    fn pod(&self, pod: usize) -> PodView {
        let Pod { uid, revision, life, .. } = &self.pods[pod];
        let node = if self.answers(pod) {
            NodeAnswers { at: self.now(), recovery: Ok(self.report(pod)), restart: Ok(self.check(pod)) }
        } else {
            NodeAnswers::none("connection refused", self.now())
        };
        PodView {
            name: name(pod),
            uid: format!("u{uid}"),
            resource_version: format!("{uid}-{life:?}"),
            revision: Some(format!("r{revision}")),
            state: match life {
                Life::Leaving | Life::Absent => PodState::Terminating,
                Life::Broken => PodState::Broken { why: "ImagePullBackOff".to_owned() },
                Life::Starting => PodState::Unready { why: "it is starting".to_owned() },
                Life::Recovering | Life::Up | Life::Failed => PodState::Ready,
            },
            node,
        }
    }

    fn report(&self, pod: usize) -> RecoveryReport {
        let phase = match self.pods[pod].life {
            Life::Up => ReplicaPhase::Recovered,
            Life::Failed => ReplicaPhase::Failed,
            _ => ReplicaPhase::CatchingUp,
        };
        let learners = |group: &Group| CATALOG_VOTERS_MAX..if group.stream.is_empty() { self.pods.len() } else { 0 };
        let is_member = |group: &Group| group.voters.contains(&pod) || learners(group).contains(&pod);
        let report = |(id, group): (usize, &Group)| GroupReport {
            learners: learners(group).map(name).collect(),
            ..group_report(id as u64 + 1, group, pod, phase)
        };
        RecoveryReport {
            cluster_id: "c".into(),
            node: name(pod),
            node_id: pod as u64 + 1,
            boot_id: format!("{pod}-{}", self.pods[pod].boot),
            groups: self.groups.iter().enumerate().filter(|(_, group)| is_member(group)).map(report).collect(),
            space: None,
            format_level: 1,
        }
    }

    /// Models `node/admin/src/restart_check.rs`.
    fn check(&self, pod: usize) -> RestartCheck {
        let mut blocked = Vec::new();
        for (id, group) in self.groups.iter().enumerate().filter(|(_, group)| group.voters.contains(&pod)) {
            let others = group.voters.iter().filter(|voter| **voter != pod);
            let unfit = others.clone().filter(|voter| !self.is_fit(**voter)).count();
            if self.pods[pod].life == Life::Failed || others.count() - unfit > group.voters.len() / 2 {
                continue;
            }
            let kind = if unfit == 0 { RiskKind::FewReplicas } else { RiskKind::OthersUnfit };
            let (stream, why) = (group.stream.to_owned(), format!("{unfit} others are unfit"));
            blocked.push(RestartRisk { group: id as u64 + 1, stream, account: "$G".into(), kind, why });
        }
        RestartCheck { safe: blocked.is_empty(), blocked }
    }

    /// Records the operation and takes the step, as the operator does. `read` is the operation that the decision was
    /// based on.
    pub(crate) fn take(&mut self, read: Option<&Operation>, decision: &Decision) -> Result<(), String> {
        if self.recorded.as_ref() != read {
            return Err("the operation was changed meanwhile".into());
        }
        self.recorded.clone_from(&decision.operation);
        self.execute(&decision.step)
    }

    pub(crate) fn execute(&mut self, step: &RollStep) -> Result<(), String> {
        match step {
            RollStep::Grant { .. } | RollStep::Wait { .. } | RollStep::Done => Ok(()),
            RollStep::TransferLeaders { pod, .. } => {
                self.transfer_leadership(index(pod));
                Ok(())
            }
            RollStep::Evict { pod, uid, resource_version } => {
                let pod = self.exactly(pod, uid, resource_version)?;
                let unready = |other: &usize| *other != pod && !self.answers(*other);
                if self.refuses || (0..self.pods.len()).any(|other| unready(&other)) {
                    return Err("a disruption budget refuses".into());
                }
                self.remove(pod);
                Ok(())
            }
            RollStep::DeleteBroken { pod, uid, resource_version, .. } => {
                let pod = self.exactly(pod, uid, resource_version)?;
                self.remove(pod);
                Ok(())
            }
        }
    }

    fn exactly(&self, name: &str, uid: &str, version: &str) -> Result<usize, String> {
        let pod = self.pod(index(name));
        let same = pod.uid == uid && pod.resource_version == version;
        if same { Ok(index(name)) } else { Err("precondition failed".into()) }
    }

    fn remove(&mut self, pod: usize) {
        self.pods[pod].life = Life::Leaving;
        self.pods[pod].taken = true;
        self.elect();
    }

    fn transfer_leadership(&mut self, pod: usize) {
        for group in 0..self.groups.len() {
            let Group { voters, leader, .. } = &self.groups[group];
            let successor = voters.iter().copied().find(|voter| *voter != pod && self.is_fit(*voter));
            if *leader == Some(pod) && successor.is_some() {
                self.groups[group].leader = successor;
            }
        }
    }
}

fn group_report(id: u64, group: &Group, pod: usize, phase: ReplicaPhase) -> GroupReport {
    let voters = group.voters.iter().map(|voter| Voter {
        node: name(*voter),
        node_id: *voter as u64 + 1,
        effective: ALWAYS,
        generation: 1,
        granted: (group.moving == Some(*voter)).then_some(2),
    });
    GroupReport {
        group: id,
        stream: group.stream.to_owned(),
        account: "$G".into(),
        role: match group.leader {
            Some(leader) if leader == pod => ReplicaRole::Leader,
            _ => ReplicaRole::Follower,
        },
        leader: group.leader.map(name),
        term: 1,
        watermarks: Watermarks::default(),
        snapshot: None,
        phase,
        phase_why: None,
        losses: Vec::new(),
        effective: ALWAYS,
        desired: ALWAYS,
        promise: ALWAYS,
        generation: 1,
        barrier: None,
        quorum_acked_ms: None,
        voters: voters.collect(),
        learners: Vec::new(),
    }
}

/// Runs the planner repeatedly and records a transcript.
pub(crate) struct Script {
    pub(crate) world: World,
    pub(crate) text: String,
    last: String,
}

impl Script {
    pub(crate) fn new(world: World) -> Self {
        Self { world, text: String::new(), last: String::new() }
    }

    pub(crate) fn note(&mut self, what: &str) {
        self.line(&format!("-- {what}"));
    }

    /// Appends a line, unless it repeats the previous one.
    fn line(&mut self, line: &str) {
        if self.last != line {
            self.text.push_str(&format!("{line}\n"));
            line.clone_into(&mut self.last);
        }
    }

    /// One decision, linted and taken, and ten seconds in which every pod gets a little further.
    pub(crate) fn round(&mut self) -> Decision {
        let (view, now) = (self.world.view(), self.world.now());
        let recorded = self.world.recorded.clone();
        let decision = decide(&view, recorded.as_ref(), now);
        lint(&view, recorded.as_ref(), &decision, now).unwrap();
        let mut line = decision.step.to_string();
        if !decision.interrupts.is_empty() {
            line.push_str(&format!(", without {} meanwhile", decision.interrupts.join(", ")));
        }
        if decision.overdue {
            line.push_str(" (overdue)");
        }
        self.line(&line);
        if let Err(why) = self.world.take(recorded.as_ref(), &decision) {
            self.line(&format!("refused: {why}"));
        }
        self.pass(10_000);
        decision
    }

    pub(crate) fn pass(&mut self, ms: i64) {
        self.world.now_ms += ms;
        for pod in 0..self.world.pods.len() {
            self.world.advance(pod);
        }
    }

    pub(crate) fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round();
        }
    }

    pub(crate) fn finish(&mut self) {
        for _ in 0..100 {
            if self.round().step == RollStep::Done {
                assert!(self.world.is_converged() && self.world.recorded.is_none(), "{:?}", self.world);
                return;
            }
        }
        panic!("never done:\n{}", self.text);
    }
}
