//! The WAL's links: how long they stay, and what corruption in them does.

use super::*;
use crate::dump::inspect;

fn pinned(node: &Node) -> Vec<Option<LogIndex>> {
    node.wal.pinned_groups().iter().filter(|pinned| pinned.group == GROUP).map(|pinned| pinned.release_index).collect()
}

#[test]
fn the_log_outlives_deleted_blocks_for_a_while() {
    let mut node = Node::new();
    node.publish(16);
    node.persist();
    node.tick(30);
    assert_eq!((node.links(), pinned(&node), node.wal.sideload_stats().orphan_bytes), (3, vec![], 0));

    node.ledger.lock().first_live = 17;
    node.persist();
    node.tick(10);
    assert!(node.store.blocks.len() == 1 && node.wal.sideload_stats().orphan_bytes > 2 * HEADER_PAGE);
    assert_eq!((node.check_log(false), pinned(&node)), (Ok(()), vec![]));
    node.tick(1);
    let upto = pinned(&node)[0].unwrap();
    node.wal.purge(GROUP, node.wal.position(GROUP, upto).unwrap()).unwrap();
    node.wal.drive();
    assert_eq!((node.links(), pinned(&node), node.wal.sideload_stats().orphan_bytes), (1, vec![], 0));
}

#[test]
fn a_group_that_holds_too_many_links_is_asked_to_purge_unless_it_is_spared() {
    let mut node = Node::new();
    node.publish(45);
    node.persist();
    assert!(node.links() > 5 && node.wal.stats().segment_count == 1);
    assert!(node.wal.pinned_groups_except(&[GROUP].into()).is_empty());
    let upto = pinned(&node)[0].unwrap();
    node.wal.purge(GROUP, node.wal.position(GROUP, upto).unwrap()).unwrap();
    node.wal.drive();
    assert_eq!((node.links(), pinned(&node)), (4, vec![]), "as many as segments, and the one in use");
}

#[test]
fn a_dropped_group_leaves_no_link_even_while_its_store_is_in_memory() {
    let mut node = Node::new();
    node.publish(12);
    node.wal.drop_group(GROUP).unwrap();
    node.wal.drive();
    assert_eq!((node.links(), node.wal.sideload_stats().links), (0, 0));
}

#[test]
fn an_erased_message_leaves_the_links_of_a_stream_that_stays_busy() {
    let mut node = Node::new();
    node.publish(5);
    let has_copy = |node: &Node| {
        let files = node.files(&wal_dir(), "").into_values().chain(node.files(&dir().join("blocks"), "").into_values());
        files.into_iter().any(|bytes| bytes.windows(10).any(|text| text == b"message 1 "))
    };
    node.ledger.lock().first_live = 2;
    node.store.erase(index(2), seq(1));
    node.wal.erase(GROUP, index(2));
    // The WAL's round is over before the store compacts the block.
    node.flush(FlushWant::Checkpoint);
    node.purge_log(0);
    node.tick(15);
    assert!(!node.wal.is_erasing() && has_copy(&node));
    node.publish(2);
    while node.store.is_erasing() {
        node.store.poll_erasure();
        node.persist();
    }
    assert!(!has_copy(&node));
    node.check();
}

#[test]
fn a_corrupt_payload_costs_only_its_own_entry() {
    // The last reference has no later record that proves its sync.
    for (victim, last_stop) in [(1, LastStop::PowerLost), (3, LastStop::PowerLost), (3, LastStop::PageCacheKept)] {
        let mut node = Node::new();
        node.publish(2);
        node.append(1);
        node.append_to(OTHER, 1, wal::Need::Synced);
        node.wal.drive();
        let (name, bytes) = node.files(&wal_dir(), ".link").pop_first().unwrap();
        let at = bytes.windows(10).position(|text| text == format!("message {victim} ").as_bytes()).unwrap();
        node.disk.flip_bit(&wal_dir().join(&name), at as u64, 0);
        let dump = inspect(&node.disk, &wal_dir()).unwrap();
        assert!(dump.is_damaged && dump.text.contains(&format!("entry {victim} of group 9")), "{}", dump.text);

        let node = node.restart(SimDisk::kill, last_stop).unwrap();
        assert_eq!((node.last(GROUP), node.last(OTHER), node.wal.sideload_damage(GROUP)), (3, 1, None));
        let error = node.check_log(false).unwrap_err();
        assert!(error.contains(&name), "{error}");
        assert!(node.wal.sideload_damage(GROUP).is_some() && node.wal.sideload_damage(OTHER).is_none());
        node.wal.purge(GROUP, node.wal.position(GROUP, index(victim)).unwrap()).unwrap();
        assert_eq!(node.wal.sideload_damage(GROUP), None);
    }
}

#[test]
fn a_flipped_bit_beside_a_sector_of_zeros_puts_the_groups_of_the_tail_in_doubt() {
    let mut node = Node::new();
    // The payload of message 256 is filled with zeros.
    node.wal.purge(GROUP, LogPosition { index: index(255), term: Term::new(1) }).unwrap();
    node.store.advance(index(255));
    node.ledger.lock().term = (1..).find(|term| mix64(256, *term) % 1200 > 600).unwrap();
    node.append(1);
    node.append_to(OTHER, 1, wal::Need::Synced);
    node.wal.drive();
    node.disk.flip_bit(&wal_dir().join("0000000001.link"), HEADER_PAGE + 70, 0);
    let node = node.restart(|disk| disk.crash(0), LastStop::PowerLost).unwrap();
    assert_eq!((node.last(GROUP), node.last(OTHER)), (255, 0));
    assert!(node.wal.doubt(GROUP).is_some() && node.wal.doubt(OTHER).is_some());
}

#[test]
fn a_missing_link_fails_the_store_that_needs_it_and_no_other() {
    let mut node = Node::new();
    node.publish(5);
    node.flush(FlushWant::Checkpoint);
    node.append_to(OTHER, 1, wal::Need::Synced);
    node.wal.shutdown().unwrap();
    node.disk.remove(&wal_dir().join("0000000001.link")).unwrap();
    let disk = node.disk.clone();
    let error = node.restart(SimDisk::kill, LastStop::PowerLost).err().unwrap();
    assert!(error.contains("0000000001.link") && error.contains("no file"), "{error}");
    let scan = Wal::scan(&disk, &wal_dir(), LastStop::PowerLost).unwrap();
    assert_eq!((scan.end, scan.groups.len()), (wal::ScanEnd::Clean, 2));
}
