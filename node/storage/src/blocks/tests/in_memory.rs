//! The store on the RAM disk.

use headwater_core::memory::MemoryBudget;

use super::*;
use crate::disk::memory::{MEMORY_ROOT, with_memory};

#[test]
fn a_store_in_memory_reopens_from_its_checkpoint_and_never_touches_the_disk() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        let real = SimDisk::new();
        let disk = with_memory(Arc::new(real.clone()), MemoryBudget::unlimited());
        let dir = PathBuf::from(MEMORY_ROOT).join("streams/7");
        disk.create_dir_all(&dir).unwrap();
        let reopen = || {
            let (checkpoint, mut covered) = (Checkpoint::load(&*disk, &dir).unwrap(), Covered::default());
            let shared = Arc::clone(&disk);
            StreamStore::open(shared, &dir, STREAM, options(log), checkpoint.as_ref(), &mut covered).unwrap().0
        };
        let mut store = reopen();
        for n in 0..30 {
            store.push(index(n + 1), messages(n, n * 3 + 1, 3, 200));
        }
        let live: &dyn Live = &EVERY;
        let job = store.take_job(FlushWant::Checkpoint, Some((image(30), live))).unwrap();
        job.run(&*disk, &|_, _| Ok(()), &mut |done| store.complete(done));
        assert_eq!((store.persisted(), store.blocks.len() > 1), (Some(index(30)), true));
        drop(store);
        assert_eq!(contents(&reopen()), expected(1..=90, 200));
        remove_stream(&*disk, &dir).unwrap();
        assert!(disk.list(dir.parent().unwrap()).unwrap().is_empty());
        assert_eq!(real.ops(), 0);
    }
}
