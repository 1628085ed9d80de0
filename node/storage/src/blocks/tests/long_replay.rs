//! An R1 stream that has more to replay than opening may hold.

use super::*;

/// One frame that a checkpoint covers, and `count` synced frames beyond it, over several blocks.
fn crashed(count: u64) -> (SimDisk, Vec<Frame>) {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, options(StoreLog::Own)).unwrap();
    store.push(index(1), messages(1, 1, 1, 100));
    run(&mut store, &disk, FlushWant::Checkpoint, Some(image(1)));
    let frames: Vec<Frame> = (2..2 + count).map(|nth| messages(nth, nth, 1, 700)).collect();
    for (frame, nth) in frames.iter().zip(2..) {
        store.push(index(nth), frame.clone());
        run(&mut store, &disk, FlushWant::Sync, None);
    }
    (disk, frames)
}

fn assert_replays(disk: &SimDisk, frames: &[Frame]) {
    let (_, scan, _) = open(disk, options(StoreLog::Own)).unwrap();
    let replayed: Vec<_> = scan.replay.iter().map(|replay| (replay.index, replay.frame.bytes())).collect();
    let expected: Vec<_> = frames.iter().zip(2..).map(|(frame, nth)| (index(nth), frame.bytes())).collect();
    assert_eq!(replayed, expected);
}

#[test]
fn every_frame_is_replayed_once_and_in_order() {
    for count in [0, 1, 2, 40] {
        let (disk, frames) = crashed(count);
        assert_replays(&disk, &frames);
    }
}

#[test]
fn a_corrupt_header_of_the_checkpoints_last_block_costs_no_frame() {
    let (disk, frames) = crashed(40);
    disk.flip_bit(&format::path(&dir().join("blocks"), BlockNumber::FIRST), 1, 0);
    assert_replays(&disk, &frames);
}
