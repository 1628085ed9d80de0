//! Atomic batches at the leader.

use super::world::World;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::{AbandonReason, Admitted, BatchPart, Discard, Limits, PubRefusal, Settings};

fn atomic() -> Settings {
    Settings { name: "S".into(), allow_atomic: true, allow_rollup: true, ..Settings::default() }
}

/// One message of batch `id`; `end` is the value of its commit header, if it has one.
fn send(
    world: &mut World,
    id: &str,
    number: u64,
    end: Option<&str>,
    subject: &str,
    more: &[(&str, &str)],
) -> Result<Admitted, PubRefusal> {
    let number = number.to_string();
    let mut headers = vec![("Nats-Batch-Id", id), ("Nats-Batch-Sequence", number.as_str())];
    headers.extend(end.map(|end| ("Nats-Batch-Commit", end)));
    headers.extend(more);
    world.publish(subject, &headers, b"x")
}

fn is_buffered(admitted: Result<Admitted, PubRefusal>) -> bool {
    admitted.is_ok_and(|admitted| admitted.batch == Some(BatchPart::Kept))
}

fn subjects(world: &World) -> Vec<String> {
    let matching = world.leader.state.subjects().subjects_matching(b">");
    matching.iter().map(|(subject, _)| String::from_utf8_lossy(subject).into_owned()).collect()
}

#[test]
fn a_batch_is_one_frame_and_its_commit_gets_the_last_sequence() {
    let mut world = World::new(atomic());
    assert!(is_buffered(send(&mut world, "b", 1, None, "a.1", &[])));
    // An open batch does not delay other publishes, and they are not interleaved with it.
    assert_eq!(world.seq("a.0", &[]), 1);
    assert!(is_buffered(send(&mut world, "b", 2, None, "a.2", &[])));
    assert!(world.leader.state.messages() == 0 && world.admission.last_seq() == StreamSeq::new(1));
    let committed = send(&mut world, "b", 3, Some("1"), "a.3", &[]).unwrap();
    assert_eq!((committed.seq.get(), committed.batch), (4, Some(BatchPart::Committed { count: 3 })));
    assert_eq!(world.seq("a.4", &[]), 5);
    let stored: Vec<u64> = world.drain().iter().filter_map(|applied| applied.stored).map(|s| s.last.get()).collect();
    assert_eq!(stored, [1, 4, 5]);
    world.check_replicas(&atomic());
}

#[test]
fn an_end_marker_commits_without_storing_a_message() {
    let mut world = World::new(atomic());
    assert!(is_buffered(send(&mut world, "b", 1, None, "a", &[])));
    assert!(is_buffered(send(&mut world, "b", 2, None, "b", &[])));
    let committed = send(&mut world, "b", 3, Some("eob"), "c", &[]).unwrap();
    assert_eq!((committed.seq.get(), committed.batch), (2, Some(BatchPart::Committed { count: 2 })));
    world.drain();
    assert_eq!(subjects(&world), ["a", "b"]);
    let last = world.leader.record(2);
    assert!(last.headers().windows(20).any(|part| part == b"Nats-Batch-Commit: 1"), "readers find the end");
    assert_eq!(send(&mut world, "b", 1, Some("eob"), "c", &[]), Err(PubRefusal::BatchIncomplete));
}

#[test]
fn one_refused_message_refuses_the_whole_batch() {
    let taken = [("Nats-Msg-Id", "taken")];
    // Headers and subject of the second message, and why it is refused.
    type Case<'a> = (&'a [(&'a str, &'a str)], &'a str, PubRefusal);
    let cases: [Case<'_>; 8] = [
        (&taken, "c", PubRefusal::BatchDuplicate),
        (&[("Nats-Msg-Id", "first")], "c", PubRefusal::BatchDuplicate),
        (&[("Nats-Expected-Last-Sequence", "1")], "c", PubRefusal::WrongLastSequence(StreamSeq::new(2))),
        (&[("Nats-Expected-Last-Sequence", "2")], "c", PubRefusal::WrongLastSequenceInFlight),
        (&[("Nats-Expected-Last-Subject-Sequence", "2")], "a", PubRefusal::WrongLastSequenceInFlight),
        (&[("Nats-Expected-Last-Msg-Id", "first")], "c", PubRefusal::BatchHeader("Nats-Expected-Last-Msg-Id")),
        (&[("Nats-Rollup", "sub")], "a", PubRefusal::Rollup("batch rollup sub invalid".into())),
        (&[("Nats-Rollup", "all")], "c", PubRefusal::Rollup("batch rollup all invalid".into())),
    ];
    for (headers, subject, why) in cases {
        let mut world = World::new(atomic());
        world.seq("z", &taken);
        let first = [("Nats-Msg-Id", "first"), ("Nats-Expected-Last-Sequence", "1")];
        assert!(is_buffered(send(&mut world, "b", 1, None, "a", &first)));
        assert_eq!(send(&mut world, "b", 2, Some("1"), subject, headers), Err(why), "{headers:?}");
        // The batch leaves no trace: the next message takes its sequence, and its id is free.
        assert_eq!(world.seq("a", &first), 2);
        world.drain();
        assert_eq!(world.live(), [1, 2]);
        world.check_replicas(&atomic());
    }
}

#[test]
fn a_wildcard_expectation_sees_the_stream_before_the_batch() {
    let mut world = World::new(atomic());
    world.seq("orders.1.new", &[]);
    let expects =
        [("Nats-Expected-Last-Subject-Sequence", "1"), ("Nats-Expected-Last-Subject-Sequence-Subject", "orders.1.>")];
    assert!(is_buffered(send(&mut world, "b", 1, None, "orders.1.created", &expects)));
    assert_eq!(send(&mut world, "b", 2, Some("1"), "orders.1.paid", &expects).unwrap().seq.get(), 3);
}

#[test]
fn limits_count_the_whole_batch() {
    let limits = Limits { max_msgs: Some(3), ..Limits::default() };
    let settings = Settings { discard: Discard::New, limits, ..atomic() };
    let mut world = World::new(settings.clone());
    world.seq("z", &[]);
    world.seq("z", &[]);
    assert!(is_buffered(send(&mut world, "b", 1, None, "a", &[])));
    assert_eq!(send(&mut world, "b", 2, Some("1"), "a", &[]), Err(PubRefusal::MaxMessages));
    assert_eq!(world.seq("z", &[]), 3);
    world.drain();
    world.check_replicas(&settings);
}

#[test]
fn invalid_and_idle_batches_are_abandoned_and_reported() {
    let mut world = World::new(atomic());
    assert_eq!(send(&mut world, &"b".repeat(65), 1, None, "a", &[]), Err(PubRefusal::BatchId));
    assert_eq!(world.publish("a", &[("Nats-Batch-Id", "b")], b""), Err(PubRefusal::BatchSequence));
    assert_eq!(send(&mut world, "b", 2, None, "a", &[]), Err(PubRefusal::BatchIncomplete));
    assert_eq!(send(&mut world, "b", 1_001, None, "a", &[]), Err(PubRefusal::BatchTooLarge(1_000)));
    assert_eq!(send(&mut world, "b", 1, Some("yes"), "a", &[]), Err(PubRefusal::BatchCommit));
    assert_eq!(send(&mut world, "b", 1, Some(""), "a", &[]), Err(PubRefusal::BatchCommit));

    assert!(is_buffered(send(&mut world, "gap", 1, None, "a", &[])));
    assert_eq!(send(&mut world, "gap", 3, None, "a", &[]), Err(PubRefusal::BatchIncomplete));
    assert_eq!(send(&mut world, "gap", 4, Some("1"), "a", &[]), Err(PubRefusal::BatchIncomplete));

    for number in 1..=1_000 {
        assert!(is_buffered(send(&mut world, "long", number, None, "a", &[])));
    }
    assert_eq!(send(&mut world, "long", 1_001, Some("1"), "a", &[]), Err(PubRefusal::BatchTooLarge(1_000)));

    assert!(is_buffered(send(&mut world, "idle", 1, None, "a", &[])));
    let after = |ns: u64| Timestamp::new(1_000 + ns);
    let gap = (b"gap".as_slice().into(), AbandonReason::Incomplete);
    let long = (b"long".as_slice().into(), AbandonReason::Large);
    assert_eq!(world.admission.given_up_batches(after(9_999_999_999)), [gap, long]);
    let idle = (b"idle".as_slice().into(), AbandonReason::Timeout);
    assert_eq!(world.admission.given_up_batches(after(10_000_000_000)), [idle]);
    assert_eq!(send(&mut world, "idle", 2, Some("1"), "a", &[]), Err(PubRefusal::BatchIncomplete));
    assert_eq!(world.leader.state.messages(), 0);
}

#[test]
fn a_stream_has_a_bounded_number_of_open_batches() {
    let mut world = World::new(atomic());
    for i in 0..50 {
        assert!(is_buffered(send(&mut world, &format!("b{i}"), 1, None, "a", &[])));
    }
    assert_eq!(send(&mut world, "b50", 1, None, "a", &[]), Err(PubRefusal::TooManyBatches));
    assert!(send(&mut world, "b0", 2, Some("1"), "a", &[]).is_ok());
    assert!(is_buffered(send(&mut world, "b50", 1, None, "a", &[])));
}

#[test]
fn an_election_drops_open_batches() {
    let mut world = World::new(atomic());
    assert!(is_buffered(send(&mut world, "b", 1, None, "a", &[])));
    world.new_term();
    world.drain();
    assert_eq!(send(&mut world, "b", 2, Some("1"), "a", &[]), Err(PubRefusal::BatchIncomplete));
}

#[test]
fn a_batch_is_refused_unless_the_stream_allows_it() {
    let mut world = World::new(Settings::default());
    assert_eq!(send(&mut world, "b", 1, None, "a", &[]), Err(PubRefusal::AtomicDisabled));
}
