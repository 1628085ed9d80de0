//! The balancer against a model cluster with a real catalog.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::*;
use crate::catalog::placement::{PlacementRequest, place};
use crate::catalog::{
    Addresses, CatalogCommand, CatalogEntry, CatalogResponse, Replica, StreamEntry, StreamKey, Topology,
};
use crate::ids::{LogIndex, RaftNodeId, Timestamp};

const STREAM_BYTES: u64 = 100;

#[derive(Default)]
struct World {
    catalog: Catalog,
    balancer: Balancer,
    nodes: Reports,
    leaders: BTreeMap<StreamId, (NodeName, Leadership)>,
    now_ms: u64,
}

fn name(n: usize) -> NodeName {
    NodeName::new(format!("n{n}"))
}

impl World {
    /// Three nodes and R3 streams, all led by the first node.
    fn skewed(streams: usize) -> Self {
        let mut world = Self::default();
        world.add_nodes(3);
        for _ in 0..streams {
            world.add_stream(3, &[]);
        }
        world
    }

    fn run(&mut self, command: CatalogCommand) {
        let entry = CatalogEntry::new(Timestamp::new(1), None, command);
        let response = self.catalog.apply(LogIndex::new(self.catalog.applied().get() + 1), &entry);
        assert!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
    }

    fn register(&mut self, n: usize, flags: &Topology) {
        self.run(CatalogCommand::RegisterNode {
            name: name(n),
            incarnation: RaftNodeId::new(n as u64 + 1),
            addresses: Addresses::default(),
            boot_epoch: 1,
            last_boot_epoch: None,
            tags: flags.registered_tags(),
            zone: flags.zone.clone(),
        });
        self.nodes.insert(name(n), NodeLoad { boot_id: n.to_string(), spare_bytes: u64::MAX, ..NodeLoad::default() });
    }

    fn add_nodes(&mut self, count: usize) {
        for _ in 0..count {
            self.register(self.nodes.len(), &Topology::default());
        }
    }

    fn node(&mut self, n: usize) -> &mut NodeLoad {
        self.nodes.get_mut(&name(n)).unwrap()
    }

    fn add_stream(&mut self, replicas: usize, tags: &[&str]) -> StreamId {
        let key = StreamKey::new("$G", format!("S{}", self.leaders.len()));
        let config = json!({"num_replicas": replicas, "placement": {"tags": tags}});
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        let replicas = place(&self.catalog, &key, &PlacementRequest { replicas, tags, ..Default::default() }).unwrap();
        let leader = replicas.iter().min().unwrap().node.clone();
        self.run(CatalogCommand::CreateStream { key, subjects: Vec::new(), config, replicas, owner: None });
        let stream = StreamId::new(self.catalog.applied().get());
        let led = Leadership {
            stream,
            term: 1,
            bytes: STREAM_BYTES,
            is_pinned: false,
            is_busy: false,
            followers: Vec::new(),
        };
        self.leaders.insert(stream, (leader, led));
        stream
    }

    fn plan_after(&mut self, ms: u64) -> Vec<Move> {
        self.now_ms += ms;
        let mut reports = self.nodes.clone();
        for (leader, led) in self.leaders.values() {
            let entry = self.catalog.stream(led.stream).unwrap();
            let followers = entry.members().filter(|r| r.node != *leader && entry.votes(r.raft_id));
            let followers = followers.map(|r| r.node.clone()).collect();
            reports.get_mut(leader).unwrap().leads.push(Leadership { followers, ..led.clone() });
        }
        self.balancer.plan(&self.catalog, &reports, self.now_ms)
    }

    fn plan(&mut self) -> Vec<Move> {
        self.plan_after(0);
        self.plan_after(SETTLE_MS)
    }

    fn start(&mut self, moves: &[Move]) {
        for planned in moves {
            let mut entry = self.catalog.stream(planned.stream).unwrap().clone();
            assert!(entry.leaving.is_empty());
            if let Some(from) = &planned.replica_from {
                assert_ne!(*from, self.leaders[&entry.id].0);
                let new =
                    Replica { node: planned.to.clone(), raft_id: RaftNodeId::new(100 + self.catalog.applied().get()) };
                *entry.replicas.iter_mut().find(|replica| replica.node == *from).unwrap() = new;
                self.run(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas: entry.replicas });
            } else {
                assert!(entry.replica_on(planned.to.as_str()).is_some());
                let (leader, led) = self.leaders.get_mut(&entry.id).unwrap();
                leader.clone_from(&planned.to);
                led.term += 1;
            }
        }
    }

    /// Returns every move until none is left.
    fn converge(&mut self) -> Vec<Move> {
        let mut all = Vec::new();
        for _ in 0..200 {
            let moves = self.plan();
            if moves.is_empty() {
                return all;
            }
            self.start(&moves);
            all.extend(moves);
            let moving: Vec<StreamEntry> = self.catalog.streams().filter(|s| !s.leaving.is_empty()).cloned().collect();
            assert!(moving.len() <= REPLICA_MOVES_MAX);
            for StreamEntry { id, replicas, leaving, .. } in moving {
                for replica in replicas {
                    self.run(CatalogCommand::MemberVotes { id, raft_id: replica.raft_id });
                }
                self.run(CatalogCommand::MembersLeft { id, raft_ids: [leaving[0].raft_id].into() });
                self.run(CatalogCommand::ConfirmRemoval { id, node: leaving[0].node.clone() });
            }
        }
        panic!("the balancer does not converge");
    }

    fn leader_counts(&self) -> Vec<usize> {
        self.nodes.keys().map(|node| self.leaders.values().filter(|(leader, _)| leader == node).count()).collect()
    }
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

/// The lowest sum of squared loads over all choices of one node per stream.
fn optimum(streams: &[Vec<usize>], load: &mut [usize]) -> usize {
    let Some((nodes, rest)) = streams.split_first() else { return load.iter().map(|n| n * n).sum() };
    let mut best = usize::MAX;
    for node in nodes {
        load[*node] += 1;
        best = best.min(optimum(rest, load));
        load[*node] -= 1;
    }
    best
}

#[test]
fn a_thousand_leaders_are_spread_in_three_plans_with_the_fewest_transfers() {
    let mut world = World::skewed(1000);
    world.plan();
    let mut transfers = 0;
    for _ in 0..3 {
        let moves = world.plan_after(1);
        world.start(&moves);
        transfers += moves.len();
    }
    assert_eq!((transfers, world.leader_counts()), (666, vec![334, 333, 333]));
}

#[test]
fn nothing_moves_until_restarts_and_durability_changes_have_settled() {
    let mut world = World::skewed(6);
    world.plan();
    world.node(2).boot_id = "restarted".to_owned();
    assert!(world.plan_after(1).is_empty() && world.plan_after(SETTLE_MS - 1).is_empty());
    assert_eq!(world.plan_after(1).len(), 4);
    for (is_busy, wait, moves) in [(true, SETTLE_MS, 0), (false, SETTLE_MS - 1, 0), (false, 1, 4)] {
        world.leaders.values_mut().for_each(|(_, led)| led.is_busy = is_busy);
        assert_eq!(world.plan_after(wait).len(), moves);
    }
}

#[test]
fn unfinished_moves_use_up_the_budget_and_are_reversed_if_their_target_dies() {
    let mut world = World::skewed(12);
    world.converge();
    world.add_nodes(1);
    let moves = world.plan();
    world.start(&moves);
    assert_eq!((moves.len(), world.plan().len()), (REPLICA_MOVES_MAX, 0));
    world.nodes.remove(&name(3));
    let back = world.plan();
    for planned in moves {
        let (replica_from, to) = (Some(name(3)), planned.replica_from.clone().unwrap());
        assert!(back.contains(&Move { replica_from, to, ..planned }), "{back:?}");
    }
}

#[test]
fn a_node_gets_no_replica_that_exceeds_its_disk_or_its_quota() {
    for (spare, quota) in [(2 * STREAM_BYTES, None), (u64::MAX, Some(2 * STREAM_BYTES))] {
        let mut world = World::skewed(12);
        world.converge();
        world.add_nodes(1);
        world.node(3).spare_bytes = spare;
        world.node(3).quota_bytes = quota;
        let moves = world.plan();
        world.start(&moves);
        assert_eq!((moves.len(), world.plan().len()), (1, 0));
    }
}

#[test]
fn memory_streams_do_not_move_for_load() {
    let mut world = World::skewed(0);
    for _ in 0..6 {
        let (id, config) = (world.add_stream(3, &[]), json!({"storage": "memory"}));
        world.run(CatalogCommand::UpdateStream {
            id,
            subjects: Vec::new(),
            config,
            expected_generation: None,
            owner: None,
        });
    }
    world.converge();
    world.add_nodes(1);
    assert!(world.plan().is_empty());
}

#[test]
fn a_target_that_cannot_take_over_is_probed_ever_more_rarely() {
    let mut world = World::skewed(30);
    let mut failures = 0;
    while world.now_ms < 600_000 {
        for planned in world.plan_after(2_000) {
            let succeeds = planned.to != name(2);
            world.balancer.record(&planned, succeeds, world.now_ms);
            failures += usize::from(!succeeds);
            if succeeds {
                world.start(&[planned]);
            }
        }
    }
    // The first plan's ten transfers, then one after 4, 8, ... 256 s.
    assert_eq!((failures, world.leader_counts()), (17, vec![15, 15, 0]));
    let probe = world.plan_after(BACKOFF_MS_MAX);
    world.start(&probe);
    world.balancer.record(&probe[0], true, world.now_ms);
    assert_eq!((probe.len(), world.plan().len()), (1, 9));
}

#[test]
fn an_assigned_topology_outlives_restarts_and_yields_to_flags() {
    let mut world = World::skewed(0);
    let topology = Topology { host: Some("h".into()), zone: Some("a".into()), tags: ["ssd".to_owned()].into() };
    world.run(CatalogCommand::AssignTopology { name: name(0), topology });
    world.register(0, &Topology { zone: Some("b".into()), ..Topology::default() });
    let reopened = Catalog::from_image(&world.catalog.image()).unwrap();
    assert_eq!(Vec::from_iter(reopened.topology(&name(0)).tags), ["host:h", "ssd", "zone:b"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(21), ..ProptestConfig::default() })]

    #[test]
    fn leaders_end_as_even_as_an_exhaustive_search(added in 0_usize..4, sizes in vec(2_usize..4, 1..9)) {
        let mut world = World::skewed(0);
        world.add_nodes(added);
        world.nodes.values_mut().for_each(|node| node.mode = Mode::Leaders);
        let mut choices: Vec<Vec<usize>> = Vec::new();
        for replicas in sizes {
            let id = world.add_stream(replicas, &[]);
            let entry = world.catalog.stream(id).unwrap();
            choices.push((0..3 + added).filter(|n| entry.replica_on(name(*n).as_str()).is_some()).collect());
        }
        prop_assert!(world.converge().iter().all(|planned| planned.replica_from.is_none()));
        prop_assert_eq!(optimum(&[], &mut world.leader_counts()), optimum(&choices, &mut [0; 6]));
    }

    #[test]
    fn a_scale_out_ends_even(added in 1_usize..5, streams in 1_usize..40) {
        let mut world = World::skewed(streams);
        world.add_nodes(added);
        world.converge();
        let replicas: Vec<usize> = world.nodes.keys().map(|node| world.catalog.replicas_on(node)).collect();
        let leaders = world.leader_counts();
        prop_assert!(spread(&replicas) <= 1 && spread(&leaders) <= 1, "{:?} {:?}", replicas, leaders);
    }

    #[test]
    fn old_and_new_streams_use_as_many_domains_as_there_are(hosts in vec(0_usize..6, 3..8), streams in 1_usize..12) {
        let mut world = World::skewed(streams);
        for (n, host) in hosts.iter().enumerate() {
            let (host, zone) = (Some(host.to_string()), Some((host / 2).to_string()));
            world.register(n, &Topology { host, zone, ..Topology::default() });
        }
        world.converge();
        world.add_stream(3, &[]);
        for entry in world.catalog.streams() {
            for hosts_per_domain in [1, 2] {
                let domain = |n: usize| hosts[n] / hosts_per_domain;
                let holders = (0..hosts.len()).filter(|n| entry.replica_on(name(*n).as_str()).is_some());
                let available = BTreeSet::from_iter((0..hosts.len()).map(domain)).len();
                prop_assert_eq!(BTreeSet::from_iter(holders.map(domain)).len(), available.min(3));
            }
        }
    }

    #[test]
    fn moves_respect_pauses_pins_health_and_tags(paused in 0_usize..7, kinds in vec(0_u8..5, 1..30)) {
        let mut world = World::skewed(0);
        let mut kind_of = BTreeMap::new();
        for kind in kinds {
            let id = world.add_stream(3, if kind == 0 { &["!HDD"] } else { &[] });
            let (_, led) = world.leaders.get_mut(&id).unwrap();
            (led.is_pinned, led.is_busy) = (kind == 1, kind == 2);
            world.node(1).unhealthy.extend((kind == 3).then_some(id));
            kind_of.insert(id, kind);
        }
        world.add_nodes(4);
        world.register(3, &Topology { tags: ["hdd".to_owned()].into(), ..Topology::default() });
        world.node(paused).mode = Mode::Off;
        for Move { stream, leader, replica_from, to, .. } in world.converge() {
            prop_assert!(leader != name(paused) && to != name(paused) && replica_from != Some(name(paused)));
            let is_allowed = match kind_of[&stream] {
                0 => to != name(3),
                1 => replica_from.is_some(),
                2 => false,
                3 => replica_from.is_none() && to != name(1),
                _ => true,
            };
            prop_assert!(is_allowed);
        }
    }
}
