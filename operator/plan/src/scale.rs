//! Plans adding nodes to a cluster and removing them.
//!
//! New pods join by themselves. A leaving node first moves all its replicas to other nodes and gives up its vote in the
//! catalog's Raft group. Only then is its pod stopped. Nodes leave one at a time, highest ordinal first,
//! because that is the pod that a StatefulSet removes.
//!
//! The catalog, not the spec, is the authority on which nodes are members. If a StreamCluster is recreated with fewer
//! replicas, it first gets a pod for every node that has not left, and is then scaled in.

use std::collections::BTreeSet;
use std::fmt;

use headwater_protocol::count::counted;

use crate::wire::{NodeReport, NodeState, NodesReport, RecoveryReport};

/// The most streams that a message names as needing more nodes than would remain.
pub const NAMED_MAX: usize = 10;

/// The scale planner's input.
#[derive(Clone, Copy, Debug)]
pub struct ScaleView<'a> {
    /// The number of pods that the StatefulSet asks for.
    pub have: usize,
    /// The number of pods that the spec asks for.
    pub want: usize,
    /// The cluster's name, which is the prefix of its pods' names.
    pub cluster: &'a str,
    /// Names of the pods that exist.
    pub pods: &'a [String],
    /// The result of `GET /v1/nodes`, or why no node answered it.
    pub nodes: Result<&'a NodesReport, &'a str>,
    /// The catalog's voters according to each reachable node. While the catalog has no leader, this is the only
    /// information on membership.
    pub electorates: &'a [Electorate],
    /// Why no node may leave now, such as a pod restart in progress.
    pub busy: Option<&'a str>,
}

/// The voters of the catalog's Raft group, according to one node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate {
    /// The node that reported them.
    pub node: String,
    /// Names of the voters.
    pub voters: Vec<String>,
}

impl Electorate {
    /// Reads the voters from a node's report; `None` if that node knows of none yet.
    pub fn of(report: &RecoveryReport) -> Option<Self> {
        let catalog = report.groups.iter().find(|group| group.stream.is_empty())?;
        let voters: Vec<String> = catalog.voters.iter().map(|voter| voter.node.clone()).collect();
        (!voters.is_empty()).then(|| Self { node: report.node.clone(), voters })
    }
}

/// One step of scaling. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScaleStep {
    /// The cluster has the desired number of nodes, and no removal is left to finish.
    Done,
    /// Scale the StatefulSet up to the spec's size.
    Grow {
        /// The new number of pods.
        to: usize,
    },
    /// Scale the StatefulSet up beyond the spec's size, because members that have not left lack a pod.
    Resume {
        /// The new number of pods.
        to: usize,
    },
    /// `POST /v1/nodes/{name}/stay`: the node was leaving, but the spec wants it again.
    Stay {
        /// The node.
        node: String,
    },
    /// `POST /v1/nodes/{name}/leave`.
    Leave {
        /// The node.
        node: String,
    },
    /// Scale the StatefulSet down by one. The last pod's node has left, or was never a member.
    Shrink {
        /// The new number of pods.
        to: usize,
        /// The node whose pod is stopped.
        node: String,
    },
    /// `DELETE /v1/nodes/{name}`: its pod is gone.
    Forget {
        /// The node.
        node: String,
    },
    /// Do nothing, and poll again soon.
    Wait {
        /// The leaving node, if it has begun to leave.
        node: Option<String>,
        /// The reason for waiting.
        why: String,
    },
}

impl ScaleStep {
    /// Name of the step, for metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Done => "Done",
            Self::Grow { .. } => "Grow",
            Self::Resume { .. } => "Resume",
            Self::Stay { .. } => "Stay",
            Self::Leave { .. } => "Leave",
            Self::Shrink { .. } => "Shrink",
            Self::Forget { .. } => "Forget",
            Self::Wait { .. } => "Wait",
        }
    }

    /// Whether the step may be taken during a roll. Steps that only add capacity may, because a roll can wait days for
    /// a working template. `have` is the number of pods that the StatefulSet asks for.
    ///
    /// A single-node cluster grows only after its roll, because new nodes need a running node to join.
    pub fn goes_beside_a_roll(&self, have: usize) -> bool {
        match self {
            Self::Grow { .. } => have > 1,
            // Returning members already know their peers, and a lone node may need them for a quorum.
            Self::Resume { .. } | Self::Stay { .. } => true,
            Self::Done | Self::Leave { .. } | Self::Shrink { .. } | Self::Forget { .. } | Self::Wait { .. } => false,
        }
    }

    /// The node that the step concerns.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Stay { node } | Self::Leave { node } | Self::Shrink { node, .. } | Self::Forget { node } => {
                Some(node)
            }
            Self::Wait { node, .. } => node.as_deref(),
            Self::Done | Self::Grow { .. } | Self::Resume { .. } => None,
        }
    }
}

impl fmt::Display for ScaleStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("the cluster has the desired number of nodes"),
            Self::Grow { to } => write!(f, "scale up to {to} pods"),
            Self::Resume { to } => {
                write!(f, "scale up to {to} pods, because members that have not left need a pod")
            }
            Self::Stay { node } => write!(f, "keep {node}, which was leaving"),
            Self::Leave { node } => write!(f, "move the replicas off {node}"),
            Self::Shrink { node, .. } => write!(f, "stop {node}, which has no replicas left"),
            Self::Forget { node } => write!(f, "forget {node}"),
            Self::Wait { why, .. } => f.write_str(why),
        }
    }
}

/// Decides the next scaling step.
pub fn decide(view: &ScaleView<'_>) -> ScaleStep {
    let name = |ordinal: usize| format!("{}-{ordinal}", view.cluster);
    if let Ok(report) = view.nodes
        && let Some(step) = settle(view, report)
    {
        return step;
    }
    let needed = match view.nodes {
        Ok(report) => pods_of_members(view.cluster, report),
        Err(_) => pods_for_a_majority(view),
    };
    if needed > view.have.max(view.want) {
        return ScaleStep::Resume { to: needed };
    }
    if view.want > view.have {
        return ScaleStep::Grow { to: view.want };
    }
    if view.want == view.have {
        return ScaleStep::Done;
    }
    let last = name(view.have - 1);
    if let Some(why) = view.busy {
        return ScaleStep::Wait { node: None, why: format!("{last} cannot leave yet: {why}") };
    }
    let report = match view.nodes {
        Ok(report) => report,
        Err(why) => return ScaleStep::Wait { node: None, why: format!("{last} cannot leave: {why}") },
    };
    match report.nodes.iter().find(|node| node.name == last) {
        // The node never joined, or has already been removed from the catalog.
        None => ScaleStep::Shrink { to: view.have - 1, node: last },
        Some(node) if node.has_left() => ScaleStep::Shrink { to: view.have - 1, node: last },
        Some(node) if node.state == NodeState::Leaving => {
            ScaleStep::Wait { why: why_still_leaving(node), node: Some(last) }
        }
        Some(_) => ScaleStep::Leave { node: last },
    }
}

/// The ordinal of a node's pod, if the node's name is that of one of the cluster's pods.
pub(crate) fn ordinal(cluster: &str, node: &str) -> Option<usize> {
    let (prefix, ordinal) = node.rsplit_once('-')?;
    ordinal.parse().ok().filter(|_| prefix == cluster)
}

/// The number of pods needed for every node that has not left to have one.
fn pods_of_members(cluster: &str, report: &NodesReport) -> usize {
    let members = report.nodes.iter().filter(|node| !node.has_left());
    members.filter_map(|node| ordinal(cluster, &node.name)).max().map_or(0, |last| last + 1)
}

/// The number of pods that a leaderless catalog needs to regain its quorum; 0 if more would not help, or if that is
/// unknown.
///
/// A node that was down may still list voters that have left since. So a majority of the pods must report, and all of
/// them must agree that more are needed: if the existing pods included all voters, one of that majority would know it.
/// Only enough pods for a quorum are requested. The elected leader then knows the remaining members.
fn pods_for_a_majority(view: &ScaleView<'_>) -> usize {
    // Ignore the report of a pod that the StatefulSet is removing.
    let stays = |node: &&str| ordinal(view.cluster, node).is_some_and(|ordinal| ordinal < view.have);
    let answering: BTreeSet<&str> = view.electorates.iter().map(|seen| seen.node.as_str()).filter(stays).collect();
    if answering.len() * 2 <= view.have {
        return 0;
    }
    let needed = |seen: &Electorate| {
        let up = seen.voters.iter().filter(|voter| answering.contains(voter.as_str())).count();
        let missing = (seen.voters.len() / 2 + 1).checked_sub(up).filter(|missing| *missing > 0)?;
        // A voter whose name is unknown may be one of the running pods, so draw no conclusion.
        let ordinals: Option<BTreeSet<usize>> = seen.voters.iter().map(|voter| ordinal(view.cluster, voter)).collect();
        ordinals?.into_iter().filter(|ordinal| *ordinal >= view.have).nth(missing - 1).map(|last| last + 1)
    };
    view.electorates.iter().map(|seen| needed(seen).unwrap_or_default()).min().unwrap_or_default()
}

/// The account and name of each stream with more members than `nodes`. The caller must check each against the catalog,
/// because a stream whose replicas are moving temporarily has more members than its configured count.
pub fn larger_than<'a>(nodes: usize, reports: impl IntoIterator<Item = &'a RecoveryReport>) -> Vec<(&'a str, &'a str)> {
    let groups = reports.into_iter().flat_map(|report| &report.groups).filter(|group| !group.stream.is_empty());
    let large = groups.filter(|group| group.voters.len() + group.learners.len() > nodes);
    let streams: BTreeSet<_> = large.map(|group| (group.account.as_str(), group.stream.as_str())).collect();
    streams.into_iter().collect()
}

/// Why a cluster cannot shrink to `nodes` nodes, worded like a node's refusal to leave. `streams` are those with more
/// replicas than that, each with its replica count.
pub fn too_few(nodes: usize, streams: &[(&str, usize)]) -> Option<String> {
    let named: Vec<String> = streams.iter().take(NAMED_MAX).map(|(name, wants)| format!("{name} ({wants})")).collect();
    let remain = counted(nodes, "other node");
    let more = streams.len() - named.len();
    let others = if more > 0 { format!(" and {more} more") } else { String::new() };
    let named = named.join(", ");
    (!streams.is_empty()).then(|| format!("{remain} would remain, and streams need more: {named}{others}"))
}

/// Cancels the departure of a node that the spec wants again, or removes a node that has left and whose pod is gone.
fn settle(view: &ScaleView<'_>, report: &NodesReport) -> Option<ScaleStep> {
    let leaving = report.nodes.iter().filter(|node| node.state == NodeState::Leaving);
    leaving.filter_map(|node| Some((node, ordinal(view.cluster, &node.name)?))).find_map(|(node, ordinal)| {
        if ordinal < view.want {
            return Some(ScaleStep::Stay { node: node.name.clone() });
        }
        let gone = ordinal >= view.have && !view.pods.contains(&node.name);
        (gone && node.has_left()).then(|| ScaleStep::Forget { node: node.name.clone() })
    })
}

/// Why a leaving node has not left yet.
fn why_still_leaving(node: &NodeReport) -> String {
    let NodeReport { name, replicas, waits, .. } = node;
    let streams: Vec<String> = waits
        .iter()
        .map(|wait| format!("{}: {}", crate::qualified_name(&wait.account, &wait.stream), wait.why))
        .collect();
    match streams.as_slice() {
        [] if *replicas == 0 => format!("{name} is leaving: it still votes in the catalog's Raft group"),
        [] => format!("{name} is leaving: it still has {}", counted(replicas, "replica")),
        _ => format!("{name} is leaving: it still has {}; {}", counted(replicas, "replica"), streams.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{CatalogueRole, StreamWait};

    fn node(ordinal: usize, state: NodeState, replicas: u64) -> NodeReport {
        NodeReport {
            name: format!("hw-{ordinal}"),
            node_id: 1,
            state,
            client: String::new(),
            cluster: String::new(),
            admin: String::new(),
            up: true,
            replicas,
            catalogue: CatalogueRole::Learner,
            waits: Vec::new(),
            version: None,
            format_level: Some(1),
            refused: None,
        }
    }

    /// Simulates a cluster that executes each step at once, and returns the steps as text.
    fn play(mut have: usize, want: usize, mut report: NodesReport) -> Vec<String> {
        let mut steps = Vec::new();
        for _ in 0..50 {
            let pods: Vec<String> = (0..have).map(|ordinal| format!("hw-{ordinal}")).collect();
            let view =
                ScaleView { have, want, cluster: "hw", pods: &pods, nodes: Ok(&report), electorates: &[], busy: None };
            let step = decide(&view);
            steps.push(step.to_string());
            let mut set = |name: &String, state| {
                for node in report.nodes.iter_mut().filter(|node| node.name == *name) {
                    node.state = state;
                }
            };
            match &step {
                ScaleStep::Done => return steps,
                ScaleStep::Grow { to } | ScaleStep::Resume { to } => have = *to,
                ScaleStep::Shrink { to, .. } => have = *to,
                ScaleStep::Stay { node } => set(node, NodeState::Active),
                ScaleStep::Leave { node } => set(node, NodeState::Leaving),
                ScaleStep::Forget { node } => report.nodes.retain(|other| other.name != *node),
                ScaleStep::Wait { .. } => report.nodes.iter_mut().for_each(|node| node.replicas = 0),
            }
        }
        panic!("no end: {steps:?}");
    }

    /// A cluster whose catalog has no leader.
    fn leaderless(have: usize, want: usize, electorates: &[Electorate]) -> ScaleView<'_> {
        ScaleView { have, want, cluster: "hw", pods: &[], nodes: Err("no leader"), electorates, busy: None }
    }

    #[test]
    fn a_recreated_cluster_gets_its_nodes_back_before_it_is_scaled_in() {
        let nodes = (0..5).map(|ordinal| node(ordinal, NodeState::Active, 0)).collect();
        let steps = play(3, 3, NodesReport { nodes, current: true, format_level: 1 });
        assert_eq!(
            steps,
            [
                "scale up to 5 pods, because members that have not left need a pod",
                "move the replicas off hw-4",
                "stop hw-4, which has no replicas left",
                "forget hw-4",
                "move the replicas off hw-3",
                "stop hw-3, which has no replicas left",
                "forget hw-3",
                "the cluster has the desired number of nodes",
            ]
        );
    }

    #[test]
    fn no_pod_is_started_for_a_node_that_has_left() {
        let mut nodes: Vec<_> = (0..3).map(|ordinal| node(ordinal, NodeState::Active, 1)).collect();
        nodes.push(node(3, NodeState::Leaving, 0));
        let mut other = node(7, NodeState::Active, 1);
        other.name = "other-7".to_owned();
        nodes.push(other);
        let steps = play(3, 3, NodesReport { nodes: nodes.clone(), current: true, format_level: 1 });
        assert_eq!(steps, ["forget hw-3", "the cluster has the desired number of nodes"]);
        // The node was stopped while it was still moving its replicas.
        nodes[3].replicas = 1;
        let steps = play(3, 3, NodesReport { nodes, current: true, format_level: 1 });
        assert_eq!(steps[0], "scale up to 4 pods, because members that have not left need a pod");
    }

    #[test]
    fn a_catalog_without_a_quorum_gets_just_enough_pods_for_one() {
        let says = |node: usize, voters: usize| Electorate {
            node: format!("hw-{node}"),
            voters: (0..voters).map(|ordinal| format!("hw-{ordinal}")).collect(),
        };
        for (have, seen, expected) in [
            (1, vec![says(0, 5)], ScaleStep::Resume { to: 3 }),
            (1, vec![says(0, 3)], ScaleStep::Resume { to: 2 }),
            (1, vec![says(0, 1)], ScaleStep::Done),
            (1, vec![], ScaleStep::Done),
            (3, vec![says(0, 5), says(1, 5), says(2, 5)], ScaleStep::Done),
            (3, vec![says(0, 5), says(2, 5)], ScaleStep::Resume { to: 4 }),
            // One of them was down when the last two left.
            (3, vec![says(0, 5), says(2, 3)], ScaleStep::Done),
            // The unnamed voter may be one of the pods.
            (
                1,
                vec![Electorate { node: "hw-0".into(), voters: vec!["hw-0".into(), "hw-1".into(), "77".into()] }],
                ScaleStep::Done,
            ),
            // The pods that did not report may have a newer membership.
            (3, vec![says(0, 5)], ScaleStep::Done),
        ] {
            assert_eq!(decide(&leaderless(have, have, &seen)), expected, "{have} {seen:?}");
        }
    }

    #[test]
    fn streams_that_need_more_nodes_are_named_as_nodes_do() {
        assert_eq!(too_few(1, &[]), None);
        let one = "1 other node would remain, and streams need more: b1 (2)";
        assert_eq!(too_few(1, &[("b1", 2)]).as_deref(), Some(one));
        let many = too_few(3, &[("S", 5); 12]).unwrap();
        assert!(many.starts_with("3 other nodes would remain") && many.ends_with("S (5) and 2 more"), "{many}");
    }

    #[test]
    fn nodes_leave_one_at_a_time_and_only_with_nothing_left() {
        let nodes = (0..5).map(|ordinal| node(ordinal, NodeState::Active, 2)).collect();
        let steps = play(5, 3, NodesReport { nodes, current: true, format_level: 1 });
        assert_eq!(
            steps,
            [
                "move the replicas off hw-4",
                "hw-4 is leaving: it still has 2 replicas",
                "stop hw-4, which has no replicas left",
                "forget hw-4",
                "move the replicas off hw-3",
                "stop hw-3, which has no replicas left",
                "forget hw-3",
                "the cluster has the desired number of nodes",
            ]
        );
    }

    #[test]
    fn a_node_that_is_wanted_again_stays() {
        let nodes = vec![node(2, NodeState::Active, 1), node(3, NodeState::Leaving, 1), node(4, NodeState::Active, 1)];
        assert_eq!(
            play(5, 5, NodesReport { nodes, current: true, format_level: 1 })[0],
            "keep hw-3, which was leaving"
        );
    }

    #[test]
    fn scaling_out_needs_no_catalog_leader_and_scaling_in_does() {
        let view = leaderless(3, 5, &[]);
        assert_eq!(decide(&view), ScaleStep::Grow { to: 5 });
        let fewer = ScaleView { have: 5, want: 3, ..view };
        assert!(matches!(decide(&fewer), ScaleStep::Wait { node: None, .. }));
    }

    #[test]
    fn only_steps_that_add_capacity_run_during_a_roll() {
        let (grow, node) = (ScaleStep::Grow { to: 5 }, || "hw-4".to_owned());
        assert!(grow.goes_beside_a_roll(3) && !grow.goes_beside_a_roll(1));
        assert!(ScaleStep::Stay { node: node() }.goes_beside_a_roll(5));
        for takes in [ScaleStep::Leave { node: node() }, ScaleStep::Shrink { to: 4, node: node() }] {
            assert!(!takes.goes_beside_a_roll(5), "{takes}");
        }
    }

    #[test]
    fn a_leaving_node_reports_what_it_waits_for() {
        let mut leaving = node(4, NodeState::Leaving, 1);
        leaving.waits.push(StreamWait { account: "$G".into(), stream: "ORDERS".into(), why: "hw-1 learns".into() });
        let report = NodesReport { nodes: vec![leaving], current: true, format_level: 1 };
        let view = ScaleView {
            have: 5,
            want: 3,
            cluster: "hw",
            pods: &["hw-4".into()],
            nodes: Ok(&report),
            electorates: &[],
            busy: None,
        };
        let why = "hw-4 is leaving: it still has 1 replica; ORDERS: hw-1 learns".to_owned();
        assert_eq!(decide(&view), ScaleStep::Wait { node: Some("hw-4".into()), why });
    }
}
