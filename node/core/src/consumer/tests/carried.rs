//! Waiting pulls that move to the next leader's pump.

use serde_json::json;

use super::leader::Leader;
use super::world::*;
use crate::consumer::status::Unserved;
use crate::consumer::*;
use crate::ids::Timestamp;
use crate::stream::Settings;

fn without_acks() -> World {
    World::new(
        ConsumerConfig { ack_policy: AckPolicy::None, max_waiting: Some(2), ..explicit() },
        Tracking::LoggedAfter,
    )
}

fn take_all(world: &mut World) -> Vec<CarriedPull> {
    let (state, now) = (world.set.get(world.id).unwrap(), Timestamp::new(world.now));
    std::iter::from_fn(|| world.pump.take_pull(state, now)).collect()
}

/// Starts the pump of a leader whose clock is far ahead, and returns the pulls as that leader reads them.
fn transfer(world: &mut World) -> Vec<CarriedPull> {
    let body = CarriedPull::encode_all(&take_all(world), Timestamp::new(world.now));
    world.wait(1000 * SECOND);
    world.fail_over();
    CarriedPull::decode_all(&body, Timestamp::new(world.now)).unwrap()
}

fn put_all(world: &mut World, pulls: Vec<CarriedPull>) {
    pulls.into_iter().rev().for_each(|pull| world.pump.put_pull(pull));
}

#[test]
fn a_carried_pull_keeps_what_is_left_of_its_limits_and_timers() {
    let run = |is_carried: bool| {
        let mut world = without_acks();
        world.publish(2);
        let (expires_ns, heartbeat_ns) = (Some(10 * SECOND), Some(4 * SECOND));
        world.pull(PullRequest { expires_ns, heartbeat_ns, max_bytes: Some(5000), ..request("a", 5) });
        world.settle();
        let mut seconds = Vec::new();
        for second in 1..=10 {
            world.wait(SECOND);
            if second == 3 && is_carried {
                let pulls = transfer(&mut world);
                put_all(&mut world, pulls);
            }
            world.publish(u64::from(second == 5));
            seconds.push(world.settle());
        }
        seconds
    };
    let carried = run(true);
    assert_eq!(carried, run(false));
    assert_eq!(delivered(&carried.concat()), [(3, 1)]);
    assert_eq!(statuses(&carried.concat()), ["a 100 Idle Heartbeat", "a 100 Idle Heartbeat", "a 408 Request Timeout"]);
}

#[test]
fn carried_pulls_keep_their_turns_ahead_of_younger_ones_even_above_max_waiting() {
    let mut world = without_acks();
    world.pull(request("a", 2));
    world.pull(request("b", 1));
    world.publish(1);
    world.settle();
    let pulls = transfer(&mut world);
    world.pull(request("young", 1));
    world.settle();
    put_all(&mut world, pulls);
    world.publish(4);
    let inbox = |action| match action {
        PumpAction::Deliver(delivery) => delivery.to,
        other => panic!("{other:?}"),
    };
    assert_eq!(Vec::from_iter(world.settle().into_iter().map(inbox)), ["b", "a", "young"]);
}

#[test]
fn a_pull_that_expires_on_its_way_times_out_at_the_next_leader() {
    let mut world = without_acks();
    world.pull(PullRequest { expires_ns: Some(SECOND), ..request("a", 1) });
    world.settle();
    world.wait(2 * SECOND);
    let pulls = transfer(&mut world);
    put_all(&mut world, pulls);
    world.wait(1);
    assert_eq!(statuses(&world.settle()), ["a 408 Request Timeout"]);
}

#[test]
fn a_pull_is_not_carried_until_its_deliveries_are_logged() {
    let mut world = without_acks();
    world.publish(1);
    world.pull(request("a", 3));
    world.poll();
    assert!(take_all(&mut world).is_empty());
    world.settle();
    let ends = Vec::from_iter(take_all(&mut world).into_iter().map(|pull| pull.end().1));
    assert_eq!(ends, [Status::LeadershipChange(Unserved { messages: 2, bytes: 0 })]);
}

#[test]
fn consumers_with_acks_priority_groups_or_push_delivery_carry_nothing() {
    for (config, is_carried) in [
        (json!({"ack_policy": "none", "mem_storage": true}), true),
        (json!({"ack_policy": "explicit"}), false),
        (json!({"ack_policy": "none", "priority_policy": "pinned_client", "priority_groups": ["g"]}), false),
        (json!({"ack_policy": "none", "deliver_subject": "push"}), false),
    ] {
        let mut leader = Leader::new(Settings::default());
        let id = leader.create(config.clone());
        if config["deliver_subject"].is_null() {
            leader.pull(id, "a", 1);
        }
        leader.run(0);
        let taken = leader.pumps.get_mut(id).unwrap().take_pull(leader.state.consumers().get(id).unwrap(), leader.now);
        assert_eq!(taken.is_some(), is_carried, "{config}");
    }
}

#[test]
fn carried_pulls_keep_their_bytes_and_a_cut_is_refused() {
    let body = [7, 2, b'i', b'n', 3, 5, 100, 20, 9, 4];
    let now = Timestamp::new(SECOND);
    let pulls = CarriedPull::decode_all(&body, now).unwrap();
    assert_eq!((pulls[0].consumer().get(), pulls[0].inbox()), (7, &b"in"[..]));
    assert_eq!(CarriedPull::encode_all(&pulls, now.plus_ns(2)), [7, 2, b'i', b'n', 3, 5, 100, 18, 9, 6]);
    for cut in 1..body.len() {
        assert!(CarriedPull::decode_all(&body[..cut], now).is_err(), "{cut}");
    }
}
