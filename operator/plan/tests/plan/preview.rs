//! A forecast is what the planner then does.

use headwater_crds::StreamCluster;
use headwater_plan::preview::restart::Running;
use headwater_plan::preview::{Forecast, cluster, stream};
use headwater_plan::{Now, Step, plan, status};

use crate::floor::under;
use crate::world::{Script, World, desired_state};

const SPECS: [&str; 7] = [
    "replicas: 3",
    "replicas: 3, maxAge: 1h",
    "replicas: 3, allowAsyncFlush: false",
    "replicas: 3, syncMode: noWait",
    "replicas: 3, syncMode: interval, syncInterval: 1s",
    "replicas: 1",
    "replicas: 1, syncMode: noWait",
];

fn kinds(forecast: &Forecast) -> Vec<&str> {
    forecast.steps.iter().map(|step| step.kind).collect()
}

/// The steps that the planner takes until it is done, without proposals: the model leaves those to the planner, but a
/// node makes them itself when it is updated.
fn taken(script: &mut Script) -> Vec<&'static str> {
    let mut steps = Vec::new();
    for _ in 0..50 {
        steps.extend(script.round().step.as_ref().map(Step::kind).filter(|kind| *kind != "ProposeDurability"));
        script.world.pass(10, 100);
    }
    steps
}

#[test]
fn the_steps_and_the_promise_are_those_that_follow_from_the_nodes_and_from_the_status_alike() {
    for (from, to) in SPECS.iter().flat_map(|from| SPECS.iter().map(move |to| (from, to))) {
        let (old, new) = (desired_state(from), desired_state(to));
        let world = World::with(&old, 3);
        let (observed, now) = (world.observe(), world.now());
        let status = status::report(&old, &observed, &plan(&old, &observed, now), None, now);
        let forecast = stream::forecast(&new, observed, now);
        let mut implied = stream::from_status(Some((&old, &status)), now);
        stream::set_node_count(&mut implied, 3, now);
        assert_eq!(stream::forecast(&new, implied, now), forecast, "{from} to {to}");

        let mut script = Script::new(world, new);
        assert_eq!(kinds(&forecast), taken(&mut script), "{from} to {to}");
        let after = stream::forecast(&script.desired_state, script.world.observe(), script.world.now());
        assert_eq!((forecast.after, forecast.waits.len(), forecast.stalled), (after.before, 0, None), "{from} to {to}");
    }
}

#[test]
fn an_edit_in_the_middle_of_a_change_is_forecast_from_where_that_has_got() {
    for rounds in 1..6 {
        let mut script = Script::new(World::with(&desired_state(SPECS[0]), 3), desired_state(SPECS[3]));
        script.rounds(rounds);
        script.desired_state = desired_state(SPECS[0]);
        let forecast = stream::forecast(&script.desired_state, script.world.observe(), script.world.now());
        assert_eq!(kinds(&forecast), taken(&mut script), "after {rounds} rounds");
    }
}

#[test]
fn a_wait_is_named_and_the_steps_after_it_follow() {
    let mut world = World::with(&desired_state(SPECS[0]), 3);
    world.node("n3").up = false;
    let forecast = stream::forecast(&desired_state(SPECS[3]), world.observe(), world.now());
    assert!(forecast.waits[0].contains("n3"), "{forecast:?}");
    assert_eq!(forecast.steps.last().unwrap().description, "switch the former leader");
}

#[test]
fn what_the_operator_refuses_has_no_steps_and_leaves_the_promise() {
    let world = World::with(&desired_state(SPECS[0]), 3);
    for (desired, why) in [(under("always", SPECS[3]), "minSyncMode"), (desired_state("storage: memory"), "storage")] {
        let forecast = stream::forecast(&desired, world.observe(), world.now());
        assert!(forecast.steps.is_empty() && forecast.before == forecast.after, "{forecast:?}");
        assert!(forecast.stalled.unwrap().contains(why));
    }
}

#[test]
fn the_second_of_two_objects_for_one_new_stream_is_stalled() {
    let (first, now) = (desired_state(SPECS[0]), Now::from_unix_ms(0));
    let mut second = first.clone();
    second.owner.name = "twin".to_owned();
    let mut observed = stream::from_status(None, now);
    stream::set_node_count(&mut observed, 3, now);
    stream::create_first(&first, &mut observed, now);
    let forecast = stream::forecast(&second, observed, now);
    assert!(forecast.steps.is_empty() && forecast.stalled.is_some(), "{forecast:?}");
}

fn cluster_forecast(from: &str, to: &str) -> Forecast {
    let parse = |spec: &str| {
        serde_yaml::from_str::<StreamCluster>(&format!("metadata: {{name: hw}}\nspec: {{{spec}}}")).unwrap()
    };
    let (old, new) = (parse(from), parse(to));
    cluster::forecast(Some(&old), &new, &Running::new(&old.spec, None), None, Now::from_unix_ms(0))
}

#[test]
fn a_cluster_scales_and_rolls_in_the_operators_order() {
    let steps = |from: &str, to: &str| kinds(&cluster_forecast(from, to)).join(" ");
    assert_eq!(steps("", "streamPolicy: {minSyncMode: always}"), "");
    assert_eq!(steps("", "replicas: 5, image: b"), "Grow Roll");
    assert_eq!(steps("replicas: 5", "image: b"), "Roll Leave Shrink Forget Leave Shrink Forget");
    assert_eq!(steps("replicas: 1", ""), "Grow Roll");
    assert_eq!(steps("", "security: {peerTLS: {enabled: false}}"), "Roll Roll");
}

#[test]
fn the_edits_of_a_stopped_cluster_wait_for_its_start() {
    let steps = |from: &str, to: &str| kinds(&cluster_forecast(from, to)).join(" ");
    assert_eq!(steps("", "stopped: true, image: b"), "Stop Roll");
    assert_eq!(steps("stopped: true", "stopped: true, replicas: 5"), "Grow");
    assert!(cluster_forecast("stopped: true", "stopped: true, replicas: 5").waits[0].contains("spec.stopped"));
    assert!(cluster_forecast("", "stopped: true").waits.is_empty());
    assert_eq!(steps("stopped: true", "image: b"), "Start Roll");
    assert_eq!(steps("", "stopped: false"), "");
}

#[test]
fn an_unknown_time_zone_stalls_the_cluster() {
    let stalled = |zone: &str| {
        cluster_forecast("", &format!("rollout: {{window: {{start: '02:00', duration: 4h, timeZone: {zone}}}}}"))
            .stalled
    };
    assert_eq!(stalled("Europe/Berlin"), None);
    assert!(stalled("Europe/Berlim").unwrap().contains("rollout.window.timeZone"));
}

#[test]
fn a_scale_in_is_stalled_by_a_stream_that_needs_more_nodes() {
    let mut forecast = cluster_forecast("replicas: 5", "image: b");
    let unblocked = forecast.clone();
    cluster::block_scale_in(&mut forecast, 3, &[("lowered".to_owned(), 3)]);
    assert_eq!(forecast, unblocked);
    cluster::block_scale_in(&mut forecast, 3, &[("lowered".to_owned(), 3), ("orders".to_owned(), 5)]);
    assert_eq!(kinds(&forecast), ["Roll"]);
    assert!(forecast.stalled.unwrap().contains("streams need more: orders (5)"));
}
