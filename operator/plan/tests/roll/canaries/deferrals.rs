//! What a closed `rollout.window` holds back, and what it does not.

use proptest::prelude::*;
use serde_json::json;

use headwater_crds::StreamCluster;
use headwater_plan::roll::deferral::{Deferral, ROLL_NOW_ANNOTATION, problem};
use headwater_plan::roll::{Decision, Stage};

use super::{Model, at};

/// A cluster whose window opens at 02:00 for an hour. The model's time starts at midnight.
fn cluster(zone: &str, roll_now: &str) -> StreamCluster {
    let window = json!({"start": "02:00", "duration": "1h", "timeZone": zone});
    let metadata = json!({"name": "hw", "namespace": "shop", "annotations": {ROLL_NOW_ANNOTATION: roll_now}});
    let cluster = json!({"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster", "metadata": metadata,
        "spec": {"rollout": {"window": window}}});
    serde_json::from_value(cluster).unwrap()
}

fn closed() -> Option<Deferral> {
    Deferral::of(&cluster("UTC", ""), "new", at(0))
}

fn decision(model: &Model) -> Decision {
    model.with_course(|course| course.steer(&mut course.stored.clone()).decision)
}

#[test]
fn a_deferred_roll_has_no_operation_and_says_how_to_continue() {
    let mut model = Model::new(3, "old", "new");
    model.deferral = closed();
    model.run(100);
    let waiting = decision(&model);
    assert_eq!((model.count("new"), &waiting.operation, waiting.overdue), (0, &None, false));
    assert_eq!(
        waiting.step.to_string(),
        "wait: no pod is restarted until rollout.window opens at 1970-01-01T02:00:00Z. To restart them now: kubectl \
         annotate streamclusters.headwater.dev/hw -n shop --overwrite headwater.dev/roll-now=new"
    );
    model.deferral = None;
    model.run(60);
    assert_eq!(model.count("new"), 3);
}

#[test]
fn the_annotation_exempts_only_its_own_revision() {
    let is_deferred = |roll_now, second| Deferral::of(&cluster("UTC", roll_now), "new", at(second)).is_some();
    assert!(!is_deferred("new", 0) && is_deferred("old", 0) && !is_deferred("old", 7_200));
}

#[test]
fn an_invalid_window_is_a_problem_and_never_opens() {
    let invalid = cluster("Mars/Olympus", "");
    assert!(problem(&invalid).unwrap().why.starts_with("rollout.window.timeZone"));
    assert!(Deferral::of(&invalid, "new", at(7_200)).is_some());
    assert_eq!(problem(&cluster("UTC", "")), None);
}

#[test]
fn a_failed_canary_is_rolled_back_outside_the_window() {
    // The second canary fails, so the first one is a working pod that must be evicted.
    for is_reverted in [false, true] {
        let mut model = Model::new(3, "old", "new");
        model.quirk = Some((1, "new", "late-oom"));
        while model.count("new") < 2 {
            model.tick();
        }
        model.deferral = closed();
        while model.state.abandoned().is_none() {
            assert!(model.second < 100, "{:?}", model.state);
            model.tick();
        }
        if is_reverted {
            model.state.want("old");
        }
        model.run(60);
        assert_eq!(model.count("old"), 3, "reverted: {is_reverted}");
    }
}

#[test]
fn a_broken_pod_is_repaired_outside_the_window() {
    let mut model = Model::new(3, "old", "new");
    model.deferral = closed();
    model.quirk = Some((0, "old", "crashes"));
    model.run(60);
    assert_eq!((model.members[0].revision.as_str(), model.count("new")), ("new", 1));
}

#[test]
fn a_pod_that_cannot_be_evicted_in_time_is_given_up() {
    let mut model = Model::new(3, "old", "new");
    model.refuses_evictions = true;
    model.run(3);
    model.deferral = closed();
    model.run(10);
    assert_eq!(model.operation.as_ref().map(|operation| operation.stage), Some(Stage::Evict));
    model.run(40);
    model.refuses_evictions = false;
    model.run(100);
    assert_eq!((model.count("new"), &model.operation, &model.state.window), (0, &None, &None));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn whenever_the_window_closes_only_the_chosen_pod_is_finished(
        pods in prop::sample::select(vec![3_usize, 7, 9]),
        closes_at in 0..25_i64,
    ) {
        let mut model = Model::new(pods, "old", "new");
        model.run(closes_at);
        let chosen = model.operation.as_ref().and_then(|operation| operation.pod.as_ref()).map(|pod| pod.name.clone());
        let is_begun = |n: &usize| model.members[*n].revision == "new" || chosen == Some(format!("hw-{n}"));
        let begun = (0..pods).filter(is_begun).count();
        model.deferral = closed();
        model.run(30);
        prop_assert_eq!((model.count("new"), &model.operation), (begun, &None));
        prop_assert!(closed().is_some_and(|closed| closed.holds(&decision(&model))));
    }
}
