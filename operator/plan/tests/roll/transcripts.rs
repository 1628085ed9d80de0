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
fn one_pod_at_a_time_and_whoever_leads_goes_last_after_handing_over() {
    let mut script = changed();
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn leadership_that_moves_meanwhile_is_counted_anew() {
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
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    -- hw-1 gets every leadership
    wait: hw-1 recovers: the catalog is CatchingUp, and 4 more
    choose hw-2
    restart hw-2
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 4 more
    choose hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 4 more
    every pod has the newest template
    ");
}

#[test]
fn a_bad_image_costs_one_pod_and_the_next_good_one_mends_it() {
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
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: nothing runs in hw-2, which has the newest template: ImagePullBackOff; correct the template
    -- a quarter of an hour later
    wait: nothing runs in hw-2, which has the newest template: ImagePullBackOff; correct the template (overdue)
    -- a good image
    replace hw-2, which does nothing: ImagePullBackOff
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_cluster_that_never_ran_is_mended_without_waiting_for_anybody() {
    let mut world = World::new(3);
    world.pods.iter_mut().for_each(|pod| pod.life = Life::Broken);
    world.elect();
    world.template(true);
    let mut script = Script::new(world);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    replace hw-2, which does nothing: ImagePullBackOff
    replace hw-1, which does nothing: ImagePullBackOff
    replace hw-0, which does nothing: ImagePullBackOff
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_template_that_changes_in_the_middle_is_the_new_aim() {
    let mut script = changed();
    script.rounds(3);
    script.note("another template");
    script.world.template(true);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    -- another template
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-2
    restart hw-2
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_template_that_is_taken_back_leaves_the_others_alone() {
    let mut script = changed();
    script.round();
    script.note("taken back");
    script.world.revision = 1;
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    -- taken back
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
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn a_replica_that_has_stopped_for_good_is_restarted_first_and_blocks_if_that_does_not_help() {
    let mut script = changed();
    script.world.pods[1].life = Life::Sick;
    script.rounds(6);
    script.note("it stops again");
    script.world.pods[1].life = Life::Sick;
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-2
    -- it stops again
    wait: hw-1 recovers: the catalog is Failed, and 1 more
    ");
}

#[test]
fn an_only_replica_is_away_with_its_pod_and_that_is_said() {
    let mut script = changed();
    script.world.add("ALONE", &[2]);
    script.world.add("PAIR", &[1, 2]);
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2, without ALONE, PAIR meanwhile
    restart hw-2, without ALONE, PAIR meanwhile
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 3 more
    choose hw-1, without PAIR meanwhile
    transfer leadership away from hw-1, without PAIR meanwhile
    restart hw-1, without PAIR meanwhile
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 2 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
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
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn paused_means_still_even_with_a_pod_away() {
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
    wait: the roll is paused by spec.rollout.paused
    -- resumed
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    choose hw-0
    transfer leadership away from hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
    every pod has the newest template
    ");
}

#[test]
fn strategy_manual_leaves_leadership_to_a_person() {
    let mut script = changed();
    script.world.manual = true;
    script.rounds(12);
    script.note("somebody hands over");
    script.world.groups.iter_mut().for_each(|group| group.leader = Some(1));
    script.finish();
    insta::assert_snapshot!(script.text, @r"
    choose hw-2
    restart hw-2
    wait: hw-2 is gone, and the StatefulSet has yet to recreate it
    wait: hw-2 does not answer: connection refused
    wait: hw-2 recovers: the catalog is CatchingUp, and 1 more
    choose hw-1
    restart hw-1
    wait: hw-1 is gone, and the StatefulSet has yet to recreate it
    wait: hw-1 does not answer: connection refused
    wait: hw-1 recovers: the catalog is CatchingUp, and 1 more
    wait: hw-0 leads 2 groups, and rollout.strategy Manual leaves it to you to transfer leadership: kubectl headwater transfer-leader --from hw-0
    -- somebody hands over
    choose hw-0
    restart hw-0
    wait: hw-0 is gone, and the StatefulSet has yet to recreate it
    wait: hw-0 does not answer: connection refused
    wait: hw-0 recovers: the catalog is CatchingUp, and 1 more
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
fn a_refused_eviction_is_asked_for_again_and_becomes_overdue() {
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
