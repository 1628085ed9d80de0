//! Moves of one replica that were asked for, as a stream's entry in the catalog shows them.
//!
//! A replicated stream lists the new replica in place of the old one, which is *leaving*. An R1 stream cannot, because
//! a replica with its data must stay listed. It is *relocated* instead: it grows to two replicas, and then shrinks to
//! the new one. The entry records that by listing the new replica first, where a resize lists it last. An older build
//! shrinks the stream to its leader's replica, which only undoes the move.

use headwater_core::catalog::{NodeName, Replica, StreamEntry};
use headwater_core::ids::RaftNodeId;

/// Why a stream cannot return to its earlier replicas.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotReversible {
    #[error("no replica is moving")]
    Settled,
    #[error("the new replica already votes, or the placement, the replica count or a leaving node requires the change")]
    Required,
}

/// The replicas that start to relocate an R1 stream from one node to another.
pub(crate) fn relocated(from: &NodeName, to: &NodeName, mut new_id: impl FnMut() -> RaftNodeId) -> Vec<Replica> {
    [to, from].into_iter().map(|node| Replica { node: node.clone(), raft_id: new_id() }).collect()
}

/// The old and the new replica of a stream that is being relocated.
pub(crate) fn relocation(stream: &StreamEntry) -> Option<(&Replica, &Replica)> {
    r1_move(stream, |_| false)
}

/// The old and the new replica of an R1 stream that lists both, because it is being relocated or the old one
/// `must_move`.
pub(crate) fn r1_move(stream: &StreamEntry, must_move: impl Fn(&Replica) -> bool) -> Option<(&Replica, &Replica)> {
    let [first, last] = &stream.replicas[..] else { return None };
    let founder = stream.regrouped.filter(|regrouped| regrouped.had_no_log)?.founder;
    if stream.wanted_replicas() != 1 || !stream.leaving.is_empty() {
        None
    } else if last.raft_id == founder {
        Some((last, first))
    } else {
        (first.raft_id == founder && must_move(first)).then_some((first, last))
    }
}

/// The replicas that cancel a move whose new replica is still catching up. A replica that `must_move` would only start
/// again.
pub(crate) fn reversed(
    stream: &StreamEntry,
    must_move: impl Fn(&Replica) -> bool,
) -> Result<Vec<Replica>, NotReversible> {
    let votes = |replica: &Replica| stream.votes(replica.raft_id);
    if stream.members().any(|member| votes(member) && must_move(member)) {
        return Err(NotReversible::Required);
    }
    // Also once the new replica votes, because a relocation goes no further if that replica is corrupt.
    if let Some((old, _)) = relocation(stream) {
        return Ok(vec![old.clone()]);
    }
    if stream.replicas.len() != stream.wanted_replicas() {
        return Err(NotReversible::Required);
    }
    let learners = stream.replicas.iter().filter(|replica| !votes(replica)).count();
    match (&stream.leaving[..], learners) {
        ([], 0) => Err(NotReversible::Settled),
        ([old], 1) if votes(old) => {
            Ok(stream.replicas.iter().map(|replica| if votes(replica) { replica } else { old }).cloned().collect())
        }
        _ => Err(NotReversible::Required),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use headwater_core::catalog::{Addresses, Catalog, CatalogCommand, CatalogEntry, CatalogResponse, StreamKey};
    use headwater_core::ids::{LogIndex, Timestamp};
    use serde_json::json;

    use super::*;

    fn replica(node: u64, raft_id: u64) -> Replica {
        Replica { node: NodeName::new(format!("n{node}")), raft_id: RaftNodeId::new(raft_id) }
    }

    /// Three nodes and one stream.
    struct World(Catalog);

    impl World {
        fn new(count: u64) -> Self {
            let mut world = Self(Catalog::default());
            for Replica { node, raft_id } in (1..=3).map(|n| replica(n, n)) {
                world.run(CatalogCommand::RegisterNode {
                    name: node,
                    incarnation: raft_id,
                    addresses: Addresses::default(),
                    boot_epoch: 1,
                    last_boot_epoch: None,
                    tags: BTreeSet::new(),
                    zone: None,
                });
            }
            world.run(CatalogCommand::CreateStream {
                key: StreamKey::new("$G", "S"),
                subjects: vec!["s".into()],
                config: json!({"name": "S", "num_replicas": count}),
                replicas: (1..=count).map(|n| replica(n, n)).collect(),
                owner: None,
            });
            world
        }

        fn run(&mut self, command: CatalogCommand) {
            let at = self.0.applied().get() + 1;
            let response = self.0.apply(LogIndex::new(at), &CatalogEntry::new(Timestamp::new(at), None, command));
            assert!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
        }

        fn stream(&self) -> &StreamEntry {
            self.0.streams().next().unwrap()
        }

        fn resize(&mut self, replicas: Vec<Replica>) {
            let (id, from) = (self.stream().id, self.stream().group);
            self.run(CatalogCommand::ResizeStream { id, from, replicas });
        }

        fn promote(&mut self, raft_id: u64) {
            let id = self.stream().id;
            self.run(CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(raft_id) });
        }

        fn reversal(&self) -> Result<Vec<Replica>, NotReversible> {
            reversed(self.stream(), |_| false)
        }
    }

    #[test]
    fn a_move_is_reversed_once_and_only_until_its_new_replica_votes() {
        let moving = || {
            let mut world = World::new(2);
            assert_eq!(world.reversal(), Err(NotReversible::Settled));
            world.resize(vec![replica(1, 1), replica(3, 30)]);
            world
        };
        let mut world = moving();
        assert_eq!(reversed(world.stream(), |old| *old == replica(2, 2)), Err(NotReversible::Required));
        let back = world.reversal().unwrap();
        assert_eq!(back, [replica(1, 1), replica(2, 2)]);
        world.resize(back);
        assert_eq!(world.reversal(), Err(NotReversible::Required), "a second cancellation would resume the move");

        let mut world = moving();
        world.promote(30);
        assert_eq!(world.reversal(), Err(NotReversible::Required));
    }

    #[test]
    fn a_relocation_is_told_from_a_resize() {
        let mut resized = World::new(1);
        resized.resize(vec![replica(1, 10), replica(2, 20)]);
        assert_eq!(relocation(resized.stream()), None);
        let off = |node| r1_move(resized.stream(), |must_move| must_move.node == replica(node, 0).node);
        assert_eq!([off(1), off(2)], [Some((&replica(1, 10), &replica(2, 20))), None]);

        let (mut world, mut ids) = (World::new(1), [20, 10].into_iter().map(RaftNodeId::new));
        world.resize(relocated(&NodeName::new("n1"), &NodeName::new("n2"), || ids.next().unwrap()));
        assert_eq!(relocation(world.stream()), Some((&replica(1, 10), &replica(2, 20))));
        assert_eq!(world.reversal(), Ok(vec![replica(1, 10)]));
        world.promote(20);
        assert_eq!(world.reversal(), Ok(vec![replica(1, 10)]));
        world.resize(vec![replica(2, 20)]);
        assert_eq!(relocation(world.stream()), None);
        assert_eq!(world.reversal(), Err(NotReversible::Required));
    }
}
