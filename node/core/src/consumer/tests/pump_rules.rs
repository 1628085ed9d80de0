//! When a consumer delivers, waits and is deleted.

use super::world::*;
use crate::consumer::*;
use crate::ids::Timestamp;

#[test]
fn a_message_is_sent_only_after_its_entry_is_applied() {
    let mut world = world();
    world.publish(2);
    world.pull(request("a", 2));
    world.poll();
    assert!(world.actions.is_empty());
    assert_eq!(world.log.len(), 1, "one proposal for the whole turn");
    world.apply_one();
    assert_eq!(delivered(&world.actions), [(1, 1), (2, 1)]);
    let PumpAction::Deliver(first) = &world.actions[0] else {
        panic!("{:?}", world.actions);
    };
    assert_eq!((first.cseq.get(), first.pending, &first.to[..]), (1, 1, &b"a"[..]));
}

/// Peers can read a message that this replica cannot, so it is not skipped, even with ack policy "none".
#[test]
fn what_cannot_be_read_here_waits_for_another_leader() {
    let ack_none = ConsumerConfig { ack_policy: AckPolicy::None, ..explicit() };
    for (config, tracking) in [
        (explicit(), Tracking::LoggedFirst),
        (ack_none.clone(), Tracking::LoggedFirst),
        (ack_none.clone(), Tracking::LoggedAfter),
        (ack_none, Tracking::Local),
    ] {
        let mut world = World::new(config, tracking);
        world.publish(3);
        world.messages.unreadable.insert(2);
        world.pull(request("a", 3));
        assert_eq!(delivered(&world.settle()), [(1, 1)]);
        let again = world.pump.next_deadline(world.state()).expect("it is tried again");
        assert!(again > Timestamp::new(world.now) && again <= Timestamp::new(world.now + SECOND));
        world.messages.unreadable.clear();
        world.wait(SECOND);
        assert_eq!(delivered(&world.settle()), [(2, 1), (3, 1)], "{tracking:?}");
    }
}

/// The delivery of the second message fails, which terminates it.
#[test]
fn a_lost_message_that_makes_a_dead_letter_costs_no_request() {
    let config = ConsumerConfig { dead_letter_stream: Some("D".into()), ..explicit() };
    let mut world = World::new(config, Tracking::LoggedAfter);
    world.publish(5);
    world.messages.lost.insert(2);
    world.pull(request("a", 2));
    assert_eq!(delivered(&world.settle()), [(1, 1), (2, 1), (3, 1)]);
}

#[test]
fn lost_messages_cost_no_request() {
    for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter, Tracking::Local] {
        let mut world = World::new(explicit(), tracking);
        world.publish(5);
        world.messages.lost.extend([2, 3]);
        world.pull(request("a", 3));
        assert_eq!(delivered(&world.settle()), [(1, 1), (4, 1), (5, 1)], "{tracking:?}");
        // A message that was delivered before it was damaged is pending, and becomes due.
        world.messages.lost.insert(4);
        world.pull(request("b", 3));
        world.wait(31 * SECOND);
        let actions = world.settle();
        assert_eq!(delivered(&actions), [(1, 2), (5, 2)], "{tracking:?}");
        let ended = |action: &PumpAction| match action {
            PumpAction::Event(ConsumerEvent::Terminated { seq, .. }) => Some(seq.get()),
            _ => None,
        };
        assert_eq!(actions.iter().filter_map(ended).collect::<Vec<_>>(), [4]);
        let info = world.info();
        assert_eq!((info.num_pending, info.num_ack_pending), (0, 2), "{tracking:?}");
    }
}

#[test]
fn tracking_after_the_fact_sends_at_once() {
    for tracking in [Tracking::LoggedAfter, Tracking::Local] {
        let mut world = World::new(explicit(), tracking);
        world.publish(1);
        world.pull(request("a", 1));
        world.poll();
        assert_eq!(delivered(&world.actions), [(1, 1)]);
        assert_eq!(world.log.is_empty(), tracking == Tracking::Local);
        world.settle();
        assert_eq!(world.info().num_ack_pending, 1);
        world.ack_with_reply(1, AckVerb::Ack, Some("r"));
        let actions = world.settle();
        assert_eq!(actions, [PumpAction::AckReply { to: "r".into() }]);
        assert_eq!(world.info().num_ack_pending, 0);
        let replicated = world.state().delivered().stream.get();
        assert_eq!(replicated, u64::from(tracking != Tracking::Local));
    }
}

#[test]
fn tracking_follows_config_and_stream() {
    let limits = StreamTraits { replicated: true, limits_retention: true };
    let work_queue = StreamTraits { limits_retention: false, ..limits };
    let single = StreamTraits { replicated: false, ..limits };
    let memory = ConsumerConfig { mem_storage: true, ..explicit() };
    let ack_none = ConsumerConfig { ack_policy: AckPolicy::None, ..explicit() };
    let ordered = ConsumerConfig { durable: false, mem_storage: true, ..ack_none.clone() };
    let one_replica = ConsumerConfig { replicas: 1, ..explicit() };
    let table = [
        (&explicit(), limits, Tracking::LoggedFirst),
        (&memory, limits, Tracking::LoggedFirst),
        (&ordered, limits, Tracking::Local),
        (&ordered, work_queue, Tracking::LoggedAfter),
        (&memory, work_queue, Tracking::LoggedFirst),
        (&one_replica, limits, Tracking::LoggedFirst),
        (&one_replica, single, Tracking::LoggedAfter),
        (&ack_none, limits, Tracking::LoggedAfter),
        (&explicit(), single, Tracking::LoggedAfter),
    ];
    for (config, stream, expected) in table {
        assert_eq!(Tracking::of(config, stream), expected, "{config:?} {stream:?}");
    }
}

#[test]
fn a_refused_proposal_is_made_again() {
    let mut world = world();
    world.publish(4);
    world.pull(request("a", 3));
    world.poll();
    world.pull(request("b", 1));
    world.poll();
    assert_eq!(world.log.len(), 2);
    world.refuse_all();
    assert_eq!(world.pump.next_deadline(world.state()), Some(Timestamp::ZERO));
    let actions = world.settle();
    assert_eq!(delivered(&actions).len(), 4);
    assert_eq!(world.state().delivered().consumer.get(), 4, "no consumer sequence is lost");
}

#[test]
fn an_idle_ephemeral_is_deleted_through_the_log() {
    for tracking in [Tracking::LoggedFirst, Tracking::Local] {
        let mut config = explicit();
        config.inactive_threshold_ns = Some(5 * SECOND);
        let mut world = World::new(config, tracking);
        world.pull(PullRequest { expires_ns: Some(20 * SECOND), ..request("a", 1) });
        world.settle();
        world.wait(20 * SECOND);
        world.settle();
        assert_eq!(world.set.len(), 1, "a waiting request keeps it alive");
        world.wait(4 * SECOND);
        world.settle();
        assert_eq!(world.set.len(), 1);
        world.wait(SECOND);
        world.settle();
        assert_eq!(world.set.len(), 0, "{tracking:?}");
        assert_eq!(world.effects.deleted, [(world.id, "C".to_owned())]);
    }
}

/// The client that created it must have time to ask for its info.
#[test]
fn an_ephemeral_with_hardly_any_threshold_lives_for_a_moment() {
    for tracking in [Tracking::LoggedFirst, Tracking::Local] {
        let config = ConsumerConfig { inactive_threshold_ns: Some(1), ..explicit() };
        let mut world = World::new(config, tracking);
        world.settle();
        world.wait(SECOND / 2);
        world.settle();
        assert_eq!(world.set.len(), 1, "{tracking:?}");
        let deadline = world.pump.next_deadline(world.state()).unwrap();
        assert_eq!(deadline.get(), world.now + SECOND / 2);
        world.wait(SECOND / 2);
        world.settle();
        assert_eq!(world.set.len(), 0, "{tracking:?}");
    }
}

#[test]
fn a_pause_holds_deliveries_until_it_ends() {
    let mut config = explicit();
    config.pause_until = Some(Timestamp::new(10 * SECOND));
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(1);
    world.pull(request("a", 1));
    assert_eq!(delivered(&world.settle()), []);
    assert_eq!(world.info().paused_until, Some(Timestamp::new(10 * SECOND)));
    assert_eq!(world.pump.next_deadline(world.state()), Some(Timestamp::new(10 * SECOND)));
    world.wait(9 * SECOND);
    assert_eq!(delivered(&world.settle()), [(1, 1)]);
}
