//! Golden transcripts of whole changes to a stream.

use headwater_crds::ReplicaPhase;
use headwater_plan::Desired;
use headwater_plan::wire::Owner;

use crate::world::{Script, World, desired_state};

const ASYNC: &str = "replicas: 3, allowAsyncFlush: true";
const SYNC: &str = "replicas: 3, allowAsyncFlush: false";

/// Three nodes with a stream created from the spec `from`, whose desired spec is now `to`.
fn script(from: &str, to: &str) -> Script {
    Script::new(World::with(&desired_state(from), 3), desired_state(to))
}

/// The transcript of such a change, with up to `drain` entries persisted between two rounds. `before` prepares the
/// world.
fn change(from: &str, to: &str, drain: u64, before: impl FnOnce(&mut World)) -> String {
    let mut script = script(from, to);
    before(&mut script.world);
    script.finish(drain);
    script.text
}

fn other() -> Owner {
    Owner { namespace: "shop".into(), name: "other".into(), uid: "u2".into(), adopted: false }
}

#[test]
fn a_stream_is_created_and_then_idle() {
    let mut script = Script::new(World::empty(3), desired_state(ASYNC));
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do create the stream
    done
    ");
}

#[test]
fn async_to_sync_drains_followers_in_order_of_lag_and_the_leader_after_a_transfer() {
    let text = change(ASYNC, SYNC, 150, |world| {
        world.committed = 1_000;
        for (name, persisted) in [("n1", 990), ("n2", 300), ("n3", 980)] {
            world.node(name).persisted = persisted;
        }
    });
    insta::assert_snapshot!(text, @r"
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    do switch n3 to the new durability
    do switch n2 to the new durability
    wait: n2 is flushing earlier messages: persisted 900, barrier 1011
    do transfer leadership from n1 to n3
    do switch n1 to the new durability
    done
    ");
}

#[test]
fn sync_to_async_takes_effect_at_each_grant() {
    insta::assert_snapshot!(change(SYNC, ASYNC, 0, |_| {}), @r"
    do update the stream: metadata.headwater.allow_async_flush false → true
    do start changing durability to always+async (generation 2)
    do switch n2 to the new durability
    do switch n3 to the new durability
    do transfer leadership from n1 to n2
    do switch n1 to the new durability
    done
    ");
}

#[test]
fn an_unreachable_voter_blocks_every_grant_and_returns_to_the_change() {
    let mut script = script(ASYNC, SYNC);
    script.world.node("n3").up = false;
    script.note("n3 is down");
    for _ in 0..3 {
        script.round();
        script.world.pass(0, 100);
    }
    script.note("n3 returns, catching up");
    script.world.node("n3").up = true;
    script.world.node("n3").phase = ReplicaPhase::CatchingUp;
    script.round();
    script.note("n3 has recovered");
    script.world.node("n3").phase = ReplicaPhase::Recovered;
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    -- n3 is down
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    wait: voter n3 does not answer: connection refused
    -- n3 returns, catching up
    wait: n3 is CatchingUp
    -- n3 has recovered
    do switch n2 to the new durability
    do switch n3 to the new durability
    do transfer leadership from n1 to n2
    do switch n1 to the new durability
    done
    ");
}

#[test]
fn a_leader_that_changes_in_the_middle_is_still_last() {
    let mut script = script(ASYNC, SYNC);
    script.rounds(3);
    script.world.pass(0, 100);
    script.note("n3 is elected");
    script.world.elect("n3");
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    do switch n2 to the new durability
    -- n3 is elected
    do switch n1 to the new durability
    do transfer leadership from n3 to n1
    do switch n3 to the new durability
    done
    ");
}

#[test]
fn a_reversal_in_the_middle_is_a_new_generation() {
    let mut script = script(ASYNC, SYNC);
    script.world.committed = 500;
    script.rounds(4);
    script.note("the manifest goes back to async");
    script.desired_state = desired_state(ASYNC);
    script.finish(1_000);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    do switch n2 to the new durability
    wait: n2 is flushing earlier messages: persisted 1, barrier 501
    -- the manifest goes back to async
    do update the stream: metadata.headwater.allow_async_flush false → true
    do start changing durability to always+async (generation 3)
    do switch n2 to the new durability
    done
    ");
}

#[test]
fn no_leader_means_waiting() {
    let mut script = script(ASYNC, ASYNC);
    script.world.leader = None;
    script.round();
    script.world.nodes.values_mut().for_each(|node| node.up = false);
    script.round();
    insta::assert_snapshot!(script.text, @r"
    wait: no leader: no replica leads
    wait: no leader: no replica answers
    ");
}

#[test]
fn an_r1_stream_switches_without_a_leadership_transfer() {
    let mut script =
        Script::new(World::with(&desired_state("replicas: 1"), 1), desired_state("replicas: 1, syncMode: noWait"));
    script.finish(100);
    script.note("allowAsyncFlush has no effect on one replica");
    script.desired_state = desired_state("replicas: 1, syncMode: noWait, allowAsyncFlush: false");
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: metadata.headwater.sync_mode always → noWait
    do start changing durability to noWait+async (generation 2)
    do switch n1 to the new durability
    done
    -- allowAsyncFlush has no effect on one replica
    do update the stream: metadata.headwater.allow_async_flush true → false
    done
    ");
}

#[test]
fn a_change_by_a_plain_client_is_carried_out_without_a_manifest() {
    let mut world = World::with(&desired_state(ASYNC), 3);
    world.set_owner(None);
    world.set_metadata("headwater.sync_mode", "noWait");
    let mut script = Script::new(world, Desired::unmanaged("$G", "ORDERS"));
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do start changing durability to noWait+async (generation 2)
    do switch n2 to the new durability
    do switch n3 to the new durability
    do transfer leadership from n1 to n2
    do switch n1 to the new durability
    done
    ");
}

#[test]
fn an_existing_stream_is_adopted_with_its_own_values() {
    let mut world = World::with(&desired_state("replicas: 3, maxAge: 1h, allowDirect: true"), 3);
    world.set_owner(None);
    let mut script = Script::new(world, desired_state("maxMsgs: 10"));
    script.finish(100);
    let kept = &script.world.stream.as_ref().unwrap().config;
    assert_eq!(kept["num_replicas"], 3);
    assert_eq!(kept["allow_direct"], true);
    insta::assert_snapshot!(script.text, @r"
    do adopt the stream: max_msgs -1 → 10
    done
    ");
}

/// The desired state of an object that was recreated under the same name.
fn applied_again(spec: &str) -> Desired {
    let mut desired_state = desired_state(spec);
    desired_state.owner.uid = "u9".into();
    desired_state
}

#[test]
fn a_recreated_object_adopts_its_predecessors_stream() {
    let world = World::with(&desired_state("replicas: 3, maxMsgs: 1000, maxAge: 1h, discard: new, storage: memory"), 3);
    let before = world.stream.as_ref().unwrap().config.clone();
    let mut script = Script::new(world, applied_again("adoptionPolicy: Never"));
    script.round();
    script.desired_state = applied_again("");
    script.finish(100);
    assert_eq!(script.world.stream.as_ref().unwrap().config, before);
    script.note("a field that it sets, and then leaves out again");
    script.desired_state = applied_again("maxMsgs: 10");
    script.finish(100);
    script.desired_state = applied_again("");
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    wait: the stream already exists; set adoptionPolicy: IfUnowned to adopt it, or use another name
    do adopt the stream: nothing changes
    done
    -- a field that it sets, and then leaves out again
    do update the stream: max_msgs 1000 → 10
    done
    done
    ");
}

#[test]
fn an_object_that_manages_its_stream_goes_back_to_defaults() {
    let mut script = script("replicas: 3, maxMsgs: 1000", "replicas: 3");
    script.finish(100);
    script.note("the record has an older UID, and status says that the stream is this object's");
    script.desired_state = applied_again("replicas: 3, maxMsgs: 7, adoptionPolicy: Never");
    script.desired_state.applied_to = Some(script.world.stream.as_ref().unwrap().created.clone());
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: max_msgs 1000 → -1
    done
    -- the record has an older UID, and status says that the stream is this object's
    do update the stream: max_msgs -1 → 7
    done
    ");
}

#[test]
fn a_recreated_create_only_object_adopts_its_stream_unchanged() {
    let world = World::with(&desired_state("replicas: 3, maxMsgs: 1000"), 3);
    let mut script = Script::new(world, applied_again("maxMsgs: 5, updatePolicy: CreateOnly"));
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    do adopt the stream: nothing changes
    wait: not corrected, by updatePolicy: max_msgs
    ");
}

#[test]
fn a_size_that_has_to_wait_does_not_hold_an_adoption_up() {
    let world = World::with(&desired_state("replicas: 3"), 3);
    let mut script = Script::new(world, applied_again("replicas: 5, maxMsgs: 5"));
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    do adopt the stream: max_msgs -1 → 5
    wait: 5 replicas need 5 nodes, and the cluster has 3
    ");
}

#[test]
fn an_object_deletes_only_what_it_has_adopted() {
    let world = World::with(&desired_state("replicas: 3"), 3);
    let mut script = Script::new(world, applied_again("deletionPolicy: Delete"));
    script.desired_state.deleting = true;
    script.round();
    script.desired_state.deleting = false;
    script.finish(100);
    script.desired_state.deleting = true;
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    done
    do adopt the stream: nothing changes
    done
    do delete the stream and its messages
    done
    ");
}

#[test]
fn somebody_elses_stream_is_left_alone() {
    let mut world = World::with(&desired_state(ASYNC), 3);
    world.set_owner(Some(other()));
    let mut script = Script::new(world, desired_state(SYNC));
    script.round();
    script.desired_state = desired_state("replicas: 3, adoptionPolicy: Always");
    script.round();
    insta::assert_snapshot!(script.text, @r"
    wait: the stream belongs to shop/other; delete that object, use another name, or set adoptionPolicy: Always
    do adopt the stream from shop/other: nothing changes
    ");
}

#[test]
fn an_immutable_field_is_reported_and_no_step_is_taken() {
    let mut script = script("replicas: 3, storage: memory, denyPurge: true", "replicas: 3, storage: file");
    script.round();
    insta::assert_snapshot!(script.text, @r"
    wait: storage is memory and cannot become file; correct the manifest, or delete the stream to recreate it
    ");
}

#[test]
fn a_change_of_size_waits_for_the_durability_change_and_other_fields_do_not() {
    let mut script = script(ASYNC, SYNC);
    script.rounds(3);
    script.note("the manifest asks for one replica and an age limit");
    script.desired_state = desired_state("replicas: 1, maxAge: 1h, allowAsyncFlush: false");
    script.finish(1);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    do switch n2 to the new durability
    -- the manifest asks for one replica and an age limit
    do update the stream: max_age 0 → 3600000000000
    do switch n3 to the new durability
    wait: the number of replicas changes once every voter answers and the durability change is complete
    do transfer leadership from n1 to n2
    wait: the number of replicas changes once every voter answers and the durability change is complete
    do switch n1 to the new durability
    wait: the number of replicas changes once every voter answers and the durability change is complete
    do update the stream: num_replicas 3 → 1
    done
    ");
}

#[test]
fn a_size_that_cannot_be_reached_can_be_corrected() {
    let mut script = script(ASYNC, ASYNC);
    script.note("five replicas were asked for, and there are three nodes");
    script.world.stream.as_mut().unwrap().config["num_replicas"] = 5.into();
    script.world.set_metadata("headwater.allow_async_flush", "false");
    script.desired_state = desired_state("replicas: 5, allowAsyncFlush: false");
    script.rounds(2);
    script.note("three again");
    script.desired_state = desired_state(SYNC);
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    -- five replicas were asked for, and there are three nodes
    do start changing durability to always+sync (generation 2)
    wait: the number of replicas is changing: 3 voting, 0 catching up, 5 wanted
    -- three again
    do update the stream: num_replicas 5 → 3
    do switch n2 to the new durability
    do switch n3 to the new durability
    do transfer leadership from n1 to n2
    do switch n1 to the new durability
    done
    ");
}

#[test]
fn more_replicas_than_nodes_wait_while_other_fields_are_applied() {
    let mut script = script(ASYNC, "replicas: 5, maxAge: 1h");
    script.rounds(2);
    script.note("fewer are possible");
    script.desired_state = desired_state("replicas: 2, maxAge: 1h");
    script.finish(100);
    insta::assert_snapshot!(script.text, @r"
    do update the stream: max_age 0 → 3600000000000
    wait: 5 replicas need 5 nodes, and the cluster has 3
    -- fewer are possible
    do update the stream: num_replicas 3 → 2
    done
    ");
}

#[test]
fn a_stream_is_deleted_only_under_policy_delete_and_only_if_it_is_ours() {
    let mut script = script(ASYNC, ASYNC);
    script.desired_state.deleting = true;
    script.note("policy Retain");
    script.round();
    script.note("policy Delete, not ours");
    script.desired_state = desired_state("deletionPolicy: Delete");
    script.desired_state.deleting = true;
    script.world.set_owner(Some(other()));
    script.round();
    script.note("policy Delete, ours");
    script.world.set_owner(Some(script.desired_state.owner.clone()));
    script.rounds(2);
    insta::assert_snapshot!(script.text, @r"
    -- policy Retain
    done
    -- policy Delete, not ours
    done
    -- policy Delete, ours
    do delete the stream and its messages
    done
    ");
}

#[test]
fn paused_create_only_and_observe_only_objects_change_nothing() {
    let mut script = script(ASYNC, "replicas: 3, maxMsgs: 5");
    script.desired_state.paused = true;
    script.round();
    script.desired_state = desired_state("replicas: 3, maxMsgs: 5, updatePolicy: CreateOnly");
    script.round();
    script.desired_state = desired_state("replicas: 3, maxMsgs: 5, updatePolicy: ObserveOnly");
    script.round();
    script.world.stream = None;
    script.round();
    insta::assert_snapshot!(script.text, @r"
    wait: changes are paused by the annotation headwater.dev/paused
    wait: not corrected, by updatePolicy: max_msgs
    wait: not corrected, by updatePolicy: max_msgs
    wait: the stream does not exist, and updatePolicy: ObserveOnly forbids creating it
    ");
}

#[test]
fn nothing_moves_while_a_pod_is_being_restarted() {
    let mut world = World::with(&desired_state(ASYNC), 3);
    let mut text = String::new();
    for to in [SYNC, "replicas: 2"] {
        let desired_state = desired_state(to);
        for restarting in [Some("headwater-1".to_owned()), None] {
            for _ in 0..3 {
                let mut seen = world.observe();
                seen.restarting.clone_from(&restarting);
                let next = headwater_plan::plan(&desired_state, &seen, world.now());
                headwater_plan::lint(&desired_state, &seen, &next, world.now()).unwrap();
                text.push_str(&headwater_plan::render::plan(&next));
                world.take(&desired_state, &seen, &next).unwrap();
            }
        }
    }
    insta::assert_snapshot!(text, @r"
    do update the stream: metadata.headwater.allow_async_flush true → false
    do start changing durability to always+sync (generation 2)
    wait: headwater-1 is being restarted; this continues once it has recovered
    do switch n2 to the new durability
    wait: n2 is flushing earlier messages: persisted 1, barrier 2
    wait: n2 is flushing earlier messages: persisted 1, barrier 2
    do update the stream: metadata.headwater.allow_async_flush false → true
    do start changing durability to always+async (generation 3)
    wait: the number of replicas changes once every voter answers and the durability change is complete
    wait: the number of replicas changes once every voter answers and the durability change is complete
    do update the stream: num_replicas 3 → 2
    done
    done
    ");
}
