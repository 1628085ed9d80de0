//! Order per key, and lag as time.

use std::collections::{BTreeMap, BTreeSet};

use super::world::{SECOND, World, delivered, explicit, request};
use crate::consumer::*;
use crate::hash::mix64;
use crate::ids::StreamSeq;

pub(super) fn ordered(key: &str, lookahead: u32) -> ConsumerConfig {
    ConsumerConfig { order: Some(KeyOrder::parse(key, Some(&lookahead.to_string())).unwrap()), ..explicit() }
}

fn world(config: ConsumerConfig, tracking: Tracking, subjects: &[&str]) -> World {
    let mut w = World::new(config, tracking);
    for subject in subjects {
        w.messages.publish(subject, w.now);
    }
    w.pull(request("inbox", 1_000_000));
    w
}

fn seqs(w: &mut World) -> Vec<u64> {
    delivered(&w.settle()).into_iter().map(|(seq, _)| seq).collect()
}

fn update(w: &mut World, config: ConsumerConfig) {
    let update = Box::new(UpdateConsumer { config, config_json: "{}".into() });
    w.set.apply(&ConsumerOp::Update { id: w.id, update }, &w.messages, &mut w.effects);
    w.pump.config_changed(w.set.get(w.id).unwrap());
}

#[test]
fn a_key_is_made_of_the_named_tokens() {
    let subjects = ["a.x.1", "b.x.1", "a.x.2", "a.y.1", "a.x.1", "a", "b"];
    for (key, first) in [("2", &[1, 4, 6][..]), ("3,2", &[1, 3, 4, 6]), ("subject", &[1, 2, 3, 4, 6, 7])] {
        assert_eq!(seqs(&mut world(ordered(key, 100), Tracking::LoggedFirst, &subjects)), first, "{key}");
    }
}

#[test]
fn a_key_is_held_through_redeliveries_and_released_by_whatever_settles_it() {
    let config = ConsumerConfig { max_deliver: Some(2), ..ordered("1", 100) };
    let mut w = world(config, Tracking::LoggedFirst, &["a"; 5]);
    assert_eq!(seqs(&mut w), [1]);
    let info = w.info();
    assert_eq!((info.num_pending, info.num_ack_pending, info.ack_floor.stream.get()), (4, 1, 0));
    w.ack(1, AckVerb::Nak { delay_ns: None });
    assert_eq!(delivered(&w.settle()), [(1, 2)]);
    w.wait(31 * SECOND);
    assert_eq!(seqs(&mut w), [2], "after max_deliver");
    w.ack(2, AckVerb::Term { reason: None });
    assert_eq!(seqs(&mut w), [3]);
    w.remove(3, 3);
    assert_eq!(seqs(&mut w), [4]);
    w.ack_with_reply(5, AckVerb::Ack, Some("early"));
    assert_eq!(w.settle(), [], "a message that was never delivered cannot be acknowledged");
    w.ack(4, AckVerb::Ack);
    assert_eq!(seqs(&mut w), [5]);
}

#[test]
fn a_slow_key_holds_up_the_others_only_at_the_lookahead() {
    let mut w = world(ordered("1", 2), Tracking::LoggedFirst, &["a", "a", "b", "a", "c", "d"]);
    assert_eq!(seqs(&mut w), [1, 3]);
    w.fail_over();
    w.pull(request("inbox", 100));
    assert_eq!(seqs(&mut w), [0; 0], "a new leader has the same look-ahead");
    assert_eq!(w.info().num_pending, 4);
    w.ack(1, AckVerb::Ack);
    assert_eq!(seqs(&mut w), [2, 5, 6]);
}

#[test]
fn an_r1_stream_releases_a_key_once_the_ack_is_durable() {
    let mut w = world(ordered("1", 100), Tracking::LoggedAfter, &["a", "a"]);
    assert_eq!(seqs(&mut w), [1]);
    w.ack(1, AckVerb::Ack);
    w.poll();
    let held = w.pump.keys_awaiting_sync(w.log[0].0);
    w.apply_one();
    // Neither a work queue's removal nor an update makes the ack durable.
    w.remove(1, 1);
    assert_eq!(seqs(&mut w), [0; 0]);
    update(&mut w, ordered("1", 50));
    assert_eq!(seqs(&mut w), [0; 0]);
    w.pump.release_keys(&held);
    assert_eq!(seqs(&mut w), [2]);
}

#[test]
fn the_order_can_be_turned_on_and_off() {
    let mut w = world(explicit(), Tracking::LoggedFirst, &["a", "a"]);
    assert_eq!(seqs(&mut w), [1, 2]);
    update(&mut w, ordered("1", 100));
    for subject in ["a", "a", "a", "b"] {
        w.messages.publish(subject, w.now);
    }
    w.ack(2, AckVerb::Ack);
    assert_eq!(seqs(&mut w), [6], "the key waits for all its earlier messages");
    w.ack(1, AckVerb::Ack);
    assert_eq!(seqs(&mut w), [3]);
    update(&mut w, explicit());
    assert_eq!(seqs(&mut w), [4, 5]);
}

#[test]
fn a_message_whose_subject_cannot_be_read_is_not_passed() {
    let mut w = world(ordered("1", 100), Tracking::LoggedFirst, &["a", "a", "b"]);
    w.messages.unreadable.insert(2);
    assert_eq!(seqs(&mut w), [1]);
    w.messages.unreadable.clear();
    w.wait(SECOND);
    assert_eq!(seqs(&mut w), [3]);
}

/// Random publishes, acks, naks, removals, refused proposals and failovers.
#[test]
fn no_message_is_delivered_before_the_earlier_ones_of_its_key_are_settled() {
    for seed in 0..300 {
        let mut draws = (0..).map(|nth| mix64(seed, nth));
        let mut below = |end: u64| draws.next().unwrap() % end;
        let mut w = world(ordered("1", 1 + below(8) as u32), Tracking::LoggedFirst, &[]);
        let (mut unsettled, mut seen, mut at_workers) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        for step in 0..600 {
            let is_calm = step >= 300;
            match if is_calm { 4 + 4 * (step % 2) } else { below(16) } {
                0..4 => {
                    let key = below(4);
                    unsettled.insert(w.messages.publish(&format!("{key}.x"), w.now), key);
                }
                4..7 if !at_workers.is_empty() => {
                    let seq = at_workers.swap_remove(below(at_workers.len() as u64) as usize);
                    let is_nak = !is_calm && below(4) == 0;
                    w.ack(seq, if is_nak { AckVerb::Nak { delay_ns: None } } else { AckVerb::Ack });
                }
                7 if below(4) == 0 && w.messages.last > 0 => {
                    let seq = 1 + below(w.messages.last);
                    w.remove(seq, seq);
                    seen.insert(seq);
                }
                12 if below(4) == 0 => w.refuse_all(),
                13 if below(4) == 0 => {
                    w.fail_over();
                    w.pull(request("inbox", 1_000_000));
                    let image = w.set.image();
                    assert_eq!(ConsumerSet::from_image(&image).as_ref(), Ok(&w.set));
                }
                _ => w.wait(SECOND),
            }
            w.poll();
            while (is_calm || below(2) == 0) && w.apply_one() {
                unsettled.retain(|seq, _| {
                    w.messages.contains(StreamSeq::new(*seq)) && w.state().needs(StreamSeq::new(*seq), b"x")
                });
                for (seq, _) in delivered(&std::mem::take(&mut w.actions)) {
                    let first = unsettled.iter().find(|(_, key)| **key == unsettled[&seq]).map(|(seq, _)| *seq);
                    assert_eq!(first, Some(seq), "seed {seed}, step {step}");
                    at_workers.push(seq);
                    seen.insert(seq);
                }
            }
        }
        assert_eq!(seen.len() as u64, w.messages.last, "seed {seed}: every message is delivered or removed");
        assert_eq!(w.info().num_pending, 0, "seed {seed}");
    }
}

#[test]
fn the_oldest_undelivered_message_may_be_one_that_waits_for_its_key() {
    let mut w =
        World::new(ConsumerConfig { filters: Filters::new(["*.x"]), ..ordered("1", 100) }, Tracking::LoggedFirst);
    let oldest = |w: &mut World| {
        let found =
            w.pump.oldest_messages(w.set.get(w.id).unwrap(), &w.messages, &mut crate::budget::Budget::slice()).unwrap();
        (found.undelivered.map(|at| at.get()), found.unacknowledged.map(|at| at.get()))
    };
    assert_eq!(oldest(&mut w), (None, None));
    for (subject, time) in [("a.y", 10), ("a.x", 20), ("a.x", 30), ("b.x", 40), ("c.x", 50)] {
        w.messages.publish(subject, time);
    }
    assert_eq!(oldest(&mut w), (Some(20), None));
    w.pull(request("inbox", 2));
    assert_eq!(seqs(&mut w), [2, 4]);
    assert_eq!(oldest(&mut w), (Some(30), Some(20)));
    w.fail_over();
    w.ack(2, AckVerb::Ack);
    w.settle();
    assert_eq!(oldest(&mut w), (Some(30), Some(40)));
}
