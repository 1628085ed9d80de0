//! Pull requests: order, limits, expiry and heartbeats.

use headwater_protocol::ack::AckSubject;
use serde_json::json;

use super::leader::Leader;
use super::world::*;
use crate::consumer::*;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::Settings;

#[test]
fn requests_are_served_in_turn() {
    let mut world = world();
    world.pull(request("a", 3));
    world.pull(request("b", 2));
    world.settle();
    world.publish(5);
    let to: Vec<String> = world
        .settle()
        .iter()
        .filter_map(|action| match action {
            PumpAction::Deliver(delivery) => Some(String::from_utf8_lossy(&delivery.to).into_owned()),
            _ => None,
        })
        .collect();
    assert_eq!(to, ["a", "b", "a", "b", "a"]);
    assert_eq!(world.info().num_waiting, 0);
}

#[test]
fn a_request_that_does_not_wait_gets_what_there_is() {
    let mut world = world();
    let no_wait = |reply: &str, batch| PullRequest { no_wait: true, ..request(reply, batch) };
    world.pull(no_wait("empty", 5));
    assert_eq!(statuses(&world.settle()), ["empty 404 No Messages"]);
    world.publish(2);
    world.pull(no_wait("some", 5));
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 1), (2, 1)]);
    assert_eq!(statuses(&actions), ["some 408 Request Timeout"]);
    // With an expiry it waits for the first message, then takes what there is.
    world.pull(PullRequest { expires_ns: Some(5 * SECOND), ..no_wait("later", 5) });
    assert_eq!(world.settle(), []);
    world.publish(1);
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(3, 1)]);
    assert_eq!(statuses(&actions), ["later 408 Request Timeout"]);
    // A consumer that sends before logging ends the request with another status.
    let mut world = World::new(explicit(), Tracking::LoggedAfter);
    world.publish(2);
    world.pull(no_wait("some", 5));
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 1), (2, 1)]);
    assert_eq!(statuses(&actions), ["some 404 No Messages"]);
    // Others are waiting for more than there is.
    let mut config = explicit();
    config.max_ack_pending = Some(1);
    let mut world = World::new(config, Tracking::LoggedFirst);
    world.publish(2);
    world.pull(request("greedy", 9));
    world.settle();
    world.pull(no_wait("late", 1));
    assert_eq!(statuses(&world.settle()), ["late 408 Requests Pending"]);
}

#[test]
fn a_turn_respects_its_limit_and_a_paused_pump_waits() {
    let mut world = World::new(explicit(), Tracking::LoggedAfter);
    world.publish(5);
    world.pull(request("a", 5));
    world.pump.limit_turn(2);
    world.poll();
    assert_eq!(delivered(&world.actions), [(1, 1), (2, 1)]);
    assert_eq!(world.pump.next_deadline(world.state()), Some(Timestamp::ZERO));
    let until = world.now + SECOND;
    world.pump.pause(Timestamp::new(until));
    assert_eq!(world.pump.next_deadline(world.state()), Some(Timestamp::new(until)));
    world.poll();
    assert_eq!(world.actions.len(), 2);
    world.wait(SECOND);
    world.pump.limit_turn(usize::MAX);
    world.poll();
    assert_eq!(world.actions.len(), 5);
}

#[test]
fn an_expired_request_reports_what_was_not_served() {
    let mut world = world();
    world.publish(1);
    world.pull(PullRequest { expires_ns: Some(5 * SECOND), max_bytes: Some(1000), ..request("a", 3) });
    assert_eq!(delivered(&world.settle()), [(1, 1)]);
    let deadline = world.pump.next_deadline(world.state()).unwrap();
    assert_eq!(deadline.get(), world.now + 5 * SECOND);
    world.wait(5 * SECOND);
    let actions = world.settle();
    let [PumpAction::Status { status: Status::RequestTimeout(unserved), .. }] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(unserved.messages, 2);
    assert!(unserved.bytes > 0 && unserved.bytes < 900, "{unserved:?}");
}

#[test]
fn an_expired_request_waits_for_its_deliveries_in_flight() {
    let mut world = world();
    world.publish(1);
    world.pull(PullRequest { expires_ns: Some(SECOND), ..request("a", 2) });
    world.poll();
    world.wait(SECOND);
    world.poll();
    assert!(statuses(&world.actions).is_empty());
    world.apply_one();
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 1)]);
    assert_eq!(statuses(&actions), ["a 408 Request Timeout"]);
}

#[test]
fn limits_of_requests_are_refused_with_their_texts() {
    let mut config = explicit();
    config.max_batch = Some(10);
    config.max_expires_ns = Some(SECOND);
    config.max_bytes = Some(500);
    config.max_waiting = Some(1);
    let mut world = World::new(config, Tracking::LoggedFirst);
    let heartbeat = |heartbeat, expires| PullRequest {
        heartbeat_ns: Some(heartbeat),
        expires_ns: Some(expires),
        ..request("h", 1)
    };
    world.pull(request("a", 11));
    world.pull(PullRequest { expires_ns: Some(2 * SECOND), ..request("b", 1) });
    world.pull(PullRequest { max_bytes: Some(501), ..request("c", 1) });
    world.pull(heartbeat(SECOND / 2 + 1, SECOND));
    world.pull(request("ok", 1));
    world.pull(request("d", 1));
    world.pull(heartbeat(SECOND / 2, SECOND));
    assert_eq!(
        statuses(&world.settle()),
        [
            "a 409 Exceeded MaxRequestBatch of 10",
            "b 409 Exceeded MaxRequestExpires of 1s",
            "c 409 Exceeded MaxRequestMaxBytes of 500",
            "h 400 Bad Request - heartbeat value too large",
            "d 409 Exceeded MaxWaiting",
        ],
        "and silence for the last one, which wants heartbeats"
    );
}

#[test]
fn byte_limits_end_requests() {
    let mut world = world();
    world.publish(3);
    world.pull(PullRequest { max_bytes: Some(MESSAGE_LEN / 2), ..request("small", 1) });
    assert_eq!(statuses(&world.settle()), ["small 409 Message Size Exceeds MaxBytes"]);
    world.pull(PullRequest { max_bytes: Some(2 * MESSAGE_LEN), ..request("one", 9) });
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 1)]);
    assert_eq!(statuses(&actions), ["one 409 Message Size Exceeds MaxBytes"]);
    world.pull(PullRequest { max_bytes: Some(10 * MESSAGE_LEN), ..request("full", 2) });
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(2, 1), (3, 1)]);
    assert_eq!(statuses(&actions), ["full 409 Batch Completed"]);
}

/// Clients count subject, reply subject, headers and payload of every message.
#[test]
fn byte_limits_count_every_byte_of_the_reply_subject() {
    let ack_len = |delivery: &Delivery| {
        let mut subject = Vec::new();
        let ack = AckSubject {
            domain: None,
            stream: STREAM,
            consumer: "C",
            delivered: u64::from(delivery.deliveries),
            stream_seq: delivery.seq.get(),
            consumer_seq: delivery.cseq.get(),
            timestamp_ns: 1_700_000_000_000_000_000,
            pending: delivery.pending,
        };
        ack.write(&mut subject);
        subject.len() as u64
    };
    let mut world = world();
    world.publish(12);
    // The second message has 10 pending after it and the third has 9, which is one digit less. The last delivery is a
    // redelivery.
    let mut expected = vec![1; 12];
    expected.push(2);
    for deliveries in expected {
        // Predict the next delivery, and ask for one byte less than its size and then for exactly its size.
        let seq = if deliveries == 2 { 1 } else { world.state().delivered().stream.get() + 1 };
        if deliveries == 2 {
            world.ack(1, AckVerb::Nak { delay_ns: None });
            world.settle();
        }
        let cseq = world.state().delivered().consumer.next();
        let delivery = Delivery {
            to: "x".into(),
            seq: StreamSeq::new(seq),
            cseq,
            deliveries,
            pending: if deliveries == 2 { 0 } else { 12 - seq },
        };
        let len = MESSAGE_LEN + ack_len(&delivery);
        world.pull(PullRequest { max_bytes: Some(len - 1), ..request("short", 1) });
        assert_eq!(statuses(&world.settle()), ["short 409 Message Size Exceeds MaxBytes"], "{delivery:?}");
        world.pull(PullRequest { max_bytes: Some(len), ..request("x", 1) });
        assert_eq!(world.settle(), [PumpAction::Deliver(delivery)], "{len} bytes");
    }
}

#[test]
fn silence_is_filled_with_heartbeats() {
    let mut world = world();
    world.publish(1);
    world.pull(PullRequest { heartbeat_ns: Some(SECOND), expires_ns: Some(10 * SECOND), ..request("a", 2) });
    world.settle();
    world.wait(SECOND);
    let actions = world.settle();
    let [PumpAction::Status { status: Status::IdleHeartbeat { last_consumer, last_stream }, .. }] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!((last_consumer.get(), last_stream.get()), (1, 1));
    world.wait(SECOND / 2);
    assert_eq!(world.settle(), []);
    world.publish(1);
    world.wait(SECOND / 2);
    assert_eq!(delivered(&world.settle()), [(2, 1)], "served and closed");
    assert_eq!(world.pump.next_deadline(world.state()).unwrap().get(), 31 * SECOND, "the first ack wait");
}

#[test]
fn every_request_gets_a_status_when_the_pump_ends() {
    for (reason, text) in [
        (EndReason::LeadershipChange, "409 Leadership Change"),
        (EndReason::ConsumerDeleted, "409 Consumer Deleted"),
        (EndReason::ServerShutdown, "409 Server Shutdown"),
    ] {
        let mut world = world();
        world.pull(request("a", 1));
        world.settle();
        world.pull(request("b", 1));
        let mut out = Vec::new();
        world.pump.end(reason, &mut out);
        assert_eq!(statuses(&out), [format!("a {text}"), format!("b {text}")]);
    }
}

#[test]
fn requests_without_listeners_are_dropped() {
    let mut world = world();
    world.pull(request("gone", 1));
    world.pull(request("here", 1));
    world.settle();
    world.pump.retain_requests(Timestamp::new(world.now), |inbox| inbox == b"here");
    world.publish(1);
    let actions = world.settle();
    assert_eq!(delivered(&actions), [(1, 1)]);
    assert!(matches!(&actions[0], PumpAction::Deliver(delivery) if &delivery.to[..] == b"here"));
}

#[test]
fn a_pull_that_expires_while_its_messages_wait_for_the_log_times_out_only_if_it_lacks_some() {
    let statuses = |batch| {
        let mut leader = Leader::new(Settings::default());
        (0..3).for_each(|_| leader.publish("s", 1));
        let id = leader.create(json!({}));
        leader
            .pumps
            .wake(id)
            .unwrap()
            .pull(PullRequest { expires_ns: Some(SECOND), ..request("a", batch) }, leader.now);
        leader.poll();
        leader.now = leader.now.plus_ns(2 * SECOND);
        leader.poll();
        assert!(leader.received.is_empty());
        assert_eq!(leader.run(0).len(), 3);
        leader.statuses.len()
    };
    assert_eq!([3, 4].map(statuses), [0, 1]);
}
