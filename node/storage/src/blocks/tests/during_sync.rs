//! Frames that the flusher writes while one of its fsyncs is under way.

use std::sync::mpsc::channel;

use super::*;
use crate::flusher::Flusher;
use crate::wal::{Wal, WalOptions};

/// The longer frames go to a new block, whose name appears during the fsync.
#[test]
fn an_fsync_acknowledges_only_what_was_written_before_its_start() {
    for len in [100, 5000] {
        let disk = SimDisk::new();
        let shared = Arc::new(disk.clone());
        let (wal, _) = Wal::open_inline(Arc::<SimDisk>::clone(&shared), Path::new("/store/wal"), small_wal()).unwrap();
        let (flusher, lanes) = Flusher::manual(shared, wal);
        let (mut store, ..) = open(&disk, options(StoreLog::Own)).unwrap();
        overlap::allow(&mut store, FormatLevel::FOUR);
        store.push(index(1), messages(1, 1, 1, len));
        run(&mut store, &disk, FlushWant::Sync, None);

        let (sender, reports) = channel();
        let write = |store: &mut StreamStore, raw: u64, want: FlushWant| {
            store.push(index(raw), messages(raw, raw, 1, len));
            let sender = sender.clone();
            flusher.submit(store.take_job(want, None).unwrap(), Box::new(move |done| sender.send(done).unwrap()));
            assert!(lanes.step_write());
            reports.try_iter().for_each(|done| store.complete(done));
        };
        let after_power_loss = || {
            let crashed = disk.fork();
            crashed.crash(0);
            contents(&open(&crashed, options(StoreLog::Own)).unwrap().0)
        };
        write(&mut store, 2, FlushWant::Sync);
        let (mut round, start) = (lanes.begin_commit().unwrap(), disk.ops());
        write(&mut store, 3, FlushWant::Write);
        assert_eq!((store.synced(), after_power_loss()), (Some(index(1)), expected(1..=1, len)));

        disk.syncing_since(start, || round.sync());
        reports.try_iter().for_each(|done| store.complete(done));
        assert_eq!((store.stored(), store.synced()), (Some(index(3)), Some(index(2))));
        assert_eq!(after_power_loss(), expected(1..=2, len));
    }
}

fn small_wal() -> WalOptions {
    WalOptions { segment_bytes: 16 << 10, ..WalOptions::default() }
}
