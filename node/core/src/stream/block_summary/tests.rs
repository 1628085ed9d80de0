use super::*;
use crate::frame::{Frame, FrameBuilder, FrameKind, RecordFlags};
use crate::ids::{Ordinal, Term};
use crate::seq_set::SeqSet;
use crate::stream::BlockIndexBuilder;
use crate::stream::image::tests::example;

fn index(block: u64, valid_bytes: u64, base: u64, subjects: &[&str]) -> BlockIndex {
    let (stream, ts) = (StreamId::new(7), Timestamp::new(1));
    let mut frame =
        FrameBuilder::new(FrameKind::Messages, stream, Term::new(1), Ordinal::new(1), StreamSeq::new(base), ts);
    for subject in subjects {
        frame.push_message(ts, subject.as_bytes(), b"", b"payload", RecordFlags::NONE).unwrap();
    }
    let mut index = BlockIndexBuilder::new(stream, block);
    index.add(4096, &Frame::parse(frame.finish()).unwrap());
    index.finish(valid_bytes).unwrap()
}

fn documented() -> Vec<u8> {
    example(include_str!("../../../../../docs/formats/block-summary.md"), "Example")
}

#[test]
fn the_summary_of_two_blocks_matches_the_documented_example() {
    let mut live = SeqSet::Range(1, 5);
    live.remove(StreamSeq::new(2));
    let indexes = [index(1, 4300, 1, &["a.x", "a.z", "a.x"]), index(2, 4240, 4, &["a.y", "a.x"])];
    let join = |builder: BlockSummaryBuilder, index| builder.with(&BlockSummary::of(index, &live)?);
    let mut summary = indexes.iter().try_fold(BlockSummaryBuilder::default(), join).unwrap().finish();
    // These depend on the encoding of frames, which has its own examples.
    (summary.digest, summary.blocks[0].frame_bytes, summary.blocks[1].frame_bytes) = (0xfeed, 204, 144);
    assert_eq!(summary.encode(), documented());
    assert!(summary.is_current(&live) && !summary.is_current(&SeqSet::Range(3, 5)));
    assert_eq!(BlockSummary::decode(&documented()), Ok(summary));
}

#[test]
fn a_corrupt_or_truncated_summary_is_detected() {
    let good = documented();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert!(BlockSummary::decode(&bad).is_err() && BlockSummary::decode(&good[..at]).is_err(), "byte {at}");
    }
}

#[test]
fn blocks_with_too_much_subject_text_have_no_joint_summary() {
    const COUNT: u64 = 2048;
    let live = SeqSet::Range(1, 3 * COUNT);
    let summary = |block: u64| {
        let base = (block - 1) * COUNT + 1;
        let padding = "x".repeat(SUBJECT_BYTES_MAX / 2 / COUNT as usize - 8);
        let subjects = Vec::from_iter((base..base + COUNT).map(|seq| format!("{seq:08}{padding}")));
        let subjects = Vec::from_iter(subjects.iter().map(String::as_str));
        BlockSummary::of(&index(block, 5 << 20, base, &subjects), &live).unwrap()
    };
    let full = BlockSummaryBuilder::default().with(&summary(1)).unwrap().with(&summary(2)).unwrap();
    assert!(full.with(&summary(3)).is_none());
}
