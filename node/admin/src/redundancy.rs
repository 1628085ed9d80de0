//! Whether a cluster can do without one node's store. Self-repair and pod replacement both depend on this answer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ReplicaRole;
use crate::quorum::{QUORUM_SILENT_MS, by_group, in_newest_term, is_voter, majority};
use crate::wire::{GroupReport, RecoveryReport};

/// How many risks a message spells out.
const NAMED_MAX: usize = 3;

/// `GET /v1/nodes/{name}/replace-check`, as answered by the catalog's leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceCheck {
    /// Whether the node is still connected to the catalog's leader.
    pub up: bool,
    /// Groups that lack a healthy voting quorum on the other nodes.
    pub at_risk: Vec<Risk>,
    /// The other nodes on which every replica is healthy.
    pub healthy_nodes: Vec<String>,
}

/// A group that lacks a healthy voting quorum without the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Risk {
    /// Name of the stream; empty for the catalog.
    pub stream: String,
    /// Whether the node's store holds data of it.
    pub held: bool,
    /// It has too few replicas, so waiting does not help.
    pub permanent: bool,
    /// The explanation, which continues a sentence that begins with the group's name.
    pub why: String,
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.stream.as_str() {
            "" => write!(f, "the catalog {}", self.why),
            stream => write!(f, "stream {} {}", stream.escape_debug(), self.why),
        }
    }
}

/// The first few risks, in one line.
pub fn summary(risks: &[Risk]) -> String {
    let mut parts: Vec<String> = risks.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if risks.len() > NAMED_MAX {
        parts.push(format!("and {} more", risks.len() - NAMED_MAX));
    }
    parts.join("; ")
}

/// One group, as the catalog records it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacedGroup {
    /// Group id.
    pub group: u64,
    /// Name of the stream; empty for the catalog.
    pub stream: String,
    /// The nodes that are meant to vote. They differ from the voters while a replica moves.
    pub nodes: Vec<String>,
    /// Whether the store in question holds data of it.
    pub held: bool,
}

type Replica<'a> = (&'a RecoveryReport, &'a GroupReport);

/// Checks every group against the reports of the nodes that answered. What is not reported counts as unhealthy.
///
/// A follower counts only if it has everything that its leader had in the `earlier` reports, taken a moment before.
/// Comparing within one round would fail for any busy stream.
pub fn check(
    node: &str,
    up: bool,
    groups: &[PlacedGroup],
    earlier: &[RecoveryReport],
    reports: &[RecoveryReport],
) -> ReplaceCheck {
    let leaders = earlier.iter().flat_map(|report| &report.groups).filter(|group| group.role == ReplicaRole::Leader);
    let log_ends: BTreeMap<(u64, u64), u64> = leaders.map(|g| ((g.group, g.term), g.watermarks.accepted)).collect();
    let log_end = |g: &GroupReport| log_ends.get(&(g.group, g.term)).copied().unwrap_or(g.watermarks.accepted);
    let others = || reports.iter().filter(|report| report.node != node);
    let mut replicas = by_group(others().flat_map(|report| report.groups.iter().map(move |group| (report, group))));
    let serving = others().filter(|report| report.live_groups().all(|group| group.phase.serves()));
    let mut healthy_nodes: BTreeSet<String> = serving.map(|report| report.node.clone()).collect();
    let mut at_risk = Vec::new();
    for placed in groups {
        let replicas = replicas.remove(&placed.group).unwrap_or_default();
        // An R1 stream that another node has already lost has nothing left to protect.
        if !placed.held && replicas.iter().any(|(_, group)| group.is_lost()) {
            continue;
        }
        let leader = leader(&replicas);
        let healthy = leader.map(|leader| healthy_voters(leader, log_end(leader), &replicas)).unwrap_or_default();
        for name in placed.nodes.iter().filter(|name| !healthy.contains(name.as_str())) {
            healthy_nodes.remove(name);
        }
        at_risk.extend(risk(node, placed, leader, &healthy));
    }
    at_risk.sort_by_key(|risk| !risk.permanent);
    ReplaceCheck { up, at_risk, healthy_nodes: healthy_nodes.into_iter().collect() }
}

/// Whether this replica leads, and a quorum answers it. A Raft leader keeps its role when it loses its quorum.
pub fn leads_a_quorum(group: &GroupReport) -> bool {
    group.role == ReplicaRole::Leader
        && (group.voters.len() == 1 || group.quorum_acked_ms.is_some_and(|ms| ms < QUORUM_SILENT_MS))
}

/// A healthy leader of the newest term, which therefore has every committed entry.
fn leader<'a>(replicas: &[Replica<'a>]) -> Option<&'a GroupReport> {
    in_newest_term(replicas.iter().map(|(_, group)| *group), |g| g.term).find(|g| g.phase.serves() && leads_a_quorum(g))
}

fn healthy_voters<'a>(leader: &GroupReport, log_end: u64, replicas: &[Replica<'a>]) -> BTreeSet<&'a str> {
    let is_current = |group: &GroupReport| group.term == leader.term && group.watermarks.accepted >= log_end;
    let voters = replicas.iter().filter(|(report, _)| is_voter(leader, report.node_id));
    let healthy = voters.filter(|(_, group)| is_current(group) && group.phase.serves());
    healthy.map(|&(report, _)| report.node.as_str()).collect()
}

fn risk(node: &str, placed: &PlacedGroup, leader: Option<&GroupReport>, healthy: &BTreeSet<&str>) -> Option<Risk> {
    let is_here = placed.nodes.iter().any(|name| name == node);
    let (permanent, why) = match (placed.nodes.len(), leader) {
        (1, _) if is_here => (true, format!("has its only replica on {node}")),
        (2, _) if is_here => (true, format!("has two replicas, and no quorum without {node}")),
        (_, None) => (false, "has no leader with a quorum on the other nodes".to_owned()),
        (planned, Some(leader)) => {
            let healthy_planned = placed.nodes.iter().filter(|name| healthy.contains(name.as_str())).count();
            let counts = [(healthy.len(), leader.voters.len()), (healthy_planned, planned)];
            let (have, of) = counts.into_iter().find(|(have, of)| *have < majority(*of))?;
            (false, format!("has only {have} of {of} voters healthy on the other nodes"))
        }
    };
    Some(Risk { stream: placed.stream.clone(), held: placed.held, permanent, why })
}
