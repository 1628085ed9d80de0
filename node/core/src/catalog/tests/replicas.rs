//! Changes of a stream's replicas: replacement, rejoin, forced recovery and resize.

use super::*;

#[test]
fn a_stream_whose_replica_was_replaced_is_marked_as_replaced() {
    let mut log = Log::with_nodes(3);
    let CatalogResponse::Created { id, .. } = log.create("S", &["a"]) else { panic!("not created") };
    let replicas = log.catalog.stream(id).unwrap().replicas.clone();
    let place = |log: &mut Log, replicas: Vec<Replica>| log.run(CatalogCommand::PlaceStream { id, replicas });
    assert_eq!(place(&mut log, replicas), CatalogResponse::Done);
    assert!(!log.catalog.stream(id).unwrap().replaced, "nothing has changed");
    log.run(register("n1", 101, 1));
    let moved = vec![Replica { node: node("n1"), raft_id: RaftNodeId::new(101) }];
    assert_eq!(place(&mut log, moved), CatalogResponse::Done);
    assert!(log.catalog.stream(id).unwrap().replaced, "the group exists, whichever of its members remain");
}

fn replicas_of(members: &[(&str, u64)]) -> Vec<Replica> {
    members.iter().map(|&(name, id)| Replica { node: node(name), raft_id: RaftNodeId::new(id) }).collect()
}

/// An R3 stream with the Raft ids 100, 200 and 300, in a cluster of four nodes.
fn replicated_at(level: FormatLevel) -> (Log, StreamId) {
    let mut log = Log::with_nodes(4);
    let ready = [100, 200, 300, 400].map(RaftNodeId::new).into();
    assert_eq!(log.run(CatalogCommand::RaiseFormatLevel { to: level, ready }), CatalogResponse::Done);
    let CatalogCommand::CreateStream { key, subjects, config, owner, .. } = create("S", &["a"], json!({})) else {
        panic!("a creation")
    };
    let replicas = replicas_of(&[("n1", 100), ("n2", 200), ("n3", 300)]);
    let created = log.run(CatalogCommand::CreateStream { key, subjects, config, replicas, owner });
    let CatalogResponse::Created { id, .. } = created else { panic!("{created:?}") };
    (log, id)
}

fn replace_first_store(log: &mut Log, id: StreamId, incarnation: u64) -> CatalogResponse {
    log.run(register("n1", incarnation, 1));
    log.run(CatalogCommand::PlaceStream { id, replicas: replicas_of(&[("n1", incarnation), ("n2", 200), ("n3", 300)]) })
}

#[test]
fn a_replaced_store_does_not_undo_a_change_that_was_applied_after_it_was_proposed() {
    let (old, new) = (RaftNodeId::new(200), RaftNodeId::new(902));
    for (level, is_regrouped) in [(FormatLevel::FIVE, false), (FormatLevel::FIVE, true), (FormatLevel::FOUR, false)] {
        let (mut log, id) = replicated_at(level);
        let (from, replicas) =
            (log.catalog.stream(id).unwrap().group, replicas_of(&[("n1", 901), ("n2", 902), ("n3", 903)]));
        log.run(match is_regrouped {
            true => CatalogCommand::RegroupStream { id, from, source: old, replicas },
            false => CatalogCommand::RejoinReplica { id, node: node("n2"), from: old, to: new },
        });
        let is_refused = matches!(replace_first_store(&mut log, id, 900), CatalogResponse::Refused(_));
        let second = |log: &Log| log.catalog.stream(id).unwrap().replicas[1].raft_id;
        // Below level 5, a node of release 0.2.0 may apply the same entry.
        assert_eq!((is_refused, second(&log)), if level == FormatLevel::FIVE { (true, new) } else { (false, old) });
        if is_refused {
            let entry = log.catalog.stream(id).unwrap();
            let replicas = crate::cluster::membership::replicas_on_new_stores(&log.catalog, entry).unwrap();
            assert_eq!(log.run(CatalogCommand::PlaceStream { id, replicas }), CatalogResponse::Done);
            assert_eq!((log.catalog.stream(id).unwrap().replicas[0].raft_id.get(), second(&log)), (900, new));
        }
    }
}

#[test]
fn the_first_voters_outlive_any_change_of_replicas_until_a_new_member_votes() {
    let (first, new) = (BTreeSet::from([100, 200, 300].map(RaftNodeId::new)), RaftNodeId::new(900));
    for change in ["replace", "rejoin", "move"] {
        let (mut log, id) = replicated_at(FormatLevel::FOUR);
        assert_eq!(log.catalog.first_voters(id), None, "the entry still lists them");
        let from = log.catalog.stream(id).unwrap().group;
        let response = match change {
            "replace" => replace_first_store(&mut log, id, 900),
            "rejoin" => {
                log.run(CatalogCommand::RejoinReplica { id, node: node("n1"), from: RaftNodeId::new(100), to: new })
            }
            _ => {
                let replicas = replicas_of(&[("n4", 900), ("n2", 200), ("n3", 300)]);
                log.run(CatalogCommand::ResizeStream { id, from, replicas })
            }
        };
        assert_eq!(response, CatalogResponse::Done, "{change}");
        let restarted = Catalog::from_image(&log.catalog.deferred_image()()).unwrap();
        assert_eq!(restarted.first_voters(id), Some(&first), "{change}");
        log.run(CatalogCommand::MemberVotes { id, raft_id: new });
        assert_eq!(log.catalog.first_voters(id), None, "{change}");
    }
}

#[test]
fn the_first_voters_survive_a_second_change_but_not_the_stream() {
    let (mut log, id) = replicated_at(FormatLevel::FOUR);
    for incarnation in [900, 901] {
        assert_eq!(replace_first_store(&mut log, id, incarnation), CatalogResponse::Done);
    }
    assert_eq!(log.catalog.first_voters(id), Some(&BTreeSet::from([100, 200, 300].map(RaftNodeId::new))));
    log.run(CatalogCommand::RemoveStream { id, expected_owner: None });
    assert_eq!(log.catalog.first_voters(id), None);
}

#[test]
fn the_first_voters_are_not_recorded_below_level_4() {
    let (mut log, id) = replicated_at(FormatLevel::STREAM_FEATURES);
    assert_eq!(replace_first_store(&mut log, id, 900), CatalogResponse::Done);
    assert_eq!(log.catalog.first_voters(id), None);
}

#[test]
fn a_replica_rejoins_under_a_new_id_while_most_others_vote() {
    let mut log = Log::with_nodes(3);
    let replicas: Vec<Replica> = [("n1", 100), ("n2", 101), ("n3", 102)]
        .into_iter()
        .map(|(name, id)| Replica { node: node(name), raft_id: RaftNodeId::new(id) })
        .collect();
    for (replica, n) in replicas.iter().zip(1..) {
        log.run(register(replica.node.as_str(), replica.raft_id.get(), n));
    }
    let CatalogCommand::CreateStream { key, subjects, config, owner, .. } = create("S", &["a"], json!({})) else {
        panic!("a creation")
    };
    let created = log.run(CatalogCommand::CreateStream { key, subjects, config, replicas, owner });
    let CatalogResponse::Created { id, .. } = created else { panic!("{created:?}") };
    let rejoin = |log: &mut Log, name: &str, from: u64, to: u64| {
        let (from, to) = (RaftNodeId::new(from), RaftNodeId::new(to));
        log.run(CatalogCommand::RejoinReplica { id, node: node(name), from, to })
    };
    let used = refusal(rejoin(&mut log, "n1", 100, 102));
    assert!(matches!(used, CatalogRefusal::IncarnationReused { .. }), "{used}");
    assert!(matches!(refusal(rejoin(&mut log, "n1", 101, 900)), CatalogRefusal::BadReplica { .. }));
    assert_eq!(rejoin(&mut log, "n1", 100, 900), CatalogResponse::Done);
    let entry = log.catalog.stream(id).unwrap().clone();
    assert!(entry.replaced);
    assert_eq!(entry.replicas[0].raft_id, RaftNodeId::new(900));
    assert_eq!(entry.incarnation_of(&entry.replicas[0]), RaftNodeId::new(100));
    assert_eq!(entry.incarnation_of(&entry.replicas[1]), RaftNodeId::new(101));
    // Its two peers are now the only voters.
    assert_eq!(refusal(rejoin(&mut log, "n2", 101, 901)), CatalogRefusal::TooManyRejoining { rejoining: 1 });
    assert_eq!(rejoin(&mut log, "n1", 900, 902), CatalogResponse::Done, "the same one again");
    log.run(CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(902) });
    assert_eq!(rejoin(&mut log, "n2", 101, 901), CatalogResponse::Done);
    log.run(CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(901) });
    // The third node gets a new disk, so its replica is a learner too.
    log.run(register("n3", 103, 1));
    let mut placed = log.catalog.stream(id).unwrap().replicas.clone();
    assert!(!log.catalog.hosts(log.catalog.stream(id).unwrap(), &placed[2]));
    placed[2].raft_id = RaftNodeId::new(103);
    assert_eq!(log.run(CatalogCommand::PlaceStream { id, replicas: placed.clone() }), CatalogResponse::Done);
    assert!(log.catalog.hosts(log.catalog.stream(id).unwrap(), &placed[2]));
    assert_eq!(refusal(rejoin(&mut log, "n1", 902, 903)), CatalogRefusal::TooManyRejoining { rejoining: 1 });
    assert_eq!(rejoin(&mut log, "n3", 103, 104), CatalogResponse::Done, "no quorum depends on a learner");
    log.run(CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(104) });
    assert_eq!(rejoin(&mut log, "n1", 902, 903), CatalogResponse::Done);
    let image = log.catalog.image();
    assert_eq!(Catalog::from_image(&image).unwrap().stream(id), log.catalog.stream(id));
}

#[test]
fn a_forced_recovery_continues_from_one_replica_in_a_new_group() {
    let mut log = Log::with_nodes(3);
    let replicas: Vec<Replica> =
        (1..4).map(|n: u64| Replica { node: node(&format!("n{n}")), raft_id: RaftNodeId::new(n * 100) }).collect();
    let CatalogCommand::CreateStream { key, subjects, config, owner, .. } = create("S", &["a"], json!({})) else {
        panic!("a creation")
    };
    let created = log.run(CatalogCommand::CreateStream { key, subjects, config, replicas, owner });
    let CatalogResponse::Created { id, group: from } = created else { panic!("{created:?}") };
    let regroup = |log: &mut Log, from: GroupId, source: u64, ids: &[u64]| {
        let nodes = ["n1", "n2", "n3", "n3"];
        let replicas = nodes.iter().zip(ids).map(|(n, id)| Replica { node: node(n), raft_id: RaftNodeId::new(*id) });
        let source = RaftNodeId::new(source);
        log.run(CatalogCommand::RegroupStream { id, from, source, replicas: replicas.collect() })
    };
    let elsewhere = GroupId::new(from.get() + 1);
    assert_eq!(
        refusal(regroup(&mut log, elsewhere, 100, &[901, 902, 903])),
        CatalogRefusal::WrongGroup { current: from }
    );
    for used in [[901, 902, 300], [901, 902, 902]] {
        let why = refusal(regroup(&mut log, from, 100, &used));
        assert!(matches!(why, CatalogRefusal::IncarnationReused { .. }), "{why}");
    }
    for nodes in [&[901, 902][..], &[901, 902, 903, 904]] {
        let why = refusal(regroup(&mut log, from, 100, nodes));
        assert_eq!(why, CatalogRefusal::BadReplica { node: node("n3") }, "{nodes:?}");
    }
    let nobody = refusal(regroup(&mut log, from, 400, &[901, 902, 903]));
    assert_eq!(nobody, CatalogRefusal::NotAMember { raft_id: RaftNodeId::new(400) });

    let done = regroup(&mut log, from, 200, &[901, 902, 903]);
    let CatalogResponse::Regrouped { group } = done else { panic!("{done:?}") };
    let entry = log.catalog.stream(id).unwrap().clone();
    assert!(group != from && entry.group == group && entry.past_groups == [from].into() && entry.replaced);
    let (source, founder) = (RaftNodeId::new(200), RaftNodeId::new(902));
    assert_eq!(entry.regrouped, Some(Regrouped { from, source, founder, had_no_log: false }));
    let votes: Vec<bool> = entry.replicas.iter().map(|replica| entry.rejoined[&replica.raft_id].votes).collect();
    assert_eq!(votes, [false, true, false], "the source votes, and the others join as learners");
    assert_eq!(entry.incarnation_of(&entry.replicas[2]), RaftNodeId::new(300), "the disks are the same");
    assert_eq!(Catalog::from_image(&log.catalog.image()).unwrap(), log.catalog);
    // A retry is refused, so the recovery happens only once.
    assert!(matches!(refusal(regroup(&mut log, from, 200, &[911, 912, 913])), CatalogRefusal::WrongGroup { .. }));
}

#[test]
fn only_an_in_memory_stream_whose_logs_are_all_empty_starts_again_with_a_new_creation_time() {
    for (in_memory, last, starts_empty) in [("true", 0, true), ("true", 1, false), ("false", 0, false)] {
        let mut log = Log::with_nodes(3);
        let config = json!({"storage": "memory", "metadata": {"headwater.in_memory": in_memory}});
        let replicas = replicas_of(&[("n1", 100), ("n2", 200), ("n3", 300)]);
        let key = StreamKey::new("$G", "S");
        let created =
            log.run(CatalogCommand::CreateStream { key, subjects: Vec::new(), config, replicas, owner: None });
        let CatalogResponse::Created { id, .. } = created else { panic!("{created:?}") };
        let before = log.catalog.stream(id).unwrap().clone();
        let last = crate::ids::LogPosition { index: LogIndex::new(last), ..Default::default() };
        let regroup = |first: u64| {
            let mut ids = (first..).map(RaftNodeId::new);
            before.regroup(RaftNodeId::new(200), last, || ids.next().unwrap())
        };
        if in_memory == "false" {
            let (source, replicas) = (RaftNodeId::new(902), replicas_of(&[("n1", 901), ("n2", 902), ("n3", 903)]));
            let forged = CatalogCommand::RegroupStream { id, from: before.group, source, replicas };
            assert_eq!(refusal(log.run(forged)), CatalogRefusal::NotAMember { raft_id: source });
        }
        assert!(matches!(log.run(regroup(901)), CatalogResponse::Regrouped { .. }));
        assert!(matches!(refusal(log.run(regroup(911))), CatalogRefusal::WrongGroup { .. }));
        let after = log.catalog.stream(id).unwrap();
        let regrouped = after.regrouped.unwrap();
        assert_eq!((regrouped.founder.get(), regrouped.starts_empty()), (902, starts_empty));
        assert_eq!(after.created > before.created, starts_empty);
        assert_eq!(after.members().map(|member| after.votes(member.raft_id)).collect::<Vec<_>>(), [false, true, false]);
    }
}

#[test]
fn an_empty_start_is_remembered_until_the_stream_is_removed() {
    for level in [FormatLevel::FOUR, FormatLevel::FIVE] {
        let (mut log, _) = replicated_at(level);
        let config = json!({"storage": "memory", "metadata": {"headwater.in_memory": "true"}});
        let (key, replicas) = (StreamKey::new("$G", "M"), replicas_of(&[("n1", 100), ("n2", 200)]));
        let created =
            log.run(CatalogCommand::CreateStream { key, subjects: Vec::new(), config, replicas, owner: None });
        let CatalogResponse::Created { id, .. } = created else { panic!("{created:?}") };
        let mut ids = (901..).map(RaftNodeId::new);
        let remembered = [7, 0, 7].map(|last| {
            let last = crate::ids::LogPosition { index: LogIndex::new(last), ..Default::default() };
            let entry = log.catalog.stream(id).unwrap().clone();
            let regrouped = log.run(entry.regroup(entry.replicas[0].raft_id, last, || ids.next().unwrap()));
            assert!(matches!(regrouped, CatalogResponse::Regrouped { .. }), "{regrouped:?}");
            let restarted = Catalog::from_image(&log.catalog.deferred_image()()).unwrap();
            restarted.has_started_empty(restarted.stream(id).unwrap())
        });
        assert_eq!(remembered, [false, true, true]);
        assert_eq!(log.catalog.emptied.is_empty(), level == FormatLevel::FOUR, "release 0.2.0 has no such record");
        let ready = log.catalog.nodes().map(|node| node.incarnation).collect();
        log.run(CatalogCommand::RaiseFormatLevel { to: FormatLevel::FIVE, ready });
        assert_eq!(log.catalog.format_level(), FormatLevel::FIVE);
        assert!(log.catalog.has_started_empty(log.catalog.stream(id).unwrap()));
        log.run(CatalogCommand::RemoveStream { id, expected_owner: None });
        assert!(log.catalog.emptied.is_empty());
    }
}

/// An R1 stream on n1, in a cluster of `nodes`.
fn r1_stream(nodes: u64) -> (Log, StreamId) {
    let mut log = Log::with_nodes(nodes);
    let CatalogResponse::Created { id, .. } = log.create("S", &["a"]) else { panic!("not created") };
    (log, id)
}

fn resize(log: &mut Log, id: StreamId, replicas: &[(u64, u64)]) -> CatalogResponse {
    let replica = |(n, id): &(u64, u64)| Replica { node: node(&format!("n{n}")), raft_id: RaftNodeId::new(*id) };
    let from = log.catalog.stream(id).unwrap().group;
    log.run(CatalogCommand::ResizeStream { id, from, replicas: replicas.iter().map(replica).collect() })
}

#[test]
fn scaling_up_from_r1_bootstraps_a_group_and_scaling_down_to_r1_drops_it() {
    let (mut log, id) = r1_stream(3);
    let first = log.catalog.stream(id).unwrap().clone();
    assert!(!first.is_replicated());
    for (replicas, why) in [
        (&[(1, 100), (2, 902), (3, 903)][..], "the old id"),
        (&[(2, 902), (3, 903)], "without the data"),
        (&[(1, 901), (1, 902)], "twice on a node"),
        (&[(1, 901), (9, 902)], "on an unknown node"),
        (&[(1, 901), (2, 300)], "an id of another node"),
        (&[(1, 901)], "only a new id"),
        (&[], "nowhere"),
    ] {
        refusal(resize(&mut log, id, replicas));
        assert_eq!(log.catalog.stream(id).unwrap(), &first, "{why}");
    }

    assert_eq!(resize(&mut log, id, &[(1, 901), (2, 902), (3, 903)]), CatalogResponse::Done);
    let grown = log.catalog.stream(id).unwrap().clone();
    assert!(grown.is_replicated() && grown.replaced && grown.group != first.group);
    let (source, founder) = (RaftNodeId::new(100), RaftNodeId::new(901));
    assert_eq!(grown.regrouped, Some(Regrouped { from: first.group, source, founder, had_no_log: true }));
    let votes: Vec<bool> = grown.replicas.iter().map(|replica| grown.rejoined[&replica.raft_id].votes).collect();
    assert_eq!(votes, [true, false, false]);
    assert_eq!(grown.incarnation_of(&grown.replicas[1]), RaftNodeId::new(200));

    refusal(resize(&mut log, id, &[(2, 902)]));
    let leave = CatalogCommand::LeaveGroup { id, from: grown.group, to: RaftNodeId::new(909) };
    assert_eq!(refusal(log.run(leave.clone())), CatalogRefusal::StillReplicated);
    resize(&mut log, id, &[(1, 901)]);
    let entry = log.catalog.stream(id).unwrap().clone();
    assert_eq!(entry.leaving, grown.replicas[1..]);
    assert!(entry.is_replicated(), "until it has left the group");
    assert_eq!(log.catalog.verdict(id, &node("n3")), Verdict::Keep);
    assert_eq!(refusal(log.run(leave.clone())), CatalogRefusal::StillReplicated, "the others are still members");

    let left = [902, 903].map(RaftNodeId::new).into();
    assert_eq!(log.run(CatalogCommand::MembersLeft { id, raft_ids: left }), CatalogResponse::Done);
    assert_eq!(log.catalog.verdict(id, &node("n3")), Verdict::NotPlacedHere);
    for _twice in 0..2 {
        assert_eq!(log.run(leave.clone()), CatalogResponse::Done);
    }
    let alone = log.catalog.stream(id).unwrap();
    assert!(!alone.is_replicated() && alone.past_groups.contains(&grown.group) && alone.group != grown.group);
    let (source, founder) = (founder, RaftNodeId::new(909));
    assert_eq!(alone.regrouped, Some(Regrouped { from: grown.group, source, founder, had_no_log: false }));
    assert_eq!((alone.replicas[0].raft_id, alone.incarnation_of(&alone.replicas[0])), (founder, RaftNodeId::new(100)));

    // A node that was down when its replica left must still delete its files when the stream is removed.
    assert_eq!(alone.left, [node("n2"), node("n3")].into());
    log.run(CatalogCommand::ConfirmRemoval { id, node: node("n2") });
    log.run(CatalogCommand::RemoveStream { id, expected_owner: None });
    assert_eq!(log.catalog.removals().next().unwrap().awaiting, [node("n1"), node("n3")].into());
    assert_eq!(Catalog::from_image(&log.catalog.image()).unwrap(), log.catalog);
}

#[test]
fn leaving_replicas_can_be_kept_after_all() {
    let (mut log, id) = r1_stream(4);
    resize(&mut log, id, &[(1, 901), (2, 902), (3, 903)]);
    resize(&mut log, id, &[(1, 901)]);
    let why = refusal(resize(&mut log, id, &[(1, 901), (2, 922), (4, 904)]));
    assert_eq!(why, CatalogRefusal::BadReplica { node: node("n2") }, "its files are there under the old id");
    resize(&mut log, id, &[(1, 901), (2, 902), (4, 904)]);
    let entry = log.catalog.stream(id).unwrap();
    assert_eq!(entry.leaving, [Replica { node: node("n3"), raft_id: RaftNodeId::new(903) }]);
    assert!(!entry.keeps_group && entry.replicas.len() == 3);
    assert!(!entry.rejoined[&RaftNodeId::new(902)].votes, "the group may be without it by now");
}

#[test]
fn resizing_keeps_the_leader_and_avoids_unavailable_nodes() {
    let (mut log, id) = r1_stream(5);
    let names = |nodes: &[&str]| nodes.iter().map(|n| node(n)).collect::<Vec<_>>();
    let resized = |log: &Log, wanted, avoid: &[&str], leader: &str| {
        let stream = log.catalog.stream(id).unwrap();
        placement::resized(&log.catalog, stream, wanted, names(avoid).into_iter().collect(), Some(&node(leader)))
    };
    let three = resized(&log, 3, &["n2", "n4"], "n1").unwrap();
    assert_eq!(
        (three[0].as_str(), BTreeSet::from_iter(three.clone())),
        ("n1", names(&["n1", "n3", "n5"]).into_iter().collect())
    );
    assert!(resized(&log, 6, &[], "n1").is_err());
    resize(&mut log, id, &[(1, 901), (2, 902), (3, 903)]);
    for raft_id in [902, 903].map(RaftNodeId::new) {
        log.run(CatalogCommand::MemberVotes { id, raft_id });
    }
    assert_eq!(resized(&log, 1, &[], "n3").unwrap(), names(&["n3"]), "the leader stays");
    assert_eq!(resized(&log, 2, &["n1"], "n3").unwrap(), names(&["n3", "n2"]), "the node that is down is dropped");
}

#[test]
fn files_that_an_outdated_catalog_does_not_know_are_left_alone() {
    let (mut log, id) = r1_stream(3);
    resize(&mut log, id, &[(1, 901), (2, 902)]);
    let entry = log.catalog.stream(id).unwrap();
    let at = |name: &str, incarnation, found: Option<u64>, is_current| {
        entry.at(name, RaftNodeId::new(incarnation), found.map(RaftNodeId::new), is_current)
    };
    let member = PlacedHere::Member(RaftNodeId::new(902));
    assert_eq!(at("n2", 200, Some(902), false), member);
    assert_eq!(at("n2", 200, Some(955), false), PlacedHere::Unclear, "they may be a newer member's");
    assert_eq!(at("n2", 200, None, false), PlacedHere::Unclear);
    assert_eq!([at("n2", 200, Some(955), true), at("n2", 200, None, true)], [member; 2]);
    assert_eq!(at("n2", 201, None, true), PlacedHere::Unclear, "a new disk, which the catalog has to place");
    assert_eq!(at("n3", 300, Some(955), false), PlacedHere::Unclear);
    assert_eq!(at("n3", 300, Some(955), true), PlacedHere::Nothing);
}
