//! Recovery records, counts and lost volumes in `Stream.status`.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, ReplicaPhase, StreamStatus};
use headwater_plan::wire::{Loss, ReplicaDetails};
use headwater_plan::{Desired, Plan, WaitingOn, plan, status};
use serde_json::json;

use crate::world::{World, desired_state};

const R3: &str = "replicas: 3";

fn report(world: &World, wanted: &Desired, previous: Option<&StreamStatus>) -> StreamStatus {
    let seen = world.observe();
    status::report(wanted, &seen, &plan(wanted, &seen, world.now()), previous, world.now())
}

/// `Status/Reason` of a condition.
fn condition(status: &StreamStatus, kind: ConditionType) -> String {
    let found = find(&status.conditions, kind).unwrap();
    format!("{}/{}", found.status.as_str(), found.reason)
}

/// A status in which n2 has recovered from a crash.
fn after_crash(world: &World) -> StreamStatus {
    let details: ReplicaDetails = serde_json::from_value(json!({"last_recovery": {
        "cause": "Crash", "snapshot_index": 6000, "snapshot_async": true, "persisted_index": 3654,
        "entries_replayed": 2568, "digest_verified": true, "bytes_fetched": 77,
        "started_at": "2026-01-01T00:00:00.125Z", "duration_ms": 420,
    }}))
    .unwrap();
    let mut status = report(world, &desired_state(R3), None);
    status::add_details(&mut status, |node| (node == "n2").then(|| details.clone()));
    status
}

#[test]
fn a_recovery_between_two_polls_is_written_at_once_in_its_replicas_entry() {
    let world = World::with(&desired_state(R3), 3);
    let after = after_crash(&world);
    assert!(status::write_due(&report(&world, &desired_state(R3), None), &after, 0));
    let stored = serde_json::to_value(&after).unwrap();
    let expected = json!({
        "cause": "Crash", "snapshotIndex": 6000, "snapshotAsync": true, "persistedIndex": 3654,
        "entriesReplayed": 2568, "digestVerified": true, "bytesFetched": 77,
        "startedAt": "2026-01-01T00:00:00.125Z", "durationMs": 420,
    });
    assert_eq!(stored["replicas"][1]["lastRecovery"], expected);
    assert_eq!(serde_json::from_value::<StreamStatus>(stored).unwrap(), after);
}

#[test]
fn a_record_outlasts_any_outage_but_not_its_stream() {
    let mut world = World::with(&desired_state(R3), 3);
    let first = after_crash(&world);
    let stored = |status: StreamStatus| -> StreamStatus { serde_json::from_value(json!(status)).unwrap() };
    let mut last = first.clone();
    for node in ["n2", "n1", "n3"] {
        world.node(node).up = false;
        last = stored(report(&world, &desired_state(R3), Some(&last)));
    }
    last = stored(status::cluster_not_found(1, "main", "shop", Some(&last), world.now()));
    assert_eq!(last.last_recoveries, first.last_recoveries);
    assert!(report(&World::empty(3), &desired_state(R3), Some(&last)).last_recoveries.is_empty());
}

#[test]
fn counts_cause_no_writes_when_idle_and_at_most_one_a_minute() {
    let base = report(&World::with(&desired_state(R3), 3), &desired_state(R3), None);
    let holding = |n: i64| StreamStatus { messages: Some(n), bytes: Some(n * 100), consumers: Some(n), ..base.clone() };
    let writes_in_an_hour = |count: fn(i64) -> i64| {
        let (mut published, mut written_at, mut writes) = (holding(count(0)), 0, 0);
        for second in (10..=3_600).step_by(10) {
            let computed = holding(count(second));
            if status::write_due(&published, &computed, (second - written_at) * 1_000) {
                (published, written_at, writes) = (computed, second, writes + 1);
            }
        }
        writes
    };
    assert_eq!(writes_in_an_hour(|_| 500), 0);
    assert_eq!(writes_in_an_hour(|second| 1_000_000 + second), 6);
    assert_eq!(writes_in_an_hour(|second| 1 << (second % 7)), 60);
    assert!(status::write_due(&holding(0), &holding(185), 15_000), "the first messages show at the next resync");
}

#[test]
fn an_edit_leaves_ready_true_at_the_old_generation_unless_it_is_rejected() {
    let world = World::with(&desired_state(R3), 3);
    let before = report(&world, &desired_state(R3), None);
    for edit in ["description: x", "maxMsgs: 5", "maxAge: 1h", "allowAsyncFlush: false"] {
        let mut wanted = desired_state(&format!("{R3}, {edit}"));
        wanted.generation = 2;
        let during = report(&world, &wanted, Some(&before));
        assert_eq!(condition(&during, ConditionType::ConfigSynced), "False/Updating", "{edit}");
        assert_eq!(find(&during.conditions, ConditionType::Ready), find(&before.conditions, ConditionType::Ready));
        let rejected = Plan::wait(vec![WaitingOn::Refused { why: "no".to_owned() }]);
        let after = status::report(&wanted, &world.observe(), &rejected, Some(&during), world.now());
        assert_eq!(condition(&after, ConditionType::Ready), "False/ConfigNotApplied", "{edit}");
    }
}

#[test]
fn durability_is_described_as_it_takes_effect() {
    let wanted = desired_state("replicas: 3, syncMode: noWait, allowAsyncFlush: false");
    let status = report(&World::with(&wanted, 3), &wanted, None);
    let in_sync = find(&status.conditions, ConditionType::DurabilityInSync).unwrap();
    assert_eq!(in_sync.message, "every voter uses noWait+async");
}

#[test]
fn a_lost_volume_is_data_loss_and_another_failure_is_not() {
    let wanted = desired_state("replicas: 1");
    let mut world = World::with(&wanted, 3);
    world.leader = None;
    world.node("n1").phase = ReplicaPhase::Failed;
    assert!(find(&report(&world, &wanted, None).conditions, ConditionType::DataLost).is_none());
    world.node("n1").losses = vec![Loss::total("2026-01-01T00:00:00Z".to_owned(), "empty disk".to_owned())];
    let lost = report(&world, &wanted, None);
    assert_eq!(condition(&lost, ConditionType::DataLost), "True/VolumeLost");
    assert_eq!(condition(&lost, ConditionType::Stalled), "True/VolumeLost");
    assert_eq!(lost.ready_replicas.as_deref(), Some("0/1"));
    world.now_ms += 60_000;
    assert!(!status::write_due(&lost, &report(&world, &wanted, Some(&lost)), i64::MAX));
}
