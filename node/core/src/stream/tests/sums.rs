//! Counter streams with sources.

use std::collections::BTreeMap;

use bytes::Bytes;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::copy::{Batch, Message};
use headwater_protocol::headers::HeaderBlock;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::cold::Cold;
use super::features::purge;
use super::world::{World, block};
use crate::format_level::FormatLevel;
use crate::ids::Timestamp;
use crate::stream::{
    BATCH_BYTES_MAX, Command, ConfigChange, Copied, CopyError, FeatureError, Limits, Origin, PubRefusal, Purge,
    Settings,
};

const SHARES: &str = "Nats-Counter-Sources";

fn counters() -> Settings {
    Settings { allow_msg_counter: true, ..Settings::default() }
}

/// A source whose counters all go into the counter `dest`.
fn into(name: &str, dest: &str) -> Value {
    json!({"name": name, "subject_transforms": [{"src": "*", "dest": dest}]})
}

fn set_sources(w: &mut World, sources: &[Value]) -> Vec<Origin> {
    let config_json = json!({"allow_msg_counter": true, "sources": sources}).to_string();
    let config: StreamConfig = serde_json::from_str(&config_json).unwrap();
    let origins: Vec<_> = Origin::all(&config).collect();
    let ids = origins.iter().map(|origin| origin.id).collect();
    let settings = Settings { origins: ids, ..w.leader.state.settings().clone() };
    let generation = w.leader.state.generation().next();
    w.admission.set_format_level(FormatLevel::FOUR);
    w.propose(Command::Config(Box::new(ConfigChange { settings, config_json, generation })));
    origins
}

fn world(settings: Settings, sources: &[Value]) -> (World, Vec<Origin>) {
    let mut w = World::new(settings);
    let origins = set_sources(&mut w, sources);
    (w, origins)
}

fn payload(total: impl std::fmt::Display) -> Bytes {
    format!(r#"{{"val":"{total}"}}"#).into()
}

/// A counter's message. Its increment is arbitrary, because only the total counts.
fn counted(seq: u64, subject: &str, total: impl std::fmt::Display) -> Message {
    let headers = block(&[("Nats-Incr", "+1000")]).into();
    Message { seq, time_ns: seq, subject: subject.to_owned().into(), headers, payload: payload(total) }
}

fn batch(messages: &[Message]) -> Batch {
    let through = messages.last().map_or(0, |last| last.seq);
    Batch { incarnation: 1, after: 0, through, pending: 0, messages: messages.to_vec() }
}

/// Admits an origin's messages from its first on, while every stored message is cold. They stay in flight.
fn copy(w: &mut World, origin: &Origin, messages: &[Message]) -> Result<(), CopyError> {
    let (cold, batch, now) = (Cold::new(&w.leader.store), batch(messages), Timestamp::new(w.now));
    while w.admission.admit_copies(&w.leader.state, &cold, origin, &batch, now)? == Copied::Part {}
    Ok(())
}

fn add(w: &mut World, subject: &str, by: &str) -> String {
    w.publish(subject, &[("Nats-Incr", by)], b"").unwrap();
    w.admission.last_counter_value().unwrap()
}

/// Applies what is in flight, and returns the total of each live message on `subject`.
fn totals(w: &mut World, subject: &str) -> Vec<i64> {
    w.drain();
    let records = w.live().into_iter().map(|seq| w.leader.record(seq));
    let total = |payload: &[u8]| -> i64 {
        let body: Value = serde_json::from_slice(payload).unwrap();
        body["val"].as_str().unwrap().parse().unwrap()
    };
    records.filter(|record| record.subject() == subject.as_bytes()).map(|record| total(record.payload())).collect()
}

fn header(w: &World, seq: u64, name: &str) -> Option<String> {
    let record = w.leader.record(seq);
    HeaderBlock(record.headers()).get(name).map(|value| String::from_utf8_lossy(value).into_owned())
}

#[derive(Clone, Debug)]
enum Step {
    /// An origin sets one of its counters, and keeps only the newest message of each.
    Count(usize, &'static str, i64),
    /// The origin's messages are fetched, including those that were copied before.
    Fetch(usize),
    Publish(i64),
    /// This many entries are applied.
    Commit(usize),
    /// The entries in flight are lost, and a replica that was rebuilt from its image leads.
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let count = (0..2_usize, prop::sample::select(vec!["a", "b"]), -99..99_i64);
    prop_oneof![
        3 => count.prop_map(|(origin, subject, total)| Step::Count(origin, subject, total)),
        3 => (0..2_usize).prop_map(Step::Fetch),
        2 => (-99..99_i64).prop_map(Step::Publish),
        2 => (1..4_usize).prop_map(Step::Commit),
        1 => Just(Step::Crash),
    ]
}

proptest! {
    #[test]
    fn the_sum_is_exact_after_gaps_repeats_and_lost_entries(steps in prop::collection::vec(step(), 0..40)) {
        let (mut w, origins) = world(counters(), &[into("A", "n"), into("B", "n")]);
        let mut stored: [Vec<Message>; 2] = Default::default();
        let (mut values, mut published) = (BTreeMap::new(), BTreeMap::new());
        for (seq, step) in (1..).zip(steps.into_iter().chain([Step::Fetch(0), Step::Fetch(1)])) {
            match step {
                Step::Count(origin, subject, total) => {
                    stored[origin].retain(|message| message.subject != subject.as_bytes());
                    stored[origin].push(counted(seq, subject, total));
                    values.insert((origin, subject), total);
                }
                Step::Fetch(origin) => copy(&mut w, &origins[origin], &stored[origin]).unwrap(),
                Step::Publish(by) => {
                    add(&mut w, "n", &by.to_string());
                    published.insert(w.admission.last_seq(), by);
                }
                Step::Commit(count) => {
                    let frames: Vec<_> = std::iter::from_fn(|| w.admission.seal()).take(count).collect();
                    prop_assert!(frames.iter().all(|(_, frame)| !w.append(frame).is_void()));
                }
                Step::Crash => {
                    w.leader.restart();
                    w.new_term();
                    published.retain(|seq, _| *seq <= w.leader.state.last_seq());
                }
            }
        }
        let expected: i64 = values.values().chain(published.values()).sum();
        prop_assert_eq!(totals(&mut w, "n").pop().unwrap_or(0), expected);
        let increment = |seq| header(&w, seq, "Nats-Incr").unwrap().parse::<i64>().unwrap();
        let added: i64 = w.live().into_iter().map(increment).sum();
        prop_assert_eq!(added, expected);
        w.check_replicas(&counters());
    }
}

#[test]
fn a_copy_holds_the_sum_its_change_and_every_share() {
    let far = json!({"name": "A", "external": {"api": "$JS.east.API"}});
    let (mut w, origins) = world(counters(), &[into("A", "n"), far]);
    copy(&mut w, &origins[0], &[counted(4, "b", 10), counted(9, "a", 5), counted(10, "b", 3)]).unwrap();
    // This origin has sources itself.
    let headers = block(&[("Nats-Incr", "1"), (SHARES, r#"{"X":{"n":"7"}}"#), ("Nats-Stream-Source", "X 1 > > n 1")]);
    let chained = Message { headers: headers.into(), ..counted(2, "n", 20) };
    copy(&mut w, &origins[1], std::slice::from_ref(&chained)).unwrap();
    assert_eq!(add(&mut w, "n", "100"), "128");
    assert_eq!(totals(&mut w, "n"), [10, 15, 8, 28, 128]);
    assert_eq!([1, 2, 3, 4, 5].map(|seq| header(&w, seq, "Nats-Incr").unwrap()), ["10", "5", "-7", "20", "100"]);
    // These names key stored shares, so they must never change.
    let shares = r#"{"A":{"a":"5","b":"3"},"A:1OzlGG68":{"n":"20"}}"#;
    assert_eq!([4, 5].map(|seq| header(&w, seq, SHARES).unwrap()), [shares; 2]);
    let stored = w.leader.record(4).to_message();
    assert_eq!((origins[1].seq_of(&stored), origins[1].payload_of(&stored)), (Some(2), chained.payload));
    assert_eq!(origins[0].payload_of(&w.leader.record(3).to_message()), payload(3));
}

#[test]
fn a_publisher_cannot_set_shares() {
    let (mut w, origins) = world(counters(), &[into("A", "n")]);
    let forged = [("Nats-Incr", "1"), (SHARES, r#"{"A":{"a":"50"}}"#)];
    let messages = [counted(1, "a", 10), counted(2, "a", 20)];
    for count in [1, 2] {
        w.publish("n", &forged, b"").unwrap();
        w.drain();
        copy(&mut w, &origins[0], &messages[..count]).unwrap();
    }
    assert_eq!(totals(&mut w, "n"), [1, 11, 12, 22]);
    assert_eq!(header(&w, 1, SHARES), None);
}

#[test]
fn ids_and_rollups_of_an_origin_lose_no_value() {
    let (mut w, origins) = world(Settings { allow_rollup: true, ..counters() }, &[into("A", "n"), into("B", "n")]);
    let headers = block(&[("Nats-Incr", "4"), ("Nats-Msg-Id", "same"), ("Nats-Rollup", "all")]);
    let messages = [Message { headers: headers.into(), ..counted(1, "a", 4) }];
    for origin in &origins {
        copy(&mut w, origin, &messages).unwrap();
    }
    assert_eq!(totals(&mut w, "n"), [4, 8]);
}

#[test]
fn subjects_that_are_not_utf8_have_shares_of_their_own() {
    let (mut w, origins) = world(counters(), &[into("A", "n")]);
    let subjects = [&b"\xfe"[..], &b"\xff"[..], &br"\xff"[..]];
    let message = |(seq, subject)| Message { subject: Bytes::from_static(subject), ..counted(seq, "", 1) };
    let messages: Vec<_> = (1..).zip(subjects).map(message).collect();
    copy(&mut w, &origins[0], &messages).unwrap();
    assert_eq!(totals(&mut w, "n"), [1, 2, 3]);
}

#[test]
fn a_message_that_cannot_be_summed_stops_the_copy() {
    let second = || counted(2, "b", 1);
    let cases: [(Message, Option<u64>, PubRefusal); 6] = [
        (Message { headers: Bytes::new(), ..second() }, None, FeatureError::IncrementMissing.into()),
        (Message { payload: Bytes::new(), ..second() }, None, FeatureError::CounterBroken.into()),
        (counted(2, "b", "1.5"), None, FeatureError::CounterBroken.into()),
        (counted(2, "b", "9".repeat(40_000)), None, PubRefusal::HeadersTooLarge),
        (counted(2, "b", "9".repeat(1 << 20)), None, PubRefusal::HeadersTooLarge),
        // The first sum has 76 bytes without its source header.
        (second(), Some(80), PubRefusal::MessageTooLarge),
    ];
    for (message, max_msg_size, why) in cases {
        let limits = Limits { max_msg_size, ..Limits::default() };
        let (mut w, origins) = world(Settings { limits, ..counters() }, &[into("A", "n")]);
        let (first, third) = (counted(1, "a", 5), counted(3, "a", 6));
        assert_eq!(
            copy(&mut w, &origins[0], &[first.clone(), message, third.clone()]),
            Err(CopyError::Message(2, why))
        );
        assert_eq!(totals(&mut w, "n"), [5]);
        copy(&mut w, &origins[0], &[first, third]).unwrap();
        assert_eq!(totals(&mut w, "n"), [5, 6]);
    }
}

#[test]
fn a_purged_sum_regains_each_share_with_its_next_value() {
    let (mut w, origins) = world(counters(), &[into("A", "n")]);
    let messages = [counted(1, "a", 5), counted(2, "b", 7), counted(3, "a", 6), counted(4, "b", 8)];
    copy(&mut w, &origins[0], &messages[..2]).unwrap();
    add(&mut w, "other", "1");
    w.start(Command::Purge(Purge { keep: Some(1), ..Purge::default() }));
    assert_eq!(copy(&mut w, &origins[0], &messages[..3]), Err(CopyError::Message(3, PubRefusal::NotReady)));
    w.drain();
    copy(&mut w, &origins[0], &messages[..3]).unwrap();
    assert_eq!(totals(&mut w, "n"), [6]);
    w.start(purge("n"));
    copy(&mut w, &origins[0], &messages).unwrap();
    assert_eq!(totals(&mut w, "n"), [8]);
}

#[test]
fn a_share_outlasts_its_source_and_follows_a_recreated_origin() {
    let (mut w, origins) = world(counters(), &[into("A", "n")]);
    copy(&mut w, &origins[0], &[counted(1, "a", 5), counted(2, "a", 9)]).unwrap();
    set_sources(&mut w, &[]);
    add(&mut w, "n", "100");
    set_sources(&mut w, &[into("A", "n")]);
    let again = Batch { incarnation: 2, ..batch(&[counted(1, "a", 2)]) };
    w.admission.admit_copies(&w.leader.state, &w.leader.store, &origins[0], &again, Timestamp::new(w.now)).unwrap();
    assert_eq!(totals(&mut w, "n"), [5, 9, 109, 102]);
}

#[test]
fn a_changed_source_skips_only_what_its_counters_have() {
    let only_a = |dest: &str, start: u64| json!({"name": "A", "opt_start_seq": start, "subject_transforms": [{"src": "a", "dest": dest}]});
    let messages = [counted(1, "a", 1), counted(2, "b", 10), counted(3, "a", 2)];
    for (former, copied, expected) in [
        (only_a("n", 0), vec![0, 2], vec![1, 2, 12]),
        (only_a("other", 0), vec![0, 2], vec![1, 11, 12]),
        (only_a("n", 3), vec![2], vec![2, 1, 11, 12]),
    ] {
        let (mut w, origins) = world(counters(), &[former]);
        let selected: Vec<_> = copied.into_iter().map(|nth: usize| messages[nth].clone()).collect();
        copy(&mut w, &origins[0], &selected).unwrap();
        w.drain();
        let origins = set_sources(&mut w, &[into("A", "n")]);
        w.leader.restart();
        copy(&mut w, &origins[0], &messages).unwrap();
        assert_eq!(totals(&mut w, "n"), expected);
    }
}

#[test]
fn a_sum_with_many_shares_is_admitted_in_parts() {
    let (mut w, origins) = world(counters(), &[into("A", "n")]);
    let messages: Vec<_> = (1..=60).map(|seq| counted(seq, &format!("{seq:0>500}"), 1)).collect();
    let now = Timestamp::new(w.now);
    let first = w.admission.admit_copies(&w.leader.state, &w.leader.store, &origins[0], &batch(&messages), now);
    assert_eq!(first, Ok(Copied::Part));
    copy(&mut w, &origins[0], &messages).unwrap();
    assert_eq!(totals(&mut w, "n"), (1..=60).collect::<Vec<i64>>());
}

#[test]
fn the_shares_count_against_the_size_of_an_atomic_batch() {
    let (mut w, origins) = world(Settings { allow_atomic: true, ..counters() }, &[into("A", "n")]);
    let messages: Vec<_> = (1..=15).map(|seq| counted(seq, &format!("{seq:0>4000}"), 1)).collect();
    copy(&mut w, &origins[0], &messages).unwrap();
    let count = BATCH_BYTES_MAX / 60_000 + 1;
    for nth in 1..=count {
        let number = nth.to_string();
        let mut headers = vec![("Nats-Incr", "1"), ("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", number.as_str())];
        headers.extend((nth == count).then_some(("Nats-Batch-Commit", "1")));
        assert_eq!(w.publish("n", &headers, b"").err(), (nth == count).then_some(PubRefusal::BatchTooLong));
    }
    assert_eq!(add(&mut w, "n", "1"), "16");
}

#[test]
fn a_copied_id_does_not_make_a_clients_increment_a_duplicate() {
    let settings = Settings { duplicate_window_ns: 1 << 40, ..counters() };
    let (mut w, origins) = world(settings, &[into("A", "sum")]);
    let headers = [("Nats-Incr", "+5"), ("Nats-Msg-Id", "1")];
    copy(&mut w, &origins[0], &[Message { headers: block(&headers).into(), ..counted(1, "a", 5) }]).unwrap();
    w.publish("sum", &headers, b"").unwrap();
    assert_eq!(add(&mut w, "sum", "+1"), "11");
}
