//! How interest and work queue retention interact with limits, filter updates and format levels.

use super::slices::{self, create, deliver, operate};
use super::world::World;
use crate::consumer::{
    AckPolicy, ConsumerConfig, ConsumerId, ConsumerOp, DeliveredRun, SeqRun, StartAt, UpdateConsumer, encode_ops,
};
use crate::format_level::FormatLevel;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::stream::{Command, DeleteMessage, Discard, Limits, PubRefusal, Retention, Settings};

fn config(name: &str, filters: &[&str]) -> ConsumerConfig {
    ConsumerConfig { ack_policy: AckPolicy::Explicit, ..slices::config(name, filters) }
}

/// A stream with one consumer, on `s.a`.
fn world(settings: &Settings, level: FormatLevel) -> (World, ConsumerId) {
    let mut world = World::new(settings.clone());
    world.admission.set_format_level(level);
    operate(&mut world, &[create(config("c", &["s.a"]), StartAt::AfterLast)]);
    (world, ConsumerId::new(1))
}

fn interest(limits: Limits, discard: Discard) -> Settings {
    Settings { retention: Retention::Interest, limits, discard, allow_rollup: true, ..Settings::default() }
}

fn at_most(messages: u64) -> Limits {
    Limits { max_msgs: Some(messages), ..Limits::default() }
}

fn update(id: ConsumerId, filters: &[&str]) -> ConsumerOp {
    ConsumerOp::Update {
        id,
        update: Box::new(UpdateConsumer { config: config("c", filters), config_json: "{}".into() }),
    }
}

fn backfill(world: &World, id: ConsumerId) -> Vec<u64> {
    let consumer = world.leader.state.consumers().get(id).unwrap();
    (1..=world.leader.state.last_seq().get()).filter(|seq| consumer.is_backfill(StreamSeq::new(*seq))).collect()
}

#[test]
fn a_message_without_interest_does_not_count_toward_limits() {
    for limits in [at_most(2), Limits { max_bytes: Some(70), ..Limits::default() }] {
        for discard in [Discard::Old, Discard::New] {
            let settings = interest(limits, discard);
            let (mut world, _) = world(&settings, FormatLevel::FOUR);
            for subject in ["s.b", "s.b", "s.a", "s.b", "s.b", "s.a", "s.b"] {
                world.seq(subject, &[]);
            }
            world.drain();
            world.publish("s.b", &[], &[0; 100]).unwrap();
            world.drain();
            assert_eq!(world.live(), [3, 6], "{limits:?} {discard:?}");
            assert_eq!(world.publish("s.a", &[], b"x").is_ok(), discard == Discard::Old);
            world.seq("s.b", &[("Nats-Rollup", "all")]);
            world.drain();
            assert_eq!(world.live(), [0; 0], "a rollup applies even without interest");
            world.leader.restart();
            world.check_replicas(&settings);
        }
    }
}

#[test]
fn a_consumer_in_flight_makes_its_messages_count() {
    let (mut world, _) = world(&interest(at_most(1), Discard::New), FormatLevel::FOUR);
    world.seq("s.a", &[]);
    let mut body = Vec::new();
    encode_ops(&[create(config("d", &["s.b"]), StartAt::AfterLast)], &mut body);
    world.start(Command::Consumers(body.into()));
    assert_eq!(world.publish("s.b", &[], b"x"), Err(PubRefusal::MaxMessages));
    world.seq("s.c", &[]);
    world.drain();
    assert_eq!(world.live(), [1]);
}

#[test]
fn entries_below_level_4_keep_the_results_that_older_nodes_reach() {
    let (mut limited, _) = world(&interest(at_most(1), Discard::Old), FormatLevel::STREAM_FEATURES);
    limited.seq("s.a", &[]);
    limited.seq("s.b", &[]);
    limited.drain();
    assert_eq!(limited.live(), [0; 0]);

    let settings = Settings { retention: Retention::WorkQueue, ..Settings::default() };
    let (mut queue, id) = world(&settings, FormatLevel::STREAM_FEATURES);
    queue.seq("s.b", &[]);
    queue.seq("s.a", &[]);
    operate(&mut queue, &[deliver(id, 2, 1)]);
    operate(&mut queue, &[update(id, &[])]);
    assert_eq!(backfill(&queue, id), [0; 0]);
}

#[test]
fn a_work_queue_consumer_goes_back_for_the_subjects_that_an_update_adds() {
    let settings = Settings { retention: Retention::WorkQueue, ..Settings::default() };
    let (mut world, id) = world(&settings, FormatLevel::FOUR);
    for subject in ["s.a", "s.b", "s.c", "s.b", "s.a", "s.b", "s.a", "s.b"] {
        world.seq(subject, &[]);
    }
    // The reset skips 1 on purpose.
    operate(&mut world, &[ConsumerOp::Reset { id, next: StreamSeq::new(2) }, deliver(id, 5, 1), deliver(id, 7, 1)]);
    operate(&mut world, &[ConsumerOp::Exhausted { id, runs: SeqRun::collect([StreamSeq::new(5)]) }]);
    operate(&mut world, &[update(id, &["s.c"])]);
    assert_eq!(backfill(&world, id), [3]);
    operate(&mut world, &[update(id, &["s.b", "s.c"])]);
    assert_eq!(backfill(&world, id), [2, 3, 4, 6]);
    world.leader.restart();
    operate(&mut world, &[update(id, &["s.b"])]);
    world.propose(Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(4), erase: false }));
    assert_eq!(backfill(&world, id), [2, 6]);
    assert_eq!(world.leader.state.consumers().get(id).unwrap().ack_floor().stream.get(), 1);
    operate(&mut world, &[deliver(id, 2, 1)]);
    let pending = world.leader.state.consumers().get(id).unwrap().iter_pending();
    assert_eq!(pending.map(|entry| (entry.seq.get(), entry.deliveries)).collect::<Vec<_>>(), [(2, 1), (7, 1)]);
    assert_eq!(backfill(&world, id), [6]);
    world.check_replicas(&settings);
}

#[test]
fn the_consumer_of_a_source_does_not_go_back() {
    let mut world = World::new(Settings { retention: Retention::WorkQueue, ..Settings::default() });
    world.admission.set_format_level(FormatLevel::FOUR);
    let (id, of_source) =
        (ConsumerId::new(1), |filters| ConsumerConfig { ack_policy: AckPolicy::All, ..config("c", filters) });
    operate(&mut world, &[create(of_source(&["s.a"]), StartAt::AfterLast)]);
    for subject in ["s.b", "s.a"] {
        world.seq(subject, &[]);
    }
    operate(&mut world, &[deliver(id, 2, 1)]);
    let update = Box::new(UpdateConsumer { config: of_source(&["s.*"]), config_json: "{}".into() });
    operate(&mut world, &[ConsumerOp::Update { id, update }]);
    assert!(backfill(&world, id).is_empty());
}

#[test]
fn an_entry_lists_the_unacknowledged_messages_that_it_removes() {
    let settings = Settings { retention: Retention::WorkQueue, limits: at_most(2), ..Settings::default() };
    let (mut world, id) = world(&settings, FormatLevel::FOUR);
    let abandoned = |world: &World| -> Vec<u64> {
        world.leader.state.consumers().abandoned().0.iter().map(|(_, entry)| entry.seq.get()).collect()
    };
    world.seq("s.a", &[]);
    world.seq("s.a", &[]);
    operate(&mut world, &[deliver(id, 1, 2)]);
    world.seq("s.a", &[]);
    world.drain();
    assert_eq!(abandoned(&world), [1]);
    operate(&mut world, &[ConsumerOp::AckAll { id, through: StreamSeq::new(2) }]);
    assert_eq!((abandoned(&world), world.live()), (vec![], vec![3]));
}

#[test]
fn a_full_bucket_takes_the_markers_of_existing_keys_only() {
    let limits = Limits { max_bytes: Some(400), max_msgs_per_subject: Some(5), ..Limits::default() };
    let mut world = World::new(Settings { limits, discard: Discard::New, allow_rollup: true, ..Settings::default() });
    for key in ["a", "a", "a", "b"] {
        world.publish(key, &[], &[0; 69]).unwrap();
    }
    world.drain();
    assert_eq!(world.publish("b", &[], b""), Err(PubRefusal::MaxBytes));
    assert_eq!(world.publish("new", &[("KV-Operation", "DEL")], b""), Err(PubRefusal::MaxBytes));
    assert_eq!(world.publish("b", &[("KV-Operation", "DEL")], &[0; 300]), Err(PubRefusal::MaxBytes));
    world.publish("b", &[("KV-Operation", "DEL")], b"").unwrap();
    world.publish("a", &[("KV-Operation", "PURGE"), ("Nats-Rollup", "sub")], b"").unwrap();
    world.drain();
    assert_eq!(world.live(), [4, 5, 6]);
    world.publish("new", &[], b"fits").unwrap();
}

#[test]
fn a_deferred_message_is_kept_until_the_filters_exclude_it() {
    let settings = interest(Limits::default(), Discard::Old);
    let (mut world, id) = world(&settings, FormatLevel::FOUR);
    operate(&mut world, &[update(id, &["s.*"]), create(config("other", &[]), StartAt::AfterLast)]);
    for subject in ["s.a", "s.a", "s.b", "s.c"] {
        world.seq(subject, &[]);
    }
    let runs = vec![DeliveredRun { seq: StreamSeq::new(2), cseq: ConsumerSeq::new(0), len: 2 }];
    let deferred = ConsumerOp::Delivered { id, ts: Timestamp::new(2), runs };
    operate(
        &mut world,
        &[deliver(id, 1, 1), deferred, deliver(id, 4, 1), ConsumerOp::Delete { id: ConsumerId::new(2) }],
    );
    assert_eq!((backfill(&world, id), world.live()), (vec![2, 3], vec![1, 2, 3, 4]));
    operate(&mut world, &[update(id, &["s.b"])]);
    assert_eq!((backfill(&world, id), world.live()), (vec![3], vec![1, 3, 4]));
    world.check_replicas(&settings);
}
