//! Subject filters and start positions.

use super::world::*;
use crate::consumer::*;
use crate::ids::{StreamSeq, Timestamp};

#[test]
fn filters_choose_and_counts_are_exact() {
    let mut config = explicit();
    config.filters = Filters::new(["a.*", "b"]);
    let mut world = World::new(config, Tracking::LoggedFirst);
    for subject in ["x", "a.1", "b", "a.b.c", "a.2", "x", "b"] {
        world.messages.publish(subject, world.now);
    }
    assert_eq!(world.info().num_pending, 4);
    world.pull(request("a", 2));
    assert_eq!(delivered(&world.settle()), [(2, 1), (3, 1)]);
    assert_eq!(world.info().num_pending, 2);
    world.remove(5, 5);
    assert_eq!(world.info().num_pending, 1);
    world.messages.publish("a.9", world.now);
    world.messages.publish("x", world.now);
    assert_eq!(world.info().num_pending, 2);
    world.pull(request("a", 9));
    assert_eq!(delivered(&world.settle()), [(7, 1), (8, 1)]);
    assert_eq!(world.info().num_pending, 0);
}

#[test]
fn last_per_subject_starts_with_the_current_values() {
    let mut messages = Messages::default();
    for subject in ["k1", "k2", "k1", "k3", "k2"] {
        messages.publish(subject, 0);
    }
    let config = ConsumerConfig { deliver_policy: DeliverPolicy::LastPerSubject, ..explicit() };
    let mut world = World::over(messages, config, Tracking::LoggedFirst);
    assert_eq!(world.info().num_pending, 3);
    // The first current value is at sequence 3, so the consumer reports 2 as its position.
    assert_eq!(world.info().delivered.stream.get(), 2);
    assert_eq!(world.info().ack_floor.stream.get(), 2);
    world.messages.publish("k1", 0);
    assert_eq!(world.info().num_pending, 4);
    world.pull(request("a", 1));
    assert_eq!(delivered(&world.settle()), [(3, 1)]);
    assert_eq!(world.info().num_pending, 3);
    world.fail_over();
    world.pull(request("a", 9));
    assert_eq!(delivered(&world.settle()), [(4, 1), (5, 1), (6, 1)]);
    assert_eq!(world.info().num_pending, 0);
    world.messages.publish("k1", 0);
    assert_eq!(delivered(&world.settle()), [(7, 1)]);
}

#[test]
fn last_per_subject_keeps_its_initial_values_through_a_failover() {
    let mut messages = Messages::default();
    for subject in ["k1", "k2", "k1", "k2"] {
        messages.publish(subject, 0);
    }
    let config = ConsumerConfig { deliver_policy: DeliverPolicy::LastPerSubject, ..explicit() };
    let mut world = World::over(messages, config, Tracking::LoggedFirst);
    world.messages.publish("k1", 0);
    world.fail_over();
    world.pull(request("a", 9));
    assert_eq!(delivered(&world.settle()), [(3, 1), (4, 1), (5, 1)]);
}

#[test]
fn deliver_policies_start_where_they_say() {
    let mut messages = Messages::default();
    for (at, subject) in ["a", "b", "a", "b"].into_iter().enumerate() {
        messages.publish(subject, at as u64 * SECOND);
    }
    let table = [
        (DeliverPolicy::All, vec![1, 2, 3, 4, 5]),
        (DeliverPolicy::New, vec![5]),
        (DeliverPolicy::Last, vec![4, 5]),
        (DeliverPolicy::ByStartSequence(StreamSeq::new(3)), vec![3, 4, 5]),
        (DeliverPolicy::ByStartTime(Timestamp::new(SECOND + 1)), vec![3, 4, 5]),
    ];
    for (deliver_policy, expected) in table {
        let config = ConsumerConfig { deliver_policy, ..explicit() };
        let mut world = World::over(messages.clone(), config, Tracking::LoggedFirst);
        world.publish(1);
        world.pull(request("a", 9));
        let got: Vec<u64> = delivered(&world.settle()).iter().map(|(seq, _)| *seq).collect();
        assert_eq!(got, expected, "{deliver_policy:?}");
    }
}

#[test]
fn a_long_stretch_without_matches_is_skipped_in_the_log() {
    let mut config = explicit();
    config.filters = Filters::new(["rare"]);
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.messages.last = 70_000;
    world.pull(request("a", 1));
    world.settle();
    assert_eq!(world.state().delivered().stream.get(), 70_000);
    assert_eq!(world.info().ack_floor.stream.get(), 70_000);
    world.messages.publish("rare", 0);
    assert_eq!(delivered(&world.settle()), [(70_001, 1)]);
}

#[test]
fn a_new_filter_counts_from_what_was_delivered() {
    let mut world = world();
    for subject in ["a", "b", "a", "b"] {
        world.messages.publish(subject, 0);
    }
    world.pull(request("r", 1));
    world.settle();
    let config = ConsumerConfig { filters: Filters::new(["b"]), ..explicit() };
    let update =
        ConsumerOp::Update { id: world.id, update: Box::new(UpdateConsumer { config, config_json: "{}".to_owned() }) };
    world.set.apply(&update, &world.messages, &mut world.effects);
    assert_eq!(world.effects.updated, [world.id]);
    world.pump.config_changed(world.set.get(world.id).unwrap());
    world.settle();
    assert_eq!(world.info().num_pending, 2);
    let reset = ConsumerOp::Reset { id: world.id, next: StreamSeq::new(3) };
    world.set.apply(&reset, &world.messages, &mut world.effects);
    world.pump.position_reset(world.set.get(world.id).unwrap());
    world.pull(request("r", 9));
    assert_eq!(delivered(&world.settle()), [(4, 1)]);
    assert_eq!(world.info().delivered.consumer.get(), 1);
}
