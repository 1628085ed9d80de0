//! Delivery order and timing: subscribers that leave, push, pacing, priority groups and dead letters.

use serde_json::json;

use super::leader::Leader;
use super::world::{SECOND, request};
use crate::budget::Budget;
use crate::consumer::*;
use crate::ids::StreamSeq;
use crate::stream::{Limits, Retention, Settings};

fn with_messages(count: usize, len: usize) -> Leader {
    let mut leader = Leader::new(Settings::default());
    for _ in 0..count {
        leader.publish("s", len);
    }
    leader
}

/// Stream sequence, consumer sequence and delivery count.
fn numbers(deliveries: &[Delivery]) -> Vec<(u64, u64, u32)> {
    deliveries.iter().map(|d| (d.seq.get(), d.cseq.get(), d.deliveries)).collect()
}

fn first_deliveries(count: u64) -> Vec<(u64, u64, u32)> {
    (1..=count).map(|n| (n, n, 1)).collect()
}

fn inboxes(deliveries: &[Delivery]) -> String {
    deliveries.iter().map(|d| String::from_utf8_lossy(&d.to)).collect()
}

fn pull_in_group(leader: &mut Leader, id: ConsumerId, inbox: &str, batch: u32, asked: GroupRequest) {
    let asked = GroupRequest { group: "g".to_owned(), ..asked };
    leader.pumps.wake(id).unwrap().pull_in_group(request(inbox, batch), Some(asked), leader.now);
}

#[test]
fn a_pull_without_a_subscriber_takes_no_message() {
    for config in
        [json!({"max_deliver": 1}), json!({"ack_policy": "none"}), json!({"ack_policy": "none", "mem_storage": true})]
    {
        let mut leader = with_messages(5, 1);
        let id = leader.create(config);
        leader.subscribers.gone.insert(b"gone");
        leader.pull(id, "gone", 5);
        assert_eq!(leader.run(60 * SECOND), []);
        assert_eq!(leader.info(id).num_pending, 5);
        leader.pull(id, "here", 5);
        assert_eq!(numbers(&leader.run(0)), first_deliveries(5));
    }
}

#[test]
fn messages_whose_subscriber_leaves_during_the_commit_keep_their_order_and_count() {
    let mut leader = with_messages(6, 1);
    let id = leader.create(json!({"max_deliver": 1}));
    leader.pull(id, "gone", 3);
    leader.poll();
    leader.subscribers.gone.insert(b"gone");
    leader.pull(id, "here", 2);
    leader.poll();
    let mut received = leader.run(60 * SECOND);
    leader.pull(id, "here", 4);
    received.extend(leader.run(0));
    assert_eq!(numbers(&received), first_deliveries(6));
}

#[test]
fn an_ephemeral_consumer_outlives_its_outstanding_messages() {
    let mut leader = with_messages(1, 1);
    let id = leader.create(json!({"inactive_threshold": 5 * SECOND}));
    leader.pull(id, "a", 1);
    leader.run(34 * SECOND);
    assert!(leader.state.consumers().get(id).is_some());
    leader.run(2 * SECOND);
    assert!(leader.state.consumers().is_empty());
}

#[test]
fn a_push_consumer_waits_for_its_subscriber_and_expires_after_it_leaves() {
    let mut leader = with_messages(3, 1);
    leader.subscribers.gone.insert(b"to");
    let id = leader.create(json!({"deliver_subject": "to", "ack_policy": "none", "inactive_threshold": 5 * SECOND}));
    assert_eq!(leader.run(4 * SECOND), []);
    leader.subscribers.gone.clear();
    leader.pumps.wake(id);
    assert_eq!(numbers(&leader.run(60 * SECOND)), first_deliveries(3));
    leader.subscribers.gone.insert(b"to");
    leader.pumps.sweep(&leader.subscribers, leader.now);
    leader.run(4 * SECOND);
    assert_eq!(leader.state.consumers().len(), 1);
    leader.run(SECOND);
    assert!(leader.state.consumers().is_empty());
}

#[test]
fn abandoned_pulls_of_many_consumers_are_closed_in_slices_although_subscriptions_keep_changing() {
    let mut leader = with_messages(0, 1);
    let ids: Vec<_> = (0..100).map(|_| leader.create(json!({}))).collect();
    for id in &ids {
        (0..100).for_each(|n| leader.pull(*id, if n == 0 { "stays" } else { "leaves" }, 1));
    }
    leader.run(0);
    leader.subscribers.gone.insert(b"leaves");
    let slice = |_| {
        leader.pumps.sweep_within(&leader.subscribers, leader.now, Budget::slice());
        let waiting: u64 = ids.iter().map(|id| leader.info(*id).num_waiting).sum();
        (waiting, leader.pumps.is_sweeping())
    };
    let [first, second, last] = std::array::from_fn(slice);
    assert!(first.0 > 5000 && first.1 && second.0 < first.0 && second.1, "{first:?}, {second:?}");
    assert_eq!(last, (100, false));
}

#[test]
fn consumers_that_wait_for_slow_clients_take_several_turns_to_check_them() {
    let mut leader = with_messages(1, 1);
    leader.subscribers.full.insert(b"slow");
    let ids: Vec<_> = (0..100).map(|_| leader.create(json!({}))).collect();
    for id in ids {
        (0..100).for_each(|_| leader.pull(id, "slow", 1));
    }
    leader.run(0);
    leader.now = leader.now.plus_ns(SECOND);
    let has_more = |_| {
        leader.poll();
        leader.pumps.has_work()
    };
    assert_eq!(std::array::from_fn(has_more), [true, true, false]);
    leader.subscribers.full.clear();
    assert_eq!(leader.run(SECOND).len(), 100);
}

#[test]
fn flow_control_stalls_delivery_until_the_subscriber_responds() {
    for policy in ["none", "explicit"] {
        let mut leader = with_messages(64, 128 << 10);
        let id = leader.create(
            json!({"deliver_subject": "to", "ack_policy": policy, "flow_control": true, "idle_heartbeat": SECOND}),
        );
        let mut received = leader.run(SECOND);
        assert_eq!(received.len(), 16);
        let [Notice::FlowControl { id: asked, .. }, Notice::Heartbeat { last_consumer, stalled, .. }] =
            leader.notices[..]
        else {
            panic!("{:?}", leader.notices);
        };
        assert_eq!((last_consumer.get(), stalled), (16, Some(asked)));
        leader.notices.pop();
        leader.pumps.wake(id).unwrap().on_flow_response(asked + 1);
        assert_eq!(leader.run(0), []);
        while let Some(Notice::FlowControl { id: asked, .. }) = leader.notices.pop() {
            leader.pumps.wake(id).unwrap().on_flow_response(asked);
            received.extend(leader.run(0));
        }
        assert_eq!(numbers(&received), first_deliveries(64));
    }
}

#[test]
fn a_rate_limit_allows_one_burst_and_then_the_rate() {
    let mut leader = with_messages(40, 99_919);
    leader.create(json!({"deliver_subject": "to", "ack_policy": "none", "rate_limit_bps": 1_600_000}));
    assert_eq!(leader.run(0).len(), 10);
    assert_eq!(leader.run(5 * SECOND).len(), 10);
}

#[test]
fn an_original_replay_keeps_the_gaps_until_it_has_caught_up() {
    let mut leader = with_messages(1, 1);
    for gap in [2, 5] {
        leader.run(gap * SECOND);
        leader.publish("s", 1);
    }
    leader.run(100 * SECOND);
    leader.create(json!({"deliver_subject": "to", "ack_policy": "none", "replay_policy": "original"}));
    let counts = [2 * SECOND - 1, 1, 5 * SECOND - 1, 1].map(|ns| leader.run(ns).len());
    assert_eq!(counts, [1, 1, 0, 1]);
    leader.publish("s", 1);
    assert_eq!(leader.run(0).len(), 1);
}

#[test]
fn an_overflow_request_is_served_only_above_its_threshold() {
    let mut leader = with_messages(5, 1);
    let id = leader.create(json!({"priority_policy": "overflow", "priority_groups": ["g"]}));
    pull_in_group(&mut leader, id, "o", 5, GroupRequest { min_pending: 4, ..GroupRequest::default() });
    assert_eq!(inboxes(&leader.run(0)), "oo");
    pull_in_group(&mut leader, id, "a", 5, GroupRequest::default());
    assert_eq!(inboxes(&leader.run(0)), "aaa");
}

#[test]
fn lower_priorities_are_served_first_and_equal_ones_in_turn() {
    let mut leader = with_messages(5, 1);
    let id = leader.create(json!({"priority_policy": "prioritized", "priority_groups": ["g"]}));
    for (inbox, priority) in [("c", 2), ("a", 1), ("b", 1)] {
        pull_in_group(&mut leader, id, inbox, 2, GroupRequest { priority, ..GroupRequest::default() });
    }
    assert_eq!(inboxes(&leader.run(0)), "ababc");
}

#[test]
fn the_pin_moves_to_a_waiting_client_when_its_holder_stops_pulling() {
    let mut leader = with_messages(4, 1);
    let id = leader
        .create(json!({"priority_policy": "pinned_client", "priority_groups": ["g"], "priority_timeout": 2 * SECOND}));
    pull_in_group(&mut leader, id, "a", 2, GroupRequest::default());
    pull_in_group(&mut leader, id, "b", 1, GroupRequest::default());
    assert_eq!(inboxes(&leader.run(SECOND)), "aa");
    let pin = leader.pumps.get(id).unwrap().pin().unwrap().id.clone();
    assert_eq!(inboxes(&leader.run(SECOND)), "b");
    pull_in_group(&mut leader, id, "a", 1, GroupRequest { pin, ..GroupRequest::default() });
    assert_eq!(leader.run(0), []);
    assert_eq!(leader.notices.pop(), Some(Notice::WrongPin { to: "a".into(), unserved: None }));
}

#[test]
fn a_message_stays_pending_until_its_advisory_is_stored() {
    for verb in [AckVerb::Nak { delay_ns: None }, AckVerb::Term { reason: None }] {
        let mut leader = with_messages(1, 1);
        leader.subscribers.captures = true;
        let id = leader.create(json!({"max_deliver": 1}));
        leader.pull(id, "a", 1);
        leader.run(0);
        leader.ack(id, 1, verb.clone());
        leader.run(SECOND);
        leader.start_pump(id);
        leader.ack(id, 1, verb);
        leader.run(60 * SECOND);
        assert!(
            matches!(&leader.notices[..], [first @ Notice::DeadLetter { .. }, again] if first == again),
            "{:?}",
            leader.notices
        );
        assert_eq!(leader.info(id).num_ack_pending, 1);
        leader.pumps.wake(id).unwrap().dead_letter_stored(StreamSeq::FIRST, leader.state.consumers().get(id).unwrap());
        leader.run(0);
        assert_eq!((leader.info(id).num_ack_pending, leader.notices.len()), (0, 2));
    }
}

#[test]
fn no_ack_overtakes_a_term_that_waits_for_its_advisory() {
    let mut leader = with_messages(1, 1);
    leader.subscribers.captures = true;
    let id = leader.create(json!({}));
    leader.pull(id, "a", 1);
    leader.run(0);
    leader.ack(id, 1, AckVerb::Term { reason: None });
    leader.ack(id, 1, AckVerb::Ack);
    leader.run(0);
    assert_eq!(leader.info(id).num_ack_pending, 1, "the next leader must still owe the advisory");
    leader.pumps.wake(id).unwrap().dead_letter_stored(StreamSeq::FIRST, leader.state.consumers().get(id).unwrap());
    leader.run(0);
    assert_eq!(leader.info(id).num_ack_pending, 0);
}

#[test]
fn a_watcher_is_not_told_that_it_has_every_key_while_one_is_being_replaced() {
    let limits = Limits { max_msgs_per_subject: Some(1), ..Limits::default() };
    let mut leader = Leader::new(Settings { limits, ..Settings::default() });
    leader.publish("k.a", 1);
    leader.publish("k.b", 1);
    leader.create(json!({"deliver_subject": "to", "ack_policy": "none", "deliver_policy": "last_per_subject", "filter_subject": "k.>"}));
    leader.publish("k.b", 1);
    leader.unsettled = Some(StreamSeq::new(3));
    let mut received = leader.run(0);
    leader.unsettled = None;
    leader.poll();
    received.extend(leader.run(0));
    assert_eq!(received.iter().map(|d| (d.seq.get(), d.pending)).collect::<Vec<_>>(), [(1, 1), (3, 0)]);
}

#[test]
fn a_slow_reset_skips_no_message() {
    let mut leader = with_messages(4, 1);
    let id = leader.create(json!({}));
    leader.pull(id, "a", 2);
    leader.run(0);
    leader.reset(id, StreamSeq::FIRST);
    leader.pull(id, "a", 4);
    leader.now = leader.now.plus_ns(20 * SECOND);
    leader.poll();
    assert_eq!(numbers(&leader.run(0)), first_deliveries(4));
}

#[test]
fn a_no_wait_pull_gets_returned_messages_while_others_are_being_committed() {
    let mut leader = with_messages(2, 1);
    let id = leader.create(json!({}));
    leader.pull(id, "gone", 1);
    let returned = leader.run(0).remove(0);
    leader.pull(id, "a", 1);
    leader.poll();
    let pump = leader.pumps.wake(id).unwrap();
    pump.undelivered(&returned, leader.now);
    pump.pull(PullRequest { no_wait: true, ..request("b", 1) }, leader.now);
    leader.poll();
    assert_eq!(inboxes(&leader.run(0)), "ab");
}

#[test]
fn an_interest_stream_keeps_the_rest_of_a_batch_that_needs_no_acks_when_its_subscriber_leaves() {
    for taken in [0, 2] {
        let mut leader = Leader::new(Settings { retention: Retention::Interest, ..Settings::default() });
        let id = leader.create(json!({"ack_policy": "none"}));
        (0..5).for_each(|_| leader.publish("s", 1));
        leader.received_max = taken;
        leader.pull(id, "leaves", 5);
        let mut received = leader.run(SECOND);
        leader.received_max = usize::MAX;
        leader.pull(id, "stays", 5);
        received.extend(leader.run(0));
        assert_eq!((numbers(&received), leader.state.messages()), (first_deliveries(5), 0));
    }
}

#[test]
fn an_interest_stream_removes_what_last_per_subject_passed_over() {
    let mut leader = Leader::new(Settings { retention: Retention::Interest, ..Settings::default() });
    let keeper = leader.create(json!({}));
    for subject in ["key", "key", "other"] {
        leader.publish(subject, 1);
    }
    let id = leader.create(json!({"deliver_policy": "last_per_subject", "filter_subject": "key"}));
    leader.propose_ops(&[ConsumerOp::Delete { id: keeper }]);
    leader.pull(id, "a", 1);
    assert_eq!(numbers(&leader.run(0)), [(2, 1, 1)]);
    assert_eq!(Vec::from_iter(leader.state.live_from(StreamSeq::FIRST)), [StreamSeq::new(2)]);
}

fn with_two_revisions(keys: usize) -> Leader {
    let mut leader = Leader::new(Settings::default());
    (0..2 * keys).for_each(|n| leader.publish(&format!("key.{}", n / 2), 1));
    leader
}

#[test]
fn a_key_listing_continues_across_a_planned_transfer() {
    for moves in [true, false] {
        let mut leader = with_two_revisions(3);
        let id =
            leader.create(json!({"deliver_policy": "last_per_subject", "ack_policy": "none", "mem_storage": true}));
        leader.pull(id, "a", 1);
        assert_eq!(numbers(&leader.run(0)), [(2, 1, 1)]);
        let positions = leader.pumps.park(leader.now);
        leader.propose_ops(&positions);
        leader.pull(id, "a", 9);
        assert_eq!(leader.run(SECOND), []);
        if moves {
            leader.start_pump(id);
            leader.pull(id, "a", 9);
        }
        leader.pumps.unpark();
        assert_eq!(numbers(&leader.run(0)), [(4, 2, 1), (6, 3, 1)]);
    }
}

#[test]
fn a_reset_keeps_last_per_subject() {
    let mut leader = with_two_revisions(2);
    let id = leader.create(json!({"deliver_policy": "last_per_subject"}));
    leader.reset(id, StreamSeq::FIRST);
    leader.pull(id, "a", 9);
    assert_eq!(numbers(&leader.run(0)), [(2, 1, 1), (4, 2, 1)]);
}

#[test]
fn the_end_of_a_pause_is_announced_once() {
    let mut leader = with_messages(0, 1);
    leader.create(json!({"pause_until": headwater_protocol::rfc3339::format(leader.now.get() + 3 * SECOND)}));
    leader.run(2 * SECOND);
    assert_eq!(leader.notices, []);
    leader.run(60 * SECOND);
    assert_eq!(leader.notices, [Notice::PauseEnded]);
}

#[test]
fn a_new_deliver_subject_gets_unacknowledged_messages_before_new_ones() {
    let mut leader = with_messages(2, 1);
    let id = leader.create(json!({"deliver_subject": "old"}));
    leader.run(0);
    let state = leader.state.consumers().get(id).unwrap();
    let update =
        UpdateConsumer { config: state.config().clone(), config_json: state.config_json().replace("old", "new") };
    leader.propose_ops(&[ConsumerOp::Update { id, update: Box::new(update) }]);
    leader.publish("s", 1);
    leader.commit();
    leader.pumps.wake(id).unwrap().config_changed(leader.state.consumers().get(id).unwrap());
    assert_eq!(numbers(&leader.run(0)), [(1, 3, 2), (2, 4, 2), (3, 5, 1)]);
}
