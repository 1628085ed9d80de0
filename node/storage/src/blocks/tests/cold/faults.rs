//! Summaries and indexes are derived: losing them costs time, and they never hide a lost block or an erased subject.

use super::*;
use crate::checkpoint::BlockNumber;
use crate::disk::read_file;

#[test]
fn a_missing_torn_corrupt_or_stale_summary_is_rebuilt_from_the_indexes() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    let (path, len) = files(&stream.disk, "sum")[0].clone();
    let stale = read_file(&stream.disk, &path).unwrap();
    stream.delete(700, false);
    let stream = stream.restarted();
    let (good, other) = [0, 1].map(|nth| read_file(&stream.disk, &files(&stream.disk, "sum")[nth].0).unwrap()).into();
    let check = |spoil: &dyn Fn(&SimDisk)| {
        let disk = stream.disk.fork();
        spoil(&disk);
        Stream::open(disk.clone(), stream.log, 1 << 20, stream.model.clone()).unwrap().assert_matches_model();
        assert_eq!(read_file(&disk, &path).unwrap(), good);
    };
    check(&|disk| disk.remove(&path).unwrap());
    for at in (0..len).step_by(7) {
        check(&|disk| disk.open(&path).unwrap().set_len(at).unwrap());
        check(&|disk| disk.flip_bit(&path, at, (at % 8) as u8));
    }
    for bytes in [stale, other] {
        check(&|disk| crate::disk::publish(disk, &path, &bytes).unwrap());
    }
}

#[test]
fn a_summary_or_an_index_that_is_lost_while_the_store_is_open_changes_no_result() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    let indexes = files(&stream.disk, "idx");
    for (path, _) in files(&stream.disk, "sum").iter().chain(&indexes[..20]) {
        stream.disk.flip_bit(path, 40, 1);
    }
    stream.assert_matches_model();
    assert_eq!(stream.read(1), Some(payload(1, 20)));
    assert!(stream.store.take_damage().is_none());
    stream.checkpoint();
    assert!(BlockIndex::decode(&read_file(&stream.disk, &indexes[0].0).unwrap()).is_ok(), "it is written again");
}

#[test]
fn a_summary_does_not_hide_a_missing_or_short_block() {
    let stream = Stream::filled(StoreLog::Wal, 4_000);
    let (path, len) = files(&stream.disk, "blk")[2].clone();
    let spoils: [&dyn Fn(&SimDisk); 2] =
        [&|disk| disk.remove(&path).unwrap(), &|disk| disk.open(&path).unwrap().set_len(len - 1).unwrap()];
    for spoil in spoils {
        let disk = stream.disk.fork();
        spoil(&disk);
        let error = Stream::open(disk, stream.log, 1 << 20, BTreeMap::new()).err().expect("must not open");
        assert!(error.to_string().contains("0000000003.blk"), "{error}");
    }
}

/// Corrupts a frame of the third block, and returns its first and last message.
fn corrupt_a_frame(stream: &mut Stream, with_index: bool) -> (StreamSeq, StreamSeq) {
    let (block, index) = (files(&stream.disk, "blk")[2].0.clone(), files(&stream.disk, "idx")[2].0.clone());
    let frames = BlockIndex::decode(&read_file(&stream.disk, &index).unwrap()).unwrap().frames().to_vec();
    let frame = frames.iter().find(|frame| frame.count > 10).unwrap();
    // Two bits of its time.
    (1..=2).for_each(|bit| stream.disk.flip_bit(&block, u64::from(frame.offset) + 48, bit));
    if with_index {
        stream.disk.flip_bit(&index, 40, 1);
    }
    stream.idle();
    (frame.base_seq, seq(frame.base_seq.get() + u64::from(frame.count) - 1))
}

#[test]
fn a_corrupt_frame_in_a_cold_block_of_an_r1_stream_costs_only_its_messages() {
    for with_index in [false, true] {
        let mut stream = Stream::filled(StoreLog::Own, 4_000);
        let (first, last) = corrupt_a_frame(&mut stream, with_index);
        assert_eq!(stream.read(first.get()), None);
        assert!(stream.store.is_damaged(first));
        assert_eq!(stream.store.messages_at(&stream.store.take_damage().unwrap()), Some((first, last)));
        assert_eq!(stream.read(last.get() + 1), Some(payload(last.get() + 1, 20)));
        if with_index {
            // Their subjects are unknown, so the next start removes them.
            stream.model.retain(|raw, _| !(first..=last).contains(&seq(*raw)));
            stream = stream.reopened().unwrap();
        }
        stream.assert_matches_model();
        stream.purge(">", 1_000, 0);
        stream.assert_matches_model();
    }
}

#[test]
fn a_corrupt_message_in_a_cold_block_without_an_index_costs_no_other() {
    let mut stream = Stream::filled(StoreLog::Own, 4_000);
    let (block, index) = (files(&stream.disk, "blk")[2].0.clone(), files(&stream.disk, "idx")[2].0.clone());
    let frames = BlockIndex::decode(&read_file(&stream.disk, &index).unwrap()).unwrap().frames().to_vec();
    let frame = frames.iter().find(|frame| frame.count > 10).unwrap();
    stream.disk.flip_bit(&block, u64::from(frame.offset) + 64 + 30, 1);
    stream.disk.flip_bit(&index, 40, 1);
    stream.idle();
    let lost = frame.base_seq;
    assert!(stream.read(lost.get()).is_none() && stream.store.is_damaged(lost));
    assert_eq!(stream.store.ranges_at(&stream.store.take_damage().unwrap()), [(lost, lost)]);
    assert_eq!(stream.read(lost.get() + 1), Some(payload(lost.get() + 1, 20)));
    stream.model.retain(|raw, _| *raw != lost.get());
    stream = stream.reopened().unwrap();
    stream.assert_matches_model();
}

#[test]
fn a_search_of_a_replicated_stream_waits_at_a_block_that_it_cannot_read() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    let (first, _) = corrupt_a_frame(&mut stream, true);
    let (mut search, context) = (Search::default(), &mut Context::from_waker(Waker::noop()));
    let mut attempt = |stream: &Stream| search.first(&stream.state, &["s.1.*"], first, &mut Budget::slice());
    assert_eq!(attempt(&stream), None);
    stream.finish_reads();
    assert_eq!(attempt(&stream), None);
    assert!(stream.store.take_damage().unwrap().to_string().contains("0000000003.blk"));
    let mut pending = std::pin::pin!(stream.store.take_pending_read().unwrap());
    assert!(pending.as_mut().poll(context).is_pending());
    stream.tick();
    assert!(pending.poll(context).is_ready(), "it tries again once a tick");
    assert!(stream.reopened().is_err());
}

#[test]
fn a_search_of_an_r1_stream_waits_until_a_read_error_has_passed() {
    let mut stream = Stream::filled(StoreLog::Own, 4_000);
    let paths = ["blk", "idx"].map(|extension| files(&stream.disk, extension)[2].0.clone());
    let from = BlockIndex::decode(&read_file(&stream.disk, &paths[1]).unwrap()).unwrap().frames()[0].base_seq;
    stream.idle();
    paths.iter().for_each(|path| stream.disk.fail_reads(path, 0..u64::MAX));
    let (mut search, filters) = (Search::default(), ["s.1.*"]);
    for _ in 0..4 {
        assert_eq!(search.first(&stream.state, &filters, from, &mut Budget::slice()), None);
        stream.finish_reads();
    }
    assert!(stream.store.take_damage().unwrap().is_failed_read());
    paths.iter().for_each(|path| stream.disk.fail_reads(path, 0..0));
    stream.idle();
    let found = stream.in_slices(1000, |budget| search.first(&stream.state, &filters, from, budget));
    assert_eq!(found, Some(seq(stream.expected(&filters, from.get())[0])));
}

#[test]
fn a_message_may_become_readable_if_the_device_fails_for_its_block_and_its_index() {
    let mut stream = Stream::filled(StoreLog::Own, 4_000);
    let paths = ["blk", "idx"].map(|extension| files(&stream.disk, extension)[2].0.clone());
    let first = BlockIndex::decode(&read_file(&stream.disk, &paths[1]).unwrap()).unwrap().frames()[0].base_seq;
    stream.idle();
    paths.iter().for_each(|path| stream.disk.fail_reads(path, 0..u64::MAX));
    assert!(stream.store.readable_up_to(first).is_err() && !stream.store.is_damaged(first));
    assert!(stream.store.may_become_readable(first));
}

#[test]
fn an_index_that_cannot_be_loaded_is_tried_once_a_tick() {
    let mut stream = Stream::filled(StoreLog::Own, 1_000);
    let (block, path) = (BlockNumber::FIRST, files(&stream.disk, "idx")[0].0.clone());
    let has_index = |stream: &Stream, block| stream.store.with_index(block, |index| index.is_some());
    stream.idle();
    stream.disk.fail_reads(&path, 0..u64::MAX);
    assert!(!has_index(&stream, block));
    stream.disk.fail_reads(&path, 0..0);
    assert!(!has_index(&stream, block), "the file is read again for each message");
    stream.tick();
    assert!(has_index(&stream, block), "the failure outlives a tick");
    assert!(!has_index(&stream, BlockNumber::new(1_000)));
    assert!(has_index(&stream, block), "another block's missing index hides this one");
}

#[test]
fn blocks_that_are_being_deleted_are_not_loaded_for_the_whole_index() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    stream.configure(|settings| settings.limits.max_msgs_per_subject = Some(1));
    for _ in 0..=IDLE_TICKS {
        stream.resources.tick();
        stream.store.release_idle();
    }
    let _unfinished = stream.checkpoint_job();
    let (blocks, indexes) = (files(&stream.disk, "blk"), files(&stream.disk, "idx"));
    let dead = blocks.len() - 3;
    blocks[..dead].iter().chain(&indexes[..dead]).for_each(|(path, _)| stream.disk.remove(path).unwrap());
    stream.idle();
    assert!(stream.store.take_damage().is_none());
}

#[test]
fn a_condition_on_a_subject_whose_history_is_unreadable_is_not_taken_as_met() {
    let mut stream = Stream::new(StoreLog::Wal);
    stream.fill(250, 10);
    stream.admit("rare", "").unwrap();
    stream.fill(2_000, 10);
    let last = stream.admit("rare", "").unwrap();
    stream.fill(2_000, 10);
    let mut stream = stream.restarted();
    for kind in ["blk", "idx", "sum"] {
        files(&stream.disk, kind).iter().take(8).for_each(|(path, _)| stream.disk.remove(path).unwrap());
    }
    stream.idle();
    let delete = Command::DeleteMessage(DeleteMessage { seq: seq(last), erase: false });
    stream.admission.propose(&stream.state, delete, NOW).unwrap();
    let answer = stream.admit("rare", "Nats-Expected-Last-Subject-Sequence: 0");
    assert_eq!(answer, Err(PubRefusal::WrongLastSequenceInFlight));
}

#[test]
fn an_erased_subject_leaves_the_summary_too() {
    let mut stream = Stream::new(StoreLog::Wal);
    stream.fill(300, 10);
    let secret = stream.admit("top.secret", "").unwrap();
    stream.fill(4_000, 10);
    let mut stream = stream.restarted();
    let has_secret = |disk: &SimDisk| {
        let mut all = ["blk", "idx", "sum"].into_iter().flat_map(|extension| files(disk, extension));
        all.any(|(path, _)| read_file(disk, &path).unwrap().windows(10).any(|bytes| bytes == b"top.secret"))
    };
    stream.delete(secret, true);
    let mut stream = stream.restarted();
    assert!(stream.store.is_erasing() && has_secret(&stream.disk));
    stream.store.poll_erasure();
    stream.checkpoint();
    assert!(!stream.store.is_erasing() && !has_secret(&stream.disk));
    stream.assert_matches_model();
}

#[test]
fn a_crash_at_every_operation_of_a_checkpoint_or_an_open_leaves_a_store_that_answers_the_same() {
    let mut before = Stream::filled(StoreLog::Own, 5_000);
    before.fill(1_400, 10);
    before.purge(">", 300, 0);
    before.purge("s.0.*", 2_500, 0);
    before.purge("s.1.1", 2_500, 0);
    run(&mut before.store, &before.disk, FlushWant::Sync, None);
    let crash_and_check = |disk: &SimDisk| {
        for seed in 0..3 {
            let crashed = disk.fork();
            crashed.crash(seed);
            Stream::open(crashed, before.log, 1 << 20, before.model.clone()).unwrap().assert_matches_model();
        }
    };
    for stop in 0.. {
        let disk = before.disk.fork();
        disk.stop_after(stop);
        if let Ok(mut stream) = Stream::open(disk.clone(), before.log, 1 << 20, BTreeMap::new()) {
            let job = stream.checkpoint_job();
            finish(&mut stream.store, &disk, job);
        }
        crash_and_check(&disk);
        if !disk.stopped() {
            break;
        }
    }
}
