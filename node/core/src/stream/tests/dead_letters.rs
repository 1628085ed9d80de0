//! Dead letters, from the stream that makes them to the one that stores them.

mod pacing;
mod retained;

use headwater_protocol::copy::Batch;
use headwater_protocol::headers::HeaderBlock;

use super::slices::{self, create, deliver, operate};
use super::world::{Store, World};
use crate::budget::Budget;
use crate::consumer::{
    AckPolicy, ConsumerConfig, ConsumerId, ConsumerOp, ConsumerSet, SeqRun, StartAt, encode_forwarded, encode_ops,
    encode_reason,
};
use crate::format_level::FormatLevel;
use crate::frame::{OwnedRecord, StoredRecord};
use crate::hash::mix64;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::image::tests::example;
use crate::stream::{
    Command, Damaged, DeleteMessage, Discard, FeatureError, Limits, PubRefusal, Purge, Records, Retention, Settings,
    StreamState, StreamView,
};

const SECOND: u64 = 1_000_000_000;

/// A store whose payloads may be read.
struct Payloads<'a>(&'a Store);

impl Records for Payloads<'_> {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        Ok(self.0.stored_record(seq)?.and_then(StoredRecord::published))
    }
}

fn id() -> ConsumerId {
    ConsumerId::new(1)
}

fn runs(seq: u64, len: u64) -> Vec<SeqRun> {
    vec![SeqRun { seq: StreamSeq::new(seq), len }]
}

fn limited(limits: Limits) -> Settings {
    Settings { name: "S".into(), limits, allow_rollup: true, ..Settings::default() }
}

/// A stream with the consumer `c` on `s.*`, whose dead letters go to `D`.
fn source(settings: &Settings) -> World {
    let mut w = World::new(settings.clone());
    w.admission.set_format_level(FormatLevel::FOUR);
    let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..slices::config("c", &["s.*"]) };
    operate(&mut w, &[create(ConsumerConfig { dead_letter_stream: Some("D".into()), ..config }, StartAt::AfterLast)]);
    w
}

fn target_settings() -> Settings {
    let dead_letters_from = ["S".to_owned()].into();
    Settings { name: "D".into(), dead_letters_from, allow_rollup: true, allow_msg_ttl: true, ..Settings::default() }
}

fn fill(w: &mut World, subjects: &[&str]) {
    for subject in subjects {
        w.seq(subject, &[]);
    }
    w.drain();
}

fn batch(w: &World) -> Batch {
    let records = Payloads(&w.leader.store);
    let view = StreamView { state: &w.leader.state, records: &records, has_peers: true, unsettled: None };
    view.dead_letter_batch("D", 1 << 20).unwrap().unwrap()
}

fn offer(target: &mut World, batch: &Batch) -> Result<(), String> {
    let World { leader, admission, now, .. } = target;
    let admitted = admission.admit_dead_letters(&leader.state, &leader.store, "S", batch, Timestamp::new(*now));
    admitted.map_err(|why| why.description.into_owned())
}

fn confirm(source: &mut World, target: &World, batch: &Batch) {
    let mut body = Vec::new();
    encode_forwarded("D", target.leader.state.last_letter_from("S", batch.incarnation), &mut body);
    source.propose(Command::Consumers(body.into()));
}

/// Moves all letters, and returns `sequence deliveries reason` of each that the target has.
fn forward(source: &mut World, target: &mut World) -> Vec<String> {
    while !source.leader.state.consumers().letters().is_empty() {
        let batch = batch(source);
        offer(target, &batch).unwrap();
        target.drain();
        confirm(source, target, &batch);
    }
    let line = |seq| ["Sequence", "Deliveries", "Reason"].map(|name| header(target, seq, name)).join(" ");
    target.live().into_iter().map(line).collect()
}

fn header(target: &World, seq: u64, name: &str) -> String {
    let record = target.leader.record(seq);
    let value = HeaderBlock(record.headers()).get(&format!("Headwater-Dead-Letter-{name}"));
    String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
}

#[test]
fn a_work_queue_keeps_a_dead_letter_until_the_target_has_it() {
    for retention in [Retention::WorkQueue, Retention::Interest] {
        let settings = Settings { retention, ..limited(Limits::default()) };
        let (mut w, mut target) = (source(&settings), World::new(target_settings()));
        fill(&mut w, &["s.a", "s.b", "s.c"]);
        operate(&mut w, &[deliver(id(), 1, 3)]);
        let given_up = [
            ConsumerOp::Ack { id: id(), runs: runs(1, 1) },
            ConsumerOp::Term { id: id(), runs: runs(3, 1) },
            ConsumerOp::Exhausted { id: id(), runs: runs(1, 3) },
            ConsumerOp::Delete { id: id() },
        ];
        operate(&mut w, &given_up);
        w.leader.restart();
        assert_eq!(w.live(), [2, 3]);
        assert_eq!(forward(&mut w, &mut target), ["3 1 terminated", "2 1 max_deliver"]);
        assert_eq!(w.live(), [0; 0]);
        w.check_replicas(&settings);
    }
}

#[test]
fn a_letter_has_its_message_whose_headers_have_no_effect() {
    let settings = Settings { duplicate_window_ns: 0, allow_msg_ttl: true, ..limited(Limits::default()) };
    let (mut w, mut target, payload) = (source(&settings), World::new(target_settings()), [7; 5000]);
    w.admission.set_compressing(true);
    let own = [("Nats-Msg-Id", "m"), ("Nats-Rollup", "sub"), ("Nats-TTL", "1s"), ("headwater-dead-letter-Reason", "x")];
    for seq in 1..=2 {
        w.publish("s.a", &own, &payload).unwrap();
        let mut body = Vec::new();
        encode_ops(&[deliver(id(), seq, 1), ConsumerOp::Term { id: id(), runs: runs(seq, 1) }], &mut body);
        encode_reason(id(), StreamSeq::new(seq), "bad\r\nForged: 1", &mut body);
        w.propose(Command::Consumers(body.into()));
    }
    assert_eq!(forward(&mut w, &mut target), ["1 1 terminated", "2 1 terminated"]);
    target.tick(10 * SECOND);
    target.drain();
    assert_eq!(target.live(), [1, 2]);
    let letter = target.leader.record(1);
    assert_eq!((letter.subject(), letter.payload()), (&b"s.a"[..], &payload[..]));
    assert!(
        letter.headers().starts_with(b"NATS/1.0\r\nNats-Msg-Id: m\r\nNats-Rollup: sub\r\nNats-TTL: 1s\r\nHeadwater-")
    );
    assert_eq!(["Stream", "Consumer", "Detail"].map(|name| header(&target, 1, name)), ["S", "c", "bad  Forged: 1"]);
}

#[test]
fn a_publisher_cannot_forge_or_hide_the_headers_of_a_letter() {
    let cases = [
        (("A", "1\nHeadwater-Dead-Letter-Stream: X"), "A: 1 Headwater-Dead-Letter-Stream: X\r\n"),
        (("A", "1\r\n\r\nnameless"), "A: 1\r\n"),
        ((" Headwater-Dead-Letter-Stream", "X"), ""),
        (("\u{a0}Headwater-Dead-Letter-Stream", "X"), ""),
    ];
    for (published, kept) in cases {
        let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
        w.seq("s.a", &[published]);
        fill(&mut w, &["s.a"]);
        let headers = String::from_utf8(batch(&w).messages[0].headers.to_vec()).unwrap();
        assert!(headers.starts_with(&format!("NATS/1.0\r\n{kept}Headwater-Dead-Letter-Stream: S\r\n")), "{headers:?}");
    }
}

#[test]
fn every_limit_makes_letters_of_what_the_consumer_has_not_acknowledged() {
    let aged = Limits { max_age_ns: Some(SECOND), ..Limits::default() };
    let cases = [
        (limited(Limits { max_msgs: Some(4), ..Limits::default() }), "max_msgs"),
        (limited(Limits { max_bytes: Some(4 * 34), ..Limits::default() }), "max_bytes"),
        (limited(Limits { max_msgs_per_subject: Some(1), ..Limits::default() }), "max_msgs_per_subject"),
        (limited(aged), "expired"),
        (Settings { allow_msg_ttl: true, ..limited(aged) }, "expired"),
        (Settings { allow_msg_ttl: true, marker_ttl_ns: Some(SECOND), ..limited(aged) }, "expired"),
    ];
    for (settings, reason) in cases {
        let (mut w, mut target) = (source(&settings), World::new(target_settings()));
        let subjects = ["s.a", "s.b", "s.c", "t.d"];
        fill(&mut w, &subjects);
        operate(&mut w, &[deliver(id(), 1, 2), ConsumerOp::Ack { id: id(), runs: runs(1, 1) }]);
        w.tick(2 * SECOND);
        fill(&mut w, &subjects);
        w.leader.restart();
        assert_eq!(forward(&mut w, &mut target), [format!("2 1 {reason}"), format!("3 0 {reason}")]);
        w.check_replicas(&settings);
    }
}

#[test]
fn a_purge_makes_no_letter_and_only_an_erasure_drops_one() {
    let erase = |erase| Command::DeleteMessage(DeleteMessage { seq: StreamSeq::FIRST, erase });
    let filtered = Purge { filter: Some("s.*".into()), ..Purge::default() };
    for (command, letters) in
        [(Command::Purge(Purge::default()), 1), (Command::Purge(filtered), 1), (erase(false), 1), (erase(true), 0)]
    {
        let (mut w, mut target) = (source(&limited(Limits::default())), World::new(target_settings()));
        fill(&mut w, &["s.a", "s.b"]);
        operate(&mut w, &[deliver(id(), 1, 2), ConsumerOp::Term { id: id(), runs: runs(1, 1) }]);
        w.propose(command);
        assert_eq!(forward(&mut w, &mut target).len(), letters);
        assert!(target.live().into_iter().all(|seq| target.leader.record(seq).payload() == b"x"));
    }
}

#[test]
fn held_bytes_are_bounded_and_limits_continue_as_the_target_takes_letters() {
    let lowered = [
        (Limits { max_msgs: Some(1), ..Limits::default() }, false, 39),
        (Limits { max_msgs_per_subject: Some(1), ..Limits::default() }, false, 39),
        (Limits { max_age_ns: Some(SECOND), ..Limits::default() }, false, 40),
        (Limits { max_age_ns: Some(SECOND), ..Limits::default() }, true, 40),
    ];
    for (limits, allow_msg_ttl, letters) in lowered {
        let settings = Settings { max_held_bytes: Some(1024), allow_msg_ttl, ..limited(Limits::default()) };
        let (mut w, mut target) = (source(&settings), World::new(target_settings()));
        fill(&mut w, &["s.a"; 40]);
        w.configure(Settings { limits, ..settings.clone() });
        w.tick(2 * SECOND);
        w.drain();
        assert_eq!(w.live().len(), 36, "four letters fill 1 KiB");
        w.admission.target_failed("D");
        assert_eq!(w.publish("s.a", &[], b"x"), Err(PubRefusal::Feature(FeatureError::HeldLetters)));
        assert!(!w.tick(SECOND).0, "a paused expiry logs nothing");
        w.leader.restart();
        let mut stored = Vec::new();
        for _ in 0..12 {
            stored = forward(&mut w, &mut target);
            w.tick(SECOND);
            w.drain();
            assert!(w.leader.state.consumers().letters().bytes() < 1400);
        }
        let seqs: Vec<u64> = stored.iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
        assert_eq!(seqs, (1..=letters).collect::<Vec<_>>());
        w.seq("s.a", &[]);
        w.drain();
        w.check_replicas(&settings);
    }
}

#[test]
fn a_target_takes_only_listed_sources_and_stops_at_a_letter_that_does_not_fit() {
    let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
    fill(&mut w, &["s.a"; 4]);
    let mut target = World::new(Settings { name: "D".into(), ..Settings::default() });
    assert!(offer(&mut target, &batch(&w)).unwrap_err().contains("headwater.dead_letters_from"));
    let limits = Limits { max_msgs: Some(2), max_msg_size: Some(1), ..Limits::default() };
    target.configure(Settings { limits, discard: Discard::New, ..target_settings() });
    let first = batch(&w);
    assert_eq!(offer(&mut target, &first).unwrap_err(), "maximum messages exceeded");
    target.drain();
    confirm(&mut w, &target, &first);
    assert_eq!(batch(&w).messages.len(), 1);
    target.configure(target_settings());
    assert_eq!(forward(&mut w, &mut target), ["1 0 max_msgs", "2 0 max_msgs", "3 0 max_msgs"]);
}

#[test]
fn a_source_that_has_lost_its_newest_entries_is_not_taken_for_a_repeat() {
    let mut target = World::new(target_settings());
    // Both lives of the stream share their first letter.
    for (now, more) in [(SECOND, 3), (2 * SECOND, 1)] {
        let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
        fill(&mut w, &["s.a"; 2]);
        w.now = now;
        fill(&mut w, &vec!["s.b"; more]);
        forward(&mut w, &mut target);
    }
    assert_eq!(
        target.live().into_iter().map(|seq| header(&target, seq, "Sequence")).collect::<Vec<_>>(),
        ["1", "2", "3", "4", "2"]
    );
}

/// Batches are repeated and delayed, and either side restarts or loses what it has in flight.
#[test]
fn each_letter_is_stored_once_whatever_is_repeated() {
    for seed in 0..40 {
        let settings = limited(Limits { max_msgs: Some(2), ..Limits::default() });
        let (mut w, mut target, mut sent) = (source(&settings), World::new(target_settings()), Vec::new());
        for step in 0..80 {
            let draw = mix64(seed, step) as usize;
            match draw % 8 {
                0 | 1 => fill(&mut w, &["s.a"]),
                2 => sent.push(batch(&w)),
                3 | 4 if !sent.is_empty() => offer(&mut target, &sent[draw / 8 % sent.len()]).unwrap(),
                5 => drop(target.drain()),
                6 if !sent.is_empty() => confirm(&mut w, &target, &sent[draw / 8 % sent.len()]),
                _ => {
                    w.leader.restart();
                    target.leader.restart();
                    target.new_term();
                }
            }
        }
        let expected: Vec<_> = (1..w.leader.state.first_seq().get()).map(|seq| format!("{seq} 0 max_msgs")).collect();
        assert_eq!(forward(&mut w, &mut target), expected, "seed {seed}");
        target.check_replicas(&target_settings());
    }
}

#[test]
fn dead_letters_match_the_documented_examples() {
    let page = include_str!("../../../../../docs/formats/consumers.md");
    let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
    fill(&mut w, &["s.a"; 2]);
    for (version, heading) in [(4, "Example of a retained message"), (3, "Example of dead letters")] {
        let image = w.leader.state.consumers().image();
        assert!(image[0] == version && image.ends_with(&example(page, heading)), "{image:02x?}");
        assert!((0..image.len()).all(|len| ConsumerSet::from_image(&image[..len]).is_err()));
        assert!(ConsumerSet::from_image(&[&[7 - version], &image[1..]].concat()).is_err());
        assert!(w.leader.state.copy_retained(&w.leader.store, true, &mut Budget::unlimited()));
    }
    let mut body = Vec::new();
    encode_reason(id(), StreamSeq::new(5), "bad", &mut body);
    encode_forwarded("D", 1000, &mut body);
    assert_eq!(body, example(page, "Example of operations on dead letters"));
}

#[test]
fn a_target_that_would_drop_or_garble_a_letter_rejects_it() {
    let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
    fill(&mut w, &["s.a"; 2]);
    let mut target = World::new(Settings { retention: Retention::Interest, ..target_settings() });
    target.admission.set_format_level(FormatLevel::FOUR);
    assert_eq!(offer(&mut target, &batch(&w)).unwrap_err(), "no consumer of this interest stream wants \"s.a\"");
    operate(&mut target, &[create(slices::config("reader", &[]), StartAt::AfterLast)]);
    let mut forged = batch(&w);
    forged.messages[0].subject = "s.a 1\r\nMSG".into();
    assert!(offer(&mut target, &forged).unwrap_err().contains("invalid subject"));
    assert_eq!(forward(&mut w, &mut target), ["1 0 max_msgs"]);
}

#[test]
fn a_full_stream_copies_no_terminated_message_for_a_limit_and_a_backup_keeps_its_letters() {
    for allow_msg_ttl in [false, true] {
        let aged = limited(Limits { max_age_ns: Some(SECOND), ..Limits::default() });
        let mut w = source(&Settings { max_held_bytes: Some(1024), allow_msg_ttl, ..aged });
        fill(&mut w, &["s.a"; 8]);
        let given_up =
            [deliver(id(), 1, 8), ConsumerOp::Term { id: id(), runs: runs(1, 8) }, ConsumerOp::Delete { id: id() }];
        operate(&mut w, &given_up);
        w.tick(2 * SECOND);
        w.drain();
        assert_eq!(w.live().len(), 8);
        let image = StreamState::image_without_consumers(&w.leader.state.image()).unwrap();
        assert_eq!(StreamState::from_image(&image).unwrap().consumers().letters().queue("D").unwrap().messages(), 8);
        assert_eq!(forward(&mut w, &mut World::new(target_settings())).len(), 8);
        w.tick(SECOND);
        w.drain();
        assert_eq!(w.live(), [0; 0]);
    }
}
