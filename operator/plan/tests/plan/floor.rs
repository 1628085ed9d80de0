//! `streamPolicy`.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, DeletionPolicy, StreamCluster, StreamStatus};
use headwater_plan::events::object_events;
use headwater_plan::wire::Durability;
use headwater_plan::wire::streams::ListedStream;
use headwater_plan::{Desired, Observed, Plan, Step, StreamView, plan, status};

use crate::world::{Script, World, desired_state};

const INTERVAL: &str = "replicas: 3, syncMode: interval, syncInterval: 1s";
const NO_WAIT: &str = "replicas: 3, syncMode: noWait";

pub(crate) fn under(floor: &str, spec: &str) -> Desired {
    let cluster = format!("metadata: {{name: hw}}\nspec: {{streamPolicy: {{minSyncMode: {floor}}}}}");
    let mut desired = desired_state(spec);
    desired.follow_policy(&serde_yaml::from_str::<StreamCluster>(&cluster).unwrap());
    desired
}

/// The next step, and `Ready`, `Stalled` and `DurabilityInSync` with their reasons.
fn outcome(world: &World, desired: &Desired) -> String {
    let observed = world.observe();
    let planned = plan(desired, &observed, world.now());
    headwater_plan::lint(desired, &observed, &planned, world.now()).unwrap();
    let status = status::report(desired, &observed, &planned, None, world.now());
    let conditions = [ConditionType::Ready, ConditionType::Stalled, ConditionType::DurabilityInSync].map(|kind| {
        let found = find(&status.conditions, kind).unwrap();
        format!("{}/{}", found.status.as_str(), found.reason)
    });
    format!("{} {}", planned.step.as_ref().map_or("-", Step::kind), conditions.join(" "))
}

fn stall(world: &World, desired: &Desired) -> String {
    let observed = world.observe();
    let status = status::report(desired, &observed, &plan(desired, &observed, world.now()), None, world.now());
    find(&status.conditions, ConditionType::Stalled).unwrap().message.clone()
}

#[test]
fn a_stream_below_the_floor_is_not_created() {
    let (world, desired) = (World::empty(3), under("interval", NO_WAIT));
    assert_eq!(outcome(&world, &desired), "- False/BelowMinSyncMode True/BelowMinSyncMode Unknown/Unknown");
    assert_eq!(
        stall(&world, &desired),
        "spec.syncMode is noWait, but spec.streamPolicy.minSyncMode of StreamCluster hw is interval; \
         set spec.syncMode to interval or always"
    );
    assert!(outcome(&world, &under("interval", INTERVAL)).starts_with("CreateStream"));
}

#[test]
fn a_stream_is_not_weakened_below_the_floor() {
    let refused = "- False/BelowMinSyncMode True/BelowMinSyncMode False/BelowMinSyncMode";
    let world = World::with(&desired_state(INTERVAL), 3);
    assert_eq!(outcome(&world, &under("interval", NO_WAIT)), refused);
    assert_eq!(outcome(&world, &under("always", &INTERVAL.replace("1s", "2s"))), refused);
    assert!(outcome(&world, &under("interval", &INTERVAL.replace("1s", "2s"))).starts_with("UpdateStream"));
}

#[test]
fn a_stream_that_the_floor_has_risen_above_keeps_serving_and_can_be_edited_tightened_and_deleted() {
    let world = World::with(&desired_state(NO_WAIT), 3);
    assert_eq!(outcome(&world, &under("always", NO_WAIT)), "- True/Available True/BelowMinSyncMode True/InSync");
    assert!(outcome(&world, &under("always", &format!("{NO_WAIT}, maxAge: 1h"))).starts_with("UpdateStream"));
    let mut deleting = under("always", NO_WAIT);
    (deleting.deleting, deleting.deletion) = (true, DeletionPolicy::Delete);
    assert!(outcome(&world, &deleting).starts_with("DeleteStream False/Deleting False/NotStalled"));

    let mut script = Script::new(world, under("always", INTERVAL));
    script.finish(100);
    assert_eq!(script.world.observe().promise().unwrap().to_string(), "interval(1s)+async");
    script.desired_state = under("always", "replicas: 3");
    script.finish(100);
    assert_eq!(outcome(&script.world, &script.desired_state), "- True/Available False/NotStalled True/InSync");
}

#[test]
fn a_weak_stream_is_adopted_only_by_a_spec_that_tightens_it() {
    let mut world = World::with(&desired_state(NO_WAIT), 3);
    world.set_owner(None);
    let silent = under("always", "replicas: 3");
    assert!(outcome(&world, &silent).starts_with("- False/BelowMinSyncMode True/BelowMinSyncMode"));
    assert!(stall(&world, &silent).starts_with("spec.syncMode is not set, so the existing stream keeps noWait"));
    assert!(outcome(&world, &under("always", "syncMode: always")).starts_with("Adopt"));
    let observing = under("always", &format!("{NO_WAIT}, updatePolicy: ObserveOnly"));
    assert_eq!(outcome(&world, &observing), "- True/Available False/NotStalled True/InSync");
}

#[test]
fn a_change_that_was_accepted_is_completed_while_a_later_one_is_withheld() {
    let mut script = Script::new(World::with(&desired_state(NO_WAIT), 3), desired_state("replicas: 3"));
    script.rounds(3);
    script.desired_state = under("always", NO_WAIT);
    for _ in 0..10 {
        script.round();
        script.world.pass(10, 100);
    }
    assert_eq!(script.world.observe().promise().unwrap().to_string(), "always+async");
    assert!(outcome(&script.world, &script.desired_state).starts_with("- False/BelowMinSyncMode True/BelowMin"));
}

#[test]
fn the_floor_of_a_cluster_in_another_namespace_is_named_with_that_namespace() {
    let cluster = "metadata: {name: hw, namespace: platform}\nspec: {streamPolicy: {minSyncMode: always}}";
    let cluster: StreamCluster = serde_yaml::from_str(cluster).unwrap();
    for (namespace, expected) in [("shop", "StreamCluster platform/hw is"), ("platform", "StreamCluster hw is")] {
        let mut desired = desired_state(NO_WAIT);
        namespace.clone_into(&mut desired.owner.namespace);
        desired.follow_policy(&cluster);
        let message = stall(&World::empty(3), &desired);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_stream_that_a_client_has_weakened_is_flagged_on_its_object_and_on_the_cluster() {
    let cluster = "metadata: {name: hw}\nspec: {streamPolicy: {minSyncMode: interval}}";
    let cluster: StreamCluster = serde_yaml::from_str(cluster).unwrap();
    for (spec, in_memory, is_below) in [(NO_WAIT, false, true), (INTERVAL, false, false), ("replicas: 3", true, true)] {
        let mut world = World::with(&desired_state(spec), 3);
        world.set_metadata("headwater.in_memory", &in_memory.to_string());
        let (desired, observed) = (under("interval", "replicas: 3, updatePolicy: ObserveOnly"), world.observe());
        let status = status::report(&desired, &observed, &plan(&desired, &observed, world.now()), None, world.now());
        assert_eq!(status.conditions.iter().any(|it| it.r#type == "BelowFloor"), is_below, "{spec}");

        let reports: Vec<_> = world.answers().into_iter().map(|answer| answer.report.unwrap()).collect();
        let replicas = reports.iter().flat_map(|report| &report.groups).map(|group| (group, in_memory));
        let expected = format!("1 stream is weaker than spec.streamPolicy.minSyncMode interval: {}", desired.name);
        let warning = status::cluster_floor_warning(&cluster, None, replicas, world.now());
        assert_eq!(warning.map(|it| it.message), is_below.then_some(expected));
    }
}

#[test]
fn a_weaker_promise_and_its_correction_are_warnings() {
    let status_of = |spec: &str| {
        let (world, desired) = (World::with(&desired_state(spec), 3), desired_state(spec));
        status::report(&desired, &world.observe(), &Plan::default(), None, world.now())
    };
    let (strong, weak) = (status_of(INTERVAL), status_of(NO_WAIT));
    let events = object_events::between(&strong, &weak);
    assert!(matches!(&events[..], [(reason, note)] if reason.is_warning() && note.contains("to noWait")), "{events:?}");
    assert_eq!(object_events::between(&weak, &strong), []);
    let without_leader = StreamStatus { promise: None, ..strong.clone() };
    assert_eq!(object_events::between(&without_leader, &weak), events);

    let desired = desired_state(INTERVAL);
    for (drifted, is_warning) in [(NO_WAIT, true), ("replicas: 3", false), (&format!("{INTERVAL}, maxAge: 1h"), false)]
    {
        let world = World::with(&desired_state(drifted), 3);
        let step = plan(&desired, &world.observe(), world.now()).step.unwrap();
        let (reason, _) = object_events::of_step(&step, Some(&strong), desired.generation);
        assert_eq!((reason.text(), reason.is_warning()), ("DriftCorrected", is_warning), "{drifted}");
    }
}

fn with_min_replicas() -> StreamCluster {
    serde_yaml::from_str("metadata: {name: hw}\nspec: {streamPolicy: {minReplicas: 3, minSyncMode: interval}}").unwrap()
}

#[test]
fn a_stream_is_neither_created_with_too_few_replicas_nor_shrunk_to_them() {
    let under = |spec: &str| {
        let mut desired = desired_state(spec);
        desired.follow_policy(&with_min_replicas());
        desired
    };
    assert_eq!(
        stall(&World::empty(3), &under("")),
        "spec.replicas is 1, but spec.streamPolicy.minReplicas of StreamCluster hw is 3; set spec.replicas to 3 or more"
    );
    let both = stall(&World::empty(3), &under("syncMode: noWait"));
    assert!(both.contains("minSyncMode") && both.contains("minReplicas"), "{both}");
    let large = World::with(&desired_state("replicas: 3"), 3);
    let shrunk = outcome(&large, &under("replicas: 2, maxAge: 1h"));
    assert!(shrunk.starts_with("- False/BelowMinReplicas True/BelowMinReplicas"), "{shrunk}");
    let unknown = Observed { stream: StreamView::Unknown { why: "no answer".to_owned() }, ..large.observe() };
    let status = status::report(&under(""), &unknown, &plan(&under(""), &unknown, large.now()), None, large.now());
    assert!(status.conditions.iter().all(|it| it.reason != "BelowMinReplicas"), "it may have adopted a larger one");
    let small = World::with(&desired_state("replicas: 1"), 3);
    assert_eq!(outcome(&small, &under("replicas: 1")), "- True/Available True/BelowMinReplicas True/InSync");
    assert!(outcome(&small, &under("replicas: 2")).starts_with("UpdateStream"));
}

#[test]
fn a_stream_below_the_floor_is_flagged_while_its_node_is_down() {
    let durability = Durability::from_config(&serde_json::json!({}));
    let listed = [("SINGLE", 1), ("TRIPLE", 3)].map(|(name, replicas)| {
        let (account, name) = ("$G".to_owned(), name.to_owned());
        ListedStream { account, name, owner: None, replicas, in_memory: false, durability }
    });
    let now = World::empty(3).now();
    let warning = status::cluster_floor_warning(&with_min_replicas(), Some(&listed), std::iter::empty(), now).unwrap();
    assert_eq!(warning.reason, "BelowMinReplicas");
    assert_eq!(warning.message, "1 stream is weaker than spec.streamPolicy.minReplicas 3: SINGLE");
}

#[test]
fn an_object_stays_below_the_floor_while_no_node_answers() {
    let (world, mut desired) = (World::with(&desired_state("replicas: 1"), 3), desired_state("replicas: 1"));
    desired.follow_policy(&with_min_replicas());
    let report = |observed: &Observed, previous| {
        status::report(&desired, observed, &plan(&desired, observed, world.now()), previous, world.now())
    };
    let seen = report(&world.observe(), None);
    let unknown = Observed { stream: StreamView::Unknown { why: "no answer".to_owned() }, ..world.observe() };
    assert_eq!(
        find(&report(&unknown, Some(&seen)).conditions, ConditionType::Stalled).unwrap().reason,
        "BelowMinReplicas"
    );
}

#[test]
fn a_stream_with_missing_voters_is_not_below_the_floor() {
    let world = World::with(&desired_state("replicas: 3"), 3);
    let mut group = world.answers().remove(0).report.unwrap().groups.remove(0);
    group.voters.truncate(1);
    assert_eq!(
        status::cluster_floor_warning(&with_min_replicas(), None, [(&group, false)].into_iter(), world.now()),
        None
    );
}

/// An adopted stream that has `persist_mode: async` and no sync mode, and whose log has the mode of `spec`.
fn adopted_async(spec: &str) -> World {
    let mut world = World::with(&desired_state(spec), 3);
    let server = world.stream.as_mut().unwrap();
    server.owner.as_mut().unwrap().adopted = true;
    server.config["persist_mode"] = "async".into();
    server.config["metadata"].as_object_mut().unwrap().remove("headwater.sync_mode");
    world
}

#[test]
fn an_adopted_stream_with_the_async_persist_mode_keeps_no_wait() {
    let world = adopted_async("syncMode: noWait");
    assert_eq!(outcome(&world, &desired_state("")), "- True/Available False/NotStalled True/InSync");
    assert!(outcome(&world, &under("always", "")).contains("True/BelowMinSyncMode"));
    assert!(outcome(&world, &under("always", "syncMode: always")).starts_with("UpdateStream"));
}

#[test]
fn an_async_stream_that_an_earlier_release_moved_to_always_stays_there() {
    let world = adopted_async("syncMode: always");
    assert_eq!(outcome(&world, &under("always", "")), "- True/Available False/NotStalled True/InSync");
    for spec in ["syncMode: always", "syncMode: noWait"] {
        assert!(outcome(&world, &desired_state(spec)).starts_with("UpdateStream"), "{spec}");
    }
}

#[test]
fn an_async_stream_without_a_leader_is_not_weakened_below_the_floor() {
    let mut world = adopted_async("syncMode: always");
    world.leader = None;
    assert!(outcome(&world, &under("always", "syncMode: noWait")).starts_with("- "));
    assert!(outcome(&world, &under("always", "maxMsgs: 10")).starts_with("UpdateStream"));
}

#[test]
fn an_async_stream_is_below_the_floor_by_its_logged_mode_also_while_it_has_no_leader() {
    for (logged, is_below) in [("syncMode: always", false), ("syncMode: noWait", true)] {
        for (spec, kind) in [("", "Stalled"), ("updatePolicy: ObserveOnly", "BelowFloor")] {
            let (mut world, desired, mut previous) = (adopted_async(logged), under("always", spec), None);
            for leader in [world.leader.clone(), None] {
                world.leader = leader;
                let (observed, now) = (world.observe(), world.now());
                let status =
                    status::report(&desired, &observed, &plan(&desired, &observed, now), previous.as_ref(), now);
                let flagged = status.conditions.iter().filter(|it| it.reason == "BelowMinSyncMode");
                let flagged: Vec<&str> = flagged.map(|it| it.r#type.as_str()).collect();
                assert_eq!(
                    (flagged.contains(&kind), flagged.is_empty()),
                    (is_below, !is_below),
                    "{logged}: {flagged:?}"
                );
                previous = Some(status);
            }
        }
    }
}

#[test]
fn more_replicas_than_the_cluster_asks_for_nodes_stall_an_object_after_a_moment() {
    for (nodes, later) in [(3, "True/TooFewNodes"), (5, "False/NotStalled")] {
        let (mut world, mut desired) = (World::empty(3), desired_state("replicas: 5"));
        let cluster = format!("metadata: {{name: hw}}\nspec: {{replicas: {nodes}}}");
        desired.follow_policy(&serde_yaml::from_str::<StreamCluster>(&cluster).unwrap());
        let mut previous = None;
        for expected in ["False/NotStalled", later] {
            let planned = plan(&desired, &world.observe(), world.now());
            let status = status::report(&desired, &world.observe(), &planned, previous.as_ref(), world.now());
            let stalled = find(&status.conditions, ConditionType::Stalled).unwrap();
            assert_eq!(format!("{}/{}", stalled.status.as_str(), stalled.reason), expected, "{nodes} nodes");
            previous = Some(status);
            world.now_ms += 10_000;
        }
    }
}
