//! Many consumers on one stream: only those that match a message are woken, and none misses a message.

use serde_json::json;

use super::leader::Leader;
use super::world::SECOND;
use crate::consumer::*;
use crate::hash::mix64;
use crate::ids::StreamSeq;
use crate::stream::{Command, DeleteMessage, Limits, Purge, Retention, Settings};

#[test]
fn storing_and_removing_a_message_wakes_no_consumer_of_other_subjects() {
    let limits = Limits { max_msgs_per_subject: Some(1), ..Limits::default() };
    let mut leader = Leader::new(Settings { limits, ..Settings::default() });
    for n in 0..100 {
        let id = leader.create(json!({"filter_subject": format!("idle.{n}.>")}));
        leader.pull(id, "a", 1);
    }
    leader.run(0);
    leader.publish("busy", 1);
    leader.publish("busy", 1);
    leader.commit();
    assert_eq!((leader.pumps.has_work(), leader.pumps.next_deadline()), (false, None));
    leader.publish("idle.7.x", 1);
    assert_eq!(leader.run(0).len(), 1);
}

#[test]
fn a_removal_wakes_only_the_consumer_that_it_unblocks() {
    let mut leader = Leader::new(Settings::default());
    (0..3).for_each(|_| leader.publish("s", 1));
    let delete = |seq| Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(seq), erase: false });
    let limited = leader.create(json!({"max_ack_pending": 1}));
    let caught_up = leader.create(json!({"deliver_policy": "new"}));
    leader.pull(caught_up, "a", 1);
    leader.run(0);
    leader.propose(delete(1));
    leader.commit();
    assert!(!leader.pumps.has_work());
    leader.pull(limited, "b", 2);
    assert_eq!(leader.run(0).len(), 1);
    leader.propose(delete(2));
    assert_eq!(leader.run(0).len(), 1);
}

#[test]
fn counts_deliveries_and_retention_stay_exact_under_churn() {
    for seed in 0..120 {
        churn(seed);
    }
}

fn churn(seed: u64) {
    let mut draws = 0..;
    let mut random = |below: usize| mix64(seed, draws.next().unwrap()) as usize % below;
    let retention = [Retention::Limits, Retention::Interest, Retention::WorkQueue][random(3)];
    let limits = Limits { max_msgs_per_subject: [None, Some(1), Some(3)][random(3)], ..Limits::default() };
    let mut leader = Leader::new(Settings { retention, limits, ..Settings::default() });
    let filters = [vec!["0.*"], vec!["1.0", "1.1", "2.>"], vec!["*.1"], vec![]];
    let filters = &filters[..if retention == Retention::WorkQueue { 2 } else { 4 }];
    let ids: Vec<_> =
        filters.iter().map(|f| leader.create(json!({"filter_subjects": f, "max_ack_pending": 20}))).collect();
    let mut subjects = vec![String::new()];
    for _ in 0..400 {
        let id = ids[random(ids.len())];
        match random(20) {
            0..8 => {
                subjects.push(format!("{}.{}", random(4), random(5)));
                leader.publish(subjects.last().unwrap(), 1);
            }
            8..10 => leader.pull(id, "a", 1 + random(6) as u32),
            10..13 => leader.poll(),
            13..15 => leader.commit(),
            15..17 if !leader.received.is_empty() => {
                let (id, delivery) = leader.received.swap_remove(random(leader.received.len()));
                leader.ack(id, delivery.seq.get(), AckVerb::Ack);
            }
            17 => {
                let seq = StreamSeq::new(random(subjects.len()) as u64);
                leader.propose(match random(12) {
                    0 => Command::Purge(Purge::default()),
                    1 => Command::Purge(Purge { filter: Some("*.1".to_owned()), ..Purge::default() }),
                    _ => Command::DeleteMessage(DeleteMessage { seq, erase: false }),
                });
            }
            _ => check(&mut leader, id, &subjects, seed),
        }
    }
    for id in &ids {
        leader.pull(*id, &id.get().to_string(), 10_000);
    }
    for _ in 0..30 {
        leader.run(SECOND);
        for id in &ids {
            let pending: Vec<_> = leader.state.consumers().get(*id).unwrap().iter_pending().copied().collect();
            pending.iter().for_each(|entry| leader.ack(*id, entry.seq.get(), AckVerb::Ack));
        }
    }
    for id in ids {
        check(&mut leader, id, &subjects, seed);
        assert_eq!(leader.info(id).num_pending, 0, "seed {seed}");
        let filters = &leader.state.consumers().get(id).unwrap().config().filters;
        let left = leader.state.count_matching(filters.as_slice(), StreamSeq::FIRST);
        assert!(retention == Retention::Limits || left == 0, "seed {seed}: {left} messages were passed over");
    }
}

/// Compares what is kept incrementally with a scan of the stream.
fn check(leader: &mut Leader, id: ConsumerId, subjects: &[String], seed: u64) {
    leader.commit();
    let info = leader.info(id);
    let (stream, consumers) = (&leader.state, leader.state.consumers());
    let state = consumers.get(id).unwrap();
    let subject = |seq: StreamSeq| subjects[seq.get() as usize].as_bytes();
    let ahead =
        stream.live_from(state.delivered().stream.next()).filter(|seq| state.config().filters.matches(subject(*seq)));
    assert_eq!(info.num_pending, ahead.count() as u64, "seed {seed}");
    assert!(state.iter_pending().all(|entry| stream.is_live(entry.seq)), "seed {seed}");
    let reopened = ConsumerSet::from_image(&consumers.image()).unwrap();
    let pending: usize = consumers.iter().map(|(_, state)| state.pending_count()).sum();
    assert_eq!([consumers, &reopened].map(ConsumerSet::pending_count), [pending; 2], "seed {seed}");
    for seq in stream.live_from(StreamSeq::FIRST) {
        let is_needed = consumers.iter().any(|(_, state)| state.needs(seq, subject(seq)));
        assert_eq!([consumers, &reopened].map(|set| set.needs(seq, subject(seq))), [is_needed; 2], "seed {seed}");
        assert!(is_needed || stream.settings().retention != Retention::Interest, "seed {seed}: {seq} is kept");
    }
}
