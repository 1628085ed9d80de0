use super::*;
use crate::crc::crc32c;
use crate::frame::FrameBuilder;
use crate::ids::{Ordinal, Term};

fn frame(base: u64, messages: &[(&str, &[u8], RecordFlags)]) -> Frame {
    let (stream, seq, ts) = (StreamId::new(7), StreamSeq::new(base), Timestamp::new(1_000));
    let mut frame = FrameBuilder::new(FrameKind::Messages, stream, Term::new(1), Ordinal::new(base), seq, ts);
    for (subject, headers, flags) in messages {
        frame.push_message(ts, subject.as_bytes(), headers, b"payload", *flags).unwrap();
    }
    Frame::parse(frame.finish()).unwrap()
}

/// Messages 1 and 2, and 5 with a TTL of a second and an id.
fn sample() -> BlockIndex {
    let mut index = BlockIndexBuilder::new(StreamId::new(7), 3);
    let first = frame(1, &[("a.x", b"", RecordFlags::NONE), ("a.y", b"", RecordFlags::NONE)]);
    let headers = b"NATS/1.0\r\nNats-TTL: 1s\r\nNats-Msg-Id: m5\r\n\r\n";
    let second = frame(5, &[("a.x", headers, RecordFlags::HAS_TTL.with(RecordFlags::HAS_MSG_ID))]);
    index.add(4096, &first);
    index.add(4096 + first.header().len, &second);
    index.finish(4096 + u64::from(first.header().len + second.header().len)).unwrap()
}

#[test]
fn the_encoding_matches_the_documented_example() {
    let page = include_str!("../../../../../docs/formats/block-index.md");
    let bytes = sample().encode();
    let shown = crate::stream::image::tests::example(page, "Example");
    assert_eq!(shown, bytes, "docs/formats/block-index.md shows other bytes than {bytes:02x?}");
    assert_eq!(BlockIndex::decode(&bytes).unwrap(), sample());
}

#[test]
fn a_truncated_or_corrupt_index_is_refused() {
    let bytes = sample().encode();
    for end in 0..bytes.len() {
        BlockIndex::decode(&bytes[..end]).unwrap_err();
    }
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 4;
        BlockIndex::decode(&flipped).unwrap_err();
    }
}

/// Garbage with a valid checksum may or may not decode, but must not panic or yield more entries than it has bytes.
#[test]
fn garbage_with_a_valid_crc_decodes_safely() {
    let bytes = sample().encode();
    let body = bytes.len() - 4;
    for at in 0..body {
        for value in [0, 0x7f, 0x80, 0xff] {
            let mut wrong = bytes[..body].to_vec();
            wrong[at] = value;
            let crc = crc32c(&wrong);
            wrong.extend_from_slice(&crc.to_le_bytes());
            if let Ok(index) = BlockIndex::decode(&wrong) {
                assert!(index.message_count() <= wrong.len() && index.frames().len() <= wrong.len());
            }
        }
    }
}

#[test]
fn a_block_whose_sequences_do_not_ascend_has_no_index() {
    let mut index = BlockIndexBuilder::new(StreamId::new(7), 3);
    let (first, second) = (frame(5, &[("a", b"", RecordFlags::NONE)]), frame(5, &[("a", b"", RecordFlags::NONE)]));
    index.add(4096, &first);
    index.add(5000, &second);
    assert_eq!(index.finish(6000), None);
}

#[test]
fn chunks_of_any_size_add_up_to_the_encoding() {
    for chunk_bytes in [1, 7, 40, usize::MAX] {
        let mut bytes = Vec::new();
        let crc = sample().encode_in_chunks(chunk_bytes, &mut |chunk| bytes.extend_from_slice(chunk));
        bytes.extend_from_slice(&crc);
        assert_eq!(bytes, sample().encode());
    }
}
