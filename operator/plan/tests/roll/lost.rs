//! An R1 stream that has lost its volume does not hold up maintenance.

use headwater_crds::{ReplicaPhase, ReplicaRole};
use headwater_plan::roll::{Budget, ClusterView, budget, decide, lint};
use headwater_plan::wire::{GroupReport, Loss};

use crate::world::World;

/// Whether a drain and a roll may proceed while hw-0 has a failed R1 stream.
fn maintenance(why: &str, losses: &[Loss]) -> (bool, bool) {
    let view_of = |world: &World| -> ClusterView {
        let mut view = world.view();
        let groups = &mut view.pods[0].node.recovery.as_mut().unwrap().groups;
        let failed = GroupReport {
            group: 99,
            stream: "R1".to_owned(),
            role: ReplicaRole::Unknown,
            leader: None,
            phase: ReplicaPhase::Failed,
            phase_why: Some(why.to_owned()),
            losses: losses.to_vec(),
            voters: Vec::new(),
            ..groups[1].clone()
        };
        groups.push(failed);
        view
    };
    let mut world = World::new(3);
    let view = view_of(&world);
    let may_drain = budget(&view, &decide(&view, None, world.now()).step, world.now()) == Budget::One;

    world.template(true);
    let granted = decide(&world.view(), None, world.now());
    world.take(None, &granted).unwrap();
    let view = view_of(&world);
    let decision = decide(&view, world.recorded.as_ref(), world.now());
    lint(&view, world.recorded.as_ref(), &decision, world.now()).unwrap();
    (may_drain, decision.step.to_string() == "restart hw-2")
}

#[test]
fn a_lost_stream_blocks_neither_drains_nor_rolls_and_another_failure_blocks_both() {
    assert_eq!(maintenance("gone", &[Loss::total(String::new(), String::new())]), (true, true));
    let from_0_1_0 = "this node has an empty disk in place of the one that held the only copy of R1, whose messages are \
                      lost: delete the stream";
    assert_eq!(maintenance(from_0_1_0, &[]), (true, true));
    assert_eq!(maintenance("flush failed", &[]), (false, false));
}
