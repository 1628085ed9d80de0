//! Messages at the limits of size.

use bytes::Bytes;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::copy::{Batch, Message};

use super::world::World;
use crate::format_level::FormatLevel;
use crate::ids::Timestamp;
use crate::replica::overload::Load;
use crate::stream::{CopyError, FeatureError, Origin, PubRefusal, Settings};

const MIB: usize = 1 << 20;
const NEEDS_LEVEL: PubRefusal = PubRefusal::Feature(FeatureError::PayloadLevel);

fn world(level: FormatLevel, settings: Settings) -> World {
    let mut world = World::new(settings);
    world.admission.set_format_level(level);
    world
}

#[test]
fn the_largest_payload_depends_on_the_format_level() {
    let payload = vec![0; 64 * MIB + 1];
    for (level, bytes_max, why) in [
        (FormatLevel::STREAM_FEATURES, 32 * MIB, NEEDS_LEVEL),
        (FormatLevel::FOUR, 64 * MIB, PubRefusal::MessageTooLarge),
    ] {
        let mut w = world(level, Settings::default());
        assert_eq!(why.err_code(), 10_054);
        assert_eq!(w.publish("a", &[], &payload[..=bytes_max]), Err(why));
        assert_eq!(w.publish("a", &[("Added", "header")], &payload[..bytes_max]).unwrap().seq.get(), 1);
    }
}

#[test]
fn a_mirror_stops_at_a_message_that_needs_a_higher_level_and_continues_once_it_has_risen() {
    let config: StreamConfig = serde_json::from_str(r#"{"mirror":{"name":"O"}}"#).unwrap();
    let origin = Origin::all(&config).next().unwrap();
    let mut w = world(FormatLevel::STREAM_FEATURES, Settings { origins: [origin.id].into(), ..Settings::default() });
    let payload = Bytes::from(vec![0; 32 * MIB + 1]);
    let message = Message { seq: 1, subject: "a".into(), payload, ..Message::default() };
    let batch = Batch { incarnation: 1, after: 0, through: 1, pending: 0, messages: vec![message] };
    let copy = |w: &mut World| {
        w.admission.admit_copies(&w.leader.state, &w.leader.store, &origin, &batch, Timestamp::new(1 << 60)).map(drop)
    };
    assert_eq!(copy(&mut w), Err(CopyError::Message(1, NEEDS_LEVEL)));
    w.admission.set_format_level(FormatLevel::FOUR);
    assert_eq!((copy(&mut w), w.admission.last_seq().get()), (Ok(()), 1));
}

#[test]
fn a_large_message_in_flight_applies_backpressure_but_gets_no_other_rejected() {
    let mut w = world(FormatLevel::FOUR, Settings::default());
    let rejection =
        |w: &World| Load { in_flight_bytes: w.admission.counted_in_flight_bytes(), ..Load::default() }.rejection();
    w.publish("a", &[], &vec![0; 17 * MIB]).unwrap();
    assert_eq!((rejection(&w), w.admission.has_room()), (None, false), "in the open frame");
    w.seq("b", &[]);
    assert_eq!((rejection(&w), w.admission.has_room()), (None, false), "in a sealed frame");
    w.drain();
    assert_eq!(w.admission.counted_in_flight_bytes(), 0);
}

#[test]
fn from_level_4_an_atomic_batch_has_space_for_one_large_message() {
    let payload = vec![0; 64 * MIB];
    let send = |w: &mut World, id: &str, number: &str, len: usize| {
        w.publish("a", &[("Nats-Batch-Id", id), ("Nats-Batch-Sequence", number)], &payload[..len]).map(drop)
    };
    let atomic = || Settings { allow_atomic: true, ..Settings::default() };
    let mut w = world(FormatLevel::STREAM_FEATURES, atomic());
    assert_eq!(send(&mut w, "old", "1", 16 * MIB), Err(PubRefusal::BatchTooLong));

    let mut w = world(FormatLevel::FOUR, atomic());
    assert_eq!(send(&mut w, "two", "1", 13 * MIB), Ok(()));
    assert_eq!(send(&mut w, "two", "2", 13 * MIB), Err(PubRefusal::BatchTooLong));
    assert_eq!(send(&mut w, "one", "1", 64 * MIB), Ok(()));
    assert_eq!(send(&mut w, "small", "1", 1), Ok(()));
    assert_eq!(send(&mut w, "another", "1", 61 * MIB), Err(PubRefusal::TooManyBatches));
    let commit = [("Nats-Batch-Id", "one"), ("Nats-Batch-Sequence", "2"), ("Nats-Batch-Commit", "1")];
    assert_eq!(w.publish("a", &commit, b"x").unwrap().seq.get(), 2);
}
