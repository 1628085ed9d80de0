//! When a node's store may be discarded, and when a pod may be replaced.

use headwater_crds::{ReplicaPhase, ReplicaRole};
use headwater_plan::Now;
use headwater_plan::redundancy::{PlacedGroup, ReplaceCheck, Risk, check, summary};
use headwater_plan::replace::{Member, Refusal, Trigger, dead_since, decide};
use headwater_plan::wire::{RecoveryReport, Watermarks};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

/// What node `id` reports of a healthy stream on n1 to n`size` that n2 leads.
fn report(id: u64, size: u64) -> RecoveryReport {
    let mode = json!({"sync_mode": "always", "allow_async_flush": false});
    let voter = |id: u64| json!({"node": format!("n{id}"), "node_id": id, "effective": mode, "generation": 1});
    let voters: Vec<Value> = (1..=size).map(voter).collect();
    let role = if id == 2 { ReplicaRole::Leader } else { ReplicaRole::Follower };
    let group = json!({
        "group": 7, "stream": "S", "account": "$G", "role": role, "term": 3, "watermarks": Watermarks::default(),
        "phase": ReplicaPhase::Recovered, "effective": mode, "desired": mode, "promise": mode, "generation": 1,
        "quorum_acked_ms": 10, "voters": voters,
    });
    let node = json!({"cluster_id": "c", "node": format!("n{id}"), "node_id": id, "boot_id": "b", "groups": [group]});
    serde_json::from_value(node).unwrap()
}

fn without_n1(nodes: &[u64], reports: &[RecoveryReport]) -> ReplaceCheck {
    let nodes = nodes.iter().map(|id| format!("n{id}")).collect();
    check("n1", false, &[PlacedGroup { group: 7, stream: "S".into(), nodes, held: true }], reports, reports)
}

#[test]
fn a_store_is_redundant_only_with_a_leader_and_a_majority_elsewhere() {
    for size in 1..=5_u64 {
        let all: Vec<u64> = (1..=size).collect();
        for mask in 0..1_u32 << size {
            let up: Vec<u64> = all.iter().copied().filter(|id| mask & (1 << (id - 1)) != 0).collect();
            let reports: Vec<RecoveryReport> = up.iter().map(|id| report(*id, size)).collect();
            let others = up.iter().filter(|id| **id != 1).count();
            let risks = without_n1(&all, &reports).at_risk;
            assert_eq!(risks.is_empty(), up.contains(&2) && others * 2 > all.len(), "R{size}, up: {up:?}");
            assert!(risks.iter().all(|risk| risk.permanent == (size < 3)), "{risks:?}");
        }
    }
}

#[test]
fn replicas_that_answer_but_cannot_vote_do_not_count() {
    let faults: [fn(&mut [RecoveryReport]); 10] = [
        |r| r[0].groups[0].watermarks.accepted = 1,
        |r| r[1].groups[0].term = 2,
        |r| r[1].groups[0].phase = ReplicaPhase::CatchingUp,
        |r| r[1].groups[0].phase = ReplicaPhase::Quarantined,
        |r| r[1].groups[0].term = 4,
        |r| r[1].groups.clear(),
        |r| r[1].node_id = 33,
        |r| r[0].groups[0].phase = ReplicaPhase::Repairing,
        |r| r[0].groups[0].quorum_acked_ms = Some(5_000),
        |r| r[0].groups[0].voters.truncate(2),
    ];
    let healthy = [report(2, 3), report(3, 3)];
    assert_eq!(without_n1(&[1, 2, 3], &healthy).healthy_nodes, ["n2", "n3"]);
    for (number, fault) in faults.into_iter().enumerate() {
        let mut reports = healthy.clone();
        fault(&mut reports);
        let found = without_n1(&[1, 2, 3], &reports);
        assert!(found.at_risk.len() == 1 && found.healthy_nodes.len() < 2, "fault {number}: {found:?}");
    }
    let moving = without_n1(&[1, 2, 4], &healthy);
    assert_eq!(summary(&moving.at_risk), "stream S has only 1 of 3 voters healthy on the other nodes");
}

#[test]
fn a_follower_of_a_busy_stream_must_have_what_its_leader_had_a_moment_before() {
    let at = |id: u64, accepted: u64| {
        let mut report = report(id, 3);
        report.groups[0].watermarks.accepted = accepted;
        report
    };
    let nodes = ["n1", "n2", "n3"].map(String::from).to_vec();
    let groups = [PlacedGroup { group: 7, stream: "S".into(), nodes, held: true }];
    for (follower, is_safe) in [(99, false), (100, true)] {
        let found = check("n1", false, &groups, &[at(2, 100)], &[at(2, 150), at(3, follower)]);
        assert_eq!(found.at_risk.is_empty(), is_safe, "{found:?}");
    }
}

#[test]
fn a_stream_that_another_node_has_already_lost_holds_nothing_up() {
    let groups = [PlacedGroup { group: 7, stream: "S".into(), nodes: vec!["n2".into()], held: false }];
    let mut reports = [report(2, 1)];
    reports[0].groups[0].phase = ReplicaPhase::Failed;
    assert_eq!(check("n1", false, &groups, &reports, &reports).at_risk.len(), 1, "failed, but not lost");
    reports[0].groups[0].phase_why =
        Some("this node has an empty disk in place of the one that held the only copy of ".into());
    let found = check("n1", false, &groups, &reports, &reports);
    assert!(found.at_risk.is_empty() && found.healthy_nodes == ["n2"], "{found:?}");
}

const TIMEOUT: Trigger = Trigger::Timeout { after_ms: 100, now: Now::from_unix_ms(1_000) };
const COMMAND: Trigger = Trigger::Command { accept_loss: false };
const ACCEPT_LOSS: Trigger = Trigger::Command { accept_loss: true };

fn dead(name: &str, since: i64) -> Member {
    Member { name: name.into(), dead_since: Some(Now::from_unix_ms(since)), ..Member::default() }
}

#[test]
fn only_accepting_the_loss_overrides_an_unverified_quorum() {
    let at_risk = ReplaceCheck { at_risk: vec![Risk::default()], ..ReplaceCheck::default() };
    for answer in [Ok(at_risk), Err("no leader".to_owned())] {
        for begun in [false, true] {
            let target = Member { begun, ..dead("a", 0) };
            for trigger in [TIMEOUT, COMMAND] {
                assert!(decide(&target, &[], &answer, trigger).unwrap_err().can_be_accepted());
            }
            assert_eq!(decide(&target, &[], &answer, ACCEPT_LOSS), Ok(()));
        }
    }
}

#[test]
fn a_running_node_is_replaced_only_to_finish_what_has_begun() {
    let linked = Ok(ReplaceCheck { up: true, ..ReplaceCheck::default() });
    let ready = Member { ready: true, ..Member::default() };
    for trigger in [TIMEOUT, COMMAND, ACCEPT_LOSS] {
        assert_eq!(decide(&dead("a", 0), &[], &linked, trigger), Err(Refusal::StillRunning));
        assert_eq!(decide(&Member { begun: true, ..ready.clone() }, &[], &linked, trigger), Ok(()));
    }
    assert_eq!(decide(&ready, &[], &Err(String::new()), ACCEPT_LOSS), Err(Refusal::StillRunning));
}

#[test]
fn the_timeout_replaces_dead_pods_one_at_a_time() {
    let safe = Ok(ReplaceCheck { healthy_nodes: vec!["healthy".into()], ..ReplaceCheck::default() });
    for early in [dead("a", 901), Member::default()] {
        assert_eq!(decide(&early, &[], &safe, TIMEOUT), Err(Refusal::NotDue));
        assert_eq!(decide(&early, &[], &safe, COMMAND), Ok(()));
    }
    let live = |name: &str, ready: bool| Member { name: name.into(), ready, ..Member::default() };
    for (other, waits) in [
        (live("healthy", true), false),
        (dead("dead too", 0), false),
        (Member { begun: true, ..dead("half replaced", 0) }, true),
        (live("pending", false), true),
        (live("copying", true), true),
    ] {
        let expected = if waits { Err(Refusal::WaitingFor(other.name.clone())) } else { Ok(()) };
        assert_eq!(decide(&dead("a", 900), &[dead("a", 900), other], &safe, TIMEOUT), expected);
    }
}

#[test]
fn a_pod_is_dead_once_no_kubernetes_node_can_run_it() {
    let at = |seconds: i64| Now::from_unix_ms(seconds * 1_000);
    let host = |status: &str, since: i64| -> Node {
        let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": at(since).to_string()});
        serde_json::from_value(json!({"metadata": {}, "status": {"conditions": [ready]}})).unwrap()
    };
    assert_eq!(dead_since(&[host("Unknown", 5), host("False", 7)], Some(at(1))), Some(at(7)));
    assert_eq!(dead_since(&[host("Unknown", 5), host("True", 2)], Some(at(1))), None);
    assert_eq!(dead_since(&[], Some(at(1))), Some(at(1)));
    assert_eq!(dead_since(&[], None), None);
}
