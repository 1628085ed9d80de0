//! The initial set of a "last per subject" consumer gains no message when a later one is removed.

use super::features::SECOND;
use super::slices::{config, create, deliver, operate};
use super::world::World;
use crate::consumer::{ConsumerId, ConsumerOp, ConsumerPump, PullRequest, PumpAction, StartAt, Tracking};
use crate::format_level::FormatLevel;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::{Command, DeleteMessage, Settings, StreamView};

fn settings() -> Settings {
    Settings { allow_msg_ttl: true, ..Settings::default() }
}

fn world(level: FormatLevel, subjects: &[&str]) -> World {
    let mut world = World::new(settings());
    world.admission.set_format_level(level);
    for subject in subjects {
        world.seq(subject, &[]);
    }
    world.drain();
    world
}

fn add_consumer(world: &mut World, name: &str) -> ConsumerId {
    operate(world, &[create(config(name, &[">"]), StartAt::LastPerSubject)]);
    world.leader.state.consumers().id_of(name).unwrap()
}

fn delete(world: &mut World, seq: u64) {
    world.propose(Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(seq), erase: false }));
}

/// What a leader delivers that has just restarted.
fn due(world: &mut World, id: ConsumerId) -> Vec<u64> {
    world.leader.restart();
    deliveries(world, start(world, id, Tracking::LoggedAfter))
}

fn start(world: &World, id: ConsumerId, tracking: Tracking) -> ConsumerPump {
    ConsumerPump::start(id, tracking, world.leader.state.consumers().get(id).unwrap(), Timestamp::new(world.now))
}

fn deliveries(world: &World, mut pump: ConsumerPump) -> Vec<u64> {
    let (state, now) = (&world.leader.state, Timestamp::new(world.now));
    let view = StreamView { state, records: &world.leader.store, has_peers: false, unsettled: None };
    let (consumer, mut actions) = (state.consumers().get(pump.id()).unwrap(), Vec::new());
    let reply = "inbox".into();
    pump.pull(
        PullRequest { reply, batch: 99, no_wait: true, expires_ns: None, max_bytes: None, heartbeat_ns: None },
        now,
    );
    pump.poll(consumer, &view, now, &mut actions);
    let seq = |action| if let PumpAction::Deliver(delivery) = action { Some(delivery.seq.get()) } else { None };
    actions.into_iter().filter_map(seq).collect()
}

#[test]
fn a_deleted_message_is_not_replaced_by_an_earlier_one() {
    let mut world = world(FormatLevel::FIVE, &["b", "a", "a", "b", "a"]);
    let early = add_consumer(&mut world, "early");
    delete(&mut world, 5);
    assert_eq!(due(&mut world, early), [4]);
    let late = add_consumer(&mut world, "late");
    assert_eq!(due(&mut world, late), [3, 4], "it was the last when this consumer was created");
    delete(&mut world, 3);
    let newer = world.seq("b", &[]);
    world.drain();
    delete(&mut world, newer);
    assert_eq!([early, late].map(|id| due(&mut world, id)), [[4], [4]]);
    world.check_replicas(&settings());
}

#[test]
fn a_local_consumer_learns_of_a_delete_that_precedes_its_listing() {
    let mut world = world(FormatLevel::FIVE, &["a", "b", "a"]);
    let id = add_consumer(&mut world, "c");
    let pump = start(&world, id, Tracking::Local);
    delete(&mut world, 3);
    assert_eq!(deliveries(&world, pump), [2]);
}

#[test]
fn an_expired_message_is_not_replaced_by_an_earlier_one() {
    let mut world = world(FormatLevel::FIVE, &["a", "b"]);
    world.seq("a", &[("Nats-TTL", "1s")]);
    world.seq("a", &[("Nats-TTL", "1s")]);
    world.drain();
    let id = add_consumer(&mut world, "c");
    world.tick(2 * SECOND);
    world.drain();
    assert_eq!((world.live(), due(&mut world, id)), (vec![1, 2], vec![2]));
    world.check_replicas(&settings());
}

#[test]
fn a_subject_that_looks_like_a_wildcard_supersedes_no_other() {
    let mut world = world(FormatLevel::FIVE, &["s.a", "s.*"]);
    let id = add_consumer(&mut world, "c");
    delete(&mut world, 2);
    assert_eq!(due(&mut world, id), [1]);
}

#[test]
fn a_message_stays_superseded_until_the_ack_floor_has_passed_it() {
    let mut world = world(FormatLevel::FIVE, &["a", "b", "c", "b"]);
    let id = add_consumer(&mut world, "c");
    operate(&mut world, &[deliver(id, 1, 1), deliver(id, 3, 2)]);
    delete(&mut world, 4);
    operate(&mut world, &[ConsumerOp::Reset { id, next: StreamSeq::FIRST }]);
    assert_eq!(due(&mut world, id), [1, 3]);
    operate(&mut world, &[deliver(id, 3, 1), ConsumerOp::AckAll { id, through: StreamSeq::new(3) }]);
    operate(&mut world, &[ConsumerOp::Skip { id, through: StreamSeq::new(4) }]);
    assert_eq!(world.leader.state.consumers().image()[0], 1);
}

#[test]
fn superseded_messages_are_forgotten_once_the_stream_has_removed_them() {
    let mut world = world(FormatLevel::FIVE, &["a", "a", "b", "c", "c", "b", "d"]);
    add_consumer(&mut world, "c");
    for seq in [2, 5] {
        delete(&mut world, seq);
    }
    assert_eq!(world.leader.state.consumers().image()[0], 129);
    for seq in [1, 4, 7] {
        delete(&mut world, seq);
    }
    assert_eq!(world.leader.state.consumers().image()[0], 1);
    world.check_replicas(&settings());
}

#[test]
fn below_level_5_a_superseded_message_is_skipped_without_a_trace_in_the_image() {
    let mut world = world(FormatLevel::FOUR, &["a", "b", "a"]);
    let id = add_consumer(&mut world, "c");
    delete(&mut world, 3);
    assert_eq!(deliveries(&world, start(&world, id, Tracking::LoggedAfter)), [2]);
    assert_eq!(world.leader.state.consumers().image()[0], 1);
}
