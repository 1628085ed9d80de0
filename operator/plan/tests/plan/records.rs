//! Recovery records, counts and lost volumes in `Stream.status`.

use headwater_crds::conditions::find;
use headwater_crds::{ConditionType, FlushMode, ReplicaPhase, StreamStatus};
use headwater_plan::events::recoveries::Reported;
use headwater_plan::wire::replay::{PastRecovery, RecoveryProgress, RecoveryStage, Replay, ReplayDetails};
use headwater_plan::wire::{Loss, ReplicaDetails};
use headwater_plan::{Desired, Now, Plan, WaitingOn, plan, status};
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
    assert_eq!(in_sync.message, "every voter uses syncMode noWait with async flush");
}

#[test]
fn a_stream_of_one_replica_flushes_asynchronously_while_it_has_a_raft_log() {
    let wanted = desired_state("replicas: 1, allowAsyncFlush: false");
    let world = World::with(&desired_state(R3), 3);
    // Three voters, a new leader of three, the last voter of a Raft group, and a stream without one.
    let found = [(3, Some(5)), (3, None), (1, Some(5)), (1, None)].map(|(voters, quorum_acked_ms)| {
        let mut seen = world.observe();
        seen.stream = World::with(&wanted, 3).entry();
        seen.replicas.truncate(voters);
        seen.group.as_mut().unwrap().quorum_acked_ms = quorum_acked_ms;
        let status = status::report(&wanted, &seen, &plan(&wanted, &seen, world.now()), None, world.now());
        (condition(&status, ConditionType::DurabilityInSync).starts_with("True"), status.flush.unwrap().mode)
    });
    let lagging = (false, FlushMode::Async);
    assert_eq!(found, [lagging, lagging, lagging, (true, FlushMode::Sync)]);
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

/// A recovery that began at this second after the epoch, and took that many milliseconds.
fn past(second: i64) -> PastRecovery {
    serde_json::from_value(json!({
        "cause": "Crash", "snapshot_index": 0, "snapshot_async": false, "persisted_index": 0, "entries_replayed": 0,
        "digest_verified": false, "bytes_fetched": 0, "started_at": format!("1970-01-01T00:00:{second:02}Z"),
        "duration_ms": second,
    }))
    .unwrap()
}

#[test]
fn the_recoveries_between_the_one_in_status_and_the_last_are_the_missed_ones() {
    let reported = |in_status: Option<i64>| {
        Reported::new(in_status.map(|second| past(second).record.into()).as_ref(), Now::from_unix_ms(15_000))
    };
    let missed = |in_status: Option<i64>, last: i64, history: &[i64]| -> Vec<i64> {
        let history: Vec<PastRecovery> = history.iter().copied().map(past).collect();
        reported(in_status).missed(&past(last).record, &history).iter().map(|record| record.duration_ms).collect()
    };
    assert_eq!(missed(Some(10), 40, &[5, 10, 20, 30, 40, 50]), [20, 30]);
    assert_eq!(missed(None, 40, &[10, 20, 30, 40]), [20, 30], "one is older than the object");
    assert_eq!(missed(Some(25), 40, &[10, 20, 30, 40]), [30], "a crash lost the record in status");
    assert_eq!(missed(Some(10), 35, &[10, 20, 30, 40]), [20, 30], "a crash lost the last record");
    assert_eq!(missed(Some(30), 20, &[30, 10, 20]), [10], "the clock went back");

    let must_read = |in_status: Option<i64>, previous: i64| {
        reported(in_status).may_have_missed(past(40).record.started_at, past(previous).record.started_at)
    };
    assert!(must_read(Some(20), 30) && must_read(None, 30));
    assert!(!must_read(Some(30), 30) && !must_read(Some(40), 30) && !must_read(None, 10));
}

#[test]
fn a_record_stays_while_its_replica_rejoins() {
    let before = after_crash(&World::with(&desired_state(R3), 3));
    for is_on_node in [true, false] {
        let mut status = before.clone();
        status.replicas.remove(1);
        status.last_recoveries.clear();
        status::keep_rejoining(&mut status, Some(&before), |_| is_on_node);
        assert_eq!(json!(status)["replicas"][1]["lastRecovery"].is_object(), is_on_node);
    }
}

#[test]
fn replay_figures_and_progress_are_written_at_intervals_and_a_new_limit_at_once() {
    let base = report(&World::with(&desired_state(R3), 3), &desired_state(R3), None);
    let with = |bytes: u64, limit: Option<u64>, done: Option<u64>| {
        let stage = RecoveryStage::SnapshotTransfer;
        let progress = done.map(|done| RecoveryProgress { stage, done, total: 9, remaining_ms: Some(9 - done) });
        let details = ReplayDetails {
            replay: Some(Replay::new(bytes, limit, Some(1_000))),
            progress,
            ..ReplayDetails::default()
        };
        let mut status = base.clone();
        status::add_replays(&mut status, |node| (node == "n2").then_some(details));
        status
    };
    let (idle, copying) = (with(50, None, None), with(50, None, Some(1)));
    let stored = json!(copying);
    assert_eq!(stored["replicas"][1]["replay"], json!({"bytes": 50, "bytesPerSecond": 1000, "estimatedMs": 50}));
    assert_eq!(stored["replicas"][1]["progress"]["remainingMs"], 8);
    assert_eq!(serde_json::from_value::<StreamStatus>(stored).unwrap(), copying);

    assert!(!status::write_due(&idle, &with(7_000_000, None, None), status::INDEX_WRITE_BUSY_MS));
    assert!(status::write_due(&idle, &with(50, Some(1 << 20), None), 0));
    for (old, new) in [(&idle, &copying), (&copying, &with(50, None, Some(2))), (&copying, &idle)] {
        assert!(!status::write_due(old, new, 0) && status::write_due(old, new, status::INDEX_WRITE_BUSY_MS));
    }
}

#[test]
fn a_replay_limit_below_the_minimum_is_invalid() {
    let validate = |limit: &str| {
        let manifest = json!({
            "apiVersion": "headwater.dev/v1alpha1", "kind": "Stream",
            "metadata": {"name": "s"}, "spec": {"maxReplayBytes": limit},
        });
        Desired::from_stream(&serde_json::from_value(manifest).unwrap()).map(drop).map_err(|why| why.to_string())
    };
    assert_eq!((validate("1Mi"), validate("0")), (Ok(()), Ok(())));
    assert_eq!(validate("1M"), Err("spec.maxReplayBytes: must be at least 1Mi, or -1 for no limit".to_owned()));
}

#[test]
fn a_paused_edit_of_the_durability_is_not_in_sync() {
    let world = World::with(&desired_state(R3), 3);
    for (edit, expected) in [("maxMsgs: 5", "True/InSync"), ("allowAsyncFlush: false", "False/Paused")] {
        let mut wanted = desired_state(&format!("{R3}, {edit}"));
        wanted.paused = true;
        assert_eq!(condition(&report(&world, &wanted, None), ConditionType::DurabilityInSync), expected, "{edit}");
    }
}
