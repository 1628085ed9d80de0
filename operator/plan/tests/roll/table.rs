//! Single decisions of the roll planner: what blocks the restart of a pod.

use headwater_crds::{ReplicaPhase, ReplicaRole};
use headwater_plan::roll::{Budget, ClusterView, PodState, RollStep, Stage, budget, decide, lint};
use headwater_plan::wire::{GroupReport, RecoveryReport, RiskKind};

use crate::world::{Life, World};

/// The decision for three outdated pods, of which hw-2 has been chosen, after `change` has altered the observation.
fn answer(change: impl FnOnce(&mut ClusterView)) -> String {
    let mut world = World::new(3);
    world.template(true);
    let granted = decide(&world.view(), None, world.now());
    world.take(None, &granted).unwrap();
    let recorded = world.recorded.clone();
    let mut view = world.view();
    change(&mut view);
    let decision = decide(&view, recorded.as_ref(), world.now());
    lint(&view, recorded.as_ref(), &decision, world.now()).unwrap();
    decision.step.to_string()
}

fn report(view: &mut ClusterView, pod: usize) -> &mut RecoveryReport {
    view.pods[pod].node.recovery.as_mut().unwrap()
}

fn orders(view: &mut ClusterView, pod: usize) -> &mut GroupReport {
    &mut report(view, pod).groups[1]
}

#[test]
fn a_pod_is_restarted_only_if_nothing_blocks_it() {
    assert_eq!(answer(|_| {}), "restart hw-2");
    let table: Vec<fn(&mut ClusterView)> = vec![
        |view| view.revision = None,
        |view| drop(view.pods.remove(1)),
        |view| view.pods[0].state = PodState::Terminating,
        |view| view.pods[2].state = PodState::Terminating,
        |view| view.pods[1].state = PodState::Unready { why: "probe failed".into() },
        |view| view.pods[2].state = PodState::Unready { why: "probe failed".into() },
        |view| view.pods[0].node.recovery = Err("timeout".into()),
        |view| view.pods[2].node.restart = Err("timeout".into()),
        |view| report(view, 1).node = "hw-7".into(),
        |view| report(view, 1).node_id = 77,
        |view| drop(report(view, 1).groups.pop()),
        |view| orders(view, 1).phase = ReplicaPhase::Persisting,
        |view| orders(view, 2).phase = ReplicaPhase::ReplayingLog,
        |view| orders(view, 1).phase = ReplicaPhase::Quarantined,
        |view| orders(view, 0).role = ReplicaRole::Follower,
        |view| orders(view, 1).term = 9,
        |view| orders(view, 1).role = ReplicaRole::Leader,
        |view| orders(view, 0).learners.push("hw-1".into()),
        |view| orders(view, 0).voters[2].granted = Some(2),
        |view| orders(view, 0).voters[1].node = "hw-9".into(),
        |view| orders(view, 2).role = ReplicaRole::Leader,
        |view| risk(view, "ORDERS", RiskKind::OthersUnfit),
        |view| risk(view, "ORDERS", RiskKind::Unknown),
        |view| risk(view, "ORDERS", RiskKind::FewReplicas),
        |view| risk(view, "", RiskKind::FewReplicas),
        |view| view.pods[2].node.restart.as_mut().unwrap().safe = false,
    ];
    let answers: Vec<String> = table.into_iter().map(answer).collect();
    insta::assert_snapshot!(answers.join("\n"), @r"
    wait: the StatefulSet's controller has not seen the newest template yet
    wait: there are 2 of 3 pods
    wait: hw-0 is being deleted
    wait: hw-2 is being deleted
    wait: hw-1 is not ready: probe failed
    wait: hw-2 is not ready: probe failed
    wait: hw-0 does not answer: timeout
    wait: hw-2 does not answer: timeout
    wait: hw-1 does not answer: node hw-7 answers in its place
    wait: voter hw-1 of the catalog is unavailable: it has a new volume, and has not replaced its old Raft member yet; voter hw-1 of ORDERS is unavailable: it has a new volume, and has not replaced its old Raft member yet
    wait: voter hw-1 of ORDERS is unavailable: it has no replica of this group
    wait: hw-1 is recovering: ORDERS is Persisting
    wait: hw-2 is recovering: ORDERS is ReplayingLog
    choose hw-1
    wait: ORDERS has no leader
    wait: ORDERS has no leader
    wait: ORDERS has no leader
    wait: the membership of ORDERS is changing: waiting for hw-1 to catch up
    wait: the durability of ORDERS is changing at hw-2
    wait: voter hw-9 of ORDERS is unavailable: there is no such pod
    wait: ORDERS has no leader
    wait: without hw-2, ORDERS would be unavailable: the node's reason
    wait: without hw-2, ORDERS would be unavailable: the node's reason
    restart hw-2
    wait: without hw-2, the catalog would be unavailable: the node's reason
    wait: hw-2 does not answer: its restart check failed without giving a reason
    ");
}

fn risk(view: &mut ClusterView, stream: &str, kind: RiskKind) {
    let check = view.pods[2].node.restart.as_mut().unwrap();
    check.safe = false;
    check.blocked.push(headwater_plan::wire::RestartRisk {
        group: 2,
        stream: stream.into(),
        account: "$G".into(),
        kind,
        why: "the node's reason".into(),
    });
}

#[test]
fn a_restarted_pod_is_back_only_with_a_new_boot_id_and_all_its_replicas() {
    let mut world = World::new(3);
    world.template(true);
    for _ in 0..2 {
        let recorded = world.recorded.clone();
        let decision = decide(&world.view(), recorded.as_ref(), world.now());
        world.take(recorded.as_ref(), &decision).unwrap();
    }
    assert_eq!(world.pods[2].life, Life::Leaving);
    (0..4).for_each(|_| {
        world.advance(2);
    });
    assert!(world.is_fit(2));
    let recorded = world.recorded.clone();
    let mut answers = Vec::new();
    let changes: [fn(&mut ClusterView); 4] = [
        |view| report(view, 2).boot_id = "2-1".into(),
        |view| drop(report(view, 2).groups.pop()),
        |view| orders(view, 2).phase = ReplicaPhase::CatchingUp,
        |_| {},
    ];
    for change in changes {
        let mut view = world.view();
        change(&mut view);
        let decision = decide(&view, recorded.as_ref(), world.now());
        let stage = decision.operation.map_or(Stage::Choose, |operation| operation.stage);
        answers.push(format!("{}: {}", stage.as_str(), decision.step));
    }
    insta::assert_snapshot!(answers.join("\n"), @r"
    WaitRecovered: wait: hw-2 has not answered since its restart
    WaitRecovered: wait: voter hw-2 of ORDERS is unavailable: it has no replica of this group
    WaitRecovered: wait: hw-2 is recovering: ORDERS is CatchingUp
    Evict: choose hw-1
    ");
}

#[test]
fn a_running_node_that_has_not_joined_a_cluster_is_replaced() {
    let mut world = World::new(3);
    world.template(true);
    let mut view = world.view();
    for pod in 0..3 {
        view.pods[pod].state = PodState::Unready { why: "the catalog has no leader".into() };
        report(&mut view, pod).cluster_id.clear();
        report(&mut view, pod).groups.clear();
    }
    let decision = decide(&view, None, world.now());
    lint(&view, None, &decision, world.now()).unwrap();
    assert_eq!(decision.step.to_string(), "replace hw-2, which is not serving: its node has not joined a cluster yet");
}

fn may_go(world: &World) -> Budget {
    budget(&world.view(), &RollStep::Done, world.now())
}

#[test]
fn no_second_pod_is_drained_before_the_first_has_recovered() {
    let mut world = World::new(3);
    assert_eq!(may_go(&world), Budget::One);
    world.pods[1].life = Life::Leaving;
    world.elect();
    let mut seen = vec![(world.pods[1].life, may_go(&world))];
    while world.advance(1) {
        seen.push((world.pods[1].life, may_go(&world)));
    }
    insta::assert_snapshot!(format!("{seen:?}"), @"[(Leaving, Unready), (Absent, Unready), (Starting, Unready), (Recovering, Unready), (Up, One)]");
}

#[test]
fn an_unready_pod_may_be_drained_unless_it_is_starting_while_another_is_down() {
    let mut world = World::new(3);
    world.pods[0].life = Life::Broken;
    world.pods[1].life = Life::Broken;
    world.elect();
    assert_eq!(may_go(&world), Budget::Unready);
    world.pods[1].life = Life::Starting;
    assert_eq!(may_go(&world), Budget::Nobody);
}

#[test]
fn the_budget_allows_the_rolls_own_eviction_and_that_of_a_single_node() {
    let mut world = World::new(3);
    world.pods[1].life = Life::Failed;
    assert_eq!(may_go(&world), Budget::Unready);
    world.template(true);
    let granted = decide(&world.view(), None, world.now());
    world.take(None, &granted).unwrap();
    let decision = decide(&world.view(), world.recorded.as_ref(), world.now());
    assert_eq!(decision.step.to_string(), "restart hw-1");
    assert_eq!(budget(&world.view(), &decision.step, world.now()), Budget::One);
    let mut alone = World::new(1);
    alone.pods[0].life = Life::Starting;
    assert_eq!(may_go(&alone), Budget::One);
}
