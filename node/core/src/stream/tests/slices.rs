//! Large entries and queries in slices: the work of each slice is counted, and the result is that of a single call.

use std::cell::Cell;

use super::world::{Store, World, fresh};
use crate::budget::Budget;
use crate::consumer::{
    AckPolicy, ConsumerConfig, ConsumerEffects, ConsumerId, ConsumerOp, ConsumerPump, CreateConsumer, DeliveredRun,
    Filters, PullRequest, PumpAction, SeqRun, StartAt, Tracking, UpdateConsumer, encode_ops,
};
use crate::frame::{Frame, OwnedRecord, StoredRecord};
use crate::hash::mix64;
use crate::ids::{ConsumerSeq, LogPosition, StreamSeq, Timestamp};
use crate::stream::{
    Applied, Command, Damaged, Discard, Expire, Limits, Outline, Progress, PubRefusal, Purge, Records, Retention,
    Search, Settings, StreamState, StreamView,
};
use crate::subject_index::{SubjectListing, steps};

fn first_id() -> ConsumerId {
    ConsumerId::new(1)
}

/// A store in which every fifth record must be loaded before it is read.
struct Cold<'a> {
    store: &'a Store,
    loaded: Cell<StreamSeq>,
    reads: Cell<u64>,
}

impl Records for Cold<'_> {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        self.store.record(seq)
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        assert!(self.is_ready(seq), "{seq} is read before it is loaded");
        self.reads.set(self.reads.get() + 1);
        self.store.stored_record(seq)
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.store.outline(seq)
    }

    fn is_ready(&self, seq: StreamSeq) -> bool {
        // Only low sequences are cold, so that the budget ends the slices of large entries.
        !seq.get().is_multiple_of(5)
            || seq.get() > 200
            || self.loaded.get() == seq
            || self.store.stored_record(seq).is_err()
    }
}

/// Applies an entry in small slices, and checks the work of each and what is visible between them.
pub(super) fn apply_in_slices(state: &mut StreamState, at: LogPosition, frame: &Frame, store: &Store) -> Applied {
    let cold = Cold { store, loaded: Cell::default(), reads: Cell::default() };
    let visible = |state: &StreamState| (state.applied(), state.last_effective(), state.counts(), state.digest());
    let pending = |state: &StreamState| state.consumers().iter().map(|(_, c)| c.pending_count()).sum::<usize>();
    let (before, mut seed) = (visible(state), at.index.get());
    loop {
        seed = mix64(seed, 1);
        let (mut budget, ids, unacked) = (Budget::new(seed % 40), state.dedup().len(), pending(state));
        let mut progress = Progress::Yielded;
        let visits = steps(|| progress = state.apply_slice(at, frame, &cold, &mut budget).unwrap());
        // Repacking the timeline and splitting a table each visit a few thousand subjects.
        assert!(visits < 15_000 && cold.reads.take() <= 40, "entry {}: {visits} visits", at.index);
        assert!(ids <= state.dedup().len() + 40 && unacked <= pending(state) + 500, "entry {}", at.index);
        match progress {
            Progress::Done(applied) => return applied,
            Progress::Yielded => assert!(budget.is_spent()),
            Progress::Reading(seq) => cold.loaded.set(seq),
        }
        assert!(state.is_applying());
        assert_eq!(visible(state), before);
    }
}

fn settings(retention: Retention) -> Settings {
    Settings { retention, allow_rollup: true, duplicate_window_ns: 1_000, ..Settings::default() }
}

fn fill(world: &mut World, messages: u64, subjects: u64) {
    for _ in 0..messages {
        let n = world.admission.last_seq().get();
        let key = n % subjects;
        world.seq(&format!("s.{}.{}.{key}", key % 2, key % 100), &[("Nats-Msg-Id", &n.to_string())]);
    }
    world.drain();
}

pub(super) fn operate(world: &mut World, ops: &[ConsumerOp]) -> Applied {
    let mut body = Vec::new();
    encode_ops(ops, &mut body);
    world.propose(Command::Consumers(body.into()))
}

pub(super) fn config(name: &str, filters: &[&str]) -> ConsumerConfig {
    let filters = Filters::new(filters.iter().copied());
    ConsumerConfig { name: name.into(), filters, ack_policy: AckPolicy::All, ..ConsumerConfig::default() }
}

pub(super) fn create(config: ConsumerConfig, start: StartAt) -> ConsumerOp {
    ConsumerOp::Create {
        ts: Timestamp::new(1),
        create: Box::new(CreateConsumer { config, config_json: "{}".into(), start }),
    }
}

pub(super) fn deliver(id: ConsumerId, first: u64, len: u64) -> ConsumerOp {
    let runs = vec![DeliveredRun { seq: StreamSeq::new(first), cseq: ConsumerSeq::new(first), len }];
    ConsumerOp::Delivered { id, ts: Timestamp::new(2), runs }
}

fn purge(filter: &str, seq: u64, keep: u64) -> Command {
    let (filter, seq, keep) = (Some(filter.into()), Some(StreamSeq::new(seq)), Some(keep));
    Command::Purge(Purge { filter, seq, keep, ..Purge::default() })
}

fn lower(world: &mut World, limits: Limits) -> Applied {
    world.configure(Settings { limits, ..world.leader.state.settings().clone() })
}

#[test]
fn every_large_removal_is_sliced_and_equals_the_unsliced_one() {
    type Request = fn(&mut World) -> Applied;
    let requests: [(Request, u64); 10] = [
        (|world| world.propose(purge("", 0, 0)), 4_000),
        (|world| world.propose(purge("", 2_001, 0)), 2_000),
        (|world| world.propose(purge("s.1.>", 0, 10)), 19_990),
        (|world| world.propose(purge("s.*.7.*", 3_001, 0)), 30),
        (|world| lower(world, Limits { max_msgs_per_subject: Some(1), ..Limits::default() }), 2_000),
        (|world| lower(world, Limits { max_msgs: Some(5), ..Limits::default() }), 3_995),
        (|world| operate(world, &[ConsumerOp::Delete { id: first_id() }]), 4_000),
        (|world| operate(world, &[ConsumerOp::AckAll { id: first_id(), through: StreamSeq::new(2_500) }]), 2_500),
        (
            |world| {
                world.seq("s.new", &[("Nats-Rollup", "all")]);
                world.drain().pop().unwrap()
            },
            4_000,
        ),
        (
            |world| {
                lower(world, Limits { max_age_ns: Some(10), ..Limits::default() });
                world.propose(Command::Expire(Expire { now: Timestamp::new(9_000), max_count: 3_500 }))
            },
            3_500,
        ),
    ];
    for (case, (request, removed)) in requests.into_iter().enumerate() {
        let mut world = World::new(settings(Retention::Interest));
        operate(&mut world, &[create(config("c", &[]), StartAt::AfterLast)]);
        // This case removes more ranges than an entry lists.
        let messages = if case == 2 { 40_000 } else { 4_000 };
        fill(&mut world, messages, messages / 2);
        operate(&mut world, &[deliver(first_id(), 1, 3_000)]);
        let (image, capture) = (world.leader.state.image(), world.leader.state.capture_image());
        assert_eq!(request(&mut world).removed_count, removed, "case {case}");
        assert!(capture.encode() == image, "case {case}: a capture does not follow the state");
        assert_eq!(world.leader.state.take_garbage().is_some(), case == 0);
        if let Some(consumer) = world.leader.state.consumers().get(first_id()) {
            let live = world.live().into_iter().filter(|seq| *seq <= 3_000);
            assert!(consumer.iter_pending().map(|entry| entry.seq.get()).eq(live), "case {case}");
        }
        let mut unsliced = fresh(&settings(Retention::Interest));
        for (at, bytes) in &world.log {
            unsliced.apply(*at, &Frame::parse(bytes.clone()).unwrap(), &world.leader.store).unwrap();
        }
        assert!(unsliced.image() == world.leader.state.image(), "case {case}");
    }
}

#[test]
fn sliced_consumer_operations_equal_whole_ones() {
    for seed in 0..12 {
        let retention = [Retention::Limits, Retention::Interest, Retention::WorkQueue][seed as usize % 3];
        let mut world = World::new(settings(retention));
        operate(&mut world, &["1", "2"].map(|name| create(config(name, &[]), StartAt::AfterLast)));
        fill(&mut world, 4_000, 700);
        for step in 0..30 {
            let random = |salt: u64, below: u64| mix64(seed * 100 + step, salt) % below;
            let (id, seq) = (ConsumerId::new(1 + random(1, 2)), StreamSeq::new(1 + random(2, 3_000)));
            let runs = vec![SeqRun { seq, len: 1 + random(3, 200) }];
            let config = ConsumerConfig { ack_wait_ns: random(4, 99), ..config(&id.get().to_string(), &[]) };
            let op = match random(5, 8) {
                _ if step == 28 => ConsumerOp::Delete { id },
                0 => ConsumerOp::AckAll { id, through: seq },
                1 => ConsumerOp::Ack { id, runs },
                2 => ConsumerOp::Exhausted { id, runs },
                3 => ConsumerOp::Reset { id, next: seq },
                4 => ConsumerOp::Update { id, update: Box::new(UpdateConsumer { config, config_json: "{}".into() }) },
                _ => deliver(id, 1, seq.get() + 900),
            };
            let (mut whole, before) = (world.leader.state.consumers().clone(), world.live());
            let mut effects = ConsumerEffects::default();
            whole.apply(&op, &world.leader.state, &mut effects);
            operate(&mut world, &[op]);
            for seq in before.into_iter().map(StreamSeq::new) {
                let stays = match retention {
                    Retention::Limits => true,
                    Retention::Interest => whole.needs(seq, b"s"),
                    Retention::WorkQueue => {
                        !effects.settled.iter().any(|run| seq.get().wrapping_sub(run.seq.get()) < run.len)
                    }
                };
                assert_eq!(world.leader.state.is_live(seq), stays, "seed {seed}, step {step}, message {seq}");
                if !stays {
                    whole.messages_removed(seq, seq);
                }
            }
            assert!(whole == *world.leader.state.consumers(), "seed {seed}, step {step}");
        }
        world.leader.restart();
    }
}

#[test]
fn admission_counts_a_partly_stored_frame_once() {
    let limits = Limits { max_msgs: Some(12), max_msgs_per_subject: Some(11), ..Limits::default() };
    let mut world = World::new(Settings {
        limits,
        discard: Discard::New,
        discard_new_per_subject: true,
        ..settings(Retention::Limits)
    });
    (0..10).for_each(|n| _ = world.seq("a", &[("Nats-Msg-Id", &n.to_string())]));
    let (ordinal, bytes) = world.admission.seal().unwrap();
    let applied = world.leader.state.applied();
    let (at, frame) = (LogPosition { index: applied.index.next(), ..applied }, Frame::parse(bytes).unwrap());
    let progress = world.leader.state.apply_slice(at, &frame, &world.leader.store, &mut Budget::new(20));
    assert_eq!(progress, Ok(Progress::Yielded));
    assert_eq!(world.publish("a", &[("Nats-Msg-Id", "0")], b"").unwrap().ordinal, Some(ordinal));
    assert_eq!(world.seq("a", &[]), 11);
    assert_eq!(world.publish("a", &[], b""), Err(PubRefusal::MaxMessagesPerSubject));
    assert_eq!(world.seq("b", &[]), 12);
    assert_eq!(world.publish("c", &[], b""), Err(PubRefusal::MaxMessages));
}

#[test]
fn pages_that_are_limited_by_size_cover_every_subject_once() {
    let mut world = World::new(settings(Retention::Limits));
    for n in 0..300 {
        world.seq(&format!("s.{}.{}", n * 7 % 300, ["x", "\"", "\u{1}"][n % 3].repeat(1 + n % 5 * 20)), &[]);
    }
    world.drain();
    let index = world.leader.state.subjects();
    for bytes_max in [1, 500, 5_000] {
        let mut listed = Vec::new();
        while listed.len() < 300 {
            let mut listing = SubjectListing::new(b">", listed.len(), 1_000, bytes_max);
            while !listing.advance(index, &mut Budget::new(100)) {}
            let page: Vec<_> = listing.into_page().collect();
            let as_json = |(subject, messages): &(Box<[u8]>, u64)| {
                format!("{}:{messages},", serde_json::to_string(&String::from_utf8_lossy(subject)).unwrap()).len()
            };
            let bytes: usize = page.iter().map(as_json).sum();
            assert!(page.len() == 1 || (1..=bytes_max).contains(&bytes), "{bytes} bytes in {} subjects", page.len());
            listed.extend(page);
        }
        assert_eq!(listed, index.subjects_matching(b">"));
    }
}

#[test]
fn a_slice_of_a_listing_copies_few_long_subjects() {
    let mut world = World::new(settings(Retention::Limits));
    (0..300).for_each(|n| _ = world.seq(&format!("s.{n}.{}", "x".repeat(2_000)), &[]));
    world.drain();
    let mut listing = SubjectListing::new(b">", 0, 1_000, usize::MAX);
    assert!(!listing.advance(world.leader.state.subjects(), &mut Budget::new(1_000)));
    assert!((1..=16).contains(&listing.held()), "{} subjects", listing.held());
}

#[test]
fn every_page_of_subjects_is_found_in_slices() {
    let mut world = World::new(settings(Retention::Limits));
    fill(&mut world, 9_000, 6_000);
    let index = world.leader.state.subjects();
    for filter in [">", "s.1.>", "s.*.7.*", "s.1.7.7", "t.*"].map(str::as_bytes) {
        for offset in [0, 1, 59, 2_950, 5_999, 6_000] {
            let (mut listing, mut is_done) = (SubjectListing::new(filter, offset, 100, usize::MAX), false);
            while !is_done {
                assert!(steps(|| is_done = listing.advance(index, &mut Budget::new(100))) < 400);
            }
            assert_eq!((listing.total(), listing.into_page().collect()), index.subjects_page(filter, offset, 100));
        }
    }
}

#[test]
fn a_search_is_exact_although_the_stream_changes_between_its_slices() {
    for seed in 0..24 {
        let mut world = World::new(settings(Retention::Limits));
        fill(&mut world, 2_000, 1_200);
        let (filters, from) = (["s.1.>", "s.*.8.*"], StreamSeq::new(seed % 2 * 1_400));
        let mut search = Search::default();
        let found = (0..).find_map(|slice| {
            match mix64(seed, slice) % 12 {
                // So few subjects remain that the index moves them to other slots.
                0 => _ = world.propose(purge("", 0, 50)),
                1..6 => _ = world.propose(purge(&format!("s.*.{slice}.*"), 0, 0)),
                _ => fill(&mut world, 3, 5_000),
            }
            search.all(&world.leader.state, &filters, from, &mut Budget::new(300))
        });
        let expected = world.leader.state.matching_from(&filters, from, usize::MAX);
        assert!(found.unwrap().iter().eq(expected.iter().copied()), "seed {seed}");
        let (state, budget) = (&world.leader.state, || Budget::new(seed));
        assert_eq!(
            (0..).find_map(|_| search.first(state, &filters, from, &mut budget())),
            Some(expected.first().copied())
        );
        assert_eq!((0..).find_map(|_| search.last(state, &filters, &mut budget())), Some(expected.last().copied()));
    }
}

#[test]
fn a_consumer_of_many_subjects_counts_in_slices_and_delivers_every_match() {
    let filters: Vec<String> = (0..90).map(|n| format!("s.*.{n}.*")).collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    for (start, first) in [(StartAt::Next(StreamSeq::FIRST), 1), (StartAt::LastPerSubject, 5_001)] {
        let mut world = World::new(settings(Retention::Limits));
        fill(&mut world, 45_000, 40_000);
        operate(&mut world, &[create(ConsumerConfig { ack_policy: AckPolicy::None, ..config("c", &filters) }, start)]);
        let now = Timestamp::new(world.now);
        let mut pump = ConsumerPump::start(
            first_id(),
            Tracking::Local,
            world.leader.state.consumers().get(first_id()).unwrap(),
            now,
        );
        let reply = "inbox".into();
        pump.pull(
            PullRequest { reply, batch: 99_999, no_wait: true, expires_ns: None, max_bytes: None, heartbeat_ns: None },
            now,
        );
        let mut actions = Vec::new();
        for turn in 0.. {
            if turn == 1 {
                assert_eq!(actions, []);
                world.propose(purge("s.*.3.*", 0, 0));
                fill(&mut world, 200, 99_999);
            }
            let state = &world.leader.state;
            let view = StreamView { state, records: &world.leader.store, has_peers: false, unsettled: None };
            let consumer = state.consumers().get(first_id()).unwrap();
            assert!(steps(|| pump.poll(consumer, &view, now, &mut actions)) < 25_000);
            if pump.next_deadline(consumer) != Some(Timestamp::ZERO) {
                break;
            }
        }
        let delivered = actions.iter().filter_map(|action| match action {
            PumpAction::Deliver(delivery) => Some((delivery.seq, delivery.pending)),
            _ => None,
        });
        let expected = world.leader.state.matching_from(&filters, StreamSeq::new(first), usize::MAX);
        assert!(delivered.eq(expected.iter().copied().zip((0..expected.len() as u64).rev())));
    }
}
