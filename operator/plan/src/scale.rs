//! How a cluster gets more or fewer nodes.
//!
//! New pods join by themselves. A node that is to go first hands over every replica and its part in the catalogue; its pod
//! ends only then, and its volume stays. One node goes at a time, the newest pod first, because that is the one that a
//! StatefulSet ends.
//!
//! The catalogue decides how many nodes there are, not the object: made anew with a smaller number, a cluster first gets back
//! every node that has not left.

use std::collections::BTreeSet;
use std::fmt;

use headwater_protocol::count::counted;

use crate::wire::{NodeReport, NodeState, NodesReport, RecoveryReport};

/// Most streams that are named where they need more nodes than there would be.
pub const NAMED_MAX: usize = 10;

/// What was seen.
#[derive(Clone, Copy, Debug)]
pub struct ScaleView<'a> {
    /// Pods that the StatefulSet asks for.
    pub have: usize,
    /// Pods that the spec asks for.
    pub want: usize,
    /// Name of the cluster, which is how its pods' names begin.
    pub cluster: &'a str,
    /// Names of the pods that exist.
    pub pods: &'a [String],
    /// `GET /v1/nodes`, or why nobody gave an answer.
    pub nodes: Result<&'a NodesReport, &'a str>,
    /// Who votes on the catalogue, as each node that answers has it: all there is to go by while it has no leader.
    pub electorates: &'a [Electorate],
    /// Why no node may leave now: something else is done to the pods.
    pub busy: Option<&'a str>,
}

/// Who votes on the catalogue, as one node's log has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate {
    /// The node that says so.
    pub node: String,
    /// Names of the voters.
    pub voters: Vec<String>,
}

impl Electorate {
    /// What a node's report says of it; `None` if that node knows of no voters yet.
    pub fn of(report: &RecoveryReport) -> Option<Self> {
        let catalogue = report.groups.iter().find(|group| group.stream.is_empty())?;
        let voters: Vec<String> = catalogue.voters.iter().map(|voter| voter.node.clone()).collect();
        (!voters.is_empty()).then(|| Self { node: report.node.clone(), voters })
    }
}

/// What to do now; each may be done again without harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScaleStep {
    /// As many nodes as there are to be, and no traces of others.
    Done,
    /// Ask for that many pods.
    Grow {
        /// How many.
        to: usize,
    },
    /// Ask for that many pods: the cluster has nodes there that have not left, whatever the spec says.
    Resume {
        /// How many.
        to: usize,
    },
    /// `POST /v1/nodes/{name}/stay`: it was to leave, and is wanted again.
    Stay {
        /// The node.
        node: String,
    },
    /// `POST /v1/nodes/{name}/leave`.
    Leave {
        /// The node.
        node: String,
    },
    /// Ask for that many pods: the last one has nothing left.
    Shrink {
        /// How many.
        to: usize,
        /// The node that ends.
        node: String,
    },
    /// `DELETE /v1/nodes/{name}`: its pod is gone.
    Forget {
        /// The node.
        node: String,
    },
    /// Nothing; look again soon.
    Wait {
        /// The node that leaves, if it has begun.
        node: Option<String>,
        /// What for.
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

    /// Whether the step may be taken while a roll waits: it takes nothing away, and a roll may wait for a good template for
    /// days. `have` is the number of pods that the StatefulSet asks for.
    ///
    /// A node that is alone gets company only once it runs: others could not join anybody.
    pub fn goes_beside_a_roll(&self, have: usize) -> bool {
        match self {
            Self::Grow { .. } => have > 1,
            // Those that come back know the others, and may be what a node that is alone waits for.
            Self::Resume { .. } | Self::Stay { .. } => true,
            Self::Done | Self::Leave { .. } | Self::Shrink { .. } | Self::Forget { .. } | Self::Wait { .. } => false,
        }
    }

    /// The node that it is about.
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
            Self::Done => f.write_str("as many nodes as there are to be"),
            Self::Grow { to } => write!(f, "start pods until there are {to}"),
            Self::Resume { to } => {
                write!(f, "start pods until there are {to}: the cluster has nodes there that have not left")
            }
            Self::Stay { node } => write!(f, "keep {node}, which was leaving"),
            Self::Leave { node } => write!(f, "move the replicas off {node}"),
            Self::Shrink { node, .. } => write!(f, "end {node}, which keeps nothing any more"),
            Self::Forget { node } => write!(f, "forget {node}"),
            Self::Wait { why, .. } => f.write_str(why),
        }
    }
}

/// Decides what happens to the cluster's size now.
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
        return ScaleStep::Wait { node: None, why: format!("{last} leaves later: {why}") };
    }
    let report = match view.nodes {
        Ok(report) => report,
        Err(why) => return ScaleStep::Wait { node: None, why: format!("{last} cannot leave: {why}") },
    };
    match report.nodes.iter().find(|node| node.name == last) {
        // It never joined, or is forgotten already.
        None => ScaleStep::Shrink { to: view.have - 1, node: last },
        Some(node) if node.has_left() => ScaleStep::Shrink { to: view.have - 1, node: last },
        Some(node) if node.state == NodeState::Leaving => ScaleStep::Wait { why: keeps(node), node: Some(last) },
        Some(_) => ScaleStep::Leave { node: last },
    }
}

/// The number of a node's pod, if it is one of the cluster's.
fn ordinal(cluster: &str, node: &str) -> Option<usize> {
    let (prefix, ordinal) = node.rsplit_once('-')?;
    ordinal.parse().ok().filter(|_| prefix == cluster)
}

/// How many pods it takes so that every node that has not left has one.
fn pods_of_members(cluster: &str, report: &NodesReport) -> usize {
    let members = report.nodes.iter().filter(|node| !node.has_left());
    members.filter_map(|node| ordinal(cluster, &node.name)).max().map_or(0, |last| last + 1)
}

/// How many pods it takes until a catalogue without a leader can have one; 0 if more would not help, or nobody can say.
///
/// A node that was away may still count others that have left since. So most pods must answer, and all of these agree:
/// were the voters all among the pods, one of those that answer would know. No more are asked for than make a majority;
/// its leader then knows who else there is.
fn pods_for_a_majority(view: &ScaleView<'_>) -> usize {
    // One that is on its way out answers for nobody.
    let stays = |node: &&str| ordinal(view.cluster, node).is_some_and(|ordinal| ordinal < view.have);
    let answering: BTreeSet<&str> = view.electorates.iter().map(|seen| seen.node.as_str()).filter(stays).collect();
    if answering.len() * 2 <= view.have {
        return 0;
    }
    let needed = |seen: &Electorate| {
        let up = seen.voters.iter().filter(|voter| answering.contains(voter.as_str())).count();
        let missing = (seen.voters.len() / 2 + 1).checked_sub(up).filter(|missing| *missing > 0)?;
        // A voter whose name is not known may be any of those that answer.
        let ordinals: Option<BTreeSet<usize>> = seen.voters.iter().map(|voter| ordinal(view.cluster, voter)).collect();
        ordinals?.into_iter().filter(|ordinal| *ordinal >= view.have).nth(missing - 1).map(|last| last + 1)
    };
    view.electorates.iter().map(|seen| needed(seen).unwrap_or_default()).min().unwrap_or_default()
}

/// Streams, as account and name, that seem to have more replicas than `nodes`. One that moves has more for a while than it
/// wants: the catalogue knows.
pub fn larger_than<'a>(nodes: usize, reports: impl IntoIterator<Item = &'a RecoveryReport>) -> Vec<(&'a str, &'a str)> {
    let groups = reports.into_iter().flat_map(|report| &report.groups).filter(|group| !group.stream.is_empty());
    let large = groups.filter(|group| group.voters.len() + group.learners.len() > nodes);
    let streams: BTreeSet<_> = large.map(|group| (group.account.as_str(), group.stream.as_str())).collect();
    streams.into_iter().collect()
}

/// Why a cluster cannot have only `nodes` nodes, in the words in which nodes refuse to let one go; `streams` are those that
/// want more, with how many.
pub fn too_few(nodes: usize, streams: &[(&str, usize)]) -> Option<String> {
    let named: Vec<String> = streams.iter().take(NAMED_MAX).map(|(name, wants)| format!("{name} ({wants})")).collect();
    let remain = counted(nodes, "other node");
    let more = streams.len() - named.len();
    let others = if more > 0 { format!(" and {more} more") } else { String::new() };
    let named = named.join(", ");
    (!streams.is_empty()).then(|| format!("{remain} would remain, and streams need more: {named}{others}"))
}

/// What is left to do about nodes that are to stay after all, or whose pods are gone.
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

/// What still keeps a node.
fn keeps(node: &NodeReport) -> String {
    let NodeReport { name, replicas, waits, .. } = node;
    let streams: Vec<String> = waits
        .iter()
        .map(|wait| format!("{}: {}", crate::qualified_name(&wait.account, &wait.stream), wait.why))
        .collect();
    match streams.as_slice() {
        [] if *replicas == 0 => format!("{name} leaves: it still votes on the catalog"),
        [] => format!("{name} leaves: it still has {}", counted(replicas, "replica")),
        _ => format!("{name} leaves: it still has {}; {}", counted(replicas, "replica"), streams.join("; ")),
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

    /// Plays a cluster that does at once what it is told, and tells every step.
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

    /// A cluster whose catalogue has no leader.
    fn silent(have: usize, want: usize, electorates: &[Electorate]) -> ScaleView<'_> {
        ScaleView { have, want, cluster: "hw", pods: &[], nodes: Err("nobody leads"), electorates, busy: None }
    }

    #[test]
    fn a_cluster_made_anew_gets_its_nodes_back_before_it_becomes_smaller() {
        let nodes = (0..5).map(|ordinal| node(ordinal, NodeState::Active, 0)).collect();
        let steps = play(3, 3, NodesReport { nodes, current: true, format_level: 1 });
        assert_eq!(
            steps,
            [
                "start pods until there are 5: the cluster has nodes there that have not left",
                "move the replicas off hw-4",
                "end hw-4, which keeps nothing any more",
                "forget hw-4",
                "move the replicas off hw-3",
                "end hw-3, which keeps nothing any more",
                "forget hw-3",
                "as many nodes as there are to be",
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
        assert_eq!(steps, ["forget hw-3", "as many nodes as there are to be"]);
        // It was stopped in the middle of handing over.
        nodes[3].replicas = 1;
        let steps = play(3, 3, NodesReport { nodes, current: true, format_level: 1 });
        assert_eq!(steps[0], "start pods until there are 4: the cluster has nodes there that have not left");
    }

    #[test]
    fn a_catalogue_without_a_majority_gets_one_and_no_pod_more() {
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
            // One of them was away when the last two left.
            (3, vec![says(0, 5), says(2, 3)], ScaleStep::Done),
            // Whoever that is, it may be among the pods.
            (
                1,
                vec![Electorate { node: "hw-0".into(), voters: vec!["hw-0".into(), "hw-1".into(), "77".into()] }],
                ScaleStep::Done,
            ),
            // The others may know better.
            (3, vec![says(0, 5)], ScaleStep::Done),
        ] {
            assert_eq!(decide(&silent(have, have, &seen)), expected, "{have} {seen:?}");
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
                "hw-4 leaves: it still has 2 replicas",
                "end hw-4, which keeps nothing any more",
                "forget hw-4",
                "move the replicas off hw-3",
                "end hw-3, which keeps nothing any more",
                "forget hw-3",
                "as many nodes as there are to be",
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
    fn more_pods_are_asked_for_whatever_is_known() {
        let view = silent(3, 5, &[]);
        assert_eq!(decide(&view), ScaleStep::Grow { to: 5 });
        let fewer = ScaleView { have: 5, want: 3, ..view };
        assert!(matches!(decide(&fewer), ScaleStep::Wait { node: None, .. }));
    }

    #[test]
    fn only_what_adds_goes_beside_a_roll() {
        let (grow, node) = (ScaleStep::Grow { to: 5 }, || "hw-4".to_owned());
        assert!(grow.goes_beside_a_roll(3) && !grow.goes_beside_a_roll(1));
        assert!(ScaleStep::Stay { node: node() }.goes_beside_a_roll(5));
        for takes in [ScaleStep::Leave { node: node() }, ScaleStep::Shrink { to: 4, node: node() }] {
            assert!(!takes.goes_beside_a_roll(5), "{takes}");
        }
    }

    #[test]
    fn what_still_keeps_a_node_is_told() {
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
        let why = "hw-4 leaves: it still has 1 replica; ORDERS: hw-1 learns".to_owned();
        assert_eq!(decide(&view), ScaleStep::Wait { node: Some("hw-4".into()), why });
    }
}
