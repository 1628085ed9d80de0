//! The planner's input: the nodes' recovery reports, combined into the observed state of one stream.
//!
//! Every voter has a [`ReplicaView`], whether its node answered or not, so that a planner cannot overlook a voter that
//! is down.

use serde_json::Value;

use crate::time::Now;
use crate::wire::{Durability, GroupReport, Loss, Owner, RecoveryReport, Snapshot, StreamReport, Watermarks};
use crate::{ReplicaPhase, ReplicaRole};

/// An answer older than this (ms) counts as missing. It is three polls at an interval of 5 s.
pub const ANSWER_AGE_MAX_MS: i64 = 15_000;
/// A leader that no quorum has answered for this long (ms) counts as unable to acknowledge publishes. Ten heartbeats
/// would be enough, and the rest allows for a slow disk.
pub const QUORUM_ACK_AGE_MAX_MS: u64 = 10_000;

/// One node's answer, or why there is none.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeAnswer {
    /// The caller's name for the node. If the node answers, its own name replaces this one.
    pub name: String,
    /// Its admin URL.
    pub url: String,
    /// Pod that runs it, if one is known.
    pub pod: Option<String>,
    /// When it answered, or failed to.
    pub at: Now,
    /// `GET /v1/recovery`.
    pub report: Result<RecoveryReport, String>,
}

/// Whether a node answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// It answered recently.
    Reachable,
    /// It did not answer, or its answer is too old.
    Unreachable {
        /// Why.
        why: String,
    },
}

impl Reach {
    /// Whether it answered.
    pub fn is_reachable(&self) -> bool {
        matches!(self, Self::Reachable)
    }
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its name.
    pub name: String,
    /// Its admin URL.
    pub url: String,
    /// Pod that runs it.
    pub pod: Option<String>,
    /// Whether it answered.
    pub reach: Reach,
    /// The id of its current boot.
    pub boot_id: Option<String>,
    /// Its Raft incarnation.
    pub node_id: Option<u64>,
    /// Whether its volume has too little free space for new messages.
    pub is_full: bool,
    /// When it answered, or failed to.
    pub at: Now,
}

/// Whether the stream exists, according to the catalog.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamView {
    /// No node could answer.
    Unknown {
        /// Why.
        why: String,
    },
    /// It does not exist.
    Absent,
    /// It exists.
    Present(ServerStream),
}

/// The catalog's entry for a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerStream {
    /// JetStream configuration, `headwater.` metadata included.
    pub config: Value,
    /// The object that owns it.
    pub owner: Option<Owner>,
    /// Counts accepted configurations.
    pub generation: u64,
    /// When it was created (RFC 3339).
    pub created: String,
}

impl From<StreamReport> for ServerStream {
    fn from(report: StreamReport) -> Self {
        Self { config: report.config, owner: report.owner, generation: report.generation, created: report.created }
    }
}

impl ServerStream {
    /// Replicas the configuration asks for.
    pub fn replicas(&self) -> usize {
        self.config
            .get("num_replicas")
            .and_then(Value::as_u64)
            .and_then(|n| usize::try_from(n).ok())
            .map_or(1, |n| n.max(1))
    }
}

/// A voter's durability according to the group's Raft log, as far as the leader has applied it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The durability in effect on that voter.
    pub effective: Durability,
    /// The generation at which it switched to that durability.
    pub generation: u64,
    /// The generation that it was granted, until it has completed the switch.
    pub granted: Option<u64>,
}

/// One replica, with its own report if its node answered.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaView {
    /// Name of its node.
    pub node: String,
    /// Pod that runs the node.
    pub pod: Option<String>,
    /// Whether it votes; learners do not.
    pub voter: bool,
    /// Whether the node answered, as the incarnation that votes.
    pub reach: Reach,
    /// When its node answered, or failed to.
    pub at: Now,
    /// The id of the node's current boot.
    pub boot_id: Option<String>,
    /// The role that it reports.
    pub role: ReplicaRole,
    /// The term in which it has that role.
    pub term: Option<u64>,
    /// Its Raft log and store indexes.
    pub watermarks: Option<Watermarks>,
    /// Its newest snapshot.
    pub snapshot: Option<Snapshot>,
    /// Its recovery phase.
    pub phase: ReplicaPhase,
    /// Why it is in that phase.
    pub phase_why: Option<String>,
    /// The stream's losses that it knows of.
    pub losses: Vec<Loss>,
    /// The durability that it reports to be in effect.
    pub effective: Option<Durability>,
    /// Its durability according to the Raft log.
    pub recorded: Option<Recorded>,
}

impl ReplicaView {
    /// A voter about which nothing is known.
    pub fn unknown(node: &str, why: &str, at: Now) -> Self {
        Self {
            node: node.to_owned(),
            pod: None,
            voter: true,
            reach: Reach::Unreachable { why: why.to_owned() },
            at,
            boot_id: None,
            role: ReplicaRole::Unknown,
            term: None,
            watermarks: None,
            snapshot: None,
            phase: ReplicaPhase::Unknown,
            phase_why: None,
            losses: Vec::new(),
            effective: None,
            recorded: None,
        }
    }

    /// Whether it answered and has recovered since its node started.
    pub fn is_sound(&self) -> bool {
        self.reach.is_reachable() && self.phase.serves()
    }

    /// The Raft index up to which its store is fsynced.
    pub fn persisted(&self) -> Option<u64> {
        self.watermarks.map(|marks| marks.persisted)
    }
}

/// The Raft group, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// Name of the leader.
    pub leader: String,
    /// Its term.
    pub term: u64,
    /// The target durability in the Raft log.
    pub desired: Durability,
    /// The generation of `desired`.
    pub generation: u64,
    /// The Raft index of the entry that set `desired`.
    pub barrier: Option<u64>,
    /// The durability of the weakest voter.
    pub promise: Durability,
    /// Highest committed index.
    pub committed: u64,
    /// Milliseconds since a quorum last answered the leader.
    pub quorum_acked_ms: Option<u64>,
}

/// The observed state of one stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Observed {
    /// Nodes that were asked.
    pub nodes: Vec<NodeView>,
    /// The catalog's entry.
    pub stream: StreamView,
    /// The group, as its leader sees it; absent without a leader that answered.
    pub group: Option<GroupView>,
    /// Why `group` is absent.
    pub no_leader: Option<String>,
    /// One entry per voter and learner, by node name.
    pub replicas: Vec<ReplicaView>,
    /// The pod that a rollout is restarting. The operator sets it, and no replica starts a switch meanwhile.
    pub restarting: Option<String>,
}

impl Observed {
    /// The state when nothing could be observed.
    pub fn nothing(why: &str) -> Self {
        Self {
            nodes: Vec::new(),
            stream: StreamView::Unknown { why: why.to_owned() },
            group: None,
            no_leader: Some(why.to_owned()),
            replicas: Vec::new(),
            restarting: None,
        }
    }

    /// Name of the leader.
    pub fn leader(&self) -> Option<&str> {
        self.group.as_ref().map(|group| group.leader.as_str())
    }

    /// The durability of the weakest voter.
    pub fn promise(&self) -> Option<Durability> {
        self.group.as_ref().map(|group| group.promise)
    }

    /// The replicas that vote.
    pub fn voters(&self) -> impl Iterator<Item = &ReplicaView> {
        self.replicas.iter().filter(|replica| replica.voter)
    }

    /// The replica on a node.
    pub fn replica(&self, node: &str) -> Option<&ReplicaView> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Why publishes are rejected for lack of free space, if they are: the leader's volume is full, or those of at
    /// least half of the voters. The nodes' own rule is `takes_messages` in `headwater-core`, and a test compares both.
    pub fn no_room(&self) -> Option<String> {
        let is_full = |name: &str| self.nodes.iter().any(|node| node.is_full && node.name == name);
        let full: Vec<&str> = self.voters().map(|voter| voter.node.as_str()).filter(|node| is_full(node)).collect();
        let refused = self.leader().is_some_and(is_full) || full.len() * 2 >= self.voters().count().max(1);
        (refused && !full.is_empty()).then(|| {
            let full = full.join(", ");
            format!("new messages are rejected, because free space is low on the volumes of {full}: enlarge them, or remove messages")
        })
    }

    /// Whether the stream can acknowledge publishes, as far as the reports show.
    ///
    /// # Errors
    /// Why not.
    pub fn serves(&self) -> Result<(), String> {
        let Some(group) = &self.group else {
            return Err(self.no_leader.clone().unwrap_or_default());
        };
        if let Some(ms) = group.quorum_acked_ms
            && ms > QUORUM_ACK_AGE_MAX_MS
        {
            return Err(format!("no quorum has answered leader {} for {} s", group.leader, ms / 1_000));
        }
        let voters = self.voters().count();
        let able = self.voters().filter(|v| v.reach.is_reachable() && !failed(v.phase));
        let able = able.count();
        if able * 2 <= voters {
            return Err(format!("only {able} of {voters} voters are able to answer"));
        }
        Ok(())
    }
}

/// Whether a replica in this phase acknowledges nothing, and will not recover on its own.
pub fn failed(phase: ReplicaPhase) -> bool {
    matches!(phase, ReplicaPhase::Failed | ReplicaPhase::Quarantined)
}

/// Combines the answers of all nodes into the observed state of one stream.
///
/// The group's own facts come from its leader: the replica that claims to lead in the highest term,
/// if its node answered recently. Two claims in one term are a fault, and then there is no leader. A leader that does not
/// know the promise yet does not count either.
pub fn assemble(account: &str, stream: &str, answers: &[NodeAnswer], entry: StreamView, now: Now) -> Observed {
    let nodes: Vec<NodeView> = answers.iter().map(|answer| node_view(answer, now)).collect();
    let groups: Vec<(&NodeView, &RecoveryReport, &GroupReport)> = nodes
        .iter()
        .zip(answers)
        .filter(|(node, _)| node.reach.is_reachable())
        .filter_map(|(node, answer)| {
            let report = answer.report.as_ref().ok()?;
            Some((node, report, report.stream(account, stream)?))
        })
        .collect();

    let (leader, no_leader) = find_leader(&groups);
    let Some((_, _, lead)) = leader else {
        return Observed {
            replicas: without_leader(&nodes, &groups, now),
            nodes,
            stream: entry,
            group: None,
            no_leader,
            restarting: None,
        };
    };

    let mut replicas: Vec<ReplicaView> = Vec::new();
    for voter in &lead.voters {
        let mut view = replica_view(&voter.node, Some(voter.node_id), &nodes, &groups, now);
        if lead.learners.contains(&voter.node) && view.boot_id.is_some() {
            // What the node reports is its new replica.
            let former = ReplicaView::unknown(&voter.node, "its new replica does not vote yet", view.at);
            view = ReplicaView { pod: view.pod, boot_id: view.boot_id, ..former };
        }
        view.recorded =
            Some(Recorded { effective: voter.effective, generation: voter.generation, granted: voter.granted });
        replicas.push(view);
    }
    for node in &lead.learners {
        let mut view = replica_view(node, None, &nodes, &groups, now);
        view.voter = false;
        replicas.push(view);
    }
    replicas.sort_by(|a, b| a.node.cmp(&b.node));
    let group = leader.map(|(node, _, lead)| GroupView {
        leader: node.name.clone(),
        term: lead.term,
        desired: lead.desired,
        generation: lead.generation,
        barrier: lead.barrier,
        promise: lead.promise,
        committed: lead.watermarks.committed,
        quorum_acked_ms: lead.quorum_acked_ms,
    });
    Observed { nodes, stream: entry, group, no_leader: None, replicas, restarting: None }
}

type Answering<'a> = (&'a NodeView, &'a RecoveryReport, &'a GroupReport);

fn node_view(answer: &NodeAnswer, now: Now) -> NodeView {
    let age_ms = now.since_ms(answer.at);
    let mut view = NodeView {
        name: answer.name.clone(),
        url: answer.url.clone(),
        pod: answer.pod.clone(),
        reach: Reach::Reachable,
        boot_id: None,
        node_id: None,
        is_full: false,
        at: answer.at,
    };
    match &answer.report {
        Err(why) => view.reach = Reach::Unreachable { why: why.clone() },
        Ok(report) => {
            view.name.clone_from(&report.node);
            view.boot_id = Some(report.boot_id.clone());
            view.node_id = Some(report.node_id);
            view.is_full = report.space.is_some_and(|space| space.is_low);
            if age_ms > ANSWER_AGE_MAX_MS {
                let why = format!("its last answer is {} s old", age_ms / 1_000);
                view.reach = Reach::Unreachable { why };
            }
        }
    }
    view
}

fn find_leader<'a>(groups: &[Answering<'a>]) -> (Option<Answering<'a>>, Option<String>) {
    let claims = groups.iter().filter(|(_, _, group)| group.role == ReplicaRole::Leader);
    let Some(highest) = claims.clone().map(|(_, _, group)| group.term).max() else {
        let named = groups.iter().find_map(|(_, _, group)| group.leader.clone());
        let why = match named {
            Some(name) => format!("{name} is named as the leader, but does not answer as one"),
            None if groups.is_empty() => "no replica answers".to_owned(),
            None => "no replica leads".to_owned(),
        };
        return (None, Some(why));
    };
    // A replica that has heard of a later term knows that these claims are void.
    if let Some((node, _, group)) = groups.iter().find(|(_, _, group)| group.term > highest) {
        let why = format!("{} is in term {}, which is later than any leader's", node.name, group.term);
        return (None, Some(why));
    }
    let mut claims = claims.filter(|(_, _, group)| group.term == highest);
    let first = claims.next().copied();
    if let Some((second, _, _)) = claims.next() {
        let first = first.map(|(node, _, _)| node.name.as_str()).unwrap_or_default();
        let why = format!("both {first} and {} claim term {highest}", second.name);
        return (None, Some(why));
    }
    if let Some((node, _, _)) = first.filter(|(_, _, group)| !group.knows_promise()) {
        return (None, Some(format!("{} is elected, but has not applied the stream's log yet", node.name)));
    }
    (first, None)
}

/// Without a leader the current voters are unknown. Every replica that any report names is listed, and none has a
/// [`Recorded`] state, so that no step is planned from them.
fn without_leader(nodes: &[NodeView], groups: &[Answering<'_>], now: Now) -> Vec<ReplicaView> {
    let mut names: Vec<&str> = groups
        .iter()
        .flat_map(|(node, _, group)| {
            let voters = group.voters.iter().map(|voter| voter.node.as_str());
            std::iter::once(node.name.as_str()).chain(voters)
        })
        .collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().map(|name| replica_view(name, None, nodes, groups, now)).collect()
}

fn replica_view(
    name: &str,
    votes_as: Option<u64>,
    nodes: &[NodeView],
    groups: &[Answering<'_>],
    now: Now,
) -> ReplicaView {
    let Some(node) = nodes.iter().find(|node| node.name == name) else {
        // A report gives the Raft id of a member whose node the catalog does not name.
        let why = match name.parse::<u64>() {
            Ok(_) => "that is the id of a member on a former node, such as one whose volume was replaced",
            Err(_) => "no node of the cluster is known by that name",
        };
        return ReplicaView::unknown(name, why, now);
    };
    let mut view = ReplicaView {
        pod: node.pod.clone(),
        reach: node.reach.clone(),
        boot_id: node.boot_id.clone(),
        ..ReplicaView::unknown(name, "", node.at)
    };
    if !node.reach.is_reachable() {
        return view;
    }
    if let (Some(votes), Some(answers)) = (votes_as, node.node_id)
        && votes != answers
    {
        let why = "it has a new volume, and has not replaced its old Raft member yet".to_owned();
        view.reach = Reach::Unreachable { why };
        return view;
    }
    let Some((_, _, group)) = groups.iter().find(|(answering, _, _)| answering.name == name) else {
        view.reach = Reach::Unreachable { why: "it does not report this group".to_owned() };
        return view;
    };
    view.role = group.role;
    view.term = Some(group.term);
    view.watermarks = Some(group.watermarks);
    view.snapshot = group.snapshot;
    view.phase = group.phase;
    view.phase_why.clone_from(&group.phase_why);
    view.losses.clone_from(&group.losses);
    view.effective = Some(group.effective);
    view
}
