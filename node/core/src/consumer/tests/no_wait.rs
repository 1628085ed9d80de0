//! A `no_wait` request ends only once the pump has nothing for it.

use super::order::ordered;
use super::world::{SECOND, World, delivered, explicit, request, statuses};
use crate::consumer::*;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

const NAK: AckVerb = AckVerb::Nak { delay_ns: None };

fn no_wait(batch: u32) -> PullRequest {
    PullRequest { no_wait: true, ..request("now", batch) }
}

/// A consumer that has delivered the first `taken` of these messages.
fn world(config: ConsumerConfig, tracking: Tracking, subjects: &[&str], taken: u32) -> World {
    let mut w = World::new(config, tracking);
    for subject in subjects {
        w.messages.publish(subject, w.now);
    }
    w.pull(request("earlier", taken));
    assert_eq!(delivered(&w.settle()).len(), taken as usize);
    w
}

/// Applies what is proposed. Returns the messages whose keys wait for that to be durable.
fn apply_unsynced(w: &mut World) -> Vec<StreamSeq> {
    w.poll();
    let held = w.pump.keys_awaiting_sync(w.log[0].0);
    w.apply_one();
    held
}

#[test]
fn it_gets_a_message_that_is_loaded_just_after_its_subject_was_missed() {
    let mut w = world(ordered("1", 100), Tracking::LoggedFirst, &["a", "a"], 1);
    w.ack(1, AckVerb::Ack);
    w.messages.loading.borrow_mut().insert(2);
    w.pull(no_wait(1));
    assert_eq!(delivered(&w.settle()), [(2, 1)]);
}

#[test]
fn it_waits_for_a_message_that_cannot_be_read_for_a_moment() {
    for config in [explicit(), ordered("1", 100)] {
        let mut w = world(config, Tracking::LoggedFirst, &["a", "b"], 1);
        w.messages.unreadable.insert(2);
        w.pull(no_wait(1));
        assert_eq!(w.settle(), []);
        w.messages.unreadable.clear();
        w.wait(SECOND);
        assert_eq!(delivered(&w.settle()), [(2, 1)]);
    }
}

#[test]
fn it_ends_at_a_message_that_stays_unreadable_and_uses_up_no_delivery() {
    for config in [explicit(), ordered("1", 100)] {
        for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter] {
            let mut w = world(config.clone(), tracking, &["a", "b", "c", "d"], 1);
            w.messages.unreadable.insert(3);
            for before in [vec![(2, 1)], vec![]] {
                w.pull(no_wait(5));
                let mut actions = w.settle();
                for _ in 0..2 {
                    w.wait(SECOND / 10);
                    actions.extend(w.settle());
                }
                assert_eq!(delivered(&actions), before, "{tracking:?}");
                assert_eq!(statuses(&actions), ["now 408 Request Timeout"], "{tracking:?}");
            }
            w.messages.unreadable.clear();
            w.wait(SECOND);
            w.pull(no_wait(2));
            assert_eq!(delivered(&w.settle()), [(3, 1), (4, 1)], "{tracking:?}");
        }
    }
}

#[test]
fn it_gets_the_message_of_an_earlier_nak() {
    for tracking in [Tracking::LoggedFirst, Tracking::LoggedAfter] {
        for is_in_flight in [false, true] {
            let mut w = world(explicit(), tracking, &["a"], 1);
            w.ack(1, NAK);
            if is_in_flight {
                w.poll();
            }
            w.pull(no_wait(1));
            assert_eq!(delivered(&w.settle()), [(1, 2)]);
            w.ack(1, AckVerb::Nak { delay_ns: Some(SECOND) });
            w.pull(no_wait(1));
            w.poll();
            assert_eq!(statuses(&w.actions), ["now 404 No Messages"], "a delayed message is not available");
        }
    }
}

#[test]
fn it_gets_the_next_message_of_a_key_that_an_r1_stream_is_about_to_release() {
    for verb in [AckVerb::Ack, AckVerb::Term { reason: None }, NAK] {
        let config = ConsumerConfig { max_deliver: Some(1), ..ordered("1", 100) };
        let mut w = world(config, Tracking::LoggedAfter, &["a", "a", "a"], 1);
        w.ack(1, verb.clone());
        w.pull(no_wait(5));
        if verb == NAK {
            apply_unsynced(&mut w);
        }
        let held = apply_unsynced(&mut w);
        assert_eq!(statuses(&w.settle()), [""; 0], "{verb:?}");
        w.pump.release_keys(&held);
        let actions = w.settle();
        assert_eq!(delivered(&actions), [(2, 1)], "{verb:?}");
        assert_eq!(statuses(&actions), ["now 404 No Messages"], "{verb:?}");
    }
}

#[test]
fn a_steady_flow_of_acks_does_not_keep_it_open() {
    let subjects = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut w = world(ordered("1", 100), Tracking::LoggedAfter, &subjects, 8);
    w.pull(no_wait(1));
    let mut unsynced = Vec::new();
    for seq in 1..=8 {
        w.ack(seq, AckVerb::Ack);
        let synced = std::mem::replace(&mut unsynced, apply_unsynced(&mut w));
        w.pump.release_keys(&synced);
    }
    assert_eq!(statuses(&w.actions), ["now 404 No Messages"]);
}

#[test]
fn it_gets_a_message_that_became_due_while_the_pump_was_paused() {
    let mut w = world(explicit(), Tracking::LoggedFirst, &["a"], 1);
    w.wait(31 * SECOND);
    w.pump.pause(Timestamp::new(w.now + SECOND));
    w.pull(no_wait(1));
    assert_eq!(w.settle(), []);
    w.wait(SECOND);
    assert_eq!(delivered(&w.settle()), [(1, 2)]);
}

#[test]
fn it_gets_a_due_message_whose_timer_a_new_leader_has_not_loaded_yet() {
    let mut w = World::new(ConsumerConfig { max_ack_pending: None, ..explicit() }, Tracking::LoggedFirst);
    w.publish(10_000);
    let (id, ts) = (w.id, Timestamp::new(w.now));
    let runs = vec![DeliveredRun { seq: StreamSeq::FIRST, cseq: ConsumerSeq::new(1), len: 10_000 }];
    let last = vec![SeqRun { seq: StreamSeq::new(10_000), len: 1 }];
    for op in [ConsumerOp::Delivered { id, ts, runs }, ConsumerOp::Nak { id, due: ts, runs: last }] {
        w.set.apply(&op, &w.messages, &mut w.effects);
    }
    w.fail_over();
    w.pull(no_wait(1));
    assert_eq!(delivered(&w.settle()), [(10_000, 2)]);
}
