//! What befalls the simulated cluster.

use std::collections::BTreeSet;

use headwater_storage::disk::Fault as DiskFault;

use super::Rng;
use super::member::Running;
use super::world::{Node, World};

/// Clocks of two nodes are at most this far apart, in milliseconds. With the longest time that a client tries, less than
/// the two minutes for which a message's id is remembered.
const CLOCKS_APART_MS: u64 = 40_000;

/// The faults that a full run must have injected.
pub(super) const KINDS: [&str; 14] = [
    "kill",
    "power",
    "kill-all",
    "power-all",
    "cut-short",
    "partition",
    "isolated",
    "pause",
    "disk-full",
    "disk-error",
    "transfer",
    "wiped",
    "clock-jump",
    "voter-struck",
];

/// Lets something happen; what, and to which node.
pub(super) async fn befall(world: &World, rng: &mut Rng) -> Option<(&'static str, usize)> {
    let count = world.nodes.lock().len();
    let node = usize::try_from(rng.below(count as u64)).expect("few");
    let all = 0..count;
    let fault = match rng.below(17) {
        0..3 => {
            world.crash(node, false, rng);
            "kill"
        }
        3 => {
            world.crash(node, true, rng);
            "power"
        }
        4 => {
            all.for_each(|node| world.crash(node, false, rng));
            "kill-all"
        }
        5 => {
            all.for_each(|node| world.crash(node, true, rng));
            "power-all"
        }
        6..9 => {
            // The process dies inside one of its next disk operations.
            let node = &mut world.nodes.lock()[node];
            node.disk.stop_after(rng.below(40));
            node.faulty = true;
            "cut-short"
        }
        9 => {
            let side: BTreeSet<usize> = all.filter(|_| rng.below(2) == 0).collect();
            world.net.part(&side, rng.below(3) == 0);
            "partition"
        }
        10 => {
            world.net.part(&[node].into(), rng.below(3) == 0);
            "isolated"
        }
        11 => {
            world.net.pause(node, true);
            "pause"
        }
        12 => {
            let node = &mut world.nodes.lock()[node];
            node.disk.set_full(true);
            node.faulty = true;
            "disk-full"
        }
        13 => {
            let node = &mut world.nodes.lock()[node];
            node.disk.fail_op(rng.below(30), DiskFault::Eio);
            node.faulty = true;
            "disk-error"
        }
        14 => {
            let leader = world.leader()?;
            let raft = world.nodes.lock()[leader].running.as_ref().map(|r| r.raft.clone())?;
            let to = world.nodes.lock()[node].raft_id;
            // Refused while `to` is behind.
            let _tried = raft.trigger().transfer_leader(to).await;
            "transfer"
        }
        15 if world.has_its_members() => {
            world.crash(node, false, rng);
            world.renew(node);
            "wiped"
        }
        16 => {
            world.nodes.lock()[node].clock_ahead_ms = rng.below(CLOCKS_APART_MS);
            "clock-jump"
        }
        _ => {
            world.net.heal();
            "heal"
        }
    };
    Some((fault, node))
}

/// Cuts the power of a node that has just voted, now and then: it must not vote again in that term.
pub(super) fn strike_voter(world: &World, rng: &mut Rng) {
    let voted = |node: &mut Node| {
        let term = node.running.as_ref().map_or(node.term, Running::term);
        std::mem::replace(&mut node.term, term) < term
    };
    let voted: Vec<usize> = {
        let mut nodes = world.nodes.lock();
        nodes.iter_mut().enumerate().filter_map(|(i, node)| voted(node).then_some(i)).collect()
    };
    for node in voted {
        if rng.below(4) == 0 {
            world.crash(node, true, rng);
            world.nodes.lock()[node].due = Some(world.now_ms());
            world.watch.count("voter-struck");
        }
    }
}
