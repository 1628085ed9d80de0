//! Streams that live in memory, because the nodes have added `headwater.in_memory` to their configuration.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, StreamStatus, SyncMode};
use headwater_plan::events::Reason;
use headwater_plan::events::object_events::between;
use headwater_plan::preview::cluster::{Stop, emptied_by};
use headwater_plan::preview::stream::{forecast, from_status, set_node_count};
use headwater_plan::wire::replay::{Replay, ReplayDetails};
use headwater_plan::wire::streams::ListedStream;
use headwater_plan::wire::{DetailedReport, FullReport, NodeDetails};
use headwater_plan::{Desired, Observed, Step, StreamView, plan, status};

use crate::world::{World, desired_state, manifest};

const KEY: &str = "headwater.in_memory";
const SPEC: &str = "replicas: 3, storage: memory";

fn world(in_memory: &str) -> World {
    let mut world = World::with(&desired_state(SPEC), 3);
    world.set_metadata(KEY, in_memory);
    world
}

fn report(world: &World, previous: Option<&StreamStatus>) -> StreamStatus {
    let (desired, observed) = (desired_state(SPEC), world.observe());
    status::report(&desired, &observed, &plan(&desired, &observed, world.now()), previous, world.now())
}

#[test]
fn the_status_does_not_promise_the_configured_sync_mode() {
    for (in_memory, promise) in [("true", SyncMode::NoWait), ("false", SyncMode::Always)] {
        let status = report(&world(in_memory), None);
        assert_eq!(status.promise.unwrap().sync_mode, promise);
        let message = |kind| find(&status.conditions, kind).unwrap().message.clone();
        let note = status.flush.unwrap().note.unwrap();
        for text in [note, message(ConditionType::Ready), message(ConditionType::DurabilityInSync)] {
            let says_so = text.contains("lives in memory, so syncMode and allowAsyncFlush have no effect");
            assert_eq!(says_so, in_memory == "true", "{text}");
        }
    }
}

#[test]
fn a_memory_stream_promises_nothing_while_the_catalog_is_silent() {
    let (world, desired) = (world("true"), desired_state(SPEC));
    let observed = Observed { stream: StreamView::Unknown { why: "no leader".to_owned() }, ..world.observe() };
    assert!(observed.group.is_some());
    let planned = plan(&desired, &observed, world.now());
    assert_eq!(status::report(&desired, &observed, &planned, None, world.now()).promise, None);
}

#[test]
fn the_key_is_no_drift_and_an_update_keeps_it() {
    let world = world("true");
    assert!(plan(&desired_state(SPEC), &world.observe(), world.now()).is_done());
    let edited = desired_state(&format!("{SPEC}, metadata: {{team: a}}"));
    let Some(Step::UpdateStream { config, changes, .. }) = plan(&edited, &world.observe(), world.now()).step else {
        panic!("no update");
    };
    assert_eq!(changes.iter().map(|change| change.field.as_str()).collect::<Vec<_>>(), ["metadata.team"]);
    assert_eq!(config["metadata"][KEY], "true");
}

#[test]
fn a_manifest_that_names_the_key_is_told_where_to_set_it() {
    let problems = Desired::from_stream(&manifest(&format!("{SPEC}, metadata: {{{KEY}: 'true'}}"))).unwrap_err();
    assert!(problems.to_string().contains("HEADWATER_MEMORY_STREAMS"), "{problems}");
}

#[test]
fn an_empty_start_is_a_loss_with_a_reason_of_its_own() {
    for (in_memory, keeps_owner, reason) in
        [("true", true, "StreamEmptied"), ("true", false, "StreamRecreated"), ("false", true, "StreamRecreated")]
    {
        let mut world = world(in_memory);
        let before = report(&world, None);
        "2026-02-02T00:00:00Z".clone_into(&mut world.stream.as_mut().unwrap().created);
        if !keeps_owner {
            world.set_owner(None);
        }
        let after = report(&world, Some(&before));
        assert_eq!(find(&after.conditions, ConditionType::DataLost).unwrap().reason, reason, "{in_memory}");
        let later = report(&world, Some(&after));
        assert_eq!(find(&later.conditions, ConditionType::DataLost), find(&after.conditions, ConditionType::DataLost));
    }
}

#[test]
fn each_empty_start_is_written_at_once_and_gets_one_event() {
    let mut world = world("true");
    let mut before = report(&world, None);
    for (created, events) in [("2026-02-02T00:00:00Z", 1), ("2026-02-02T00:00:00Z", 0), ("2026-02-03T00:00:00Z", 1)] {
        created.clone_into(&mut world.stream.as_mut().unwrap().created);
        let after = report(&world, Some(&before));
        assert_eq!(status::write_due(&before, &after, 0), events == 1);
        assert_eq!(between(&before, &after).iter().filter(|(reason, _)| *reason == Reason::DataLost).count(), events);
        before = after;
    }
}

#[test]
fn an_empty_start_that_only_the_replica_knows_is_reported_once_and_outlasts_its_silence() {
    let (world, desired) = (world("true"), desired_state(SPEC));
    let mut before = report(&world, None);
    let (first, second) = (Some("2026-02-02T00:00:00Z"), Some("2026-02-03T00:00:00Z"));
    for (reported, latest, events) in [(first, first, 1), (None, first, 0), (first, first, 0), (second, second, 1)] {
        let reported: Vec<String> = reported.into_iter().map(str::to_owned).collect();
        let observed = status::with_empty_start(&desired, &world.observe(), &reported, Some(&before)).unwrap();
        let planned = plan(&desired, &observed, world.now());
        let after = status::report(&desired, &observed, &planned, Some(&before), world.now());
        let lost = find(&after.conditions, ConditionType::DataLost).unwrap();
        assert!(lost.reason == "StreamEmptied" && lost.message.ends_with(latest.unwrap()), "{lost:?}");
        assert_eq!(between(&before, &after).iter().filter(|(reason, _)| *reason == Reason::DataLost).count(), events);
        before = after;
    }
}

#[test]
fn a_stream_that_its_object_has_created_again_was_not_emptied_by_a_restart() {
    let mut world = world("true");
    let before = report(&world, None);
    let mut stream = world.stream.take().unwrap();
    let gone = report(&world, Some(&before));
    "2026-02-02T00:00:00Z".clone_into(&mut stream.created);
    world.stream = Some(stream);
    let after = report(&world, Some(&gone));
    assert_eq!(find(&after.conditions, ConditionType::DataLost).unwrap().reason, "StreamRecreated");
}

#[test]
fn a_new_stream_that_will_live_in_memory_is_below_every_floor_but_the_weakest() {
    let under = |floor: &str, setting: &str| {
        let node = format!("{{name: node, env: [{{name: HEADWATER_MEMORY_STREAMS, value: {setting}}}]}}");
        let spec = format!("streamPolicy: {{minSyncMode: {floor}}}, podTemplate: {{spec: {{containers: [{node}]}}}}");
        let mut desired = desired_state(SPEC);
        desired.follow_policy(&serde_yaml::from_str(&format!("metadata: {{name: hw}}\nspec: {{{spec}}}")).unwrap());
        let world = World::empty(3);
        let predicted = forecast(&desired, world.observe(), world.now());
        predicted.stalled.unwrap_or_else(|| predicted.after.unwrap().to_string())
    };
    assert!(under("interval", "memory").contains("lives in memory, which counts as noWait"));
    assert_eq!(under("noWait", "memory"), "R3 memory");
    assert!(under("always", "files").starts_with("R3 always"));
}

#[test]
fn a_forecast_shows_that_another_sync_mode_changes_nothing() {
    let (world, edited) = (world("true"), desired_state(&format!("{SPEC}, syncMode: interval, syncInterval: 1s")));
    let mut implied = from_status(Some((&desired_state(SPEC), &report(&world, None))), world.now());
    set_node_count(&mut implied, 3, world.now());
    for observed in [world.observe(), implied] {
        let predicted = forecast(&edited, observed, world.now());
        assert_eq!(predicted.before.unwrap().to_string(), "R3 memory");
        assert_eq!(predicted.after, predicted.before);
    }
}

#[test]
fn an_election_does_not_weaken_its_promise() {
    let status = report(&world("true"), None);
    assert_eq!(between(&StreamStatus { promise: None, ..status.clone() }, &status), []);
}

#[test]
fn a_restart_empties_a_single_replica_but_not_the_only_voter_of_a_larger_stream() {
    let mut report = world("true").answers().remove(0).report.unwrap();
    report.groups[0].voters.truncate(1);
    let group = report.groups[0].clone();
    let replay = ReplayDetails { replay: Some(Replay { in_memory: true, ..Replay::default() }), ..Default::default() };
    let detailed = DetailedReport { report, details: NodeDetails::new(), resources: None };
    let node = FullReport { detailed, replays: [(group.group, replay)].into(), paused_streams: None };
    let lines = [1, 3].map(|replicas| {
        let (account, name, durability) = (group.account.clone(), group.stream.clone(), group.desired);
        let listed = ListedStream { account, name, owner: None, replicas, in_memory: true, durability };
        [Stop::OneAtATime, Stop::Together]
            .map(|stop| emptied_by(stop, &node, Some(std::slice::from_ref(&listed))).len())
    });
    assert_eq!(lines, [[1, 1], [0, 1]]);
}
