//! Replacing the corrupt blocks of an R1 stream.

use super::damage::filled;
use super::*;

const CORRUPT: [BlockNumber; 1] = [BlockNumber::FIRST];

fn corrupt_path() -> PathBuf {
    format::path(&dir().join("blocks"), BlockNumber::FIRST)
}

/// The second message is the corrupt one.
#[test]
fn a_corrupt_block_is_replaced_only_if_every_live_message_is_readable() {
    for (first_live, is_replaced) in [(3, true), (1, false)] {
        let disk = filled(StoreLog::Own);
        disk.flip_bit(&corrupt_path(), HEADER_PAGE + 1000, 0);
        prepare_salvage(&disk, &dir(), &CORRUPT).unwrap();
        let (mut store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
        store.salvage(&CORRUPT);
        assert!(store.is_salvaging() && store.is_sparse());
        assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(40)), &from(first_live)));
        assert!(!store.is_salvaging());
        let (store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
        assert_eq!(store.take_damage().is_none(), is_replaced);
        assert_eq!(disk.open_read(&corrupt_path()).is_err(), is_replaced);
        assert_eq!(contents(&store).split_off(&3), expected(3..=40, 600));
    }
}

#[test]
fn a_power_loss_keeps_the_index_of_a_missing_block_or_its_empty_file() {
    let disk = filled(StoreLog::Own);
    disk.remove(&corrupt_path()).unwrap();
    // This seed makes everything durable.
    disk.crash(1);
    for seed in 0..128 {
        let disk = disk.fork();
        prepare_salvage(&disk, &dir(), &CORRUPT).unwrap();
        disk.crash(seed);
        let (store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
        assert!(store.take_damage().is_some(), "seed {seed}");
    }
}
