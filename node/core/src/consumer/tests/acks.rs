//! Acknowledgements and redelivery.

use super::world::*;
use crate::consumer::*;
use crate::ids::StreamSeq;

#[test]
fn only_acks_that_nothing_waits_for_may_linger() {
    let lingers_with = |ack_policy, input: &dyn Fn(&mut World)| {
        let mut world = World::new(ConsumerConfig { ack_policy, ..explicit() }, Tracking::LoggedFirst);
        world.publish(2);
        world.pull(request("a", 1));
        world.settle();
        input(&mut world);
        world.poll();
        world.pump.may_linger(world.log.back().expect("a proposal").0)
    };
    assert!(!lingers_with(AckPolicy::All, &|world| world.ack(1, AckVerb::Ack)));
    let lingers = |input: &dyn Fn(&mut World)| lingers_with(AckPolicy::Explicit, input);
    assert!(lingers(&|world| world.ack(1, AckVerb::Ack)));
    assert!(!lingers(&|world| world.ack_with_reply(1, AckVerb::Ack, Some("r"))));
    assert!(!lingers(&|world| world.ack(1, AckVerb::Next(request("a", 1)))));
    assert!(!lingers(&|world| world.ack(1, AckVerb::Nak { delay_ns: None })));
    assert!(!lingers(&|world| world.ack(1, AckVerb::Term { reason: None })));
}

#[test]
fn max_ack_pending_stalls_and_acks_resume() {
    let mut config = explicit();
    config.max_ack_pending = Some(2);
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(5);
    world.pull(request("a", 5));
    assert_eq!(delivered(&world.settle()), [(1, 1), (2, 1)]);
    world.ack(2, AckVerb::Ack);
    assert_eq!(delivered(&world.settle()), [(3, 1)]);
    let info = world.info();
    assert_eq!((info.num_ack_pending, info.num_pending, info.num_waiting), (2, 2, 1));
    assert_eq!((info.ack_floor.stream.get(), info.delivered.stream.get()), (0, 3));
    world.ack(1, AckVerb::Term { reason: None });
    assert_eq!(delivered(&world.settle()), [(4, 1)]);
    assert_eq!(world.info().ack_floor.stream.get(), 2);
}

#[test]
fn removed_messages_do_not_hold_up_the_consumer() {
    // Purged, deleted or evicted messages stop counting as pending, on every replica.
    let mut config = explicit();
    config.max_ack_pending = Some(10);
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(30);
    world.pull(request("a", 30));
    assert_eq!(delivered(&world.settle()).len(), 10);
    world.remove(1, 9);
    assert_eq!(delivered(&world.settle()).len(), 9);
    world.remove(10, 10);
    // A message that is removed while its delivery is in flight is neither delivered nor pending.
    world.poll();
    world.remove(20, 20);
    let actions = world.settle();
    assert!(!delivered(&actions).iter().any(|(seq, _)| *seq == 20), "{actions:?}");
    assert!(delivered(&actions).iter().any(|(seq, _)| *seq == 21), "{actions:?}");
    assert_eq!(world.info().num_ack_pending, 10);
    assert_eq!(world.info().num_pending, 9);
    world.fail_over();
    assert_eq!(world.info().num_ack_pending, 10);
    assert_eq!(world.info().num_pending, 9);
}

#[test]
fn unacknowledged_messages_come_again_until_max_deliver() {
    let mut config = explicit();
    config.max_deliver = Some(2);
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(1);
    world.pull(request("a", 5));
    assert_eq!(delivered(&world.settle()), [(1, 1)]);
    world.wait(30 * SECOND - 1);
    assert_eq!(delivered(&world.settle()), []);
    world.wait(1);
    assert_eq!(delivered(&world.settle()), [(1, 2)]);
    assert_eq!(world.info().num_redelivered, 1);
    world.wait(30 * SECOND);
    let actions = world.settle();
    let gave_up = ConsumerEvent::MaxDeliveries { seq: StreamSeq::new(1), deliveries: 2 };
    assert_eq!(actions, [PumpAction::Event(gave_up)]);
    let info = world.info();
    assert_eq!((info.num_ack_pending, info.ack_floor.stream.get(), info.ack_floor.consumer.get()), (0, 1, 2));
    assert!(world.state().needs(StreamSeq::new(1), b"s"), "exhausted is not acknowledged");
    world.ack(1, AckVerb::Ack);
    world.settle();
    assert!(!world.state().needs(StreamSeq::new(1), b"s"));
}

#[test]
fn naks_bring_messages_back() {
    let mut world = world();
    world.publish(2);
    world.pull(request("a", 9));
    world.settle();
    world.ack(1, AckVerb::Nak { delay_ns: None });
    world.ack(2, AckVerb::Nak { delay_ns: Some(SECOND) });
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 2)]);
    let naked = actions.iter().filter(|action| matches!(action, PumpAction::Event(ConsumerEvent::Naked { .. })));
    assert_eq!(naked.count(), 2);
    assert_eq!(world.pump.next_deadline(world.state()).unwrap().get(), world.now + SECOND);
    world.wait(SECOND);
    assert_eq!(delivered(&world.settle()), [(2, 2)]);
    // A delay survives the leader.
    world.ack(1, AckVerb::Nak { delay_ns: Some(50 * SECOND) });
    world.settle();
    world.fail_over();
    world.pull(request("b", 9));
    world.wait(30 * SECOND);
    assert_eq!(delivered(&world.settle()), [(2, 3)]);
    world.wait(20 * SECOND);
    assert_eq!(delivered(&world.settle()), [(1, 3)]);
}

#[test]
fn backoff_replaces_the_ack_wait() {
    let mut config = explicit();
    config.backoff_ns = vec![SECOND, 5 * SECOND];
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(1);
    world.pull(request("a", 9));
    world.settle();
    for (wait, deliveries) in [(1, 2), (5, 3), (5, 4)] {
        world.wait(wait * SECOND - 1);
        assert_eq!(delivered(&world.settle()), []);
        world.wait(1);
        assert_eq!(delivered(&world.settle()), [(1, deliveries)]);
    }
}

#[test]
fn a_due_message_is_redelivered_after_the_clock_was_set_back() {
    let mut world = world();
    world.publish(1);
    world.pull(request("a", 1));
    world.settle();
    world.wait(30 * SECOND);
    world.settle();
    world.now -= 10 * SECOND;
    world.pull(request("b", 1));
    assert_eq!(delivered(&world.settle()), []);
    world.wait(10 * SECOND);
    assert_eq!(delivered(&world.settle()), [(1, 2)]);
}

#[test]
fn progress_starts_the_wait_again() {
    let mut world = world();
    world.publish(1);
    world.pull(request("a", 9));
    world.settle();
    world.wait(20 * SECOND);
    world.ack(1, AckVerb::Progress);
    world.settle();
    world.wait(20 * SECOND);
    assert_eq!(delivered(&world.settle()), []);
    world.wait(10 * SECOND);
    assert_eq!(delivered(&world.settle()), [(1, 2)]);
}

#[test]
fn ack_all_settles_everything_up_to_it() {
    let mut config = explicit();
    config.ack_policy = AckPolicy::All;
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(5);
    world.pull(request("a", 5));
    world.settle();
    world.ack_with_reply(3, AckVerb::Ack, Some("r"));
    assert_eq!(world.settle(), [PumpAction::AckReply { to: "r".into() }]);
    let info = world.info();
    assert_eq!((info.num_ack_pending, info.ack_floor.stream.get()), (2, 3));
    world.ack_with_reply(2, AckVerb::Ack, Some("again"));
    assert_eq!(world.settle(), [PumpAction::AckReply { to: "again".into() }]);
}

#[test]
fn a_cumulative_ack_frees_capacity_for_the_no_wait_pull_that_comes_with_it() {
    let config = ConsumerConfig { ack_policy: AckPolicy::All, max_ack_pending: Some(3), ..explicit() };
    for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter, Tracking::Local] {
        let mut world = World::new(config.clone(), tracking);
        world.publish(9);
        world.pull(request("a", 3));
        world.settle();
        world.ack(2, AckVerb::Next(PullRequest { no_wait: true, ..request("b", 9) }));
        assert_eq!(delivered(&world.settle()), [(4, 1), (5, 1)], "{tracking:?}");
        assert_eq!(world.info().num_ack_pending, 3);
    }
}

#[test]
fn a_term_is_cumulative_with_ack_policy_all() {
    let config = ConsumerConfig { ack_policy: AckPolicy::All, ..explicit() };
    for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter, Tracking::Local] {
        let mut world = World::new(config.clone(), tracking);
        world.publish(6);
        world.pull(request("a", 6));
        world.settle();
        world.ack(3, AckVerb::Ack);
        world.settle();
        world.ack_with_reply(5, AckVerb::Term { reason: Some("bad".into()) }, Some("r"));
        let actions = world.settle();
        assert!(actions.contains(&PumpAction::AckReply { to: "r".into() }), "{actions:?}");
        let terminated = actions.iter().filter_map(|action| match action {
            PumpAction::Event(ConsumerEvent::Terminated { seq, .. }) => Some(seq.get()),
            _ => None,
        });
        assert_eq!(terminated.collect::<Vec<_>>(), [5], "{actions:?}");
        let info = world.info();
        assert_eq!((info.num_ack_pending, info.ack_floor.stream.get()), (1, 5));
        world.ack(4, AckVerb::Term { reason: None });
        assert_eq!(world.settle(), [], "that was settled");
    }
}

#[test]
fn a_double_ack_is_answered_only_when_applied_even_if_repeated() {
    let mut world = world();
    world.publish(1);
    world.pull(request("a", 1));
    world.settle();
    world.ack_with_reply(1, AckVerb::Ack, Some("r1"));
    world.poll();
    world.ack_with_reply(1, AckVerb::Ack, Some("r2"));
    world.poll();
    assert!(world.actions.is_empty());
    assert_eq!(world.log.len(), 1);
    world.refuse_all();
    world.poll();
    assert!(world.actions.is_empty());
    let mut replies: Vec<PumpAction> = world.settle();
    replies.sort_by_key(|action| format!("{action:?}"));
    assert_eq!(replies, [PumpAction::AckReply { to: "r1".into() }, PumpAction::AckReply { to: "r2".into() }]);
    assert_eq!(world.info().num_ack_pending, 0);
}

#[test]
fn an_ack_of_an_unlogged_delivery_gets_no_reply_and_the_message_is_redelivered() {
    let mut world = world();
    world.publish(2);
    world.ack_with_reply(1, AckVerb::Ack, Some("r"));
    assert_eq!(world.settle(), []);
    world.pull(request("a", 2));
    assert_eq!(delivered(&world.settle()), [(1, 1), (2, 1)]);
}

#[test]
fn ack_and_next_does_both() {
    let mut world = world();
    world.publish(2);
    world.pull(request("a", 1));
    world.settle();
    world.ack(1, AckVerb::Next(request("b", 1)));
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(2, 1)]);
    assert_eq!(world.info().ack_floor.stream.get(), 1);
}

#[test]
fn an_ack_of_a_removed_message_frees_no_capacity() {
    let config = ConsumerConfig { max_ack_pending: Some(3), ..explicit() };
    let mut world = World::new(config, Tracking::LoggedAfter);
    world.publish(3);
    world.pull(request("a", 3));
    world.poll();
    assert_eq!(delivered(&world.actions), [(1, 1), (2, 1), (3, 1)]);
    // A new leader does not know these deliveries. Then one of the messages is removed.
    world.refuse_all();
    world.fail_over();
    world.remove(3, 3);
    world.publish(1);
    world.pull(request("b", 9));
    world.poll();
    world.ack(3, AckVerb::Ack);
    world.publish(2);
    world.settle();
    assert_eq!(world.state().pending_count(), 3);
}

#[test]
fn acks_for_one_message_apply_in_arrival_order() {
    let nak = |seconds: u64| AckVerb::Nak { delay_ns: (seconds > 0).then_some(seconds * SECOND) };
    let cases = [
        (vec![AckVerb::Progress, nak(0)], 0),
        (vec![AckVerb::Progress, nak(5)], 5),
        (vec![nak(9), nak(5)], 5),
        (vec![nak(9), nak(0)], 0),
        (vec![nak(5), AckVerb::Progress], 30),
        (vec![nak(5), AckVerb::Progress, nak(2)], 2),
        // Progress does not postpone a message that a nak has made due.
        (vec![nak(0), AckVerb::Progress], 0),
    ];
    let between: [fn(&mut World); 3] = [|_| {}, World::poll, |world| drop(world.settle())];
    for (verbs, seconds) in cases {
        for (pace, between) in between.iter().enumerate() {
            let mut world = world();
            world.publish(1);
            world.pull(request("a", 1));
            world.settle();
            world.wait(SECOND);
            for verb in &verbs {
                world.ack(1, verb.clone());
                between(&mut world);
            }
            world.settle();
            let due = world.state().pending(StreamSeq::FIRST).unwrap().due.get();
            assert_eq!(due, world.now + seconds * SECOND, "{verbs:?} at pace {pace}");
            world.wait(seconds * SECOND);
            world.pull(request("a", 1));
            assert_eq!(delivered(&world.settle()), [(1, 2)], "{verbs:?} at pace {pace}");
        }
    }
}

#[test]
fn a_backfill_is_delivered_first_and_once_through_refusals_and_failovers() {
    for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter] {
        let mut world = World::new(explicit(), tracking);
        world.publish(6);
        let skip = ConsumerOp::Skip { id: world.id, through: StreamSeq::new(5) };
        world.set.apply(&skip, &world.messages, &mut world.effects);
        world.set.set_backfill(world.id, [2, 4].into());
        world.fail_over();
        assert_eq!(world.info().num_pending, 3);
        world.pull(request("a", 1));
        world.poll();
        world.refuse_all();
        world.settle();
        world.fail_over();
        let open: Vec<_> = [2, 4, 6].into_iter().filter(|seq| world.state().is_ahead(StreamSeq::new(*seq))).collect();
        assert_eq!(world.info().num_pending, open.len() as u64);
        world.pull(request("b", 9));
        world.poll();
        // With `LoggedAfter`, an ack can arrive before the delivery is applied.
        world.ack(4, AckVerb::Ack);
        let seqs: Vec<_> = delivered(&world.settle()).into_iter().map(|(seq, _)| seq).collect();
        assert_eq!(seqs, open);
        let pending: Vec<_> = world.state().iter_pending().map(|entry| (entry.seq.get(), entry.deliveries)).collect();
        assert_eq!((pending, world.info().num_pending), (vec![(2, 1), (6, 1)], 0));
    }
}

#[test]
fn a_local_consumer_that_starts_logging_repeats_nothing() {
    let mut world = World::new(ConsumerConfig { ack_policy: AckPolicy::None, ..explicit() }, Tracking::Local);
    world.publish(2);
    world.pull(request("a", 9));
    assert_eq!(delivered(&world.settle()), [(1, 1), (2, 1)]);
    world.pump.want_logging();
    world.publish(1);
    world.poll();
    world.refuse_all();
    assert_eq!(delivered(&world.settle()), [(3, 1)]);
    assert_eq!((world.pump.tracking(), world.state().delivered().stream.get()), (Tracking::LoggedAfter, 3));
}
