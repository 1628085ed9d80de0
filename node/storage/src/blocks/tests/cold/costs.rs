//! What a long history costs, counted in bytes read and entries kept.

use super::*;

/// The bytes that `work` reads, and its result.
fn reading<T>(disk: &SimDisk, work: impl FnOnce() -> T) -> (u64, T) {
    let before = disk.bytes_read();
    let result = work();
    (disk.bytes_read() - before, result)
}

fn listed(state: &StreamState) -> u64 {
    state.subjects().iter().map(|(_, seqs)| seqs.len()).sum()
}

#[test]
fn ten_times_the_history_keeps_as_much_in_memory_and_opens_from_its_summaries() {
    let [short, long] = [4_000, 40_000].map(|messages| {
        let mut stream = Stream::new(StoreLog::Wal);
        stream.fill(messages, 10);
        stream.checkpoint();
        assert!(stream.store.frames.len() < 60 && listed(&stream.state) < 800, "while running, at {messages}");
        let disk = stream.disk.fork();
        let (bytes, opened) = reading(&disk, || Stream::open(disk.clone(), stream.log, 1 << 20, stream.model).unwrap());
        assert!(opened.store.frames.len() < 12 && listed(&opened.state) < 150, "after a restart, at {messages}");
        opened.assert_matches_model();
        let summaries: u64 = files(&disk, "sum").iter().map(|(_, len)| len).sum();
        (bytes, summaries)
    });
    // The newest span has no summary. Each of its blocks costs a header page and an index.
    assert!(long.0 - long.1 < 16 * (6 << 10) + (24 << 10), "{short:?} and {long:?}");
}

#[test]
fn a_search_or_count_reads_summaries_instead_of_indexes() {
    let mut stream = Stream::new(StoreLog::Wal);
    let rare = [(); 3].map(|()| {
        let seq = stream.admit("rare.1", "").unwrap();
        stream.fill(12_000, 10);
        seq
    });
    let mut stream = stream.restarted();
    let indexes: u64 = files(&stream.disk, "idx").iter().map(|(_, len)| len).sum();
    assert_eq!(reading(&stream.disk, || stream.count(&["s.1.*"], 1, 1_000)), (0, 18_000));
    assert_eq!(reading(&stream.disk, || stream.first(&["none"], 1, 1_000)), (0, None));
    let (bytes, found) = reading(&stream.disk, || stream.first(&["rare.1"], 2, 1_000));
    assert!(found == Some(rare[1]) && bytes < indexes / 8, "{bytes} of {indexes} bytes");
    stream.idle();
    let (bytes, count) = reading(&stream.disk, || stream.count(&["s.1.*"], 100, 1_000));
    assert!(count == stream.expected(&["s.1.*"], 100).len() as u64 && bytes < indexes / 6, "{bytes} of {indexes}");
    assert_eq!(stream.resources.stats().fallback_reads, 0);
}

#[test]
fn loaded_indexes_stay_within_the_budget_and_are_released_when_idle() {
    let filled = Stream::filled(StoreLog::Wal, 20_000);
    let mut stream = Stream::open(filled.disk.fork(), filled.log, 64 << 10, filled.model).unwrap();
    let cached = |stream: &Stream| stream.resources.budget.charged(Pool::ReadCache);
    for raw in (1..20_000).step_by(97) {
        assert_eq!(stream.read(raw), Some(payload(raw, 20)));
        assert!(cached(&stream) <= 64 << 10, "{} bytes", cached(&stream));
    }
    stream.idle();
    assert_eq!(cached(&stream), 0);
}

#[test]
fn a_search_by_time_ends_although_the_cache_cannot_hold_its_blocks() {
    let filled = Stream::filled(StoreLog::Wal, 20_000);
    let stream = Stream::open(filled.disk.fork(), filled.log, 1 << 10, filled.model).unwrap();
    stream.in_slices(1, |_| stream.state.is_search_ready(NOW, &stream.store).then_some(()));
    assert_eq!(stream.state.first_at_or_after(NOW, &stream.store), Some(seq(1)));
}

#[test]
fn evicting_cold_messages_reads_only_their_indexes() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    let blocks = files(&stream.disk, "blk");
    let disk = stream.disk.clone();
    let (bytes, ()) = reading(&disk, || stream.purge(">", 3_000, 0));
    assert!(bytes < blocks.iter().map(|(_, len)| len).sum::<u64>() / 8, "{bytes} bytes");
    stream.assert_matches_model();
}

#[test]
fn a_stream_with_a_subject_for_each_message_stays_in_memory() {
    let mut stream = Stream::new(StoreLog::Wal);
    stream.fill(4_000, 4_000);
    assert_eq!(stream.state.cold_end(), None);
    assert_eq!(stream.restarted().state.cold_end(), None);
}

#[test]
fn a_summary_is_written_again_once_removals_have_paused() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    let first = |stream: &Stream| crate::disk::read_file(&stream.disk, &files(&stream.disk, "sum")[0].0).unwrap();
    let before = BlockSummary::decode(&first(&stream)).unwrap().messages();
    stream.delete(700, false);
    stream.checkpoint();
    assert_eq!(BlockSummary::decode(&first(&stream)).unwrap().messages(), before);
    (0..60).for_each(|_| stream.tick());
    stream.checkpoint();
    assert_eq!(BlockSummary::decode(&first(&stream)).unwrap().messages(), before - 1);
}
