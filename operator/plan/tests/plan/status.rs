//! The conditions and fields of `Stream.status`.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, FlushMode, ReplicaPhase, StreamStatus, SyncMode};
use headwater_plan::events::object_events;
use headwater_plan::wire::{Loss, LossKind};
use headwater_plan::{Desired, Problems, assemble, plan, status};

use crate::world::{NAME, World, desired_state, manifest};

const ASYNC: &str = "replicas: 3, allowAsyncFlush: true";
const SYNC: &str = "replicas: 3, allowAsyncFlush: false";

fn report(world: &World, wanted: &Desired, previous: Option<&StreamStatus>) -> StreamStatus {
    let seen = world.observe();
    let next = plan(wanted, &seen, world.now());
    status::report(wanted, &seen, &next, previous, world.now())
}

/// An idle, converged stream and its status.
fn idle() -> (World, StreamStatus) {
    let world = World::with(&desired_state(ASYNC), 3);
    let status = report(&world, &desired_state(ASYNC), None);
    (world, status)
}

/// `Type=Status/Reason`, one per line.
fn conditions(status: &StreamStatus) -> Vec<String> {
    status.conditions.iter().map(|c| format!("{}={}/{}\n", c.r#type, c.status.as_str(), c.reason)).collect()
}

/// The conditions that differ from those of an idle stream, including any that are missing.
fn differs(status: &StreamStatus) -> String {
    let (_, converged) = idle();
    let known = conditions(&converged);
    let unlike = conditions(status).into_iter().filter(|line| !known.contains(line));
    let missing =
        converged.conditions.iter().filter(|c| status.conditions.iter().all(|other| other.r#type != c.r#type));
    unlike.chain(missing.map(|c| format!("{} is missing\n", c.r#type))).collect()
}

#[test]
fn an_idle_stream_is_ready_and_has_no_abnormal_condition() {
    let (_, status) = idle();
    insta::assert_snapshot!(conditions(&status).concat(), @r"
    Ready=True/Available
    Reconciling=False/Converged
    Stalled=False/NotStalled
    ConfigSynced=True/InSync
    Recovered=True/AllRecovered
    DurabilityInSync=True/InSync
    ");
    assert_eq!(status.leader.as_deref(), Some("n1"));
    assert_eq!(status.flush.unwrap().mode, FlushMode::Async);
    assert_eq!(status.observed_generation, Some(1));
    assert!(status.conditions.iter().all(|c| c.observed_generation == Some(1)));
    assert!(status.last_applied.is_some());
}

#[test]
fn a_leader_without_its_first_configuration_gives_no_promise_and_is_not_ready() {
    let (world, wanted) = (idle().0, desired_state(ASYNC));
    let mut answers = world.answers();
    answers[0].report.as_mut().unwrap().groups[0].promise.sync_mode = SyncMode::NoWait;
    let seen = assemble("$G", NAME, &answers, world.entry(), world.now());
    let status = status::report(&wanted, &seen, &plan(&wanted, &seen, world.now()), None, world.now());
    assert!(status.promise.is_none());
    let ready = find(&status.conditions, ConditionType::Ready).unwrap();
    assert_eq!(ready.message, "no leader: n1 is elected, but has not applied the stream's log yet");
}

#[test]
fn a_drain_shows_as_reconciling_and_leaves_the_stream_ready() {
    let (mut world, _) = idle();
    world.committed = 100;
    let wanted = desired_state(SYNC);
    for _ in 0..3 {
        let seen = world.observe();
        let next = plan(&wanted, &seen, world.now());
        world.take(&wanted, &seen, &next).unwrap();
    }
    world.node("n2").persisted = 101;
    let first = report(&world, &wanted, None);
    insta::assert_snapshot!(differs(&first), @r"
    Reconciling=True/Draining
    DurabilityInSync=False/Draining
    ");
    let flush = first.flush.clone().unwrap();
    assert_eq!(flush.mode, FlushMode::Draining);
    assert_eq!(flush.barrier_index, Some(101));
    assert_eq!((flush.replicas_past_barrier, flush.replicas_total), (Some(1), Some(3)));
    assert!(first.promise.as_ref().unwrap().allow_async_flush);

    world.now_ms += 5_000;
    let second = report(&world, &wanted, Some(&first));
    assert_eq!(second.flush.unwrap().started_at, flush.started_at);
    assert_eq!(
        find(&second.conditions, ConditionType::Ready).unwrap().last_transition_time,
        find(&first.conditions, ConditionType::Ready).unwrap().last_transition_time
    );
}

#[test]
fn each_switch_names_the_replica_the_new_settings_and_the_progress() {
    let texts = |from: &str, to: &str| {
        let (mut world, wanted) = (World::with(&desired_state(from), 3), desired_state(to));
        let mut texts = Vec::new();
        for _ in 0..20 {
            let seen = world.observe();
            let next = plan(&wanted, &seen, world.now());
            if let Some(event) = next.step.as_ref().and_then(|step| object_events::switch_note(step, &seen)) {
                let status = report(&world, &wanted, None);
                let reconciling = find(&status.conditions, ConditionType::Reconciling).unwrap();
                texts.push(format!("{}; {event}", reconciling.message));
            }
            world.take(&wanted, &seen, &next).unwrap();
            world.pass(0, 100);
        }
        texts
    };
    assert_eq!(
        texts(ASYNC, SYNC),
        [
            "switch n2 to sync flush (1 of 3); n2 is switching to sync flush (1 of 3)",
            "switch n3 to sync flush (2 of 3); n3 is switching to sync flush (2 of 3)",
            "switch n1 to sync flush (3 of 3); n1 is switching to sync flush (3 of 3)",
        ]
    );
    let interval = "replicas: 3, syncMode: interval, syncInterval: 1s";
    assert!(texts(ASYNC, interval)[0].ends_with("; n2 now uses syncMode interval at 1s (1 of 3)"));
    assert!(texts(SYNC, interval)[0].ends_with("; n2 now uses syncMode interval at 1s with async flush (1 of 3)"));
}

#[test]
fn a_setting_that_is_yet_to_be_applied_is_not_in_sync() {
    let (world, _) = idle();
    insta::assert_snapshot!(differs(&report(&world, &desired_state(SYNC), None)), @r"
    Ready=False/ConfigNotApplied
    Reconciling=True/Updating
    ConfigSynced=False/Updating
    DurabilityInSync=False/Proposing
    ");
}

#[test]
fn a_change_of_replica_count_leaves_the_stream_ready() {
    let (world, _) = idle();
    insta::assert_snapshot!(differs(&report(&world, &desired_state("replicas: 2, allowAsyncFlush: true"), None)), @r"
    Ready=True/Updating
    Reconciling=True/Updating
    ConfigSynced=False/Updating
    ");
}

#[test]
fn a_missing_replica_leaves_the_stream_ready() {
    let (mut world, _) = idle();
    world.node("n3").up = false;
    let status = report(&world, &desired_state(ASYNC), None);
    insta::assert_snapshot!(differs(&status), @r"
    Reconciling=True/ReplicaMissing
    Recovered=False/ReplicaMissing
    ");
    let replica = status.replicas.iter().find(|r| r.node == "n3").unwrap();
    assert_eq!(replica.phase, ReplicaPhase::Unknown);
    assert_eq!(replica.applied_index, None);
    assert_eq!(replica.message.as_deref(), Some("connection refused"));
}

#[test]
fn a_lost_quorum_ends_readiness() {
    let (mut world, _) = idle();
    world.node("n2").up = false;
    world.node("n3").up = false;
    insta::assert_snapshot!(differs(&report(&world, &desired_state(ASYNC), None)), @r"
    Ready=False/NoQuorum
    Reconciling=True/ReplicaMissing
    Recovered=False/ReplicaMissing
    DurabilityInSync=Unknown/Unknown
    ");
}

#[test]
fn a_leader_that_may_be_deposed_gives_no_promise() {
    let (mut world, _) = idle();
    world.node("n3").up = false;
    assert!(report(&world, &desired_state(ASYNC), None).promise.is_some(), "n2 would know of a later term");
    // The other two may have elected a leader, and weakened the promise.
    world.node("n2").up = false;
    let cut_off = report(&world, &desired_state(ASYNC), None);
    assert_eq!((cut_off.promise, cut_off.flush), (None, None));
}

#[test]
fn a_missing_leader_is_the_reason_of_ready() {
    let (mut world, _) = idle();
    world.leader = None;
    let status = report(&world, &desired_state(ASYNC), None);
    assert_eq!(find(&status.conditions, ConditionType::Ready).unwrap().reason, "NoLeader");
}

#[test]
fn a_refused_adoption_stalls() {
    let (mut world, _) = idle();
    world.set_owner(None);
    let status = report(&world, &desired_state("adoptionPolicy: Never"), None);
    insta::assert_snapshot!(differs(&status), @r"
    Ready=False/AdoptionRefused
    Reconciling=False/AdoptionRefused
    Stalled=True/AdoptionRefused
    ConfigSynced=False/AdoptionRefused
    ");
}

#[test]
fn drift_under_create_only_is_visible_and_ready() {
    let (world, _) = idle();
    let status = report(&world, &desired_state("replicas: 3, maxMsgs: 9, updatePolicy: CreateOnly"), None);
    insta::assert_snapshot!(differs(&status), @r"
    Ready=True/DriftIgnored
    ConfigSynced=False/DriftIgnored
    ");
}

#[test]
fn a_stream_that_vanished_is_recreated_with_the_loss_on_record() {
    let wanted = desired_state(ASYNC);
    let (mut world, before) = idle();
    world.stream = None;
    world.leader = None;
    let gone = report(&world, &wanted, Some(&before));
    let lost = find(&gone.conditions, ConditionType::DataLost).unwrap();
    assert_eq!(lost.reason, "StreamRecreated");
    assert!(lost.message.contains("gone from the server"), "{}", lost.message);

    let seen = world.observe();
    let next = plan(&wanted, &seen, world.now());
    world.take(&wanted, &seen, &next).unwrap();
    let recreated = report(&world, &wanted, Some(&gone));
    assert!(find(&recreated.conditions, ConditionType::DataLost).is_some());
    assert_eq!(find(&recreated.conditions, ConditionType::Ready).unwrap().reason, "Available");
    let later = report(&world, &wanted, Some(&recreated));
    assert!(find(&later.conditions, ConditionType::DataLost).is_some(), "the record stays");
}

#[test]
fn what_a_replica_has_lost_shows_until_it_is_accepted() {
    let (mut world, before) = idle();
    let loss = |kind| Loss {
        kind,
        first_seq: 7,
        last_seq: 9,
        messages: 2,
        since: "2026-12-17T10:00:00Z".into(),
        why: "1.blk is damaged at offset 4096".into(),
    };
    world.node("n1").losses = vec![loss(LossKind::Damaged)];
    let damaged = report(&world, &desired_state(ASYNC), Some(&before));
    insta::assert_snapshot!(differs(&damaged), @r"
    Ready=False/MessagesDamaged
    Reconciling=False/MessagesDamaged
    Stalled=True/MessagesDamaged
    Recovered=False/MessagesDamaged
    DataLost=True/MessagesDamaged
    ");
    let text = &find(&damaged.conditions, ConditionType::DataLost).unwrap().message;
    assert_eq!(text, "n1: 2 of the messages 7 to 9 cannot be read: 1.blk is damaged at offset 4096");
    // The loss stays in the status while the node that reported it is unreachable.
    world.node("n1").up = false;
    let away = report(&world, &desired_state(ASYNC), Some(&damaged));
    assert!(find(&away.conditions, ConditionType::DataLost).is_some());
    world.node("n1").up = true;
    world.node("n1").losses = vec![loss(LossKind::Unsynced)];
    let unsynced = report(&world, &desired_state(ASYNC), Some(&away));
    insta::assert_snapshot!(differs(&unsynced), @"DataLost=True/MessagesUnsynced");
    world.node("n1").losses.clear();
    assert_eq!(differs(&report(&world, &desired_state(ASYNC), Some(&unsynced))), "");
}

#[test]
fn full_volumes_end_readiness_where_they_end_publishing() {
    let (mut world, _) = idle();
    world.node("n2").full = true;
    assert_eq!(differs(&report(&world, &desired_state(ASYNC), None)), "", "two of three have free space");
    world.node("n3").full = true;
    let full = report(&world, &desired_state(ASYNC), None);
    insta::assert_snapshot!(differs(&full), @r"
    Ready=False/VolumeFull
    Reconciling=True/VolumeFull
    ");
    assert!(full.conditions[0].message.contains("the volumes of n2, n3"), "{}", full.conditions[0].message);
    world.node("n2").full = false;
    world.node("n3").full = false;
    world.node("n1").full = true;
    assert!(
        differs(&report(&world, &desired_state(ASYNC), None)).contains("Ready=False/VolumeFull"),
        "the leader's volume is full"
    );
}

#[test]
fn settings_without_effect_say_so() {
    for (spec, expected) in [
        ("replicas: 1", "one replica"),
        ("replicas: 3, storage: memory", "memory stream"),
        ("replicas: 3, syncMode: noWait, allowAsyncFlush: false", "noWait implies"),
    ] {
        let world = World::with(&desired_state(spec), 3);
        let note = report(&world, &desired_state(spec), None).flush.unwrap().note.unwrap();
        assert!(note.contains(expected), "{spec}: {note}");
    }
    assert_eq!(idle().1.flush.unwrap().note, None);
}

#[test]
fn an_invalid_spec_stalls_and_a_missing_cluster_does_not() {
    let problems: Problems = Desired::from_stream(&manifest("replicas: 9")).unwrap_err();
    let now = World::empty(1).now();
    let invalid = status::invalid(4, &problems, None, now);
    insta::assert_snapshot!(differs(&invalid), @r"
    Ready=False/InvalidSpec
    Reconciling=False/InvalidSpec
    Stalled=True/InvalidSpec
    ConfigSynced=False/InvalidSpec
    Recovered=Unknown/InvalidSpec
    DurabilityInSync=Unknown/InvalidSpec
    ");
    assert!(invalid.conditions[0].message.contains("spec.replicas"));
    let missing = status::cluster_not_found(4, "main", "shop", None, now);
    insta::assert_snapshot!(differs(&missing), @r"
    Ready=False/ClusterNotFound
    Reconciling=True/ClusterNotFound
    ConfigSynced=Unknown/ClusterNotFound
    Recovered=Unknown/ClusterNotFound
    DurabilityInSync=Unknown/ClusterNotFound
    ");
    let text = &missing.conditions[0].message;
    assert!(text.contains("main") && text.contains("shop") && text.contains("create it"), "{text}");
    let trouble = status::cluster_trouble("main", &missing.conditions).unwrap();
    assert!(trouble.starts_with("StreamCluster main is unavailable: ClusterNotFound: "), "{trouble}");
    assert_eq!(status::cluster_trouble("main", &idle().1.conditions), None);
    let silent = status::unreachable(4, "timeout", Some(&missing), now);
    assert_eq!(silent.conditions[0].status.as_str(), "Unknown");
}

#[test]
fn index_numbers_alone_are_written_seldom_and_words_at_once() {
    let (mut world, before) = idle();
    assert!(!status::write_due(&before, &before, i64::MAX));
    world.now_ms += 3_600_000;
    let later = report(&world, &desired_state(ASYNC), Some(&before));
    assert_ne!(before, later, "it says when it was seen");
    assert!(!status::write_due(&before, &later, i64::MAX), "nothing else changed");
    world.pass(10, 5);
    let numbers = report(&world, &desired_state(ASYNC), Some(&before));
    assert_ne!(before, numbers);
    assert!(!status::write_due(&before, &numbers, 599_000));
    assert!(status::write_due(&before, &numbers, 600_000));
    let lagging = StreamStatus { max_persist_lag: Some(1_000), ..numbers };
    assert!(!status::write_due(&before, &lagging, 59_000));
    assert!(status::write_due(&before, &lagging, 60_000));
    world.node("n2").phase = ReplicaPhase::CatchingUp;
    let words = report(&world, &desired_state(ASYNC), Some(&before));
    assert!(status::write_due(&before, &words, 0));
    world.pass(10, 5);
    let busy = report(&world, &desired_state(ASYNC), Some(&words));
    assert!(!status::write_due(&words, &busy, 9_000));
    assert!(status::write_due(&words, &busy, 10_000));
}

#[test]
fn an_operation_keeps_its_start_and_fence_until_it_changes() {
    let mut world = World::empty(3);
    let wanted = desired_state(ASYNC);
    let mut first = report(&world, &wanted, None);
    let operation = first.operation.as_mut().unwrap();
    assert_eq!(operation.r#type, "CreateStream");
    operation.fence = Some(7);
    world.now_ms += 9_000;
    let second = report(&world, &wanted, Some(&first)).operation.unwrap();
    assert_eq!(Some(&second), first.operation.as_ref());
}

#[test]
fn a_node_that_refills_its_replica_is_listed_once_and_does_not_count_for_the_quorum() {
    let (mut world, wanted) = (idle().0, desired_state(ASYNC));
    let refilling = |world: &World, former_id: u64| {
        let mut answers = world.answers();
        let lead = &mut answers[0].report.as_mut().unwrap().groups[0];
        (lead.voters[1].node_id, lead.learners) = (former_id, vec!["n2".to_owned()]);
        let seen = assemble("$G", NAME, &answers, world.entry(), world.now());
        status::report(&wanted, &seen, &plan(&wanted, &seen, world.now()), None, world.now())
    };
    let says = |status: &StreamStatus, kind| {
        let condition = find(&status.conditions, kind).unwrap();
        format!("{}: {}", condition.reason, condition.message)
    };
    // The node has the same store, or a new one.
    for former_id in [2, 99] {
        (world.node("n2").phase, world.node("n3").up) = (ReplicaPhase::CatchingUp, true);
        let status = refilling(&world, former_id);
        let listed: Vec<_> = status.replicas.iter().map(|replica| (replica.node.as_str(), replica.phase)).collect();
        let recovered = ReplicaPhase::Recovered;
        assert_eq!(listed, [("n1", recovered), ("n2", ReplicaPhase::CatchingUp), ("n3", recovered)]);
        assert_eq!(says(&status, ConditionType::Recovered), "ReplicaRecovering: n2 is CatchingUp");
        assert!(says(&status, ConditionType::Ready).starts_with("Available"));

        (world.node("n2").phase, world.node("n3").up) = (recovered, false);
        let status = refilling(&world, former_id);
        assert!(says(&status, ConditionType::Recovered).contains("n2 has a new replica, which does not vote yet"));
        assert_eq!(says(&status, ConditionType::Ready), "NoQuorum: only 1 of 3 voters are able to answer");
        assert_eq!(status.ready_replicas.as_deref(), Some("1/3"));
    }
}
