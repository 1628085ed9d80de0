use super::*;

/// A store of several blocks, the last operations beyond its checkpoint.
pub(super) fn filled(log: StoreLog) -> SimDisk {
    let disk = SimDisk::new();
    let (mut store, _, _) = open(&disk, options(log)).unwrap();
    for n in 1..=40 {
        store.push(index(n), messages(n, n, 1, 600));
        let (want, image) = if n == 30 { (FlushWant::Checkpoint, Some(image(30))) } else { (FlushWant::Sync, None) };
        assert!(run(&mut store, &disk, want, image));
    }
    disk
}

fn block_files(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    files(disk, "blk")
}

/// The files in the blocks directory that have this extension, and their lengths.
pub(super) fn files(disk: &SimDisk, extension: &str) -> Vec<(PathBuf, u64)> {
    let blocks = dir().join("blocks");
    let files = disk.list(&blocks).unwrap().into_iter().map(|entry| (blocks.join(entry.name), entry.len));
    files.filter(|(path, _)| path.extension().is_some_and(|found| found == extension)).collect()
}

/// Counts the readable messages, and checks the payload of each.
fn readable(store: &StreamStore) -> usize {
    let intact = |raw: &u64| match store.record(seq(*raw)) {
        Ok(Some(record)) => {
            assert_eq!(record.payload(), payload(*raw, 600));
            true
        }
        Ok(None) | Err(_) => false,
    };
    (1..=40).filter(intact).count()
}

/// An R1 stream loses only the corrupt message, and the error names the file and the offset.
#[test]
fn every_flipped_bit_is_reported_or_harmless() {
    let disk = filled(StoreLog::Own);
    let files = block_files(&disk);
    assert!(files.len() > 2);
    let (whole, ..) = open(&disk, options(StoreLog::Own)).unwrap();
    // Between a record's CRC and the table.
    let record = |frame: &IndexedFrame| {
        let file = dir().join(whole.block_at(frame.block).unwrap().number.file_name());
        (file, u64::from(frame.offset) + 68..u64::from(frame.end()) - 4)
    };
    let records = Vec::from_iter(whole.frames.iter().map(record));
    let (mut damaged, mut holes) = (0, 0);
    for (path, len) in &files {
        for at in (0..44).chain(512..532).chain(1024..1044).chain((4096..*len).step_by(11)) {
            let flipped = disk.fork();
            flipped.flip_bit(path, at, (at % 8) as u8);
            match open(&flipped, options(StoreLog::Own)) {
                Err(FileError::Damaged { path: named, offset, .. }) => {
                    damaged += 1;
                    assert_eq!(&named, path);
                    assert!(offset <= at, "flipped {at}, named {offset}");
                    assert_eq!(block_files(&flipped), files, "a damaged store is left alone");
                }
                Err(error) => panic!("{error}"),
                Ok((mut store, scan, covered)) => {
                    if let Some(damage) = store.take_damage() {
                        holes += 1;
                        let FileError::Damaged { path: named, offset, .. } = damage else { panic!("{damage}") };
                        assert!(&named == path && offset <= at, "flipped {at}, named {}: {offset}", named.display());
                        let is_in_record = records.iter().any(|(file, span)| file == path && span.contains(&at));
                        assert_eq!(readable(&store), if is_in_record { 39 } else { 40 }, "at {at}");
                        // The stream continues after the hole.
                        store.push(index(41), messages(41, 41, 1, 600));
                        assert!(run(&mut store, &flipped, FlushWant::Checkpoint, Some(image(41))));
                        let (store, _, _) = open(&flipped, options(StoreLog::Own)).unwrap();
                        assert_eq!(store.record(seq(41)).unwrap().unwrap().payload(), payload(41, 600));
                        continue;
                    }
                    let count = covered.len() + scan.replay.len();
                    assert_eq!(contents(&store).len(), count);
                    // This holds even for the last job, whose sync no later mark records.
                    assert_eq!(count, 40, "at {at}");
                }
            }
        }
    }
    assert!(damaged > 200 && holes > 500, "{damaged} {holes}");
}

#[test]
fn an_r1_stream_continues_despite_a_truncated_or_missing_block() {
    let disk = filled(StoreLog::Own);
    let files = block_files(&disk);
    let listed = Checkpoint::load(&disk, &dir()).unwrap().unwrap().blocks;
    let newest = listed.len() - 1;
    for (nth, extent) in listed.iter().enumerate() {
        for len in (HEADER_PAGE..extent.valid_bytes).step_by(53) {
            let cut = disk.fork();
            cut.open(&files[nth].0).unwrap().set_len(len).unwrap();
            let (mut store, _, _) = open(&cut, options(StoreLog::Own)).unwrap();
            assert!(store.take_damage().expect("reported").to_string().contains("is damaged at offset"));
            let left = readable(&store);
            let has_cut_a_record = len + 4 < extent.valid_bytes;
            assert!((left < 40) == has_cut_a_record && left + 12 > 40, "block {nth} cut at {len}: {left}");
            store.push(index(41), messages(41, 41, 1, 600));
            assert!(run(&mut store, &cut, FlushWant::Checkpoint, Some(image(41))));
            let (store, _, _) = open(&cut, options(StoreLog::Own)).unwrap();
            assert_eq!(readable(&store), left);
            assert!(store.record(seq(41)).unwrap().is_some());
        }
    }
    // A closed block may be missing, because its index lists its messages.
    let missing = disk.fork();
    missing.remove(&files[0].0).unwrap();
    let (store, _, _) = open(&missing, options(StoreLog::Own)).unwrap();
    assert!(store.take_damage().is_some() && store.record(seq(1)).is_err());
    assert_eq!(store.outline(seq(1)).unwrap().payload_len, payload(1, 600).len());
    for without in [&files[newest].0, &files[files.len() - 2].0] {
        let missing = disk.fork();
        missing.remove(without).unwrap();
        assert!(open(&missing, options(StoreLog::Own)).is_err(), "the end of the stream is unknown without it");
    }
    let mut checkpoint = Checkpoint::load(&disk, &dir()).unwrap().unwrap();
    checkpoint.blocks[newest].valid_bytes = u64::MAX >> 1;
    let endless = disk.fork();
    checkpoint.publish(&endless, &dir()).unwrap();
    assert!(open(&endless, options(StoreLog::Own)).is_err(), "no block is that long");
}

#[test]
fn a_missing_or_short_block_of_a_replica_is_damage() {
    let disk = filled(StoreLog::Wal);
    let (first, _) = block_files(&disk)[0].clone();
    let missing = disk.fork();
    missing.remove(&first).unwrap();
    let error = open(&missing, options(StoreLog::Wal)).err().expect("must not open");
    assert!(error.to_string().contains("no file"), "{error}");
    let short = disk.fork();
    short.open(&first).unwrap().set_len(5000).unwrap();
    let error = open(&short, options(StoreLog::Wal)).err().expect("must not open");
    assert!(matches!(error, FileError::Damaged { offset: 5000, .. }), "{error}");
}

#[test]
fn another_streams_block_is_damage() {
    let disk = filled(StoreLog::Wal);
    let mut visit = Covered::default();
    let checkpoint = Checkpoint::load(&disk, &dir()).unwrap().unwrap();
    let other = StreamId::new(8);
    let error =
        StreamStore::open(Arc::new(disk.clone()), &dir(), other, options(StoreLog::Wal), Some(&checkpoint), &mut visit);
    assert!(error.err().expect("must not open").to_string().contains("stream 8"));
    let (path, _) = block_files(&disk)[0].clone();
    disk.open(&path).unwrap().write_at(0, &format::header(other, BlockNumber::FIRST)).unwrap();
    assert!(open(&disk, options(StoreLog::Wal)).is_err());
}

#[test]
fn corruption_found_by_a_read_is_an_error_and_is_reported() {
    let disk = filled(StoreLog::Wal);
    let (store, _, _) = open(&disk, options(StoreLog::Wal)).unwrap();
    let (path, _) = block_files(&disk)[0].clone();
    disk.flip_bit(&path, 4096 + 300, 0);
    assert_eq!(store.record(seq(1)).unwrap_err().seq, seq(1));
    let damage = store.take_damage().expect("reported");
    assert!(damage.to_string().contains("0000000001.blk"), "{damage}");
    assert!(store.record(seq(2)).unwrap().is_some(), "its neighbours can be read");
}

#[test]
fn a_torn_tail_is_truncated_permanently() {
    let disk = SimDisk::new();
    let own = options(StoreLog::Own);
    let (mut store, _, _) = open(&disk, own.clone()).unwrap();
    store.push(index(1), messages(1, 1, 1, 100));
    run(&mut store, &disk, FlushWant::Sync, None);
    for n in 2..=5 {
        store.push(index(n), messages(n, n, 1, 100));
    }
    run(&mut store, &disk, FlushWant::Write, None);
    let frame = messages(1, 1, 1, 100).bytes().len() as u64;
    let (path, _) = block_files(&disk)[0].clone();
    disk.open(&path).unwrap().write_at(4096 + frame, &vec![0; frame as usize]).unwrap();
    disk.kill();
    let kept = StoreOptions { last_stop: LastStop::PageCacheKept, ..own };
    assert!(open(&disk, kept).is_err(), "a killed process leaves a prefix");
    let (mut store, scan, _) = open(&disk, options(StoreLog::Own)).unwrap();
    let torn = scan.torn.expect("torn");
    assert_eq!((torn.offset, torn.later_frames), (4096 + frame, true));
    // A frame of the same length: if the later frames had remained, they would line up after it.
    store.push(index(2), messages(12, 2, 1, 100));
    run(&mut store, &disk, FlushWant::Sync, None);
    disk.crash(0);
    let (store, scan, _) = open(&disk, options(StoreLog::Own)).unwrap();
    assert_eq!(scan.torn, None);
    assert_eq!(contents(&store), expected(1..=2, 100));
}

#[test]
fn a_complete_last_frame_with_a_flipped_bit_is_not_cut() {
    let disk = filled(StoreLog::Own);
    let (path, len) = block_files(&disk).pop().unwrap();
    let start = len - messages(40, 40, 1, 600).bytes().len() as u64;
    for at in (start..start + 100).chain(len - 8..len) {
        let flipped = disk.fork();
        flipped.flip_bit(&path, at, (at % 8) as u8);
        let error = open(&flipped, options(StoreLog::Own)).err();
        assert!(matches!(error, Some(FileError::Damaged { offset, .. }) if offset == start), "byte {}", at - start);
    }
}

/// Corruption makes one message unreadable, and truncation all from there to the end of the block.
#[test]
fn corruption_is_mapped_to_the_affected_messages() {
    let whole = filled(StoreLog::Own);
    let (path, len) = block_files(&whole)[0].clone();
    let (store, _) = open_by_index(&whole, options(StoreLog::Own)).unwrap();
    let (first, last) = store.blocks[0].messages.unwrap();
    type Damage<'a> = &'a dyn Fn(&SimDisk);
    let cases: [(&str, Damage<'_>, _); 3] = [
        ("gone", &|disk| disk.remove(&path).unwrap(), (first, last)),
        ("cut", &|disk| disk.open(&path).unwrap().set_len(len - 100).unwrap(), (last, last)),
        ("flipped", &|disk| disk.flip_bit(&path, 4096 + 300, 0), (first, first)),
    ];
    for (name, damage, expected) in cases {
        let disk = whole.fork();
        let (store, _) = open_by_index(&disk, options(StoreLog::Own)).unwrap();
        damage(&disk);
        for raw in first.get()..=last.get() {
            let _may_fail = store.record(seq(raw));
        }
        let found = store.take_damage().unwrap_or_else(|| panic!("{name}: nothing found"));
        assert_eq!(store.messages_at(&found), Some(expected), "{name}: {found}");
    }
}
