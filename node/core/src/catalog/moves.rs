//! Plans where a stream's replicas move when a node is decommissioned or no longer matches the stream's placement, and
//! checks whether a node may leave.
//!
//! Each step is one change of the stream's replicas (`resize.rs`), which its leader starts. The new replica joins,
//! catches up and is promoted before the old one is removed, so a stream with one replica briefly has two.

use std::collections::BTreeSet;

use super::node::{NodeEntry, NodeName, NodeState};
use super::placement::{NoSuitableNodes, PlacementRequest, place, resized};
use super::stream::{Replica, StreamEntry};
use super::{Catalog, CatalogRefusal};
use crate::cluster::membership::has_left;
use crate::format_level::FormatLevel;

/// The most streams that a refusal names.
const NAMED_MAX: usize = 10;

/// The next step for a stream's replicas.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Move {
    /// The stream has the configured number of replicas, all on nodes that stay.
    Settled,
    /// The previous change is still in progress.
    UnderWay,
    /// Place the replicas on these nodes next.
    To(Vec<NodeName>),
}

/// Plans the next placement of a stream. The nodes in `avoid` are down or full, and get no new replica. `leader` is the
/// node of the current leader.
///
/// # Errors
/// If there is no node that could take the next replica.
pub fn next_move(
    catalog: &Catalog,
    stream: &StreamEntry,
    avoid: BTreeSet<NodeName>,
    leader: Option<&NodeName>,
) -> Result<Move, NoSuitableNodes> {
    let wanted = stream.wanted_replicas();
    let leaves = |replica: &&Replica| catalog.must_move(stream, replica);
    let (go, stay): (Vec<&Replica>, Vec<&Replica>) = stream.replicas.iter().partition(leaves);
    if go.is_empty() {
        return match stream.replicas.len() == wanted {
            true => Ok(Move::Settled),
            false => resized(catalog, stream, wanted, avoid, leader).map(Move::To),
        };
    }
    // A learner whose node is both unavailable and leaving will never catch up. Cancel that move, and keep the replica
    // that it was going to replace.
    let (lost, others): (Vec<&Replica>, Vec<&Replica>) =
        go.iter().partition(|replica| !stream.votes(replica.raft_id) && avoid.contains(&replica.node));
    let back = stream.leaving.iter().filter(|replica| !avoid.contains(&replica.node)).take(lost.len());
    let back: Vec<NodeName> = back.map(|replica| replica.node.clone()).collect();
    if !back.is_empty() {
        let kept = stay.iter().chain(&others).map(|replica| replica.node.clone());
        return Ok(Move::To(kept.chain(back).collect()));
    }
    if !stream.leaving.is_empty() || stay.iter().any(|replica| !stream.votes(replica.raft_id)) {
        return Ok(Move::UnderWay);
    }
    // Prefer to keep voters, then replicas on available nodes, then the leader.
    let priority = |replica: &&Replica| {
        (stream.votes(replica.raft_id), !avoid.contains(&replica.node), Some(&replica.node) == leader)
    };
    let best = |mut from: Vec<&Replica>, count: usize| {
        from.sort_by_key(|replica| std::cmp::Reverse(priority(replica)));
        from.truncate(count);
        from.into_iter().map(|replica| replica.node.clone()).collect::<Vec<_>>()
    };
    if stay.len() >= wanted {
        return Ok(Move::To(best(stay, wanted)));
    }
    let names = |replicas: &[&Replica]| replicas.iter().map(|replica| replica.node.clone()).collect::<Vec<_>>();
    if stream.replicas.len() > wanted {
        let more = wanted - stay.len();
        return Ok(Move::To([names(&stay), best(go, more)].concat()));
    }
    // Replace one replica at a time. The next placement must include a replica that has all the data.
    let others = go.len() - 1;
    let mut keep = [names(&stay), best(go.clone(), others)].concat();
    if keep.is_empty() {
        keep = best(go, 1);
    }
    let replicas = wanted.max(keep.len() + 1);
    // The node whose replica is replaced is not chosen again, because it is leaving or does not match.
    let request =
        PlacementRequest { replicas, keep: keep.clone(), avoid, tags: stream.placement_tags(), preferred: None };
    let chosen = place(catalog, &stream.key, &request)?.into_iter().map(|replica| replica.node);
    let new = chosen.filter(|node| !keep.contains(node)).collect();
    Ok(Move::To([keep, new].concat()))
}

impl Catalog {
    /// Whether a node may get a replica. Its placement may have been chosen before the node began to leave. Once the
    /// node is empty it may be stopped permanently at any moment, so from format level 5 on it stays empty.
    pub(super) fn takes_replicas(&self, node: &NodeEntry) -> bool {
        node.state != NodeState::Removed
            && (self.format_level < FormatLevel::CHECKED_PLACEMENTS || !has_left(self, &node.name))
    }

    /// Whether a node may leave: enough matching nodes must remain for each stream that has to move.
    pub(super) fn may_leave(&self, name: &NodeName) -> Result<(), CatalogRefusal> {
        let remain = self.active_nodes().filter(|node| node.name != *name).count();
        // This includes streams on other draining nodes, which were already allowed to leave and may need this node as
        // their target.
        let stays = |replica: &Replica| {
            replica.node != *name && self.node(&replica.node).is_some_and(|node| node.state == NodeState::Active)
        };
        let is_short = |stream: &&StreamEntry| {
            let tags = stream.placement_tags();
            let matching =
                self.active_nodes().filter(|node| node.name != *name && self.node_matches(&node.name, &tags));
            stream.wanted_replicas() > matching.count() && !stream.replicas.iter().all(stays)
        };
        let mut short = self.streams().filter(is_short);
        let named = |stream: &StreamEntry| {
            let tags = Vec::from_iter(stream.placement_tags()).join(" ");
            let tagged = if tags.is_empty() { "" } else { " tagged " };
            format!("{} ({}{tagged}{tags})", stream.key.name, stream.wanted_replicas())
        };
        let streams: Vec<String> = short.by_ref().take(NAMED_MAX).map(named).collect();
        if streams.is_empty() && remain > 0 {
            return Ok(());
        }
        Err(CatalogRefusal::TooFewNodes { remain: remain as u64, streams, more: short.count() as u64 })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::catalog::{Addresses, CatalogCommand, CatalogEntry, CatalogResponse, StreamKey};
    use crate::ids::{LogIndex, RaftNodeId, StreamId, Timestamp};

    /// A catalog, and a stream whose leader carries out each planned move.
    struct World {
        catalog: Catalog,
        at: u64,
        id: StreamId,
        ids_given: u64,
    }

    fn named(n: usize) -> NodeName {
        NodeName::new(format!("n{n}"))
    }

    impl World {
        fn run(&mut self, command: CatalogCommand) -> CatalogResponse {
            self.at += 1;
            self.catalog.apply(LogIndex::new(self.at), &CatalogEntry::new(Timestamp::new(self.at), None, command))
        }

        fn new(nodes: usize, replicas: usize) -> Self {
            let mut world = Self { catalog: Catalog::default(), at: 0, id: StreamId::new(0), ids_given: 1000 };
            for n in 1..=nodes {
                world.run(CatalogCommand::RegisterNode {
                    name: named(n),
                    incarnation: RaftNodeId::new(n as u64),
                    addresses: Addresses::default(),
                    boot_epoch: 1,
                    last_boot_epoch: None,
                    tags: BTreeSet::new(),
                    zone: None,
                });
            }
            let key = StreamKey::new("$G", "S");
            let request = PlacementRequest { replicas, ..PlacementRequest::default() };
            let replicas_of = place(&world.catalog, &key, &request).unwrap();
            let created = world.run(CatalogCommand::CreateStream {
                key,
                subjects: vec!["s".into()],
                config: json!({"name": "S", "num_replicas": replicas}),
                replicas: replicas_of,
                owner: None,
            });
            let CatalogResponse::Created { id, .. } = created else { panic!("{created:?}") };
            world.id = id;
            world
        }

        fn stream(&self) -> StreamEntry {
            self.catalog.stream(self.id).unwrap().clone()
        }

        fn set(&mut self, n: usize, state: NodeState) -> CatalogResponse {
            self.run(CatalogCommand::SetNodeState { name: named(n), state })
        }

        /// One poll by the stream's leader. Learners are promoted only if `catches_up`. False if nothing is left to do.
        fn step(&mut self, catches_up: bool) -> bool {
            let entry = self.stream();
            let leader = entry.replicas.iter().find(|r| entry.votes(r.raft_id)).unwrap().node.clone();
            match next_move(&self.catalog, &entry, BTreeSet::new(), Some(&leader)).unwrap() {
                Move::Settled => {
                    self.carry_out(&entry, catches_up);
                    return entry != self.stream();
                }
                Move::UnderWay => self.carry_out(&entry, catches_up),
                Move::To(nodes) => {
                    let mut replica = |node: NodeName| {
                        let known = entry.members().find(|r| r.node == node && entry.is_replicated()).cloned();
                        self.ids_given += 1;
                        known.unwrap_or(Replica { node, raft_id: RaftNodeId::new(self.ids_given) })
                    };
                    let replicas = nodes.into_iter().map(&mut replica).collect();
                    let resize = CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas };
                    assert_eq!(self.run(resize), CatalogResponse::Done);
                }
            }
            true
        }

        /// Acts as the Raft group does: it promotes new replicas first, and only then removes the leaving ones.
        fn carry_out(&mut self, entry: &StreamEntry, catches_up: bool) {
            let id = entry.id;
            let new = entry.replicas.iter().find(|r| !entry.votes(r.raft_id)).map(|r| r.raft_id);
            if let Some(raft_id) = new {
                if catches_up {
                    self.run(CatalogCommand::MemberVotes { id, raft_id });
                }
            } else if !entry.leaving.is_empty() {
                let raft_ids = entry.leaving.iter().map(|r| r.raft_id).collect();
                self.run(CatalogCommand::MembersLeft { id, raft_ids });
            } else if entry.replicas.len() == 1 && entry.is_replicated() {
                self.ids_given += 1;
                let to = RaftNodeId::new(self.ids_given);
                self.run(CatalogCommand::LeaveGroup { id, from: entry.group, to });
            }
        }

        /// The number of replicas that have all the data.
        fn voters(&self) -> usize {
            let entry = self.stream();
            entry.members().filter(|replica| entry.votes(replica.raft_id)).count()
        }
    }

    #[test]
    fn an_r1_stream_gets_a_second_replica_before_it_moves() {
        let mut world = World::new(3, 1);
        let from = world.stream().replicas[0].node.clone();
        assert_eq!(
            world.run(CatalogCommand::SetNodeState { name: from.clone(), state: NodeState::Draining }),
            CatalogResponse::Done
        );
        world.step(false);
        assert_eq!(world.stream().replicas.len(), 2);
        for _ in 0..3 {
            assert!(world.step(false), "it waits for the new one");
            assert!(world.stream().replicas.iter().any(|replica| replica.node == from));
        }
        while world.step(true) {}
        let entry = world.stream();
        assert!(entry.replicas.len() == 1 && entry.replicas[0].node != from && !entry.is_replicated(), "{entry:?}");
    }

    #[test]
    fn a_node_that_is_needed_stays() {
        let mut world = World::new(3, 3);
        let refused = CatalogRefusal::TooFewNodes { remain: 2, streams: vec!["S (3)".into()], more: 0 };
        assert_eq!(refused.to_string(), "2 other nodes would remain, and streams need more: S (3)");
        assert_eq!(world.set(1, NodeState::Draining), CatalogResponse::Refused(refused));
        let mut world = World::new(2, 1);
        assert_eq!(world.set(1, NodeState::Draining), CatalogResponse::Done);
        assert_eq!(world.set(1, NodeState::Draining), CatalogResponse::Done, "asked twice");
        let CatalogResponse::Refused(last) = world.set(2, NodeState::Draining) else { panic!("it is the last one") };
        assert!(last.to_string().starts_with("no other node would remain"), "{last}");
        assert_eq!(world.set(1, NodeState::Active), CatalogResponse::Done);
        assert_eq!(world.set(2, NodeState::Draining), CatalogResponse::Done);
    }

    #[test]
    fn a_node_that_has_left_gets_no_replica_from_an_earlier_placement() {
        for level in [FormatLevel::FOUR, FormatLevel::FIVE] {
            for state in [NodeState::Active, NodeState::Draining] {
                let mut world = World::new(2, 1);
                world.run(CatalogCommand::RaiseFormatLevel { to: level, ready: [1, 2].map(RaftNodeId::new).into() });
                let entry = world.stream();
                let (old, n) = (entry.replicas[0].node.clone(), if entry.replicas[0].node == named(1) { 2 } else { 1 });
                let on = |node, id| Replica { node, raft_id: RaftNodeId::new(id) };
                assert_eq!(world.set(n, state), CatalogResponse::Done);
                let create = CatalogCommand::CreateStream {
                    key: StreamKey::new("$G", "T"),
                    subjects: vec!["t".into()],
                    config: json!({"name": "T"}),
                    replicas: vec![on(named(n), n as u64)],
                    owner: None,
                };
                let replicas = vec![on(old, 11), on(named(n), 12)];
                for command in [create, CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }] {
                    let is_refused = matches!(world.run(command), CatalogResponse::Refused(_));
                    assert_eq!(is_refused, (level, state) == (FormatLevel::FIVE, NodeState::Draining));
                }
            }
        }
    }

    #[test]
    fn a_node_stays_if_a_draining_node_needs_it_as_a_target() {
        let mut world = World::new(3, 2);
        let on: Vec<NodeName> = world.stream().replicas.iter().map(|replica| replica.node.clone()).collect();
        let free = (1..=3).map(named).find(|node| !on.contains(node)).unwrap();
        let mut leave = |name: &NodeName| {
            world.run(CatalogCommand::SetNodeState { name: name.clone(), state: NodeState::Draining })
        };
        assert_eq!(leave(&on[0]), CatalogResponse::Done);
        let refused = CatalogRefusal::TooFewNodes { remain: 1, streams: vec!["S (2)".into()], more: 0 };
        assert_eq!(leave(&free), CatalogResponse::Refused(refused));
    }

    #[test]
    fn a_move_is_cancelled_if_its_target_dies_and_is_drained() {
        let mut world = World::new(5, 3);
        let from = world.stream().replicas[0].node.clone();
        world.run(CatalogCommand::SetNodeState { name: from.clone(), state: NodeState::Draining });
        world.step(false);
        let entry = world.stream();
        let new = entry.replicas.iter().find(|replica| !entry.votes(replica.raft_id)).unwrap().node.clone();
        let next = |world: &World| next_move(&world.catalog, &world.stream(), [new.clone()].into(), None).unwrap();
        assert_eq!(next(&world), Move::Settled, "it may come back");
        world.run(CatalogCommand::SetNodeState { name: new.clone(), state: NodeState::Draining });
        let Move::To(nodes) = next(&world) else { panic!("the move is never cancelled") };
        assert!(nodes.len() == 3 && nodes.contains(&from) && !nodes.contains(&new), "{nodes:?}");
        while world.step(true) {}
        let nodes: Vec<NodeName> = world.stream().replicas.iter().map(|replica| replica.node.clone()).collect();
        assert!(nodes.len() == 3 && !nodes.contains(&from) && !nodes.contains(&new), "{nodes:?}");
    }

    #[test]
    fn the_replica_on_a_dead_node_is_replaced_first() {
        let mut world = World::new(5, 3);
        let on: Vec<NodeName> = world.stream().replicas.iter().map(|replica| replica.node.clone()).collect();
        for name in on[..2].iter().cloned() {
            world.run(CatalogCommand::SetNodeState { name, state: NodeState::Draining });
        }
        let next = next_move(&world.catalog, &world.stream(), [on[0].clone()].into(), Some(&on[1])).unwrap();
        let Move::To(next) = next else { panic!("{next:?}") };
        assert!(
            next.len() == 3 && !next.contains(&on[0]) && next.contains(&on[1]) && next.contains(&on[2]),
            "{next:?}"
        );
    }

    proptest! {
        /// Nodes start and stop draining at any moment, and learners may or may not catch up. The stream never has
        /// fewer voters than configured, and in the end all replicas are on active nodes.
        #[test]
        fn streams_keep_their_redundancy_while_they_move(
            nodes in 2_usize..7,
            replicas in 1_usize..4,
            steps in proptest::collection::vec((0_usize..8, 1_usize..7, any::<bool>()), 0..60),
        ) {
            prop_assume!(replicas <= nodes);
            let mut world = World::new(nodes, replicas);
            for (kind, n, flag) in steps {
                match kind {
                    0 if n <= nodes => {
                        world.set(n, if flag { NodeState::Draining } else { NodeState::Active });
                    }
                    _ => {
                        world.step(flag);
                    }
                }
                prop_assert!(world.voters() >= replicas, "{:?}", world.stream());
            }
            for _ in 0..60 {
                world.step(true);
            }
            let entry = world.stream();
            let stays = |replica: &Replica| world.catalog.node(&replica.node).unwrap().state == NodeState::Active;
            prop_assert!(entry.replicas.len() == replicas && entry.replicas.iter().all(stays), "{:?}", entry);
            prop_assert!(entry.leaving.is_empty() && entry.is_replicated() == (replicas > 1), "{:?}", entry);
        }
    }
}
