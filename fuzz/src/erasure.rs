//! The records of erasures, in the WAL's directory and in a stream's checkpoint.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::LogIndex;
use headwater_storage::blocks::{StoreLog, StoreOptions};
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::read_file;
use headwater_storage::dump;
use headwater_storage::wal::{Wal, WalOptions};

use crate::files::{put, signed};
use crate::{blocks, sample};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [
        r#"{"pending":true,"erased":{"9":3}}"#,
        r#"{"pending":false,"erased":{"0":0,"18446744073709551615":18446744073709551615}}"#,
        r#"{"erased_at":4,"erasing":[2]}"#,
        r#"{"erased_at":18446744073709551615,"erasing":[0,1,18446744073709551615]}"#,
    ]
    .map(Vec::from)
    .into()
}

/// Whatever the records say, the WAL and the store open.
pub(crate) fn run(json: &[u8]) {
    let disk = sample::store();
    let path = Path::new("/store/wal/erased");
    put(&disk, path, &signed(b"headwater-erased 1 ", json));
    let _ = dump::inspect(&disk, path);
    let options = WalOptions { segment_bytes: 16 << 10, ..WalOptions::default() };
    let (wal, _) = Wal::open_inline(Arc::new(disk.clone()), Path::new("/store/wal"), options).expect("the WAL opens");
    wal.erase(sample::GROUP, LogIndex::new(3));
    wal.drive();

    let path = Path::new("/store/streams/7/checkpoint");
    let bytes = read_file(&disk, path).expect("the sample has a checkpoint");
    let mut checkpoint = Checkpoint::decode(path, bytes).expect("the sample is intact");
    checkpoint.state.snapshot = Bytes::copy_from_slice(json);
    let opened = blocks::open(&disk, &StoreOptions::new(StoreLog::Own), Some(&checkpoint));
    let (mut store, _) = opened.expect("the store opens");
    store.poll_erasure();
    blocks::push_and_checkpoint(&mut store, &disk);
}
