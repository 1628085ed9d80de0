//! Streams that live in memory, because the nodes have added `headwater.in_memory` to their configuration.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, StreamStatus, SyncMode};
use headwater_plan::preview::stream::{forecast, from_status, set_node_count};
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
fn an_empty_start_is_no_data_loss_but_a_replacement_is() {
    for (in_memory, keeps_owner, is_lost) in [("true", true, false), ("true", false, true), ("false", true, true)] {
        let mut world = world(in_memory);
        let before = report(&world, None);
        "2026-02-02T00:00:00Z".clone_into(&mut world.stream.as_mut().unwrap().created);
        if !keeps_owner {
            world.set_owner(None);
        }
        let after = report(&world, Some(&before));
        assert_eq!(find(&after.conditions, ConditionType::DataLost).is_some(), is_lost, "{in_memory}, {keeps_owner}");
    }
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
