//! A crash or a fault at every disk operation: no promised entry is lost, and no entry or block has foreign bytes.

use super::*;

/// Takes random steps until the WAL or the store has failed.
fn play(node: &mut Node, seed: u64, steps: u64) {
    let need = [wal::Need::Synced, wal::Need::Written][seed as usize % 2];
    if need == wal::Need::Written {
        // Blocks are preallocated.
        node.sync_on_interval();
    }
    if seed % 4 > 1 {
        // Rolls are deferred.
        node.store.set_ack_need(Need::Applied);
    }
    for step in 0..steps {
        let (dice, count) = (mix64(seed, step) % 32, 1 + mix64(step, seed) % 3);
        match dice {
            0..8 => node.append_to(GROUP, count, need),
            8..10 => node.append_to(OTHER, 1, wal::Need::Synced),
            10..13 => drop(node.wal.drive_write()),
            13..15 => node.wal.drive(),
            15..20 => node.apply(count),
            20..24 => node.flush(FlushWant::Write),
            24..26 => node.flush(FlushWant::Checkpoint),
            26 => node.purge_log(count),
            27 => node.truncate(count),
            28 => node.void_next(),
            29 => {
                node.ledger.lock().first_live = node.applied() + 1;
                node.store.emptied();
            }
            _ => node.tick(count),
        }
        if node.wal.failure().is_some() || node.store.failure().is_some() {
            return;
        }
    }
}

const STEPS: u64 = 90;

/// Plays a script on a disk that `prepare` has given its fault.
fn first_run(seed: u64, prepare: impl FnOnce(&SimDisk)) -> Node {
    let mut node = Node::new();
    prepare(&node.disk);
    play(&mut node, seed, STEPS);
    node
}

fn operations(seed: u64) -> u64 {
    let node = first_run(seed, |_| ());
    assert!(node.sideloaded() > 0, "script {seed}");
    node.disk.ops() - Node::new().disk.ops()
}

/// Opens the disk and continues, loses power again, and then applies the whole log.
fn check(disk: &SimDisk, ledger: Ledger, last_stop: LastStop, seed: u64) -> Result<(), String> {
    let mut node = Node::open(disk, ledger, last_stop)?;
    node.check_log(last_stop == LastStop::PowerLost)?;
    if node.unused_bytes().iter().any(|bytes| *bytes > 0) {
        return Err(format!("the blocks keep {:?} unused bytes", node.unused_bytes()));
    }
    if node.applied() < node.ledger.lock().persisted {
        return Err("the checkpoint is lost".to_owned());
    }
    // What the open has found is durable.
    let found = |group| {
        (1..=node.last(group))
            .filter_map(|raw| Some((group, node.wal.position(group, index(raw))?)))
            .collect::<Vec<_>>()
    };
    let found = [found(GROUP), found(OTHER)].concat();
    node.ledger.lock().synced.extend(found);
    play(&mut node, seed, seed % 12);
    let mut node = node.restart(|disk| disk.crash(seed), LastStop::PowerLost)?;
    node.check_log(true)?;
    node.append(1);
    node.persist();
    node.check_log(true).and_then(|()| node.check_blocks())
}

#[test]
fn a_crash_at_every_operation_loses_no_promised_entry() {
    for script in 0..6 {
        for stop in 0..=operations(script) {
            let node = first_run(script, |disk| disk.stop_after(stop));
            for seed in [None, Some(0), Some(2 + 4 * stop), Some(3 + 4 * stop), Some(7 + 4 * stop)] {
                let disk = node.disk.fork();
                seed.map_or_else(|| disk.kill(), |seed| disk.crash(seed));
                let last_stop = seed.map_or(LastStop::PageCacheKept, |_| LastStop::PowerLost);
                let checked = check(&disk, node.ledger.lock().clone(), last_stop, stop + seed.unwrap_or(1));
                assert_eq!(checked, Ok(()), "script {script}, stop {stop}, seed {seed:?}");
            }
        }
    }
}

#[test]
fn a_crash_at_every_operation_of_the_recovery_loses_no_promised_entry() {
    for (script, steps) in (0..4).flat_map(|script| (30..STEPS).step_by(12).map(move |steps| (script, steps))) {
        for last_stop in [LastStop::PageCacheKept, LastStop::PowerLost] {
            let mut node = Node::new();
            play(&mut node, script, steps);
            node.wal.drive_write();
            let ledger = node.ledger.lock().clone();
            if last_stop == LastStop::PowerLost {
                node.disk.crash(3 + 4 * steps)
            } else {
                node.disk.kill()
            }
            for stop in 0.. {
                let disk = node.disk.fork();
                disk.stop_after(stop);
                let is_open = Node::open(&disk, ledger.clone(), last_stop).is_ok();
                disk.crash(2 + stop % 2 + 4 * stop);
                let checked = check(&disk, ledger.clone(), LastStop::PowerLost, stop);
                assert_eq!(checked, Ok(()), "script {script} of {steps} steps, {last_stop:?}, stop {stop}");
                if is_open {
                    break;
                }
            }
        }
    }
}

/// A failed sync drops its pages, although the restarted process can still read them.
#[test]
fn a_fault_at_every_operation_loses_no_promised_entry() {
    for (script, fault) in (6..10).zip([Fault::Eio, Fault::Eio, Fault::Enospc, Fault::Enospc]) {
        for at in 0..operations(script) {
            let node = first_run(script, |disk| disk.fail_op(at, fault));
            // The WAL continues after a store has failed.
            node.wal.drive();
            node.disk.kill();
            let checked = check(&node.disk, node.ledger.lock().clone(), LastStop::PowerLost, 4 * at);
            assert_eq!(checked, Ok(()), "script {script}, {fault:?} at {at}");
        }
    }
}

#[test]
fn a_torn_payload_ends_the_wal_before_its_reference() {
    let mut node = Node::new();
    node.publish(2);
    node.append_to(OTHER, 1, wal::Need::Written);
    node.append_to(GROUP, 1, wal::Need::Written);
    node.append_to(OTHER, 1, wal::Need::Written);
    node.wal.drive_write();
    let segment = node.disk.open(&wal_dir().join("0000000001.wal")).unwrap();
    segment.sync_data().unwrap();
    let node = node.restart(|disk| disk.crash(0), LastStop::PowerLost).unwrap();
    assert_eq!((node.last(GROUP), node.last(OTHER), node.wal.doubt(OTHER)), (2, 1, None));
}

#[test]
fn a_truncated_payload_is_not_mistaken_for_a_torn_one() {
    let mut node = Node::new();
    node.publish(4);
    node.append(2);
    node.append_to(OTHER, 1, wal::Need::Synced);
    node.truncate(5);
    node.wal.drive_write();
    node.store.stop_sideloading();
    // One sync covers the references and their removal, and no later record proves it.
    node.flush(FlushWant::Sync);
    assert_eq!(node.files(&wal_dir(), ".link")["0000000001.link"].len() as u64, node.store.blocks[0].len);
    let node = node.restart(|disk| disk.crash(0), LastStop::PowerLost).unwrap();
    assert_eq!((node.last(GROUP), node.last(OTHER)), (1, 1));
}

/// Recovery recognizes a torn payload by its zeros, so the next payloads must not be written over recalled ones.
#[test]
fn recalled_payloads_do_not_return_after_a_power_loss() {
    let mut node = Node::new();
    node.publish(4);
    let link_len = |node: &Node| node.files(&wal_dir(), ".link")["0000000001.link"].len();
    let before = link_len(&node);
    node.store.stop_sideloading();
    node.store.take_recall().unwrap().run().unwrap();
    let after = link_len(&node);
    assert!(after < before);
    node.disk.crash(0);
    assert_eq!(link_len(&node), after);
}

/// An invalid header under that name would count as corruption.
#[test]
fn a_file_of_the_wal_has_a_durable_header_before_it_gets_the_name_of_a_block() {
    let mut node = Node::new();
    node.sync_on_interval();
    for step in 0..30 {
        node.append_to(GROUP, 1, wal::Need::Written);
        node.wal.drive_write();
        node.apply((node.last(GROUP) - node.applied()).saturating_sub(3));
        node.flush(FlushWant::Write);
        let crashed = node.disk.fork();
        crashed.crash(0);
        for name in node.files(&dir().join("blocks"), ".blk").keys() {
            let bytes = read_file(&crashed, &dir().join("blocks").join(name)).unwrap();
            assert!(bytes.len() as u64 >= HEADER_PAGE, "{name} at step {step}");
        }
    }
    assert!(node.sideloaded() > 0 && node.store.blocks.len() > 2);
}

#[test]
fn a_checkpoint_is_not_ahead_of_its_log_after_a_power_loss() {
    let mut node = Node::new();
    node.append_to(GROUP, 3, wal::Need::Written);
    node.wal.drive_write();
    node.persist();
    let node = node.restart(|disk| disk.crash(0), LastStop::PowerLost).unwrap();
    assert_eq!((node.applied(), node.last(GROUP)), (3, 3));
}
