use std::collections::BTreeSet;

use headwater_protocol::subject;
use proptest::prelude::*;
use serde_json::json;

use super::placement::{PlacementRequest, place};
use super::*;
use crate::ids::{Generation, RaftNodeId};

mod replicas;

const SECOND: u64 = 1_000_000_000;

/// A catalog with its log.
#[derive(Default)]
struct Log {
    catalog: Catalog,
    entries: Vec<CatalogEntry>,
}

impl Log {
    fn with_nodes(count: u64) -> Self {
        let mut log = Self::default();
        for node in 1..=count {
            assert_eq!(log.run(register(&format!("n{node}"), node * 100, 1)), CatalogResponse::Done);
        }
        log
    }

    fn run(&mut self, command: CatalogCommand) -> CatalogResponse {
        let at = self.entries.len() as u64;
        self.run_at(at * SECOND, None, command)
    }

    fn run_at(&mut self, ts: u64, fence: Option<FenceNumber>, command: CatalogCommand) -> CatalogResponse {
        let entry = CatalogEntry::new(Timestamp::new(ts), fence, command);
        let entry = CatalogEntry::decode(&entry.encode()).unwrap();
        self.entries.push(entry.clone());
        self.catalog.apply(LogIndex::new(self.entries.len() as u64), &entry)
    }

    fn create(&mut self, name: &str, subjects: &[&str]) -> CatalogResponse {
        self.run(create(name, subjects, json!({"name": name, "subjects": subjects})))
    }
}

fn node(name: &str) -> NodeName {
    NodeName::new(name)
}

fn register(name: &str, incarnation: u64, boot_epoch: u64) -> CatalogCommand {
    CatalogCommand::RegisterNode {
        name: node(name),
        incarnation: RaftNodeId::new(incarnation),
        addresses: Addresses::default(),
        boot_epoch,
        last_boot_epoch: Some(boot_epoch - 1),
        tags: BTreeSet::new(),
        zone: None,
    }
}

fn create(name: &str, subjects: &[&str], config: serde_json::Value) -> CatalogCommand {
    CatalogCommand::CreateStream {
        key: StreamKey::new("$G", name),
        subjects: subjects.iter().map(|subject| (*subject).to_owned()).collect(),
        config,
        replicas: vec![Replica { node: node("n1"), raft_id: RaftNodeId::new(100) }],
        owner: None,
    }
}

fn refusal(response: CatalogResponse) -> CatalogRefusal {
    match response {
        CatalogResponse::Refused(refusal) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

fn with_config(config: serde_json::Value) -> (Log, StreamId) {
    let mut log = Log::with_nodes(1);
    let CatalogResponse::Created { id, .. } = log.run(create("S", &[], config)) else { panic!("not created") };
    (log, id)
}

fn reconfigure(id: StreamId, config: serde_json::Value) -> CatalogCommand {
    CatalogCommand::UpdateStream { id, subjects: Vec::new(), config, expected_generation: None, owner: None }
}

#[test]
fn a_configuration_is_parsed_once_for_each_change() {
    let (mut log, id) = with_config(json!({"name": "S", "max_msgs": 5}));
    let old = log.catalog.stream(id).unwrap().clone();
    let first = log.catalog.config_in(&old).unwrap();
    log.run(CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(100) });
    assert!(std::sync::Arc::ptr_eq(&first, &log.catalog.config_in(&old).unwrap()));

    log.run(reconfigure(id, json!({"name": "S", "max_msgs": 7, "metadata": {"headwater.sync_mode": "noWait"}})));
    let current = log.catalog.config(id).unwrap().unwrap();
    assert_eq!((current.api.max_msgs, current.durability.sync), (7, crate::durability::SyncMode::NoWait));
    assert_eq!(log.catalog.config_in(&old).unwrap().api.max_msgs, 5, "an older entry keeps its own configuration");
}

#[test]
fn an_unreadable_configuration_is_an_error_that_names_the_stream_and_the_field() {
    for (config, cause) in [
        (json!({"max_age": 1, "retention": "forever"}), r#"field "retention": "#),
        (json!({"max_age": "1h", "name": "S"}), r#"field "max_age": invalid type"#),
        (json!({"name": "S", "tiering": true}), r#"field "tiering": unknown field `tiering`"#),
        (json!({"mirror": {"name": "O", "delay": 1}}), r#"field "mirror": unknown field `delay`"#),
        (json!({"metadata": {"headwater.sync_mode": "twice"}}), r#"field "metadata": headwater.sync_mode must be"#),
        (json!([]), "it is not a JSON object"),
        (json!(null), "it is not a JSON object"),
    ] {
        let (log, id) = with_config(config);
        let error = log.catalog.config(id).unwrap().unwrap_err().to_string();
        assert!(error.starts_with(&format!(r#"the configuration of stream "S" cannot be read: {cause}"#)), "{error}");
    }
}

/// A build that can parse the configuration must reach the same state.
#[test]
fn an_unreadable_configuration_is_applied_and_stored_like_any_other() {
    let (mut log, id) = with_config(json!({"name": "S"}));
    let newer = json!({"name": "S", "tiering": true});
    assert_eq!(log.run(reconfigure(id, newer.clone())), CatalogResponse::Updated { generation: Generation::new(2) });
    let restored = Catalog::from_image(&log.catalog.image()).unwrap();
    for catalog in [&log.catalog, &restored] {
        assert_eq!(catalog.stream(id).unwrap().config, newer);
        assert!(catalog.config(id).unwrap().is_err());
    }
    log.run(reconfigure(id, json!({"name": "S", "no_ack": true})));
    assert!(log.catalog.is_no_ack(id));
}

#[test]
fn creating_again_is_idempotent_and_a_difference_is_10058() {
    let mut log = Log::with_nodes(1);
    let created = log.create("S", &["a.>"]);
    let CatalogResponse::Created { id, .. } = created else {
        panic!("{created:?}");
    };
    assert_eq!(id.get(), log.catalog.applied().get(), "a stream's id is its log index");
    assert_eq!(log.create("S", &["a.>"]), CatalogResponse::Existing { id });
    assert_eq!(refusal(log.create("S", &["b.>"])).err_code(), Some(10058));
    assert_eq!(log.catalog.streams().count(), 1);
}

#[test]
fn absent_durability_metadata_means_unchanged() {
    let existing = json!({"name": "S", "metadata": {"headwater.sync_mode": "interval", "_nats.ver": "2", "a": "b"}});
    let table = [
        (json!({"name": "S", "metadata": {"a": "b"}}), true),
        (json!({"name": "S", "metadata": {"a": "b", "headwater.sync_mode": "interval"}}), true),
        (json!({"name": "S", "metadata": {"a": "b", "headwater.sync_mode": "always"}}), false),
        (json!({"name": "S", "metadata": {"a": "c"}}), false),
        (json!({"name": "S"}), false),
        (json!({"name": "S", "metadata": {"a": "b"}, "max_msgs": 1}), false),
        (json!({"name": "S", "metadata": {"a": "b"}, "placement": null}), true),
    ];
    for (wanted, same) in table {
        assert_eq!(same_config(&existing, &wanted), same, "{wanted}");
    }
}

/// Every node applies this at every replay, so the time must not be quadratic in the number of subjects.
#[test]
fn the_overlap_check_is_linear_in_the_number_of_subjects() {
    let mut log = Log::with_nodes(1);
    let many = |kind: fn(usize) -> String| (0..30_000).map(kind).collect::<Vec<_>>();
    let create_many = |log: &mut Log, name: &str, subjects: &[String]| {
        log.create(name, &subjects.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let (left, right) = (many(|i| format!("a{i}.x")), many(|i| format!("*.y{i}")));
    assert!(matches!(create_many(&mut log, "L", &left), CatalogResponse::Created { .. }));
    assert!(matches!(create_many(&mut log, "R", &right), CatalogResponse::Created { .. }));
    let overlap = refusal(log.create("Q", &["z.z.z", "a17.*"]));
    assert_eq!(overlap, CatalogRefusal::SubjectsOverlap { with: "L".into() });
}

#[test]
fn overlapping_subjects_are_refused_within_an_account_only() {
    let mut log = Log::with_nodes(1);
    log.create("S", &["a.*", "b"]);
    let overlap = log.create("T", &["c", "a.x"]);
    assert_eq!(refusal(overlap).err_code(), Some(10065));
    assert!(matches!(log.create("T", &["c", "a.x.y"]), CatalogResponse::Created { .. }));
    let own = log.create("U", &["d.>", "d.e"]);
    assert!(matches!(refusal(own), CatalogRefusal::InvalidSubject { .. }));
    let bad = log.create("U", &["d..e"]);
    assert!(matches!(refusal(bad), CatalogRefusal::InvalidSubject { .. }));
    let other_account = CatalogCommand::CreateStream {
        key: StreamKey::new("other", "S"),
        subjects: vec!["a.*".to_owned()],
        config: json!({}),
        replicas: vec![Replica { node: node("n1"), raft_id: RaftNodeId::new(100) }],
        owner: None,
    };
    assert!(matches!(log.run(other_account), CatalogResponse::Created { .. }));
    assert_eq!(log.catalog.accounts().count(), 2);
    assert_eq!(log.catalog.streams_of("$G").count(), 2);
    let found = log.catalog.stream_for_subject("$G", b"a.x.y").unwrap();
    assert_eq!(found.key.name, "T");
}

#[test]
fn an_update_keeps_its_own_subjects_and_checks_the_generation() {
    let mut log = Log::with_nodes(1);
    let CatalogResponse::Created { id, .. } = log.create("S", &["a"]) else {
        panic!("not created");
    };
    let update = |subjects: &[&str], expected: u64| CatalogCommand::UpdateStream {
        id,
        subjects: subjects.iter().map(|subject| (*subject).to_owned()).collect(),
        config: json!({"name": "S", "subjects": subjects}),
        expected_generation: Some(Generation::new(expected)),
        owner: None,
    };
    let second = CatalogResponse::Updated { generation: Generation::new(2) };
    assert_eq!(log.run(update(&["a", "b"], 1)), second);
    assert_eq!(log.run(update(&["a", "b"], 2)), second, "no change, no generation");
    assert!(matches!(refusal(log.run(update(&["c"], 1))), CatalogRefusal::WrongGeneration { .. }));
}

#[test]
fn only_a_removal_record_allows_deleting_data() {
    let mut log = Log::with_nodes(3);
    let CatalogResponse::Created { id, .. } = log.create("S", &["a"]) else {
        panic!("not created");
    };
    assert_eq!(log.catalog.verdict(id, &node("n1")), Verdict::Keep);
    assert_eq!(log.catalog.verdict(id, &node("n2")), Verdict::NotPlacedHere);
    assert_eq!(log.catalog.verdict(StreamId::new(999), &node("n1")), Verdict::Unknown);
    let wrong = CatalogCommand::RemoveStream {
        id,
        expected_owner: Some(Owner { namespace: "x".to_owned(), name: "y".to_owned(), uid: None }),
    };
    assert_eq!(refusal(log.run(wrong)), CatalogRefusal::WrongOwner);
    let remove = CatalogCommand::RemoveStream { id, expected_owner: None };
    assert_eq!(log.run(remove.clone()), CatalogResponse::Done);
    assert_eq!(log.run(remove), CatalogResponse::Done, "asked twice");
    assert_eq!(log.catalog.verdict(id, &node("n1")), Verdict::Removed);
    let again = log.create("S", &["a"]);
    assert!(matches!(again, CatalogResponse::Created { id: new, .. } if new != id), "the name is free, the id is not");
    assert_eq!(log.catalog.verdict(id, &node("n1")), Verdict::Removed);
    log.run(CatalogCommand::ConfirmRemoval { id, node: node("n1") });
    assert_eq!(log.catalog.removals().count(), 0);
    assert_eq!(log.catalog.verdict(id, &node("n1")), Verdict::Unknown, "forgotten is not removed");
}

#[test]
fn incarnations_are_never_reused_and_a_rolled_back_disk_is_seen() {
    let mut log = Log::with_nodes(2);
    assert_eq!(log.run(register("n1", 100, 5)), CatalogResponse::Done);
    assert!(matches!(refusal(log.run(register("n1", 100, 4))), CatalogRefusal::RolledBack { .. }));
    // The next boot of a copy of the disk that was taken before boot 5: it remembers boot 3 only.
    let copy = |boot_epoch: u64, last: u64| match register("n1", 100, boot_epoch) {
        CatalogCommand::RegisterNode { name, incarnation, addresses, boot_epoch, tags, zone, .. } => {
            let last_boot_epoch = Some(last);
            CatalogCommand::RegisterNode { name, incarnation, addresses, boot_epoch, last_boot_epoch, tags, zone }
        }
        other => other,
    };
    assert_eq!(refusal(log.run(copy(9, 3))), CatalogRefusal::RolledBack { given: 3, known: 5 });
    assert_eq!(log.run(copy(5, 3)), CatalogResponse::Done, "the same boot registers again");
    assert_eq!(log.run(copy(9, 5)), CatalogResponse::Done);
    assert!(matches!(refusal(log.run(register("n1", 200, 1))), CatalogRefusal::IncarnationReused { .. }));
    assert_eq!(log.run(register("n1", 101, 1)), CatalogResponse::Done);
    assert!(matches!(refusal(log.run(register("n1", 100, 9))), CatalogRefusal::IncarnationReused { .. }));
    assert!(matches!(refusal(log.run(register("n3", 100, 9))), CatalogRefusal::IncarnationReused { .. }));
    let entry = log.catalog.node(&node("n1")).unwrap();
    assert_eq!(entry.past, BTreeSet::from([RaftNodeId::new(100)]));
    let stale_replica = log.create("S", &["a"]);
    assert!(matches!(refusal(stale_replica), CatalogRefusal::BadReplica { .. }), "placed under the past incarnation");
}

#[test]
fn an_unknown_command_from_a_newer_node_is_named_in_the_error() {
    let known = CatalogEntry::new(Timestamp::new(1), None, CatalogCommand::InitCluster { cluster_id: "c".into() });
    let newer = String::from_utf8(known.encode()).unwrap().replace("init_cluster", "merge_clusters");
    let error = CatalogEntry::decode(newer.as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "a newer headwater wrote the catalog entry: unknown variant `merge_clusters`");
    let more = String::from_utf8(known.encode()).unwrap().replace("{\"cluster_id", "{\"region\":\"eu\",\"cluster_id");
    assert_eq!(CatalogEntry::decode(more.as_bytes()).unwrap(), known, "an unknown field is ignored");
}

#[test]
fn the_format_level_rises_when_every_node_is_ready() {
    let mut log = Log::with_nodes(2);
    let raise = |to: u16, ready: &[u64]| CatalogCommand::RaiseFormatLevel {
        to: FormatLevel::new(to),
        ready: ready.iter().copied().map(RaftNodeId::new).collect(),
    };
    // n2 joined after the others had been polled.
    let unready = CatalogRefusal::NotReadyForLevel { node: node("n2"), level: FormatLevel::new(2) };
    assert_eq!(refusal(log.run(raise(2, &[100]))), unready);
    assert_eq!(log.run(raise(3, &[100, 200, 900])), CatalogResponse::Done);
    assert_eq!(log.run(raise(2, &[100, 200])), CatalogResponse::Done);
    assert_eq!(log.catalog.format_level(), FormatLevel::new(3), "never down");
    log.run(CatalogCommand::LoseNodes { incarnations: [RaftNodeId::new(200)].into() });
    assert_eq!(log.run(raise(4, &[100])), CatalogResponse::Done, "a lost node is not waited for");
}

#[test]
fn a_node_in_use_cannot_be_removed() {
    let mut log = Log::with_nodes(2);
    log.create("S", &["a"]);
    let remove = |name: &str| CatalogCommand::SetNodeState { name: node(name), state: NodeState::Removed };
    let leave = |name: &str| CatalogCommand::SetNodeState { name: node(name), state: NodeState::Draining };
    assert_eq!(refusal(log.run(remove("n1"))), CatalogRefusal::NodeStays { node: node("n1") });
    log.run(leave("n1"));
    assert_eq!(refusal(log.run(remove("n1"))), CatalogRefusal::NodeInUse { streams: 1 });
    assert!(matches!(refusal(log.run(remove("n9"))), CatalogRefusal::NodeNotFound { .. }));
    log.run(CatalogCommand::SetNodeState { name: node("n1"), state: NodeState::Active });
    log.run(leave("n2"));
    assert_eq!(log.run(remove("n2")), CatalogResponse::Done);
    // It cannot return with its old store. With a new store it joins as a new node.
    assert_eq!(refusal(log.run(register("n2", 200, 2))), CatalogRefusal::NodeForgotten);
    assert_eq!(refusal(log.run(leave("n2"))), CatalogRefusal::NodeForgotten);
    assert_eq!(log.run(register("n2", 201, 1)), CatalogResponse::Done);
    assert_eq!(log.catalog.node(&node("n2")).unwrap().state, NodeState::Active);
    assert!(matches!(refusal(log.run(register("n2", 200, 3))), CatalogRefusal::IncarnationReused { .. }));
}

#[test]
fn an_older_fence_is_refused() {
    let mut log = Log::with_nodes(2);
    let acquire = |holder: &str| CatalogCommand::AcquireFence { holder: holder.to_owned(), ttl_ns: 10 * SECOND };
    let number = |response: CatalogResponse| match response {
        CatalogResponse::Fenced { number, .. } => number,
        other => panic!("{other:?}"),
    };
    let set = || CatalogCommand::SetNodeState { name: node("n1"), state: NodeState::Draining };
    let one = number(log.run_at(100 * SECOND, None, acquire("a")));
    let held = refusal(log.run_at(101 * SECOND, None, acquire("b")));
    assert!(matches!(held, CatalogRefusal::Fence(FenceRefusal::Held { .. })));
    assert_eq!(log.run_at(102 * SECOND, Some(one), set()), CatalogResponse::Done);
    let expired = refusal(log.run_at(110 * SECOND, Some(one), set()));
    assert!(matches!(expired, CatalogRefusal::Fence(FenceRefusal::Expired { .. })));
    let two = number(log.run_at(110 * SECOND, None, acquire("b")));
    assert!(two > one);
    let stale = refusal(log.run_at(111 * SECOND, Some(one), set()));
    assert!(matches!(stale, CatalogRefusal::Fence(FenceRefusal::Stale { .. })));
    let unknown = refusal(log.run_at(111 * SECOND, Some(FenceNumber::new(99)), set()));
    assert!(matches!(unknown, CatalogRefusal::Fence(FenceRefusal::Unknown { .. })));
    // A leader whose clock is behind does not bring an expired fence back to life.
    let renewed = log.run_at(115 * SECOND, None, CatalogCommand::RenewFence { number: two, ttl_ns: SECOND });
    assert_eq!(number(renewed), two);
    log.run_at(117 * SECOND, None, CatalogCommand::InitCluster { cluster_id: "c".to_owned() });
    let late = refusal(log.run_at(115 * SECOND, Some(two), set()));
    assert!(matches!(late, CatalogRefusal::Fence(FenceRefusal::Expired { .. })));
    assert_eq!(log.run_at(118 * SECOND, None, CatalogCommand::ReleaseFence { number: two }), CatalogResponse::Done);
    assert!(!log.catalog.fence().is_live(Timestamp::new(118 * SECOND)));
}

#[test]
fn placement_spreads_zones_then_load() {
    let mut log = Log::default();
    for (name, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "b"), ("n5", "c")] {
        let CatalogCommand::RegisterNode { addresses, boot_epoch, tags, .. } = register(name, 1, 1) else {
            panic!("not a registration");
        };
        let incarnation = RaftNodeId::new(name.as_bytes()[1].into());
        log.run(CatalogCommand::RegisterNode {
            name: node(name),
            incarnation,
            addresses,
            boot_epoch,
            last_boot_epoch: None,
            tags,
            zone: Some(zone.to_owned()),
        });
    }
    for stream in 0..30 {
        let name = format!("S{stream}");
        let key = StreamKey::new("$G", &name);
        let request = PlacementRequest { replicas: 3, ..PlacementRequest::default() };
        let replicas = place(&log.catalog, &key, &request).unwrap();
        assert_eq!(replicas, place(&log.catalog, &key, &request).unwrap());
        let zones: BTreeSet<_> =
            replicas.iter().map(|replica| log.catalog.node(&replica.node).unwrap().zone.clone()).collect();
        assert_eq!(zones.len(), 3);
        let created = log.run(CatalogCommand::CreateStream {
            key,
            subjects: vec![name.clone()],
            config: json!({"name": name}),
            replicas,
            owner: None,
        });
        assert!(matches!(created, CatalogResponse::Created { .. }));
    }
    let leads = |name: &str| log.catalog.streams().filter(|stream| stream.replicas[0].node == node(name)).count();
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        assert!((4..=8).contains(&leads(name)), "{name} leads {}", leads(name));
    }
    let too_many = PlacementRequest {
        replicas: 4,
        avoid: BTreeSet::from([node("n1"), node("n2")]),
        ..PlacementRequest::default()
    };
    let none = place(&log.catalog, &StreamKey::new("$G", "X"), &too_many);
    assert_eq!(none.unwrap_err().found, 3);
    let keep = PlacementRequest {
        replicas: 3,
        keep: vec![node("n1"), node("n2")],
        preferred: Some(node("n2")),
        ..PlacementRequest::default()
    };
    let kept = place(&log.catalog, &StreamKey::new("$G", "X"), &keep).unwrap();
    assert_eq!(kept[0].node, node("n2"));
    assert!(kept.iter().any(|replica| replica.node == node("n1")));
}

#[test]
fn damaged_images_are_errors_not_empty_catalogs() {
    let mut log = Log::with_nodes(2);
    log.create("S", &["a"]);
    let image = log.catalog.image();
    assert_eq!(Catalog::from_image(&image).unwrap(), log.catalog);
    assert!(Catalog::from_image(b"").is_err());
    assert!(Catalog::from_image(&image[..image.len() / 2]).is_err());
    assert!(matches!(Catalog::from_image(br#"{"version":2,"catalog":{}}"#), Err(MalformedImage::Version { found: 2 })));
    assert!(matches!(CatalogEntry::decode(br#"{"version":9}"#), Err(MalformedCommand::Version { found: 9 })));
}

fn command() -> impl Strategy<Value = CatalogCommand> {
    let name = prop::sample::select(vec!["n1", "n2", "n3"]);
    let stream = prop::sample::select(vec!["S", "T", "U"]);
    let subject = prop::sample::select(vec!["a", "a.*", "b.>", "b.c", ">"]);
    prop_oneof![
        (name.clone(), 1u64..8, 1u64..4).prop_map(|(name, inc, epoch)| register(name, inc * 100, epoch)),
        (stream, subject.clone(), 1u64..4).prop_map(|(name, subject, inc)| {
            let mut command = create(name, &[subject], json!({ "subject": subject }));
            if let CatalogCommand::CreateStream { replicas, .. } = &mut command {
                replicas[0].raft_id = RaftNodeId::new(inc * 100);
            }
            command
        }),
        (1u64..60, subject).prop_map(|(id, subject)| CatalogCommand::UpdateStream {
            id: StreamId::new(id),
            subjects: vec![subject.to_owned()],
            config: json!({ "subject": subject }),
            expected_generation: None,
            owner: None,
        }),
        (1u64..60).prop_map(|id| CatalogCommand::RemoveStream { id: StreamId::new(id), expected_owner: None }),
        (1u64..60, name.clone())
            .prop_map(|(id, name)| CatalogCommand::ConfirmRemoval { id: StreamId::new(id), node: node(name) }),
        (1u64..60, 1u64..9, 1u64..4, 900u64..905).prop_map(|(id, from, source, to)| CatalogCommand::RegroupStream {
            id: StreamId::new(id),
            from: GroupId::new(from),
            source: RaftNodeId::new(source * 100),
            replicas: vec![Replica { node: node("n1"), raft_id: RaftNodeId::new(to) }],
        }),
        (1u64..60, 1u64..9, prop::collection::vec((1u64..4, 900u64..908), 1..4)).prop_map(|(id, from, replicas)| {
            let replica = |(n, id)| Replica { node: node(&format!("n{n}")), raft_id: RaftNodeId::new(id) };
            let replicas = replicas.into_iter().map(replica).collect();
            CatalogCommand::ResizeStream { id: StreamId::new(id), from: GroupId::new(from), replicas }
        }),
        (1u64..60, 900u64..908).prop_map(|(id, left)| CatalogCommand::MembersLeft {
            id: StreamId::new(id),
            raft_ids: [RaftNodeId::new(left)].into(),
        }),
        (1u64..60, 1u64..9, 900u64..908).prop_map(|(id, from, to)| CatalogCommand::LeaveGroup {
            id: StreamId::new(id),
            from: GroupId::new(from),
            to: RaftNodeId::new(to),
        }),
        prop::collection::btree_set((1u64..8).prop_map(|inc| RaftNodeId::new(inc * 100)), 0..3)
            .prop_map(|incarnations| CatalogCommand::LoseNodes { incarnations }),
        (1u16..4, prop::collection::btree_set((1u64..8).prop_map(|inc| RaftNodeId::new(inc * 100)), 0..6))
            .prop_map(|(to, ready)| CatalogCommand::RaiseFormatLevel { to: FormatLevel::new(to), ready }),
        (name, prop::sample::select(vec![NodeState::Active, NodeState::Draining, NodeState::Removed]))
            .prop_map(|(name, state)| CatalogCommand::SetNodeState { name: node(name), state }),
        (prop::sample::select(vec!["a", "b"]), 1u64..5).prop_map(|(holder, ttl)| {
            CatalogCommand::AcquireFence { holder: holder.to_owned(), ttl_ns: ttl * SECOND }
        }),
    ]
}

proptest! {
    #[test]
    fn replay_from_any_image_gives_the_same_catalog(
        commands in prop::collection::vec((command(), prop::option::of(0u64..6)), 1..60),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut log = Log::default();
        let mut images = vec![log.catalog.image()];
        let mut groups = BTreeSet::new();
        for (at, (command, fence)) in commands.into_iter().enumerate() {
            let before = log.catalog.clone();
            let response = log.run_at(at as u64 * SECOND, fence.map(FenceNumber::new), command);
            match response {
                CatalogResponse::Created { group, .. } | CatalogResponse::Regrouped { group } => {
                    prop_assert!(groups.insert(group), "group ids are never reused");
                }
                CatalogResponse::Refused(_) => {
                    #[expect(clippy::redundant_clone, reason = "`before` is read again below")]
                    let mut same = before.clone();
                    same.applied = log.catalog.applied;
                    same.clock = log.catalog.clock;
                    prop_assert_eq!(&same, &log.catalog, "a refusal changes nothing");
                }
                _ => {}
            }
            for left in log.catalog.streams() {
                for right in log.catalog.streams().filter(|right| right.id != left.id) {
                    for (a, b) in left.subjects.iter().flat_map(|a| right.subjects.iter().map(move |b| (a, b))) {
                        prop_assert!(!subject::overlaps(a.as_bytes(), b.as_bytes()));
                    }
                }
            }
            for gone in before.streams().filter(|stream| log.catalog.stream(stream.id).is_none()) {
                prop_assert_eq!(log.catalog.verdict(gone.id, &gone.replicas[0].node), Verdict::Removed);
            }
            images.push(log.catalog.image());
        }
        let cut = cut.index(images.len());
        let mut replayed = Catalog::from_image(&images[cut]).unwrap();
        for (at, entry) in log.entries.iter().enumerate().skip(cut) {
            replayed.apply(LogIndex::new(at as u64 + 1), entry);
        }
        prop_assert_eq!(&replayed, &log.catalog);
        prop_assert_eq!(replayed.image(), log.catalog.image());
    }
}

#[test]
fn a_lost_node_is_never_admitted_again_and_its_name_comes_back_with_another_disk() {
    let mut log = Log::with_nodes(3);
    log.create("S", &["a"]);
    let lost = RaftNodeId::new(300);
    assert_eq!(log.run(CatalogCommand::LoseNodes { incarnations: [lost].into() }), CatalogResponse::Done);
    assert!(log.catalog.node(&node("n3")).unwrap().is_lost());
    assert_eq!(refusal(log.run(register("n3", 300, 2))), CatalogRefusal::NodeLost);
    let request = PlacementRequest { replicas: 3, ..PlacementRequest::default() };
    assert!(place(&log.catalog, &StreamKey::new("$G", "X"), &request).is_err(), "nothing is placed on it");
    assert_eq!(log.run(register("n3", 301, 1)), CatalogResponse::Done);
    assert!(!log.catalog.node(&node("n3")).unwrap().is_lost());
    assert!(matches!(refusal(log.run(register("n3", 300, 3))), CatalogRefusal::IncarnationReused { .. }));
    assert!(place(&log.catalog, &StreamKey::new("$G", "X"), &request).is_ok());
}
