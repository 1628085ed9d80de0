//! Letters whose messages the stream has removed.

use bytes::Bytes;

use super::*;
use crate::archive::ArchiveError;
use crate::frame::Frame;
use crate::ids::StreamId;
use crate::stream::{Outline, Restoration, RestorePoint};

const PAYLOAD: &[u8] = &[7; 20_000];

fn delete(seq: u64, erase: bool) -> Command {
    Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(seq), erase })
}

fn purge(filter: &str) -> Command {
    Command::Purge(Purge { filter: Some(filter.into()), ..Purge::default() })
}

fn terminate(w: &mut World, subjects: &[&str], payload: &[u8]) {
    let first = w.leader.state.last_seq().get() + 1;
    for subject in subjects {
        w.now += 1;
        w.publish(subject, &[], payload).unwrap();
    }
    let len = subjects.len() as u64;
    operate(w, &[deliver(id(), first, len), ConsumerOp::Term { id: id(), runs: runs(first, len) }]);
}

#[test]
fn no_removal_copies_a_message_into_the_image() {
    fn limit(w: &mut World, limits: Limits) {
        w.configure(Settings { limits, ..w.leader.state.settings().clone() });
        fill(w, &["s.a"]);
        w.tick(2 * SECOND);
    }
    let removals: [fn(&mut World); 11] = [
        |w| drop(w.propose(Command::Purge(Purge::default()))),
        |w| drop(w.propose(purge("s.*"))),
        |w| drop(w.propose(Command::Purge(Purge { seq: Some(StreamSeq::new(2)), ..Purge::default() }))),
        |w| drop(w.propose(delete(1, false))),
        |w| _ = w.seq("s.a", &[("Nats-Rollup", "sub")]),
        |w| _ = w.seq("t.a", &[("Nats-Rollup", "all")]),
        |w| limit(w, Limits { max_msgs: Some(1), ..Limits::default() }),
        |w| limit(w, Limits { max_bytes: Some(100), ..Limits::default() }),
        |w| limit(w, Limits { max_msgs_per_subject: Some(1), ..Limits::default() }),
        |w| limit(w, Limits { max_age_ns: Some(SECOND), ..Limits::default() }),
        |w| _ = w.tick(20 * SECOND),
    ];
    for (nth, remove) in removals.into_iter().enumerate() {
        let settings = Settings { allow_msg_ttl: true, ..limited(Limits::default()) };
        let (mut w, mut target) = (source(&settings), World::new(target_settings()));
        w.publish("s.a", &[("Nats-TTL", "10s")], PAYLOAD).unwrap();
        fill(&mut w, &["t.b"]);
        operate(&mut w, &[deliver(id(), 1, 1), ConsumerOp::Term { id: id(), runs: runs(1, 1) }]);
        remove(&mut w);
        w.drain();
        w.leader.restart();
        let state = &w.leader.state;
        assert!(!state.is_live(StreamSeq::FIRST) && state.is_kept(StreamSeq::FIRST), "removal {nth}");
        assert!(state.image().len() < PAYLOAD.len() / 4, "removal {nth}");
        assert!(state.kept_bytes() > state.bytes() + PAYLOAD.len() as u64);
        assert_eq!(forward(&mut w, &mut target)[0], "1 1 terminated");
        assert_eq!(target.leader.record(1).payload(), PAYLOAD);
        assert_eq!(w.leader.state.kept_bytes(), w.leader.state.bytes());
        assert!(!w.leader.state.is_kept(StreamSeq::FIRST));
        w.check_replicas(&settings);
    }
}

#[test]
fn all_letters_of_a_message_share_it_whether_it_is_retained_or_copied() {
    let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
    for nth in 1..10 {
        let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..slices::config(&format!("c{nth}"), &["s.*"]) };
        let config = ConsumerConfig { dead_letter_stream: Some("D".into()), ..config };
        operate(&mut w, &[create(config, StartAt::AfterLast)]);
    }
    w.publish("s.a", &[], PAYLOAD).unwrap();
    fill(&mut w, &["t.a"]);
    assert!(w.leader.state.image().len() < PAYLOAD.len());
    assert_eq!(w.leader.state.consumers().letters().retained_bytes(), 3 + PAYLOAD.len() as u64);
    let (retained, held) = (batch(&w), w.leader.state.consumers().letters().bytes());

    assert!(w.leader.state.copy_retained(&w.leader.store, true, &mut Budget::unlimited()));
    w.leader.restart();
    w.leader.store.lose(1);
    let copied = batch(&w);
    assert_eq!((&copied, w.leader.state.consumers().letters().bytes()), (&retained, held));
    let shared = copied.messages[0].payload.as_ptr();
    assert_eq!(copied.messages.iter().filter(|letter| letter.payload.as_ptr() == shared).count(), 10);
    let (_, parts) = w.leader.state.capture_image().encode_in_parts();
    assert_eq!(parts.iter().filter(|part| part.as_ptr() == shared).count(), 10);
}

#[test]
fn a_loaded_state_shares_its_image_if_that_is_mostly_distinct_copies() {
    for (consumers, shared) in [(1, 3), (4, 0)] {
        let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
        for nth in 1..consumers {
            let config = slices::config(&format!("c{nth}"), &["s.*"]);
            let config =
                ConsumerConfig { ack_policy: AckPolicy::Explicit, dead_letter_stream: Some("D".into()), ..config };
            operate(&mut w, &[create(config, StartAt::AfterLast)]);
        }
        for _ in 0..4 {
            w.publish("s.a", &[], PAYLOAD).unwrap();
            w.drain();
        }
        assert!(w.leader.state.copy_retained(&w.leader.store, true, &mut Budget::unlimited()));
        let image = Bytes::from(w.leader.state.image());
        let state = StreamState::from_shared_image(&image).unwrap();
        assert_eq!(state.consumers().letters(), w.leader.state.consumers().letters());
        let (_, parts) = state.capture_image().encode_in_parts();
        let bodies = parts.iter().filter(|part| **part == PAYLOAD).map(|part| part.as_ptr());
        let bodies = std::collections::BTreeSet::from_iter(bodies);
        assert_eq!(bodies.len(), 3);
        assert_eq!(bodies.iter().filter(|body| image.as_ptr_range().contains(*body)).count(), shared);
    }
}

#[test]
fn a_replica_with_peers_makes_no_copy_of_an_unreadable_message() {
    let mut w = source(&limited(Limits::default()));
    terminate(&mut w, &["s.a"], PAYLOAD);
    w.propose(purge(">"));
    w.leader.store.lose(1);
    assert!(!w.leader.state.copy_retained(&w.leader.store, true, &mut Budget::unlimited()));
    assert!(w.leader.state.copy_retained(&w.leader.store, false, &mut Budget::unlimited()));
    let mut target = World::new(target_settings());
    forward(&mut w, &mut target);
    assert_eq!(header(&target, 1, "Damaged"), "true");
}

#[test]
fn a_transient_read_error_during_a_removal_does_not_cost_a_letter_its_message() {
    let (mut w, mut target) = (source(&limited(Limits::default())), World::new(target_settings()));
    terminate(&mut w, &["s.a", "s.b"], PAYLOAD);
    let intact = w.leader.store.clone();
    w.leader.store.damage(2);
    w.propose(delete(2, false));
    assert_eq!(w.live(), [1]);
    w.leader.store = intact;
    forward(&mut w, &mut target);
    assert_eq!(target.leader.record(2).payload(), PAYLOAD);
}

#[test]
fn only_a_removal_that_touches_a_held_message_needs_a_copy() {
    let mut w = source(&limited(Limits::default()));
    terminate(&mut w, &["s.a", "s.b"], PAYLOAD);
    fill(&mut w, &["t.a"]);
    let below_first = Command::Purge(Purge { seq: Some(StreamSeq::FIRST), ..Purge::default() });
    for (command, expected) in [
        (Command::Purge(Purge::default()), true),
        (purge("*.b"), true),
        (delete(2, false), true),
        (purge("t.*"), false),
        (below_first, false),
        (delete(2, true), false),
        (delete(3, false), false),
    ] {
        assert_eq!(w.leader.state.removes_held_message(&command), expected, "{command:?}");
    }
}

#[test]
fn below_level_5_only_a_large_backlog_in_flight_holds_up_a_stream_with_rollups() {
    let (four, five) = (FormatLevel::FOUR, FormatLevel::FIVE);
    for (level, bytes, is_guarded) in [(four, 8 << 20, true), (four, 1 << 20, false), (five, 8 << 20, false)] {
        let mut w = source(&limited(Limits::default()));
        w.admission.set_format_level(level);
        w.publish("s.a", &[], &vec![7; bytes]).unwrap();
        operate(&mut w, &[deliver(id(), 1, 1)]);
        let (ops, mut body) = ([ConsumerOp::Term { id: id(), runs: runs(1, 1) }], Vec::new());
        encode_ops(&ops, &mut body);
        let World { leader, admission, .. } = &mut w;
        let proposed = admission.propose(&leader.state, Command::Consumers(body.into()), Timestamp::ZERO).unwrap();
        admission.expect_letters(proposed.ordinal, admission.estimate_letters(&leader.state, &leader.store, &ops));
        assert_eq!(admission.waits_for_letters(&leader.state), is_guarded);
        assert_eq!(w.publish("s.a", &[("Nats-Rollup", "all")], b"x").is_err(), is_guarded);
        w.drain();
        assert_eq!(w.admission.letter_bytes_in_flight(), 0);
    }
}

/// Restores an archive of the messages that `is_sent` selects, and returns the sequences of the letters and of the
/// stored messages.
fn restore(w: &World, point: RestorePoint, is_sent: impl Fn(StreamSeq) -> bool) -> Result<[Vec<u64>; 2], ArchiveError> {
    let (mut restoration, mut stored) = (Restoration::new(&w.leader.state.image(), point, 1 << 20)?, Vec::new());
    for part in w.leader.frames().iter().flat_map(|frame| frame.parts(&is_sent)) {
        let kept = restoration.add(Frame::parse(part).unwrap())?;
        stored.extend(kept.iter().flat_map(Frame::records).map(|record| record.seq.get()));
    }
    let state = restoration.finish(StreamId::new(8), Settings::default(), String::new(), Timestamp::ZERO)?;
    let state = StreamState::from_image(&state.image())?;
    Ok([state.consumers().letters().originals().map(|message| message.seq.get()).collect(), stored])
}

#[test]
fn an_archive_has_exactly_the_live_and_the_retained_messages() {
    let mut w = source(&limited(Limits::default()));
    terminate(&mut w, &["s.a", "s.a", "s.b", "s.a"], b"x");
    w.now += 1;
    fill(&mut w, &["t.a", "t.b"]);
    w.propose(purge("*.a"));
    assert_eq!(w.live(), [3, 6]);
    let is_kept = |seq| w.leader.state.is_kept(seq);
    assert_eq!(restore(&w, RestorePoint::default(), is_kept).unwrap(), [vec![1, 2, 3, 4], vec![1, 2, 3, 4, 6]]);
    for last in 0..=4 {
        let by_seq = RestorePoint { seq: Some(StreamSeq::new(last)), time: None };
        let by_time = RestorePoint { seq: None, time: Some(Timestamp::new(1_000 + last)) };
        for point in [by_seq, by_time] {
            assert_eq!(restore(&w, point, is_kept).unwrap(), [(); 2].map(|()| Vec::from_iter(1..=last)), "{point:?}");
        }
    }
    for wrong in [1, 4, 5].map(StreamSeq::new) {
        assert!(restore(&w, RestorePoint::default(), |seq| is_kept(seq) != (seq == wrong)).is_err(), "{wrong}");
    }
}

/// The store of an R1 stream, whose failed reads are permanent.
struct Corrupt<'a>(&'a Store);

impl Records for Corrupt<'_> {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        Payloads(self.0).record(seq)
    }

    fn is_damaged(&self, seq: StreamSeq) -> bool {
        self.0.stored_record(seq).is_err()
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.0.outline(seq)
    }
}

#[test]
fn the_letter_of_an_unreadable_message_has_the_time_of_the_next_one() {
    let mut w = source(&limited(Limits::default()));
    w.now = 5 * SECOND;
    fill(&mut w, &["s.a", "s.b"]);
    w.now = 9 * SECOND;
    fill(&mut w, &["s.c"]);
    w.leader.store.damage(1);
    let mut body = Vec::new();
    encode_ops(&[deliver(id(), 1, 1), ConsumerOp::Term { id: id(), runs: runs(1, 1) }], &mut body);
    w.admission.propose(&w.leader.state, Command::Consumers(body.into()), Timestamp::new(w.now)).unwrap();
    let frame = Frame::parse(w.admission.seal().unwrap().1).unwrap();
    let mut at = w.leader.state.applied();
    at.index = at.index.next();
    w.leader.state.apply(at, &frame, &Corrupt(&w.leader.store)).unwrap();
    let letter = &batch(&w).messages[0];
    let header = |name| HeaderBlock(&letter.headers).get(name).unwrap();
    assert_eq!(header("Headwater-Dead-Letter-Damaged"), b"true");
    assert!(header("Headwater-Dead-Letter-Time").starts_with(b"1970-01-01T00:00:05"));
}
