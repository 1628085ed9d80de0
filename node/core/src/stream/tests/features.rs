//! TTLs, markers, counters, schedules, `first_seq` and republishing, with entries in flight.

use std::cell::Cell;

use headwater_protocol::mapping::Mapping;

use super::world::{Store, World, block};
use crate::frame::{FrameBuilder, FrameKind, OwnedRecord, RecordFlags, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::{
    Command, Damaged, Limits, Outline, PubRefusal, Purge, Records, RepublishRule, Retention, Settings, TimerRound,
};

pub(super) const SECOND: u64 = 1_000_000_000;
pub(super) const EXPECT: &str = "Nats-Expected-Last-Subject-Sequence";

pub(super) fn timed() -> Settings {
    Settings {
        subjects: vec![">".into()],
        allow_msg_ttl: true,
        allow_msg_schedules: true,
        allow_rollup: true,
        marker_ttl_ns: Some(SECOND),
        ..Settings::default()
    }
}

struct Counting<'a>(&'a Store, Cell<u64>);

impl Records for Counting<'_> {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        self.0.record(seq)
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        self.1.set(self.1.get() + 1);
        self.0.stored_record(seq)
    }

    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.0.outline(seq).filter(|outline| outline.payload_len > 32 << 10)
    }
}

impl World {
    /// Runs the timers `ns` later. Returns whether they acted, and how many messages they read.
    pub(super) fn tick(&mut self, ns: u64) -> (bool, u64) {
        self.now += ns;
        let records = Counting(&self.leader.store, Cell::new(0));
        let round = TimerRound { now: Timestamp::new(self.now), ..TimerRound::default() };
        (self.admission.run_timers(&self.leader.state, &records, round), records.1.get())
    }

    pub(super) fn start(&mut self, command: Command) {
        self.admission.propose(&self.leader.state, command, Timestamp::new(self.now)).unwrap();
    }
}

pub(super) fn purge(filter: &str) -> Command {
    Command::Purge(Purge { filter: Some(filter.into()), ..Purge::default() })
}

fn aging(settings: Settings) -> Settings {
    Settings { limits: Limits { max_age_ns: Some(SECOND), ..Limits::default() }, ..settings }
}

#[test]
fn messages_that_never_expire_are_read_once_even_across_restarts() {
    let mut world = World::new(aging(timed()));
    for _ in 0..10_050 {
        world.seq("kept", &[("Nats-TTL", "never")]);
    }
    world.drain();
    assert_eq!(world.tick(SECOND), (true, 10_000));
    world.drain();
    world.leader.restart();
    world.new_term();
    assert_eq!([world.tick(1), world.tick(SECOND)], [(false, 50), (false, 0)]);
    let seq = world.seq("aging", &[]);
    world.drain();
    assert_eq!([world.tick(1), world.tick(1), world.tick(SECOND)], [(false, 1), (false, 0), (true, 2)]);
    world.drain();
    assert_eq!(world.live()[10_049..], [seq - 1, seq + 1]);
}

#[test]
fn a_round_reads_only_what_is_due() {
    let mut world = World::new(timed());
    for n in 1..500 {
        world.seq(&format!("key.{n}"), &[("Nats-TTL", &format!("{n}m"))]);
        world.seq(&format!("job.{n}"), &[("Nats-Schedule", &format!("@every {n}m")), ("Nats-Schedule-Target", "out")]);
    }
    world.drain();
    assert_eq!([world.tick(59 * SECOND), world.tick(SECOND), world.tick(1)], [(false, 0), (true, 2), (false, 0)]);
}

#[test]
fn headers_stored_as_plain_text_stay_plain_text() {
    let mut world = World::new(Settings::default());
    let (term, ordinal) = world.leader.state.last_effective();
    let ts = Timestamp::new(world.now);
    let mut frame =
        FrameBuilder::new(FrameKind::Messages, world.leader.state.id(), term, ordinal.next(), StreamSeq::FIRST, ts);
    for (subject, headers) in [
        ("job", [("Nats-Schedule", "@every 1s"), ("Nats-Schedule-Target", "out")]),
        ("cancel", [("Nats-Scheduler", "job"), ("Nats-Schedule-Next", "purge")]),
        ("short", [("Nats-TTL", "1"), ("Nats-Incr", "1")]),
        ("marker", [("Nats-TTL", "never"), ("Nats-Marker-Reason", "MaxAge")]),
    ] {
        frame.push_message(ts, subject.as_bytes(), &block(&headers), b"", RecordFlags::NONE).unwrap();
    }
    world.append(&frame.finish());
    world.new_term();
    world.configure(timed());
    world.leader.restart();
    assert_eq!(world.tick(9 * SECOND), (false, 0));
    assert_eq!(world.live(), [1, 2, 3, 4]);
    world.configure(aging(timed()));
    world.tick(0);
    world.drain();
    assert_eq!(world.live(), [5, 6, 7, 8], "each expires and leaves a marker");
    world.check_replicas(&Settings::default());
}

#[test]
fn removals_in_flight_do_not_disturb_conditional_publishes() {
    for allow_msg_ttl in [false, true] {
        let mut world =
            World::new(aging(Settings { allow_msg_ttl, retention: Retention::WorkQueue, ..Settings::default() }));
        world.seq("old", &[]);
        world.now += SECOND;
        world.seq("young", &[]);
        world.drain();
        assert!(world.tick(0).0);
        world.start(purge("other"));
        world.start(Command::Consumers(bytes::Bytes::new()));
        assert_eq!(world.publish("old", &[(EXPECT, "1")], b""), Err(PubRefusal::WrongLastSequence(StreamSeq::ZERO)));
        for (subject, expected) in [("old", "0"), ("young", "2"), ("other", "0")] {
            world.seq(subject, &[(EXPECT, expected)]);
        }
        world.drain();
        assert_eq!(world.live(), [2, 3, 4, 5]);
    }
}

#[test]
fn a_counter_follows_increments_purges_and_failed_batches_in_flight() {
    let mut world = World::new(Settings { allow_msg_counter: true, allow_atomic: true, ..Settings::default() });
    let add = |world: &mut World, by: &str| {
        world.publish("n", &[("Nats-Incr", by)], b"").unwrap();
        world.admission.last_counter_value().unwrap()
    };
    assert_eq!([add(&mut world, "+5"), add(&mut world, "-7")], ["5", "-2"]);
    world.publish("n", &[("Nats-Incr", "9"), ("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1")], b"").unwrap();
    let commit = [("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "2"), ("Nats-Batch-Commit", "1")];
    assert_eq!(world.publish("n", &commit, b"").unwrap_err().err_code(), 10_169);
    assert_eq!(add(&mut world, "3"), "1");
    world.start(purge("n"));
    world.admission.set_compressing(true);
    let nines = "9".repeat(5_000);
    assert_eq!(add(&mut world, &nines), nines);
    world.drain();
    add(&mut world, "77");
    world.new_term();
    assert_eq!(add(&mut world, "1"), format!("1{}", "0".repeat(5_000)));
}

#[test]
fn first_seq_survives_replay_and_applies_once() {
    let mut world = World::new(Settings::default());
    let settings = Settings { first_seq: Some(StreamSeq::new(1 << 62)), ..Settings::default() };
    world.configure(settings.clone());
    world.leader.restart();
    assert_eq!(world.seq("a", &[]), 1 << 62);
    world.propose(purge(">"));
    world.configure(settings);
    assert_eq!(world.seq("a", &[]), (1 << 62) + 1);
    world.drain();
    world.leader.restart();
    world.check_replicas(&Settings::default());
}

#[test]
fn a_republish_cycle_ends() {
    let rule = RepublishRule { mapping: Mapping::new("*", "$1").unwrap(), headers_only: false };
    let mut world = World::new(Settings { name: "S".into(), republish: Some(rule), ..Settings::default() });
    for (passes, is_republished) in [(0, true), (7, true), (8, false)] {
        world.seq("a", &vec![("Nats-Stream", "S"); passes]);
        assert_eq!(world.admission.next_republished().is_some(), is_republished);
    }
    world.drain();
    world.leader.restart();
}

#[test]
fn a_round_expires_large_messages_a_few_at_a_time() {
    for (settings, headers) in [(timed(), &[("Nats-TTL", "1")][..]), (aging(timed()), &[])] {
        let mut world = World::new(settings);
        for _ in 0..40 {
            world.publish("large", headers, &vec![0; 1 << 20]).unwrap();
            world.drain();
        }
        for live in [Vec::from_iter(33..=40), vec![41]] {
            world.tick(SECOND);
            world.drain();
            assert_eq!(world.live(), live);
        }
    }
}

#[test]
fn a_round_fires_large_schedules_a_few_at_a_time_however_well_they_compress() {
    let mut world = World::new(timed());
    world.admission.set_compressing(true);
    let headers = [("Nats-Schedule", "@at 1970-01-01T00:00:01Z"), ("Nats-Schedule-Target", "out")];
    for job in 0..20 {
        world.publish(&format!("job.{job}"), &headers, &vec![0; 1 << 20]).unwrap();
        world.drain();
    }
    for last in [28, 36, 40] {
        world.tick(SECOND);
        world.drain();
        assert_eq!(world.live(), Vec::from_iter(last - 19..=last));
    }
}

#[test]
fn a_schedule_that_ends_leaves_the_other_messages_of_its_subject() {
    let mut world = World::new(timed());
    world.seq("late", &[("Nats-Schedule", "@at 1970-01-01T00:00:09Z"), ("Nats-Schedule-Target", "out")]);
    world.seq("early", &[("Nats-Schedule", "@at 1970-01-01T00:00:01Z"), ("Nats-Schedule-Target", "late")]);
    world.drain();
    world.tick(SECOND);
    world.drain();
    assert_eq!(world.live(), [1, 3]);
    world.tick(9 * SECOND);
    world.seq("late", &[(EXPECT, "3")]);
    world.drain();
    assert_eq!(world.live(), [3, 4, 5]);
}

#[test]
fn schedule_sources_and_cancellations_follow_the_subject_transform() {
    for scheduler in ["job", "stored.job"] {
        let subject_transform = Some(Mapping::new(">", "stored.>").unwrap());
        let mut world = World::new(Settings { subject_transform, ..timed() });
        world.publish("sensor", &[], b"21.5").unwrap();
        world.seq(
            "job",
            &[("Nats-Schedule", "@every 1s"), ("Nats-Schedule-Target", "out"), ("Nats-Schedule-Source", "sensor")],
        );
        world.drain();
        world.tick(2 * SECOND);
        world.seq("done", &[("Nats-Scheduler", scheduler), ("Nats-Schedule-Next", "purge")]);
        world.drain();
        let copy = world.leader.record(3);
        assert_eq!((copy.subject(), copy.payload()), (&b"stored.out"[..], &b"21.5"[..]));
        assert_eq!(world.live(), [1, 3, 4]);
    }
}

#[test]
fn a_counter_is_not_incremented_while_a_purge_may_reset_it() {
    let mut world = World::new(Settings { allow_msg_counter: true, ..Settings::default() });
    let add = |world: &mut World, subject| {
        world.publish(subject, &[("Nats-Incr", "5")], b"").map(|_| world.admission.last_counter_value().unwrap())
    };
    add(&mut world, "purged").unwrap();
    add(&mut world, "kept").unwrap();
    world.start(Command::Purge(Purge { keep: Some(1), ..Purge::default() }));
    assert_eq!(add(&mut world, "purged"), Err(PubRefusal::NotReady));
    world.drain();
    assert_eq!(["purged", "kept"].map(|subject| add(&mut world, subject).unwrap()), ["5", "10"]);
}
