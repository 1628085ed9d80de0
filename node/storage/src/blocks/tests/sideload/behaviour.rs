//! What is sideloaded, and what happens when a prediction is wrong.

use super::*;

fn frame_bytes(node: &Node) -> u64 {
    node.ledger.lock().applied.iter().map(|at| frame_of(*at).bytes().len() as u64).sum()
}

/// A node whose next entries go to a block that the store has, with some of them in flight.
fn busy() -> Node {
    let mut node = Node::new();
    node.publish(5);
    assert!(node.sideloaded() > 0 && node.applied() < node.last(GROUP));
    node
}

#[test]
fn a_busy_stream_writes_each_frame_once() {
    let mut node = Node::new();
    node.publish(20);
    let (written, frames) = (node.disk.bytes_written(), frame_bytes(&node));
    let (wal_bytes, blocks) = (node.wal.stats().written_bytes, node.store.blocks.len());
    node.publish(60);
    let headers = (node.store.blocks.len() - blocks + 1) as u64 * HEADER_PAGE;
    let (written, frames) = (node.disk.bytes_written() - written - headers, frame_bytes(&node) - frames);
    assert!(written < frames * 5 / 4, "{written} bytes for frames of {frames}");
    assert!(node.wal.stats().written_bytes - wal_bytes < frames / 10);
    node.check();
}

#[test]
fn the_blocks_equal_those_of_a_replica_that_does_not_sideload() {
    let blocks = |is_allowed: bool| {
        let mut node = Node::new();
        let _permits: Vec<_> = std::iter::from_fn(|| node.wal.sideloader(0).filter(|_| !is_allowed)).collect();
        for round in 0..12 {
            node.publish(7);
            match round % 4 {
                0 => node.truncate(2),
                1 => node.void_next(),
                2 => node.store.emptied(),
                _ => node.persist(),
            }
            node.publish(2);
            node.tick(4);
        }
        node.check();
        assert_eq!(node.sideloaded() > frame_bytes(&node) / 3, is_allowed);
        node.files(&dir().join("blocks"), ".blk")
    };
    assert!(blocks(true) == blocks(false));
}

#[test]
fn a_stream_begins_to_sideload_in_the_middle_of_a_block() {
    let mut node = Node::new();
    let permits: Vec<_> = std::iter::from_fn(|| node.wal.sideloader(0)).collect();
    node.publish(4);
    assert_eq!((permits.len(), node.sideloaded()), (8, 0));
    drop(permits);
    node.publish(2);
    assert!(node.sideloaded() > 0 && node.store.blocks.len() == 1);
    node.check();
}

#[test]
fn nothing_is_sideloaded_below_format_level_4_or_unless_the_node_allows_it() {
    for (level, is_allowed) in [(FormatLevel::STREAM_FEATURES, true), (FormatLevel::FOUR, false)] {
        let (wal, _) = Wal::open_inline(Arc::new(SimDisk::new()), &wal_dir(), WalOptions::default()).unwrap();
        wal.allow_formats(level);
        if is_allowed {
            wal.allow_sideloading();
        }
        assert!(wal.sideloader(0).is_none());
    }
}

#[test]
fn nothing_is_sideloaded_through_a_handle_that_withholds_payloads() {
    let mut node = Node::new();
    node.wal = node.wal.withholding(2);
    node.publish(20);
    assert_eq!((node.applied(), node.sideloaded(), node.wal.sideload_stats().links), (17, 0, 0));
    assert!(node.disk.list(&wal_dir()).unwrap().iter().all(|file| !file.name.ends_with(".link")));
}

#[test]
fn an_fsynced_append_is_sideloaded_only_with_enough_in_flight() {
    for (need, in_flight, is_sideloaded) in
        [(wal::Need::Synced, 1, false), (wal::Need::Synced, 8, true), (wal::Need::Written, 1, true)]
    {
        let mut node = Node::new();
        // An entry has at least 600 bytes. The limits are 128 bytes for one, and 4 KiB for those in flight.
        node.store.options.block_bytes_max = 1 << 20;
        for _ in 0..40 {
            node.append_to(GROUP, in_flight, need);
            node.wal.drive();
            node.apply(in_flight);
            node.flush(FlushWant::Write);
        }
        assert_eq!(node.sideloaded() > 0, is_sideloaded, "{need:?} with {in_flight} in flight");
    }
}

#[test]
fn a_flush_starts_no_writeback_that_would_evict_sideloaded_frames() {
    for (other_sideloaders, is_sideloaded) in [(0, true), (8, false)] {
        let mut node = Node::new();
        let _permits: Vec<_> = (0..other_sideloaders).map(|_| node.wal.sideloader(0).unwrap()).collect();
        node.store.options.block_bytes_max = 256 << 10;
        node.publish(10);
        node.append_to(GROUP, 100, wal::Need::Written);
        node.wal.drive();
        node.apply(u64::MAX);
        let before = node.disk.writebacks();
        node.flush(FlushWant::Write);
        assert_eq!((node.sideloaded() > 0, node.disk.writebacks() == before), (is_sideloaded, is_sideloaded));
    }
}

#[test]
fn the_store_needs_to_see_small_entries_only_during_a_run() {
    let mut node = Node::new();
    assert!(node.store.sideload_bytes_min() > 0);
    node.publish(5);
    assert_eq!(node.store.sideload_bytes_min(), 0);
    node.store.stop_sideloading();
    assert!(node.store.sideload_bytes_min() > 0);
}

#[test]
fn entries_in_flight_survive_every_kind_of_wrong_prediction() {
    type Spoiler = fn(&mut Node);
    let spoilers: [(&str, Spoiler); 6] = [
        ("truncation", |node| node.truncate(1)),
        ("void frame", Node::void_next),
        ("sealed block", |node| node.store.emptied()),
        ("erasure", |node| node.store.erase(index(2), seq(1))),
        ("empty block", |node| {
            node.store.emptied();
            node.flush(FlushWant::Checkpoint);
        }),
        ("reopened store", |node| {
            node.flush(FlushWant::Checkpoint);
            node.store = Node::open_store(&node.disk, &node.wal).unwrap();
        }),
    ];
    for (what, spoil) in spoilers {
        let mut node = busy();
        spoil(&mut node);
        node.publish(6);
        assert!(node.wal.stats().rewritten_record_count > 0, "{what}");
        node.check();
        let mut node = node.restart(|disk| disk.crash(0), LastStop::PowerLost).unwrap();
        node.check();
    }
}

#[test]
fn an_empty_block_spoils_no_prediction_while_no_message_is_in_flight() {
    let mut node = Node::new();
    node.publish(9);
    node.apply(u64::MAX);
    // Entry 10 has no messages.
    node.append(1);
    node.store.emptied();
    node.persist();
    node.publish(6);
    node.check();
    assert_eq!(node.wal.stats().rewritten_record_count, 0);
}

#[test]
fn a_write_that_acknowledgements_wait_for_does_not_wait_for_the_wal() {
    let mut node = busy();
    node.store.set_ack_need(Need::Stored);
    node.append_to(GROUP, 1, wal::Need::Written);
    node.apply(u64::MAX);
    node.flush(FlushWant::Write);
    assert_eq!((node.store.stored(), node.wal.watermarks(GROUP).written), (Some(index(6)), Some(index(5))));
    node.check();
}

#[test]
fn wrong_predictions_pause_sideloading_for_longer_each_time() {
    let mut node = busy();
    for pause in [1, 2, 4] {
        node.void_next();
        node.persist();
        for tick in 0..=pause {
            let before = node.sideloaded();
            node.publish(6);
            assert_eq!(node.sideloaded() > before, tick == pause, "tick {tick} of {pause}");
            node.tick(u64::from(tick < pause));
        }
        if frame_of(node.wal.position(GROUP, index(node.applied() + 1)).unwrap()).header().kind != FrameKind::Messages {
            node.publish(1);
        }
    }
}

#[test]
fn an_idle_stream_gives_its_permit_back() {
    let mut node = busy();
    let free = |node: &Node| std::iter::from_fn(|| node.wal.sideloader(0)).collect::<Vec<_>>().len();
    node.tick(2 * IDLE_TICKS);
    assert_eq!(free(&node), 7, "entries are in flight");
    node.persist();
    node.tick(2 * IDLE_TICKS);
    assert_eq!((free(&node), node.wal.stats().rewritten_record_count), (8, 0));
}

#[test]
fn a_full_disk_stops_the_store_but_not_the_wal() {
    let mut node = busy();
    node.disk.set_full(true);
    node.publish(5);
    assert!(node.store.failure().is_some_and(FlushError::passes));
    assert_eq!((node.wal.failure(), node.ledger.lock().synced.len()), (None, 10));
    node.disk.set_full(false);
    node.store = Node::open_store(&node.disk, &node.wal).unwrap();
    node.check();
}

#[test]
fn truncating_beyond_a_checkpoint_without_blocks_removes_the_first_one() {
    let mut node = Node::new();
    node.flush(FlushWant::Checkpoint);
    node.store.set_ack_need(Need::Applied);
    node.publish(5);
    let blocks = |disk: &SimDisk| disk.list(&dir().join("blocks")).unwrap().len();
    assert_eq!(blocks(&node.disk), 1);
    truncate_beyond(&node.disk, &node.wal, &dir(), &Checkpoint::load(&node.disk, &dir()).unwrap().unwrap()).unwrap();
    assert_eq!(blocks(&node.disk), 0);
}

#[test]
fn a_stream_that_becomes_r1_replays_no_entry_that_was_only_appended() {
    let mut node = busy();
    node.flush(FlushWant::Checkpoint);
    node.publish(6);
    let replayed = |disk: &SimDisk| open(&disk.fork(), options(StoreLog::Own)).unwrap().1.replay.len();
    assert!(replayed(&node.disk) > 6 && node.store.blocks.len() > 1);
    truncate_beyond(&node.disk, &node.wal, &dir(), &Checkpoint::load(&node.disk, &dir()).unwrap().unwrap()).unwrap();
    node.disk.crash(0);
    assert_eq!(replayed(&node.disk), 0);
    assert_eq!(node.restart(SimDisk::kill, LastStop::PowerLost).unwrap().check_log(true), Ok(()));
}
