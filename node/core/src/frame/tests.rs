use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn sample() -> Bytes {
    let mut frame = FrameBuilder::new(
        FrameKind::Messages,
        StreamId::new(7),
        Term::new(3),
        Ordinal::new(9),
        StreamSeq::new(41),
        Timestamp::new(1_000),
    );
    frame.push_message(Timestamp::new(1_000), b"a.b", b"", b"hi", RecordFlags::NONE).unwrap();
    frame
        .push_message(
            Timestamp::new(1_005),
            b"a.c",
            b"NATS/1.0\r\nNats-Msg-Id: x\r\n\r\n",
            b"",
            RecordFlags::HAS_MSG_ID,
        )
        .unwrap();
    assert_eq!(frame.count(), 2);
    let len = frame.len();
    let bytes = frame.finish();
    assert_eq!(bytes.len(), len);
    bytes
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

#[test]
fn the_encoding_matches_the_golden_bytes() {
    let bytes = sample();
    let expected = concat!(
        "@len",
        "@crc",
        "01000100",
        "00000000",
        "0700000000000000",
        "0300000000000000",
        "0900000000000000",
        "2900000000000000",
        "e803000000000000",
        "02000000",
        "@tab",
    );
    let expected = expected
        .replace("@len", &hex(&160u32.to_le_bytes()))
        .replace("@tab", &hex(&152u32.to_le_bytes()))
        .replace("@crc", GOLDEN_FRAME_CRC);
    assert_eq!(hex(&bytes[..HEADER_LEN]), expected);
    // crc | len 31 | seq_delta 0 | ts_delta 0 | subject 3 | flags 0 | 0 | hdr 0 | a.b hi CRLF
    assert_eq!(
        hex(&bytes[64..95]),
        format!("{GOLDEN_RECORD_CRC}1f000000000000000000000003000000{}612e6268690d0a", "00000000")
    );
    assert_eq!(bytes[95 + 18], RecordFlags::HAS_MSG_ID.bits());
    assert_eq!(hex(&bytes[152..]), "400000005f000000");
}

// Computed once with an independent CRC32C implementation over the ranges the table states.
const GOLDEN_FRAME_CRC: &str = "f5fe8088";
const GOLDEN_RECORD_CRC: &str = "6d716dbf";

#[test]
fn records_round_trip() {
    let frame = Frame::parse(sample()).unwrap();
    let header = frame.header();
    assert_eq!((header.kind, header.count), (FrameKind::Messages, 2));
    assert_eq!((header.stream.get(), header.term.get(), header.ordinal.get()), (7, 3, 9));
    let second = frame.record(1);
    assert_eq!((second.seq.get(), second.ts.get()), (42, 1_005));
    assert_eq!(second.subject(), b"a.c");
    assert_eq!(second.headers(), b"NATS/1.0\r\nNats-Msg-Id: x\r\n\r\n");
    assert_eq!(second.stored_payload(), b"");
    assert!(second.flags.has(RecordFlags::HAS_MSG_ID));
    let owned = frame.owned_record(0).unwrap();
    assert_eq!(owned.payload(), b"hi");
    assert_eq!(frame.records().map(|r| r.seq.get()).collect::<Vec<_>>(), [41, 42]);
    assert_eq!(frame.by_seq(StreamSeq::new(42)).unwrap().subject(), b"a.c");
    assert!(frame.by_seq(StreamSeq::new(43)).is_none());
    assert!(frame.by_seq(StreamSeq::new(40)).is_none());
}

#[test]
fn a_compressed_payload_is_read_as_it_was_published() {
    let (payload, ts) = (b"the same again and again, ".repeat(100), Timestamp::new(1_000));
    let mut compressor = Compressor::default();
    let shorter = compressor.compress(&payload).unwrap();
    let mut builder =
        FrameBuilder::new(FrameKind::Messages, StreamId::new(7), Term::new(3), Ordinal::new(9), StreamSeq::new(41), ts);
    builder.push_message(ts, b"a.b", b"", b"plain", RecordFlags::NONE).unwrap();
    let headers = b"NATS/1.0\r\nNats-Msg-Id: x\r\n\r\n";
    let flags = RecordFlags::HAS_MSG_ID.with(RecordFlags::COMPRESSED);
    builder.push_message(ts, b"a.c", headers, shorter, flags).unwrap();
    let frame = Frame::parse(builder.finish()).unwrap();
    let record = frame.record(1);
    assert_eq!((record.stored_payload(), record.payload_len()), (shorter, payload.len()));
    let owned = frame.owned_record(1).unwrap();
    assert_eq!((owned.payload(), owned.headers(), owned.subject()), (&payload[..], &headers[..], &b"a.c"[..]));
    assert_eq!((owned.crc(), owned.flags(), owned.seq()), (record.crc, RecordFlags::HAS_MSG_ID, StreamSeq::new(42)));
    assert_eq!(frame.owned_record(0).unwrap().payload(), b"plain");
    // The codec byte stops a build without compression from returning the compressed bytes as the payload.
    assert_eq!(frame.bytes()[11], 1);
    // Invalid compressed data yields no payload, even if the checksums match.
    for (bad, fails_to_parse) in [(&shorter[..3], true), (&shorter[..10], false), (&[0; 9][..], true)] {
        let mut builder = FrameBuilder::new(
            FrameKind::Messages,
            StreamId::new(7),
            Term::new(3),
            Ordinal::new(9),
            StreamSeq::new(1),
            ts,
        );
        builder.push_message(ts, b"a", b"", bad, RecordFlags::COMPRESSED).unwrap();
        let parsed = Frame::parse(builder.finish());
        assert_eq!(parsed.is_err(), fails_to_parse);
        assert!(parsed.is_err() || parsed.unwrap().owned_record(0).is_none());
    }
}

/// Removing messages from a frame must not change the CRCs of the others, on which the stream's digest depends.
#[test]
fn parts_of_a_frame_keep_their_records() {
    let (first, ts) = (StreamSeq::new(41), Timestamp::new(1_000));
    let mut whole = FrameBuilder::new(FrameKind::Messages, StreamId::new(7), Term::new(3), Ordinal::new(9), first, ts);
    for n in 0..10_u8 {
        whole.push_message(ts.plus_ns(u64::from(n)), b"a.b", b"", &[n; 3], RecordFlags::NONE).unwrap();
    }
    let whole = Frame::parse(whole.finish()).unwrap();
    assert_eq!(whole.parts(|_| true), [whole.bytes().clone()]);
    assert!(whole.parts(|_| false).is_empty());
    let is_kept = |seq: StreamSeq| [41, 42, 45, 50].contains(&seq.get());
    let parts: Vec<Frame> = whole.parts(is_kept).into_iter().map(|part| Frame::parse(part).unwrap()).collect();
    let spans: Vec<_> = parts.iter().map(|part| (part.header().base_seq.get(), part.header().count)).collect();
    assert_eq!(spans, [(41, 2), (45, 1), (50, 1)]);
    for record in whole.records().filter(|record| is_kept(record.seq)) {
        let of_part = parts.iter().find_map(|part| part.by_seq(record.seq)).unwrap();
        assert_eq!((of_part.bytes(), of_part.seq, of_part.ts), (record.bytes(), record.seq, record.ts));
    }
    // A part can be split again.
    let again = Frame::parse(parts[0].parts(|seq| seq.get() == 42).remove(0)).unwrap();
    assert_eq!(again.record(0).bytes(), whole.record(1).bytes());
    assert_eq!(again.owned_record(0).unwrap().seq().get(), 42);
    let good = parts[1].bytes();
    for bit in 0..good.len() * 8 {
        let mut bad = good.to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(Frame::parse(bad.into()).is_err(), "bit {bit}");
    }
}

#[test]
fn a_record_whose_time_or_subject_overflows_its_field_is_refused() {
    let mut frame = FrameBuilder::new(
        FrameKind::Messages,
        StreamId::new(1),
        Term::new(1),
        Ordinal::new(1),
        StreamSeq::FIRST,
        Timestamp::ZERO,
    );
    let late = Timestamp::new(u64::from(u32::MAX) + 1);
    assert_eq!(frame.push_message(late, b"a", b"", b"", RecordFlags::NONE), Err(FrameFull::TooOld));
    let long = vec![b'a'; 70_000];
    assert_eq!(
        frame.push_message(Timestamp::ZERO, &long, b"", b"", RecordFlags::NONE),
        Err(FrameFull::SubjectTooLong(70_000))
    );
    assert_eq!(frame.count(), 0);
}

#[test]
fn every_flipped_bit_is_detected() {
    let good = sample();
    for at in 0..good.len() * 8 {
        let mut bad = good.to_vec();
        bad[at / 8] ^= 1 << (at % 8);
        assert!(Frame::parse(Bytes::from(bad)).is_err(), "bit {at} flipped unnoticed");
    }
}

/// Later entries increment a frame's sequence and ordinal, so values near overflow must not parse.
#[test]
fn sequences_and_ordinals_near_overflow_are_refused() {
    let frame = |ordinal: u64, base_seq: u64| {
        let (stream, term) = (StreamId::new(7), Term::new(1));
        let (ordinal, base_seq) = (Ordinal::new(ordinal), StreamSeq::new(base_seq));
        let mut frame = FrameBuilder::new(FrameKind::Messages, stream, term, ordinal, base_seq, Timestamp::ZERO);
        frame.push_message(Timestamp::ZERO, b"a", b"", b"", RecordFlags::NONE).unwrap();
        Frame::parse(frame.finish()).map(|frame| frame.record(0).seq)
    };
    let most = u64::MAX / 2;
    assert_eq!(frame(most, most), Ok(StreamSeq::new(most)));
    for beyond in [most + 1, u64::MAX] {
        assert_eq!(frame(beyond, 1), Err(FrameError::Numbers));
        assert_eq!(frame(1, beyond), Err(FrameError::Numbers));
    }
}

#[test]
fn a_scan_distinguishes_torn_from_corrupt() {
    let mut bytes = sample().to_vec();
    let len = bytes.len();
    for cut in 0..len {
        assert_eq!(scan(&bytes[..cut]), FrameScan::Torn, "cut at {cut}");
    }
    bytes.extend_from_slice(&[0; 80]);
    assert_eq!(scan(&bytes), FrameScan::Complete(len));
    assert_eq!(scan(&bytes[len..]), FrameScan::Torn);
    bytes[100] ^= 1;
    assert!(matches!(scan(&bytes), FrameScan::Corrupt { skip: Some(n), .. } if n == len));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..300), fix in any::<bool>()) {
        if fix && bytes.len() >= HEADER_LEN {
            let len = bytes.len() as u32;
            bytes[0..4].copy_from_slice(&len.to_le_bytes());
            bytes[8..16].copy_from_slice(&[1, 0, 1, 0, 0, 0, 0, 0]);
            bytes[56..60].copy_from_slice(&1u32.to_le_bytes());
            bytes[60..64].copy_from_slice(&(len.saturating_sub(4)).to_le_bytes());
        }
        let _scan = scan(&bytes);
        if let Ok(frame) = Frame::parse_trusted(Bytes::from(bytes)) {
            for i in 0..frame.header().count.min(8) {
                let _record = frame.get(i).map(|r| (r.subject(), r.headers(), r.stored_payload()));
            }
            assert!(frame.records().count() <= 80);
        }
    }
}
