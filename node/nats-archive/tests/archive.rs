//! Archives in pieces of any size, and what a reader makes of broken or hostile ones.

use headwater_nats_archive::{
    Consumer, ConsumerDetails, Entry, Error, LISTED_MAX, Limits, Message, Nak, Pending, Position, RawValue, Reader,
    State, Writer, s2,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

const LIMITS: Limits = Limits { json_bytes: 32 << 20, message_bytes: 2 << 20 };
const IDENTIFIER: &[u8] = b"\xff\x06\x00\x00S2sTwO";
const END: &[u8] = &[0; 5];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Stored {
    seq: u64,
    time: u64,
    parts: [Vec<u8>; 3],
    ignores: [bool; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    consumers: Vec<Consumer>,
    messages: Vec<Stored>,
}

fn write(contents: &Contents) -> Vec<u8> {
    let state = State {
        messages: contents.messages.len() as u64,
        first_seq: contents.messages.first().map_or(0, |first| first.seq),
        last_seq: contents.messages.last().map_or(0, |last| last.seq),
        consumer_count: contents.consumers.len() as u64,
        headwater: Some(RawValue::from_string("{}".to_owned()).unwrap()),
        ..State::default()
    };
    let (mut writer, mut archive) = (Writer::new(&state, 1), Vec::new());
    contents.consumers.iter().for_each(|consumer| writer.consumer(consumer, true).unwrap());
    for Stored { seq, time, parts: [subject, headers, payload], ignores } in &contents.messages {
        let [ignores_ttl, ignores_schedule] = *ignores;
        writer.message(&Message { seq: *seq, time: *time, subject, headers, payload, ignores_ttl, ignores_schedule });
        archive.extend(writer.take());
    }
    writer.end();
    archive.extend(writer.take());
    archive
}

fn decompress(archive: &[u8], piece_bytes: usize) -> Result<Vec<u8>, Error> {
    let (mut decoder, mut content) = (s2::Decoder::default(), Vec::new());
    for piece in archive.chunks(piece_bytes) {
        decoder.push(piece);
        while let block @ [_, ..] = &decoder.pop()?[..] {
            content.extend_from_slice(block);
        }
    }
    decoder.finish().map(|()| content)
}

fn parse(content: &[u8], piece_bytes: usize) -> Result<Contents, Error> {
    let (mut reader, mut contents) = (Reader::new(LIMITS), Contents::default());
    for piece in content.chunks(piece_bytes) {
        reader.push(piece);
        while let Some(entry) = reader.pop()? {
            match entry {
                Entry::State(_) => {}
                Entry::Consumer(consumer) => contents.consumers.push(consumer),
                Entry::Message(m) => contents.messages.push(Stored {
                    seq: m.seq,
                    time: m.time,
                    parts: [m.subject, m.headers, m.payload].map(<[u8]>::to_vec),
                    ignores: [m.ignores_ttl, m.ignores_schedule],
                }),
            }
        }
    }
    reader.finish().map(|()| contents)
}

fn read(archive: &[u8], piece_bytes: usize) -> Result<Contents, Error> {
    parse(&decompress(archive, piece_bytes)?, piece_bytes)
}

fn varints(values: &[u64]) -> Vec<u8> {
    let mut out = Vec::new();
    for mut value in values.iter().copied() {
        while value >= 0x80 {
            out.push(value as u8 | 0x80);
            value >>= 7;
        }
        out.push(value as u8);
    }
    out
}

fn entry(name: &str, seq: u64, body: &str) -> Vec<u8> {
    [&varints(&[name.len() as u64, 2, seq, 0, body.len() as u64]), name.as_bytes(), body.as_bytes()].concat()
}

fn content(state: &Value, entries: &[&[u8]]) -> Vec<u8> {
    [&b"NATSARC1"[..], &entry("state.json", 0, &state.to_string()), &entries.concat()].concat()
}

fn chunk(kind: u8, content: &[u8], body: &[u8]) -> Vec<u8> {
    let checksum = crc_fast::crc32_iscsi(content).rotate_right(15).wrapping_add(0xa282_ead8);
    [&[kind], &(4 + body.len()).to_le_bytes()[..3], &checksum.to_le_bytes(), body].concat()
}

/// A block of `len` bytes: "ab", a copy of it, and a repeat of that copy's offset.
fn repeating_block(len: usize) -> (Vec<u8>, Vec<u8>) {
    let repeated = (len - 6 - 4 - (1 << 16)).to_le_bytes();
    let body = [&varints(&[len as u64])[..], b"\x04ab\x01\x02\x1d\x00", &repeated[..3]].concat();
    (b"ab".repeat(len / 2), body)
}

prop_compose! {
    fn any_consumer(name: &'static str)(
        // Each message is pending, pending with a nak, exhausted or in the backfill.
        marks in btree_map(1..200u64, (0..4u8, 1..9u32, 0..1u64 << 62), 0..12),
        has_details in any::<bool>(),
    ) -> Consumer {
        let mut consumer = Consumer {
            name: name.to_owned(),
            config: r#"{"durable_name":"x","max_deliver":9}"#.to_owned(),
            delivered: Position { consumer_seq: 900, stream_seq: 400 },
            ..Consumer::default()
        };
        let mut details = ConsumerDetails { created: 5, last_per_subject_through: Some(0), ..Default::default() };
        for (seq, (kind, deliveries, time)) in marks {
            // No two runs touch.
            let seq = 2 * seq;
            match kind {
                2 => consumer.exhausted.push((seq, 1)),
                3 => details.backfill.push((seq, 1)),
                _ => consumer.pending.push(Pending { seq, consumer_seq: seq + 1, waits_since: time, deliveries }),
            }
            details.naks.extend((kind == 1).then_some((seq, Nak { delivered_at: time / 2, due: u64::MAX - time })));
        }
        Consumer { details: has_details.then_some(details), ..consumer }
    }
}

prop_compose! {
    fn any_contents(repeats_max: usize)(
        consumers in (any_consumer("a"), any_consumer("ü"), 0..=2usize),
        messages in btree_map(
            prop_oneof![1..40u64, 1..=i64::MAX as u64],
            (0..=i64::MAX as u64, "[a-z.]{1,200}", vec(any::<u8>(), 0..200), vec(any::<u8>(), 0..150), 0..=repeats_max,
             any::<[bool; 2]>()),
            0..6,
        ),
    ) -> Contents {
        let stored = |(seq, (time, subject, headers, payload, repeats, ignores)): (_, (_, String, _, Vec<u8>, _, _))| {
            Stored { seq, time, parts: [subject.into_bytes(), headers, payload.repeat(repeats)], ignores }
        };
        Contents {
            consumers: [consumers.0, consumers.1][..consumers.2].to_vec(),
            messages: messages.into_iter().map(stored).collect(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(73), ..ProptestConfig::default() })]

    #[test]
    fn what_is_written_is_read_in_pieces_of_any_size(contents in any_contents(3000), piece_bytes in 50..100_000usize) {
        prop_assert_eq!(read(&write(&contents), piece_bytes), Ok(contents));
    }

    #[test]
    fn every_truncation_is_detected(contents in any_contents(1), at in any::<prop::sample::Index>()) {
        let archive = write(&contents);
        let content = decompress(&archive, 1).unwrap();
        prop_assert_eq!(parse(&content, 1), Ok(contents));
        prop_assert_eq!(read(&archive[..at.index(archive.len())], 7), Err(Error::Truncated));
        for len in [at.index(content.len()), content.len() - END.len(), content.len() - 1] {
            prop_assert_eq!(parse(&content[..len], 7), Err(Error::Truncated));
        }
    }

    #[test]
    fn a_flipped_bit_never_changes_what_is_read(
        contents in any_contents(3),
        flips in vec((any::<prop::sample::Index>(), 0..8u8), 40),
    ) {
        let archive = write(&contents);
        for (at, bit) in flips {
            let mut broken = archive.clone();
            broken[at.index(archive.len())] ^= 1 << bit;
            prop_assert!(read(&broken, 1000).ok().is_none_or(|found| found == contents));
        }
    }
}

#[test]
fn the_content_matches_the_documented_example() {
    let page = include_str!("../../../docs/formats/nats-archive.md");
    let (_, example) = page.split_once("```text\n").unwrap();
    let bytes = |line: &str| match line.starts_with('{') {
        true => line.as_bytes().to_vec(),
        false => line.split("  ").next().unwrap().split(' ').map(|hex| u8::from_str_radix(hex, 16).unwrap()).collect(),
    };
    let documented: Vec<u8> = example.split_once("```").unwrap().0.lines().flat_map(bytes).collect();
    let parts = [&b"a"[..], b"", b"hi"].map(<[u8]>::to_vec);
    let messages = vec![Stored { seq: 5, time: 1000, parts, ignores: [false; 2] }];
    let written = decompress(&write(&Contents { consumers: Vec::new(), messages }), 100).unwrap();
    assert_eq!(written.escape_ascii().to_string(), documented.escape_ascii().to_string());
}

#[test]
fn repeat_codes_large_blocks_padding_and_further_identifiers_are_read() {
    let (large, body) = repeating_block(4 << 20);
    let padding = [&b"\xfe\x00\x00\x02"[..], &[0; 2 << 16]].concat();
    let snappy = b"\xff\x06\x00\x00sNaPpY";
    let archive = [IDENTIFIER, &chunk(0, &large, &body), &padding, snappy, &chunk(1, b"end", b"end")].concat();
    assert!(decompress(&archive, 999) == Ok([&large, &b"end"[..]].concat()));
    assert_eq!(decompress(&[IDENTIFIER, &padding[..100]].concat(), 999), Err(Error::Truncated));
}

#[test]
fn a_decompression_bomb_is_read_a_block_at_a_time() {
    let ((block, body), mut decoder) = (repeating_block(4 << 20), s2::Decoder::default());
    decoder.push(&[IDENTIFIER, &chunk(0, &block, &body).repeat(50_000)].concat());
    assert_eq!(decoder.pop().map(|content| content.len()), Ok(4 << 20));

    let (block, body) = repeating_block((4 << 20) + 2);
    for broken in [chunk(0, &block, &body), chunk(0, b"", &varints(&[u32::MAX.into()])), b"\0\xff\xff\xff".to_vec()] {
        assert_eq!(decompress(&[IDENTIFIER, &broken].concat(), 999), Err(Error::Chunk(10)));
    }
}

#[test]
fn a_stream_that_compresses_well_is_written_in_pieces_too() {
    let (mut writer, payload) = (Writer::new(&State::default(), 0), vec![0; 1 << 20]);
    let written = (1..100).find(|seq| {
        writer.message(&Message { seq: *seq, subject: b"a", payload: &payload, ..Message::default() });
        writer.has_piece()
    });
    assert_eq!(written, Some(16));
    // Padding holds the ratio at 256.
    assert!((65_536..70_000).contains(&writer.take().len()) && !writer.has_piece());
}

#[test]
fn other_formats_are_told_apart() {
    let tar = [&b"meta.inf"[..], &[0; 249], b"ustar\x0000", &[0; 300]].concat();
    assert_eq!(parse(&tar, 3), Err(Error::Tar));
    assert_eq!(parse(&b"NATSARC2".repeat(100), 3), Err(Error::Unknown));
    assert_eq!(parse(b"short", 3), Err(Error::Unknown));
    assert_eq!(read(b"plain text", 3), Err(Error::Unknown));
}

#[test]
fn a_bad_entry_is_named() {
    let stream = json!({"first_seq": 5, "last_seq": 9});
    let exact = json!({"first_seq": 5, "last_seq": 9, "messages": 2, "headwater": {}});
    let (one, two) = (json!({"consumer_count": 1}), json!({"consumer_count": 2}));
    let at = |seq: u64| json!({"consumer_seq": seq, "stream_seq": seq});
    let consumer = |state: Value, headwater: Value| {
        entry("consumers/c", 0, &json!({"config": {}, "state": state, "headwater": headwater}).to_string())
    };
    let idle = || json!({"delivered": at(3), "ack_floor": at(3)});
    let good = consumer(idle(), Value::Null);
    let pending = json!({"delivered": at(3), "ack_floor": at(1), "pending": {"4": {"Sequence": 1, "Timestamp": 1}}});
    let cases: [(&Value, &[&[u8]], &str); 21] = [
        (&json!({"first_seq": 7, "last_seq": 5}), &[], "state is invalid: no stream has the sequences 7 to 5"),
        (&json!({"first_seq": 1, "last_seq": u64::MAX}), &[], "no stream has the sequences"),
        (&json!({"consumer_count": -1}), &[], "state is invalid: invalid value"),
        (&json!({}), &[&entry("a", 1, "")], "its sequence 1 is out of order"),
        (&stream, &[&entry("a", 4, "")], "the entry after sequence 4 is invalid: its sequence 4 is out of order"),
        (&stream, &[&entry("a", 6, ""), &entry("a", 6, "")], "the entry after sequence 6 is invalid"),
        (&stream, &[&entry("a\r\nb", 5, "")], "message 5 is invalid: its subject"),
        (&stream, &[&varints(&[1, 1, 5, 0, 0]), b"a"], "message 5 is invalid: its time is before 1970"),
        (&stream, &[&varints(&[1, 2, 5, 9, u64::MAX])], "message 5 has 18446744073709551615 bytes"),
        (&stream, &[&varints(&[1, 2, 5, 1 << 21, 0])], "its headers have more than"),
        (&stream, &[&varints(&[1 << 16, 2, 5, 0, 0])], "its subject or name has more than"),
        (&stream, &[&[0xff; 11]], "a number exceeds 64 bits"),
        (&stream, &[END, b"x"], "it continues after its end"),
        (&exact, &[&entry("a", 5, ""), END], "it has 1 of 2 messages"),
        (&exact, &[&entry("a", 10, "")], "outside the stream"),
        (&two, &[&good, END], "consumer number 2 is invalid: it is missing"),
        (&two, &[&good, &good], "consumer \"c\" is invalid: the archive has it twice"),
        (&two, &[&good, &varints(&[1, 0, 0, 0, LIMITS.json_bytes - 100])], "consumer number 2 has 33554332 bytes"),
        (&one, &[&consumer(json!({"delivered": at(1), "ack_floor": at(2)}), Value::Null)], "its ack floor is beyond"),
        (&one, &[&consumer(pending, Value::Null)], "pending message 4 is not between"),
        (&one, &[&consumer(idle(), json!({"details": {}, "exhausted": [[2, u64::MAX]]}))], "its exhausted messages"),
    ];
    for (state, entries, why) in cases {
        let error = parse(&content(state, entries), 5).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn an_edit_may_leave_the_counts_and_the_last_sequence_at_zero() {
    let renumbered =
        content(&json!({"first_seq": 1, "first_ts": null}), &[&entry("a", 1, ""), &entry("a", 2, ""), END]);
    assert_eq!(parse(&renumbered, 5).unwrap().messages.len(), 2);
}

/// The JSON that nats-server reads for a consumer.
fn as_json(consumer: Consumer) -> Value {
    let content = decompress(&write(&Contents { consumers: vec![consumer], messages: Vec::new() }), 1 << 20).unwrap();
    let start = content.windows(11).position(|name| name == b"consumers/c").unwrap() + 11;
    serde_json::from_slice(&content[start..content.len() - END.len()]).unwrap()
}

#[test]
fn nats_server_sees_a_backfill_as_overdue_and_exhausted_messages_as_redelivered() {
    let consumer = Consumer {
        name: "c".to_owned(),
        config: r#"{"max_deliver":3}"#.to_owned(),
        delivered: Position { consumer_seq: 12, stream_seq: 9 },
        ack_floor: Position { consumer_seq: 6, stream_seq: 3 },
        pending: vec![Pending { seq: 8, consumer_seq: 7, waits_since: 1000, deliveries: 2 }],
        exhausted: vec![(1, 2)],
        details: Some(ConsumerDetails { backfill: vec![(4, 1)], ..ConsumerDetails::default() }),
    };
    let expected = json!({
        "delivered": {"consumer_seq": 12, "stream_seq": 9},
        "ack_floor": {"consumer_seq": 6, "stream_seq": 3},
        "pending": {"4": {"Sequence": 12, "Timestamp": 0}, "8": {"Sequence": 7, "Timestamp": 1000}},
        "redelivered": {"1": 3, "2": 3, "8": 1},
    });
    assert_eq!(as_json(consumer)["state"], expected);
}

#[test]
fn a_long_run_of_exhausted_messages_is_listed_in_part_and_read_whole() {
    let consumer = Consumer {
        name: "c".to_owned(),
        config: "{}".to_owned(),
        delivered: Position { consumer_seq: 1 << 32, stream_seq: 1 << 32 },
        exhausted: vec![(1, 1 << 32)],
        details: Some(ConsumerDetails::default()),
        ..Consumer::default()
    };
    let contents = Contents { consumers: vec![consumer], messages: Vec::new() };
    let content = decompress(&write(&contents), 1 << 20).unwrap();
    assert!(content.len() < 13 * LISTED_MAX);
    assert_eq!(parse(&content, 1 << 20), Ok(contents));
}

#[test]
fn exhausted_messages_that_retain_nothing_take_no_space_and_are_read_whole() {
    let consumer = Consumer {
        name: "c".to_owned(),
        config: "{}".to_owned(),
        delivered: Position { consumer_seq: 1 << 20, stream_seq: 1 << 20 },
        exhausted: vec![(1, 1 << 20)],
        details: Some(ConsumerDetails::default()),
        ..Consumer::default()
    };
    let mut writer = Writer::new(&State { consumer_count: 1, ..State::default() }, 1);
    writer.consumer(&consumer, false).unwrap();
    writer.end();
    let content = decompress(&writer.take(), 100).unwrap();
    assert!(content.len() < 1000);
    assert_eq!(parse(&content, 100).unwrap().consumers, [consumer]);
}
