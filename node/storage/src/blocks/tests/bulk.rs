//! The blocks that a restore writes.

use super::*;
use crate::blocks::bulk::BlockWriter;

#[test]
fn every_block_of_a_finished_restore_survives_a_power_loss() {
    let disk = SimDisk::new();
    let mut writer = BlockWriter::create(Arc::new(disk.clone()), &dir(), STREAM).unwrap();
    writer.push(&messages(1, 1, BLOCK_MESSAGES_MAX, 0)).unwrap();
    writer.push(&messages(2, BLOCK_MESSAGES_MAX + 1, 1, 0)).unwrap();
    let blocks = writer.finish().unwrap();
    assert_eq!(blocks.len(), 2);
    Checkpoint { stream: STREAM, state: image(2), blocks }.publish(&disk, &dir()).unwrap();
    disk.crash(0);
    let (store, _, frames) = open(&disk, StoreOptions::new(StoreLog::Own)).unwrap();
    assert_eq!(Vec::from_iter(frames.iter().map(|frame| u64::from(frame.header().count))), [BLOCK_MESSAGES_MAX, 1]);
    assert!(store.take_damage().is_none());
}

#[test]
fn a_restore_fails_if_any_operation_does() {
    let restore = |disk: &SimDisk| {
        let mut writer = BlockWriter::create(Arc::new(disk.clone()), &dir(), STREAM)?;
        writer.push(&messages(1, 1, 3, 100))?;
        writer.finish()
    };
    let whole = SimDisk::new();
    restore(&whole).unwrap();
    for at in 0..whole.ops() {
        let disk = SimDisk::new();
        disk.fail_op(at, Fault::Eio);
        assert!(restore(&disk).is_err(), "operation {at}");
    }
}
