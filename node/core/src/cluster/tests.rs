use std::collections::BTreeSet;

use headwater_protocol::api::error;

use super::admission::{Applicant, LocalView, Rejection, WalSynced, admit};
use super::membership::{self, MetaMembers, MetaStep};
use super::placement::{Conditions, check_tags};
use crate::catalog::placement::{PlacementRequest, place};
use crate::catalog::{
    Addresses, Catalog, CatalogCommand, CatalogEntry, CatalogResponse, NodeName, NodeState, Replica, StreamKey,
};
use crate::format_level::FormatLevel;
use crate::ids::{LogIndex, RaftNodeId, Timestamp};

const PEER: Applicant<'_> = Applicant {
    name: "n2",
    incarnation: RaftNodeId::new(2),
    cluster_id: Some("c"),
    format_level: FormatLevel::NEWEST,
    boot_epoch: 8,
    last_boot_epoch: Some(7),
    wal_end: None,
};

pub(super) fn ids(raw: impl IntoIterator<Item = u64>) -> BTreeSet<RaftNodeId> {
    raw.into_iter().map(RaftNodeId::new).collect()
}

fn name(node: u64) -> NodeName {
    NodeName::new(format!("n{node}"))
}

fn apply(catalog: &mut Catalog, command: CatalogCommand) {
    let response = catalog.apply(catalog.applied().next(), &CatalogEntry::new(Timestamp::new(0), None, command));
    assert!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
}

fn register(node: u64, incarnation: u64) -> CatalogCommand {
    CatalogCommand::RegisterNode {
        name: name(node),
        incarnation: RaftNodeId::new(incarnation),
        addresses: Addresses::default(),
        boot_epoch: 7,
        last_boot_epoch: None,
        tags: BTreeSet::new(),
        zone: None,
    }
}

fn create(stream: &str, nodes: &[u64]) -> CatalogCommand {
    let replicas = nodes.iter().map(|n| Replica { node: name(*n), raft_id: RaftNodeId::new(*n) }).collect();
    let config = serde_json::json!({"num_replicas": nodes.len()});
    CatalogCommand::CreateStream {
        key: StreamKey::new("$G", stream),
        subjects: Vec::new(),
        config,
        replicas,
        owner: None,
    }
}

fn three_nodes() -> Catalog {
    let mut catalog = Catalog::default();
    (1..=3).for_each(|node| apply(&mut catalog, register(node, node)));
    catalog
}

fn view(catalog: &Catalog) -> LocalView<'_> {
    LocalView { name: "n1", cluster_id: Some("c"), catalog, is_declared_lost: false, wal_synced: None }
}

#[test]
fn only_a_lost_or_rolled_back_store_is_banned() {
    let mut catalog = three_nodes();
    apply(&mut catalog, CatalogCommand::RaiseFormatLevel { to: FormatLevel::new(2), ready: ids(1..=3) });
    let check = |peer| admit(&view(&catalog), &peer);
    assert_eq!(check(PEER), Ok(()));
    assert!(matches!(check(Applicant { name: "n1", ..PEER }), Err(Rejection::SameName(_))));
    assert!(matches!(check(Applicant { format_level: FormatLevel::ONE, ..PEER }), Err(Rejection::LevelTooLow(_))));
    let rolled_back = Applicant { last_boot_epoch: Some(6), ..PEER };
    assert!(matches!(check(rolled_back), Err(Rejection::Banned(_))));
    assert!(matches!(check(Applicant { cluster_id: Some("d"), ..rolled_back }), Err(Rejection::OtherCluster { .. })));
    assert_eq!(check(Applicant { cluster_id: None, ..rolled_back }), Ok(()));
    assert!(matches!(admit(&LocalView { is_declared_lost: true, ..view(&catalog) }, &PEER), Err(Rejection::Banned(_))));
}

#[test]
fn a_wal_that_ends_before_what_was_synced_is_banned() {
    let catalog = three_nodes();
    let local = LocalView { wal_synced: Some(WalSynced { boot_epoch: 7, segment: 3, offset: 900 }), ..view(&catalog) };
    let check = |boot_epoch, wal_end| admit(&local, &Applicant { boot_epoch, wal_end, ..PEER });
    assert_eq!(check(7, None), Ok(()), "the same boot continues");
    for intact in [(3, 900), (3, u64::MAX), (4, 64)] {
        assert_eq!(check(8, Some(intact)), Ok(()), "{intact:?}");
    }
    for short in [Some((3, 896)), Some((2, u64::MAX)), None] {
        assert!(matches!(check(8, short), Err(Rejection::Banned(_))), "{short:?}");
    }
    let why = check(8, Some((2, u64::MAX))).unwrap_err().to_string();
    assert!(why.contains("ends at the end of segment 2, and was synced up to byte 900 of segment 3"), "{why}");
}

#[test]
fn a_lost_node_is_recorded_before_it_loses_its_vote() {
    let mut catalog = three_nodes();
    let step = |catalog: &Catalog| membership::next_meta_step(catalog, &ids(1..=3), &ids([3]), |_| true);
    assert_eq!(step(&catalog), MetaStep::RecordLost(ids([3])));
    apply(&mut catalog, CatalogCommand::LoseNodes { incarnations: ids([3]) });
    assert_eq!(step(&catalog), MetaStep::Converge(MetaMembers { voters: ids([1, 2]), learners: ids([]) }));
}

#[test]
fn a_new_store_takes_over_replicated_streams_only() {
    let mut catalog = three_nodes();
    for command in [create("R3", &[1, 2, 3]), create("R1", &[2]), create("OTHER", &[1, 3]), register(2, 9)] {
        apply(&mut catalog, command);
    }
    let replaced = catalog.streams().map(|stream| membership::replicas_on_new_stores(&catalog, stream));
    let replaced: Vec<_> = replaced.map(|all| Some(ids(all?.iter().map(|replica| replica.raft_id.get())))).collect();
    assert_eq!(replaced, [Some(ids([1, 9, 3])), None, None]);
}

#[test]
fn a_node_has_left_once_it_is_draining_and_empty() {
    let mut catalog = three_nodes();
    apply(&mut catalog, create("S", &[2]));
    for node in [2, 3] {
        apply(&mut catalog, CatalogCommand::SetNodeState { name: name(node), state: NodeState::Draining });
    }
    assert_eq!([1, 2, 3, 4].map(|node| membership::has_left(&catalog, &name(node))), [false, false, true, false]);
    assert_eq!(
        [1, 3, 4].map(|id| membership::stays_learner(&catalog, &ids([2]), RaftNodeId::new(id))),
        [false, true, false]
    );
}

#[test]
fn placement_falls_back_to_unreachable_nodes_but_not_to_full_ones() {
    let catalog = three_nodes();
    let conditions = Conditions { unreachable: [name(2)].into(), low_on_space: [name(3)].into(), seed_count: 4 };
    let placed = |replicas| {
        let choose = |avoid| {
            place(&catalog, &StreamKey::new("$G", "S"), &PlacementRequest { replicas, avoid, ..Default::default() })
        };
        conditions.place(&catalog, replicas, choose).map(|all| ids(all.iter().map(|replica| replica.raft_id.get())))
    };
    assert_eq!(placed(1), Ok(ids([1])));
    assert_eq!(placed(2), Ok(ids([1, 2])));
    assert_eq!(placed(3), Err(error::STORAGE_RESOURCES_EXCEEDED));
    assert_eq!(placed(4), Err(error::CLUSTER_NOT_AVAILABLE));
    assert_eq!(placed(5), Err(error::CLUSTER_NO_PEERS));
    let unmatched = check_tags(&catalog, &["ssd".to_owned()].into(), 1).unwrap_err();
    assert!(unmatched.description.ends_with("tags not matched ['ssd']"), "{unmatched:?}");
}

#[test]
fn leadership_goes_to_the_eligible_voter_with_the_longest_log() {
    let matched = [(2, 80), (3, 90), (4, 95)].map(|(id, at)| (RaftNodeId::new(id), LogIndex::new(at)));
    let among =
        |fit: &[u64]| membership::successor(&ids(1..=3), &matched, |id| fit.contains(&id.get())).map(RaftNodeId::get);
    assert_eq!([among(&[2, 3, 4]), among(&[2]), among(&[4]), among(&[])], [Some(3), Some(2), None, None]);
}

#[test]
fn a_deferred_image_ignores_later_changes() {
    let mut catalog = three_nodes();
    apply(&mut catalog, create("S", &[1]));
    let (id, expected, deferred) = (catalog.streams().next().unwrap().id, catalog.image(), catalog.deferred_image());
    let config = serde_json::json!({"max_msgs": 1});
    apply(
        &mut catalog,
        CatalogCommand::UpdateStream { id, subjects: Vec::new(), config, expected_generation: None, owner: None },
    );
    assert_eq!(deferred(), expected);
    assert_ne!(catalog.image(), expected);
}
