//! Mirrors and sources.

use headwater_protocol::api::dead_letters::header::POSITION;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::copy::{Batch, Message};
use proptest::prelude::*;

use super::world::{World, block};
use crate::frame::RecordFlags;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::{Copied, CopyError, Discard, Limits, Origin, PubRefusal, Settings};

const MIRROR: &str = r#"{"mirror":{"name":"O"}}"#;
const SOURCE: &str = r#"{"sources":[{"name":"O"}]}"#;

fn world(config: &str, settings: Settings) -> (World, Origin) {
    let origin = Origin::all(&serde_json::from_str::<StreamConfig>(config).unwrap()).next().unwrap();
    (World::new(Settings { origins: [origin.id].into(), ..settings }), origin)
}

fn batch(after: u64, seqs: &[u64], through: u64) -> Batch {
    let message = |&seq: &u64| Message {
        seq,
        time_ns: seq % 1000 * 1_500_000_000,
        subject: "a".into(),
        payload: seq.to_string().into(),
        ..Message::default()
    };
    Batch { incarnation: 1, after, through, pending: 0, messages: seqs.iter().map(message).collect() }
}

fn admit(w: &mut World, origin: &Origin, batch: &Batch) -> Result<Copied, CopyError> {
    w.admission.admit_copies(&w.leader.state, &w.leader.store, origin, batch, Timestamp::new(1 << 60))
}

fn copy(w: &mut World, origin: &Origin, batch: &Batch) -> Result<(), CopyError> {
    let result = admit(w, origin, batch);
    assert!(w.drain().iter().all(|applied| !applied.is_void()));
    result.map(drop)
}

fn payloads(w: &World) -> Vec<u64> {
    w.live().into_iter().map(|seq| str::from_utf8(w.leader.record(seq).payload()).unwrap().parse().unwrap()).collect()
}

proptest! {
    #[test]
    fn losing_any_suffix_of_the_log_neither_repeats_nor_skips_a_message(
        seqs in prop::collection::btree_set(1..80_u64, 1..50),
        rounds in prop::collection::vec((1..30_u64, 0..6_usize), 0..12),
        is_mirror: bool,
    ) {
        let (mut w, origin) = world(if is_mirror { MIRROR } else { SOURCE }, Settings::default());
        for (len, committed) in rounds.into_iter().chain([(100, usize::MAX)]) {
            let after = w.leader.state.cursor(origin.id).seq.get();
            let next: Vec<u64> = seqs.range(after + 1..=after + len).copied().collect();
            admit(&mut w, &origin, &batch(after, &next, after + len)).unwrap();
            let frames: Vec<_> = std::iter::from_fn(|| w.admission.seal()).take(committed).collect();
            prop_assert!(frames.iter().all(|(_, frame)| !w.append(frame).is_void()));
            w.leader.restart();
            w.new_term();
        }
        prop_assert_eq!(payloads(&w), Vec::from_iter(seqs.clone()));
        if is_mirror {
            prop_assert!(seqs.iter().all(|seq| w.leader.record(*seq).ts().get() == seq * 1_500_000_000));
        }
        w.check_replicas(w.leader.state.settings());
    }
}

#[test]
fn a_promoted_mirror_continues_after_the_origins_last_sequence() {
    let (mut w, origin) = world(MIRROR, Settings::default());
    copy(&mut w, &origin, &batch(0, &[3, 4, 7], 9)).unwrap();
    assert!(w.publish("a", &[], b"early").is_err());
    w.configure(Settings::default());
    assert_eq!(w.seq("a", &[]), 10);
    assert_eq!(copy(&mut w, &origin, &batch(9, &[11], 11)), Err(CopyError::Stream(PubRefusal::NotReady)));
    assert_eq!(w.live(), [3, 4, 7, 10]);
}

#[test]
fn a_repeated_batch_waits_for_an_entry_and_a_later_one_is_rejected() {
    let (mut w, origin) = world(SOURCE, Settings::default());
    for _ in 0..2 {
        assert!(matches!(admit(&mut w, &origin, &batch(0, &[1, 2], 2)), Ok(Copied::All(Some(_)))));
    }
    let gap = CopyError::Gap { after: 3, cursor: StreamSeq::new(2) };
    assert_eq!(copy(&mut w, &origin, &batch(3, &[4], 4)), Err(gap));
    assert_eq!(payloads(&w), [1, 2]);
}

#[test]
fn a_full_stream_stops_at_the_message_that_does_not_fit() {
    let limits = Limits { max_msgs: Some(2), ..Limits::default() };
    for config in [MIRROR, SOURCE] {
        let (mut w, origin) = world(config, Settings { limits, discard: Discard::New, ..Settings::default() });
        let full = CopyError::Message(8, PubRefusal::MaxMessages);
        assert_eq!(copy(&mut w, &origin, &batch(0, &[1, 5, 8, 9], 9)), Err(full));
        assert_eq!(w.leader.state.cursor(origin.id).seq.get(), 5);
    }
}

#[test]
fn a_source_moves_past_duplicates_and_replaces_the_source_header() {
    let (mut w, origin) = world(SOURCE, Settings::default());
    let mut twice = batch(0, &[1, 2], 2);
    for message in &mut twice.messages {
        message.headers = block(&[("Nats-Stream-Source", "X 99 > > a 0"), ("Nats-Msg-Id", "same")]).into();
    }
    copy(&mut w, &origin, &twice).unwrap();
    assert_eq!((payloads(&w), w.leader.state.cursor(origin.id).seq.get()), (vec![1], 2));
    // The id keys stored cursors, so it must never change.
    let headers = block(&[("Nats-Msg-Id", "same"), ("Nats-Stream-Source", "O 1 > > a 36719c1924f03ad5")]);
    assert_eq!(str::from_utf8(w.leader.record(1).headers()), str::from_utf8(&headers));
}

#[test]
fn a_source_logs_its_start_position_without_a_message() {
    let (mut w, origin) = world(r#"{"sources":[{"name":"O","opt_start_seq":6}]}"#, Settings::default());
    copy(&mut w, &origin, &batch(0, &[], 5)).unwrap();
    assert_eq!(w.leader.state.cursor(origin.id).seq.get(), 5);
    assert_eq!(admit(&mut w, &origin, &batch(5, &[], 5)), Ok(Copied::All(None)));
}

#[test]
fn a_recreated_origin_restarts_a_source_and_stops_a_mirror() {
    for (config, result, stored) in [(SOURCE, Ok(()), &[1, 2, 1][..]), (MIRROR, Err(CopyError::Recreated), &[1, 2])] {
        let (mut w, origin) = world(config, Settings::default());
        copy(&mut w, &origin, &batch(0, &[1, 2], 2)).unwrap();
        assert_eq!(copy(&mut w, &origin, &Batch { incarnation: 2, ..batch(0, &[1], 1) }), result);
        assert_eq!(payloads(&w), stored);
    }
}

#[test]
fn a_remote_that_its_reader_has_recognized_continues_but_an_import_does_not() {
    for (config, result, stored) in [
        (r#"{"sources":[{"name":"O","external":{"api":"$JS.far.API"}}]}"#, Ok(()), &[1, 2, 3][..]),
        (r#"{"mirror":{"name":"O","external":{"api":"$JS.far.API"}}}"#, Ok(()), &[1, 2, 3]),
        (r#"{"mirror":{"name":"O","external":{"api":"$JS.import.API"}}}"#, Err(CopyError::Recreated), &[1, 2]),
    ] {
        let (mut w, origin) = world(config, Settings::default());
        copy(&mut w, &origin, &batch(0, &[1, 2], 2)).unwrap();
        assert_eq!(copy(&mut w, &origin, &Batch { incarnation: 2, ..batch(2, &[3], 3) }), result);
        assert_eq!(payloads(&w), stored);
        assert_eq!(w.leader.state.cursor(origin.id).incarnation == 2, result.is_ok());
    }
}

#[test]
fn an_impossible_batch_changes_nothing() {
    let (mut w, origin) = world(MIRROR, Settings::default());
    copy(&mut w, &origin, &batch(0, &[1], 1)).unwrap();
    let mut blank = batch(1, &[2], 2);
    blank.messages[0].subject = "a b".into();
    for (batch, why) in [
        (batch(1, &[3, 2], 3), CopyError::Invalid(2, "sequence")),
        (batch(1, &[3], 2), CopyError::Invalid(3, "sequence")),
        (batch(1, &[], u64::MAX), CopyError::Invalid(u64::MAX, "sequence")),
        (batch(1, &[], 1 << 50), CopyError::TooSparse(1 << 50)),
        (blank, CopyError::Invalid(2, "subject")),
    ] {
        assert_eq!(copy(&mut w, &origin, &batch), Err(why));
        assert_eq!(w.leader.state.last_seq().get(), 1);
    }
}

#[test]
fn the_headers_of_a_dead_letter_have_no_effect_in_a_copy_of_its_target() {
    for config in [MIRROR, SOURCE] {
        let (mut w, origin) = world(config, with_rollups_and_ttls());
        let mut letters = batch(0, &[1, 2], 2);
        let own = [("Nats-Msg-Id", "m"), ("Nats-Rollup", "all"), ("Nats-TTL", "1s"), ("KV-Operation", "PURGE")];
        let letter = [&own[..], &[(POSITION, "1-1")]].concat();
        letters.messages[0].headers = block(&letter).into();
        letters.messages[1].headers = block(&[&letter[..], &[("Nats-Stream-Source", "D 2 > >")]].concat()).into();
        copy(&mut w, &origin, &letters).unwrap();
        assert_eq!(payloads(&w), [1, 2]);
        assert_eq!([1, 2].map(|seq| w.leader.record(seq).flags()), [RecordFlags::NONE; 2]);
    }
}

fn with_rollups_and_ttls() -> Settings {
    Settings { allow_rollup: true, allow_msg_ttl: true, ..Settings::default() }
}

#[test]
fn a_publish_with_the_position_of_a_dead_letter_has_the_same_effect_in_its_copies() {
    let resent =
        [("Nats-Msg-Id", "m"), ("Nats-Rollup", "sub"), ("Nats-TTL", "1h"), (POSITION, "1-1"), (POSITION, "1-2")];
    let atomic = [("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1"), ("Nats-Batch-Commit", "1")];
    for (config, first) in [(MIRROR, &[][..]), (SOURCE, &[]), (MIRROR, &atomic)] {
        let mut published = World::new(Settings { allow_atomic: true, ..with_rollups_and_ttls() });
        published.publish("a", &[first, &resent].concat(), b"2").unwrap();
        published.drain();
        let stored = published.leader.record(1);
        assert_eq!(stored.headers(), block(&[first, &resent[..3]].concat()));

        let (mut w, origin) = world(config, with_rollups_and_ttls());
        let mut copies = batch(0, &[1, 2], 2);
        copies.messages[1].headers = stored.headers().to_vec().into();
        copy(&mut w, &origin, &copies).unwrap();
        assert_eq!((payloads(&w), w.leader.record(2).flags()), (vec![2], stored.flags()));
    }
}

#[test]
fn a_position_that_no_target_can_have_added_does_not_make_a_dead_letter() {
    let rollup = ("Nats-Rollup", "sub");
    for headers in [[rollup, (POSITION, "any")], [(POSITION, "1-1"), rollup]] {
        let (mut w, origin) = world(MIRROR, with_rollups_and_ttls());
        let mut copies = batch(0, &[1, 2], 2);
        copies.messages[1].headers = block(&headers).into();
        copy(&mut w, &origin, &copies).unwrap();
        assert_eq!(payloads(&w), [2]);
    }
}

#[test]
fn a_publisher_cannot_forge_the_origin_of_a_sourced_message() {
    let (mut w, origin) = world(SOURCE, Settings::default());
    let mut copies = batch(0, &[1], 1);
    copies.messages[0].headers = block(&[("\nNats-Stream-Source", "X 9"), (" Nats-Stream-Source", "X 9")]).into();
    copy(&mut w, &origin, &copies).unwrap();
    assert!(w.leader.record(1).headers().starts_with(b"NATS/1.0\r\nNats-Stream-Source: O 1 "));
}
