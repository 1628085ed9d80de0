//! Which blocks are preallocated, and when their unused space is freed.

use super::*;

fn spares(node: &Node) -> usize {
    node.files(&wal_dir(), ".link").values().filter(|bytes| bytes.is_empty()).count()
}

fn preallocated(node: &Node) -> Vec<bool> {
    node.unused_bytes().iter().map(|bytes| *bytes > 0).collect()
}

/// Its third block has one frame.
fn busy_node() -> Node {
    let mut node = Node::new();
    node.sync_on_interval();
    while node.store.blocks.len() < 3 {
        node.publish(1);
    }
    node
}

#[test]
fn a_block_that_follows_a_full_one_is_preallocated_until_a_checkpoint_closes_it() {
    let mut node = busy_node();
    assert_eq!((preallocated(&node), spares(&node)), (vec![false, true, true], 1));
    node.check();
    assert_eq!(preallocated(&node), [false, false, true]);
}

#[test]
fn a_stream_that_becomes_idle_keeps_no_unused_space() {
    let mut node = busy_node();
    node.persist();
    node.tick(12);
    assert!(node.store.wants_idle_write());
    node.flush(FlushWant::Write);
    node.tick(12);
    assert_eq!((preallocated(&node), spares(&node), node.store.wants_idle_write()), (vec![false; 3], 0, false));
    node.publish(9);
    node.check();
}

#[test]
fn a_run_that_begins_during_a_trim_does_not_append_to_that_block() {
    let mut node = busy_node();
    node.persist();
    node.tick(12);
    let (trim, sideloaded) = (node.store.take_job(FlushWant::Write, None).unwrap(), node.sideloaded());
    node.append(1);
    node.wal.drive();
    assert_eq!(node.sideloaded(), sideloaded);
    trim.run(&node.disk.clone(), &|_, _| Ok(()), &mut |done| node.store.complete(done));
    node.check();
}

#[test]
fn no_write_that_acknowledgements_wait_for_trims() {
    let mut node = busy_node();
    node.persist();
    node.append(2);
    node.wal.drive();
    node.apply(2);
    node.tick(12);
    node.store.set_ack_need(Need::Stored);
    for is_urgent in [true, false] {
        let job = node.store.take_job(FlushWant::Write, None).unwrap();
        assert_eq!((job.is_write_urgent, job.trims), (is_urgent, !is_urgent));
        job.run(&node.disk.clone(), &|_, _| Ok(()), &mut |done| node.store.complete(done));
    }
    node.check();
}

#[test]
fn a_restart_frees_the_space() {
    let mut node = busy_node();
    node.persist();
    let node = node.restart(SimDisk::kill, LastStop::PageCacheKept).unwrap();
    assert_eq!((preallocated(&node), spares(&node)), (vec![false; 3], 0));
}

#[test]
fn a_queue_that_seals_its_blocks_early_gets_ordinary_files() {
    let mut node = Node::new();
    node.sync_on_interval();
    for _ in 0..4 {
        node.publish(4);
        node.apply(u64::MAX);
        node.flush(FlushWant::Write);
        assert!(!preallocated(&node).contains(&true));
        node.ledger.lock().first_live = node.applied() + 1;
        node.store.emptied();
        node.persist();
    }
    assert_eq!(spares(&node), 1);
}

#[test]
fn there_is_no_spare_block_without_an_interval_group_or_without_space() {
    let mut node = busy_node();
    node.disk.set_full(true);
    node.tick(1);
    assert_eq!(spares(&node), 0);
    node.disk.set_full(false);
    node.tick(1);
    assert_eq!(spares(&node), 1);
    node.wal.set_interval(GROUP, None);
    node.tick(1);
    assert_eq!(spares(&node), 0);
    node.check();
}
