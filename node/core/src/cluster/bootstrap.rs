//! Decides whether a node with an empty store bootstraps a cluster or joins one. The *seeds* are the nodes that may
//! bootstrap it: those listed in `--peers`.
//!
//! A cluster is bootstrapped only if every seed reports an empty store, because a seed that is unreachable may hold the
//! data. So a wiped node does not start a second cluster while another seed has its store. A node that is the only seed
//! has no other to wait for, and lacks this protection. A node that is not a seed only ever asks to join.

use std::collections::BTreeMap;

use super::membership::META_VOTERS_MAX;
use crate::ids::RaftNodeId;

/// What one configured peer reported in its handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    Empty { node_id: RaftNodeId },
    Member { cluster_id: String },
}

/// The node's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Move {
    /// Bootstrap the cluster with these voters of the catalog's Raft group: the first [`META_VOTERS_MAX`] seeds by
    /// name. Only the seed whose name sorts first does so.
    Found { voters: Vec<(String, RaftNodeId)> },
    /// Every peer is empty and `founder` will bootstrap the cluster.
    AwaitFounder { founder: String },
    /// This node will not be among the first voters, and knows of no cluster. It asks to join, as the seeds may have
    /// formed one by now.
    AwaitCluster,
    /// A cluster exists: ask to join it, under the new store's own Raft id.
    Join { cluster_id: String },
    /// These peers have not answered yet.
    Ask { missing: Vec<String> },
    /// Peers belong to different clusters: an administrator must fix the configuration.
    Refuse { clusters: Vec<String> },
}

/// Decides from the peers' handshakes, which `heard` has by node name. With no `seeds`, the node is its own only seed.
pub fn decide(own_name: &str, own_id: RaftNodeId, seeds: &[String], heard: &BTreeMap<String, Heard>) -> Move {
    let mut clusters: Vec<String> = heard
        .values()
        .filter_map(|h| match h {
            Heard::Member { cluster_id } => Some(cluster_id.clone()),
            Heard::Empty { .. } => None,
        })
        .collect();
    clusters.sort();
    clusters.dedup();
    match clusters.as_slice() {
        [] => {}
        [cluster_id] => return Move::Join { cluster_id: cluster_id.clone() },
        _ => return Move::Refuse { clusters },
    }

    let is_listed = seeds.is_empty() || seeds.iter().any(|seed| seed == own_name);
    if !is_listed {
        return Move::AwaitCluster;
    }
    let missing: Vec<String> = seeds.iter().filter(|s| *s != own_name && !heard.contains_key(*s)).cloned().collect();
    if !missing.is_empty() {
        return Move::Ask { missing };
    }
    let mut nodes: Vec<(String, RaftNodeId)> = heard
        .iter()
        .filter_map(|(name, h)| match h {
            Heard::Empty { node_id } if seeds.contains(name) => Some((name.clone(), *node_id)),
            _ => None,
        })
        .chain([(own_name.to_owned(), own_id)])
        .collect();
    nodes.sort();
    nodes.dedup();
    nodes.truncate(META_VOTERS_MAX);
    match nodes.first() {
        Some((founder, _)) if founder == own_name => Move::Found { voters: nodes },
        // The founder invites only its voters, and no new handshake would tell this node of the cluster.
        Some(_) if nodes.iter().all(|(name, _)| name != own_name) => Move::AwaitCluster,
        Some((founder, _)) => Move::AwaitFounder { founder: founder.clone() },
        None => Move::Ask { missing: Vec::new() },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seeds(names: &[&str]) -> Vec<String> {
        names.iter().map(|n| (*n).to_owned()).collect()
    }
    fn empty(id: u64) -> Heard {
        Heard::Empty { node_id: RaftNodeId::new(id) }
    }
    fn member(id: &str) -> Heard {
        Heard::Member { cluster_id: id.into() }
    }

    #[test]
    fn a_cluster_is_bootstrapped_once_and_only_when_all_seeds_are_empty() {
        let all = seeds(&["n1", "n2", "n3"]);
        let ask = decide("n1", RaftNodeId::new(1), &all, &BTreeMap::from([("n2".into(), empty(2))]));
        assert_eq!(ask, Move::Ask { missing: seeds(&["n3"]) });
        let heard =
            |ids: &[(&str, u64)]| ids.iter().map(|(n, i)| ((*n).to_owned(), empty(*i))).collect::<BTreeMap<_, _>>();
        let step = decide("n1", RaftNodeId::new(1), &all, &heard(&[("n2", 2), ("n3", 3)]));
        assert_eq!(
            step,
            Move::Found {
                voters: vec![
                    ("n1".into(), RaftNodeId::new(1)),
                    ("n2".into(), RaftNodeId::new(2)),
                    ("n3".into(), RaftNodeId::new(3))
                ]
            }
        );
        assert_eq!(
            decide("n2", RaftNodeId::new(2), &all, &heard(&[("n1", 1), ("n3", 3)])),
            Move::AwaitFounder { founder: "n1".into() }
        );
    }

    #[test]
    fn a_wiped_node_joins_even_if_a_peer_is_missing() {
        let heard = BTreeMap::from([("n2".to_owned(), member("c"))]);
        assert_eq!(
            decide("n1", RaftNodeId::new(1), &seeds(&["n1", "n2", "n3"]), &heard),
            Move::Join { cluster_id: "c".into() }
        );
    }

    #[test]
    fn a_wiped_node_without_peers_keeps_waiting() {
        let all = seeds(&["n1", "n2", "n3"]);
        assert_eq!(
            decide("n1", RaftNodeId::new(1), &all, &BTreeMap::new()),
            Move::Ask { missing: seeds(&["n2", "n3"]) }
        );
    }

    #[test]
    fn two_clusters_are_refused() {
        let heard = BTreeMap::from([("n2".to_owned(), member("a")), ("n3".to_owned(), member("b"))]);
        assert_eq!(
            decide("n1", RaftNodeId::new(1), &seeds(&["n1", "n2", "n3"]), &heard),
            Move::Refuse { clusters: seeds(&["a", "b"]) }
        );
    }

    #[test]
    fn a_single_node_bootstraps_its_own_cluster() {
        assert_eq!(
            decide("n1", RaftNodeId::new(1), &[], &BTreeMap::new()),
            Move::Found { voters: vec![("n1".into(), RaftNodeId::new(1))] }
        );
    }

    #[test]
    fn a_node_that_is_not_a_seed_never_bootstraps() {
        let all = seeds(&["n1", "n2"]);
        let heard = BTreeMap::from([("n1".to_owned(), empty(1)), ("n2".to_owned(), empty(2))]);
        assert_eq!(decide("n0", RaftNodeId::new(9), &all, &heard), Move::AwaitCluster);
        assert_eq!(decide("n0", RaftNodeId::new(9), &all, &BTreeMap::new()), Move::AwaitCluster);
        let heard = BTreeMap::from([("n2".to_owned(), member("c"))]);
        assert_eq!(decide("n0", RaftNodeId::new(9), &all, &heard), Move::Join { cluster_id: "c".into() });
        // The seeds do not wait for other nodes, and do not make them voters.
        let heard = BTreeMap::from([("n0".to_owned(), empty(9)), ("n2".to_owned(), empty(2))]);
        assert_eq!(
            decide("n1", RaftNodeId::new(1), &all, &heard),
            Move::Found { voters: vec![("n1".into(), RaftNodeId::new(1)), ("n2".into(), RaftNodeId::new(2))] }
        );
    }

    #[test]
    fn a_seed_that_the_founder_will_not_invite_asks_to_join() {
        let all: Vec<String> = (1..=7).map(|n| format!("n{n}")).collect();
        let next = |own: u64| {
            let heard = (1..=7).filter(|n| *n != own).map(|n| (format!("n{n}"), empty(n))).collect();
            decide(&format!("n{own}"), RaftNodeId::new(own), &all, &heard)
        };
        assert_eq!(next(5), Move::AwaitFounder { founder: "n1".into() });
        assert_eq!([next(6), next(7)], [Move::AwaitCluster, Move::AwaitCluster]);
    }

    proptest! {
        /// Whichever handshakes the empty nodes have seen, at most one bootstraps, and only with seeds as voters. A
        /// node that has seen a member of a cluster never bootstraps.
        #[test]
        fn at_most_one_node_bootstraps(
            nodes in 1_usize..7,
            listed in 1_usize..7,
            knows in proptest::collection::vec(any::<bool>(), 49),
            members in proptest::collection::vec(prop::bool::weighted(0.1), 7),
        ) {
            let name = |n: usize| format!("n{n}");
            let all: Vec<String> = (0..listed).map(name).collect();
            let mut bootstrappers = Vec::new();
            for own in (0..nodes).filter(|n| !members[*n]) {
                let heard: BTreeMap<String, Heard> = (0..nodes)
                    .filter(|other| *other != own && knows[own * 7 + other])
                    .map(|other| (name(other), if members[other] { member("c") } else { empty(other as u64 + 1) }))
                    .collect();
                if let Move::Found { voters } = decide(&name(own), RaftNodeId::new(own as u64 + 1), &all, &heard) {
                    prop_assert!(heard.values().all(|heard| *heard != member("c")));
                    prop_assert!(own < listed);
                    prop_assert_eq!(voters.len(), listed.min(META_VOTERS_MAX));
                    prop_assert!(voters.iter().all(|(name, _)| all.contains(name)));
                    bootstrappers.push(own);
                }
            }
            prop_assert!(bootstrappers.len() <= 1, "{:?} bootstrap", bootstrappers);
        }
    }
}
