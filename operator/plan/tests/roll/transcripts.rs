//! Golden transcripts of whole rolling restarts.

use headwater_plan::roll::RollStep;

use crate::world::{Life, Script, World};

/// Three pods, and a template that they do not have yet.
fn changed() -> Script {
    let mut world = World::new(3);
    world.template(true);
    Script::new(world)
}

#[test]
fn pods_restart_one_at_a_time_and_the_leader_last_after_a_transfer() {
    let mut script = changed();
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn the_order_follows_leadership_changes_during_the_roll() {
    let mut script = changed();
    script.world.add("A", &[1, 0, 2]);
    script.world.add("B", &[2, 0, 1]);
    script.world.add("C", &[2, 0, 1]);
    script.rounds(5);
    script.note("hw-1 gets every leadership");
    script.world.groups.iter_mut().for_each(|group| group.leader = Some(1));
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-1
    transfer leadership away from hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    -- hw-1 gets every leadership
    wait: hw-1 is recovering: the catalog is CatchingUp, and 4 more
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 4 more
    choose hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 4 more
    every pod has the newest template
    ");
}

#[test]
fn a_bad_image_breaks_one_pod_and_the_next_good_one_fixes_it() {
    let mut script = Script::new(World::new(3));
    script.world.template(false);
    script.rounds(6);
    script.note("a quarter of an hour later");
    script.pass(900_000);
    script.round();
    script.note("a good image");
    script.world.template(true);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 cannot start with the newest template: ImagePullBackOff; correct the template
    -- a quarter of an hour later
    wait: hw-2 cannot start with the newest template: ImagePullBackOff; correct the template (overdue)
    -- a good image
    replace hw-2, which is not serving: ImagePullBackOff
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_cluster_that_never_ran_has_all_pods_replaced_without_waiting() {
    let mut world = World::new(3);
    world.pods.iter_mut().for_each(|pod| pod.life = Life::Broken);
    world.elect();
    world.template(true);
    let mut script = Script::new(world);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    replace hw-2, which is not serving: ImagePullBackOff
    replace hw-1, which is not serving: ImagePullBackOff
    replace hw-0, which is not serving: ImagePullBackOff
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_template_change_during_the_roll_becomes_its_target() {
    let mut script = changed();
    script.rounds(3);
    script.note("another template");
    script.world.template(true);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    -- another template
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_reverted_template_restarts_no_pod() {
    let mut script = changed();
    script.round();
    script.note("reverted");
    script.world.revision = 1;
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    -- reverted
    every pod has the newest template
    ");
}

#[test]
fn a_pod_that_recovers_by_itself_is_waited_for() {
    let mut script = changed();
    script.rounds(2);
    script.note("hw-1 crashes while hw-2 is away");
    script.world.crash(1);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    -- hw-1 crashes while hw-2 is away
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_pod_with_a_failed_replica_restarts_first_and_blocks_if_it_fails_again() {
    let mut script = changed();
    script.world.pods[1].life = Life::Failed;
    script.rounds(6);
    script.note("it stops again");
    script.world.pods[1].life = Life::Failed;
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-2
    -- it stops again
    wait: hw-1 is recovering: the catalog is Failed, and 1 more
    ");
}

#[test]
fn streams_with_too_few_replicas_are_reported_as_interrupted() {
    let mut script = changed();
    script.world.add("ALONE", &[2]);
    script.world.add("PAIR", &[1, 2]);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2, without ALONE, PAIR meanwhile
    restart hw-2, without ALONE, PAIR meanwhile
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 3 more
    choose hw-1, without PAIR meanwhile
    transfer leadership away from hw-1, without PAIR meanwhile
    restart hw-1, without PAIR meanwhile
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 2 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_single_node_rolls_with_downtime() {
    let mut world = World::new(1);
    world.template(true);
    let mut script = Script::new(world);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-0, without the catalog, ORDERS meanwhile
    restart hw-0, without the catalog, ORDERS meanwhile
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_paused_roll_takes_no_step_even_while_a_pod_is_down() {
    let mut script = changed();
    script.rounds(2);
    script.note("paused");
    script.world.paused = true;
    script.rounds(8);
    script.note("resumed");
    script.world.paused = false;
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    -- paused
    wait: the roll is paused; status.rollout.pausedBy says by whom
    -- resumed
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn the_manual_strategy_waits_for_an_administrator_to_transfer_leadership() {
    let mut script = changed();
    script.world.manual = true;
    script.rounds(12);
    script.note("an administrator transfers leadership");
    script.world.groups.iter_mut().for_each(|group| group.leader = Some(1));
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-2 does not answer: connection refused
    wait: hw-2 is recovering: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-1 does not answer: connection refused
    wait: hw-1 is recovering: the catalog is CatchingUp, and 1 more
    wait: hw-0 leads 2 groups, and rollout.strategy Manual requires you to transfer leadership: kubectl headwater transfer-leader --from hw-0
    -- an administrator transfers leadership
    choose hw-0
    restart hw-0
    wait: hw-0 was deleted, and the StatefulSet has not recreated it yet
    wait: hw-0 does not answer: connection refused
    wait: hw-0 is recovering: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_durability_change_and_a_change_of_size_go_first() {
    let mut script = changed();
    script.world.groups[1].moving = Some(2);
    script.round();
    script.world.groups[1].moving = None;
    script.world.busy = true;
    script.round();
    script.world.busy = false;
    script.round();
    insta::assert_snapshot!(script.text, @r"
    wait: the durability of ORDERS is changing at hw-2
    wait: the cluster is being scaled
    choose hw-2
    ");
}

#[test]
fn a_refused_eviction_is_retried_and_becomes_overdue() {
    let mut script = changed();
    script.world.refuses = true;
    script.rounds(2);
    script.pass(900_000);
    script.round();
    script.note("allowed");
    script.world.refuses = false;
    assert!(matches!(script.round().step, RollStep::Evict { .. }));
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    refused: a disruption budget refuses
    restart hw-2 (overdue)
    refused: a disruption budget refuses
    -- allowed
    restart hw-2 (overdue)
    ");
}
