//! Delivery on a node with too many pending messages.
//!
//! With 4 MiB, the node is crowded beyond 4,096 of them, and each of the two shares covers 1,024.

use std::sync::Arc;

use serde_json::{Value, json};

use super::leader::Leader;
use super::pressure::source;
use super::world::SECOND;
use crate::consumer::{AckVerb, ConsumerId};
use crate::memory::{GroupBudget, Headroom, Limits, MemoryBudget, Purpose};

const LIMIT: u64 = 4 << 20;
/// Of a share, rounded up.
const TWO_THIRDS: usize = 683;

/// A node whose other replicas have so many consumers that each one's equal part is 16.
fn node_with(pending: usize, used_percent: u64) -> (Arc<MemoryBudget>, Headroom) {
    let node = MemoryBudget::new(LIMIT, Limits::default());
    let mut replicas = Headroom::new(&node, 0);
    replicas.set_consumers(200, pending);
    node.observe(LIMIT / 100 * used_percent);
    (node, replicas)
}

fn stream(node: &Arc<MemoryBudget>, account: &str) -> (Leader, GroupBudget) {
    let (mut leader, budget) = (source(1200, 0).0, GroupBudget::of_account(Arc::clone(node), account));
    leader.pumps.set_budget(budget.clone());
    (leader, budget)
}

fn fetch(leader: &mut Leader, id: ConsumerId, batch: u32) -> usize {
    leader.pull(id, "a", batch);
    leader.run(0).len()
}

fn fetch_with_new_consumer(leader: &mut Leader, batch: u32) -> usize {
    let id = leader.create(json!({}));
    fetch(leader, id, batch)
}

/// Creates a consumer that has acknowledged its first message.
fn working(leader: &mut Leader, config: Value) -> ConsumerId {
    let id = leader.create(config);
    assert_eq!(fetch(leader, id, 1), 1);
    leader.ack(id, 1, AckVerb::Ack);
    leader.run(0);
    id
}

#[test]
fn pending_messages_are_limited_only_beyond_half_of_their_share_and_without_spare_memory() {
    let delivered = |pending, used_percent| {
        let (node, _replicas) = node_with(pending, used_percent);
        fetch_with_new_consumer(&mut stream(&node, "A").0, 1000)
    };
    assert_eq!([delivered(4096, 60), delivered(4160, 30)], [1000; 2]);
    // At 45 %, the copies of the consumers and of their pending messages need the rest.
    assert_eq!([45, 60, 68].map(|used| delivered(4160, used)), [16 + TWO_THIRDS; 3]);
}

#[test]
fn abandoned_consumers_leave_pending_messages_to_other_streams_and_accounts() {
    let beside_abandoned = |streams, account| {
        let (node, _replicas) = node_with(8000, 60);
        let mut abandoned: Vec<_> = (0..streams).map(|_| stream(&node, "greedy").0).collect();
        for leader in &mut abandoned {
            assert_eq!([(); 3].map(|()| fetch_with_new_consumer(leader, 1000))[1..], [16; 2]);
        }
        fetch_with_new_consumer(&mut stream(&node, account).0, 1000)
    };
    assert_eq!(beside_abandoned(1, "greedy"), 16 + 114);
    assert_eq!(beside_abandoned(1, "other"), 16 + 228);
    assert_eq!(beside_abandoned(10, "greedy"), 16);
    assert_eq!(beside_abandoned(10, "other"), 16 + 136);
}

#[test]
fn a_consumer_that_acknowledges_keeps_its_batches_beside_abandoned_ones_and_through_a_failover() {
    let (node, _replicas) = node_with(8000, 60);
    let (mut leader, _) = stream(&node, "A");
    let id = working(&mut leader, json!({"ack_policy": "all"}));
    assert_eq!([(); 2].map(|()| fetch_with_new_consumer(&mut leader, 1000)), [16 + TWO_THIRDS, 16]);
    assert_eq!(fetch(&mut leader, id, 500), 500);
    leader.ack(id, 501, AckVerb::Ack);
    leader.run(0);
    assert_eq!(node.reserved(Purpose::Pending), 0);
    leader.start_pump(id);
    assert_eq!(fetch(&mut leader, id, 500), 500);
}

#[test]
fn a_new_consumer_beside_abandoned_ones_gets_its_batch_after_its_first_ack() {
    let (node, _replicas) = node_with(8000, 60);
    let (mut leader, _) = stream(&node, "A");
    fetch_with_new_consumer(&mut leader, 1000);
    let id = leader.create(json!({}));
    assert_eq!(fetch(&mut leader, id, 500), 16);
    leader.ack(id, 2, AckVerb::Progress);
    assert_eq!(leader.run(0).len(), 0);
    leader.ack(id, 2, AckVerb::Ack);
    assert_eq!(leader.run(0).len(), 484);
}

#[test]
fn a_new_leader_counts_the_pending_messages_that_it_inherits() {
    let (node, _replicas) = node_with(8000, 60);
    let (mut leader, _) = stream(&node, "A");
    let abandoned = leader.create(json!({}));
    assert_eq!(fetch(&mut leader, abandoned, 1000), 16 + TWO_THIRDS);
    leader.start_pump(abandoned);
    leader.run(0);
    assert_eq!(fetch_with_new_consumer(&mut leader, 1000), 16);
}

#[test]
fn a_consumer_with_more_pending_messages_than_the_share_leaves_some_to_other_accounts() {
    let (node, _replicas) = node_with(8000, 0);
    let (mut leader, _) = stream(&node, "greedy");
    let id = leader.create(json!({"max_ack_pending": -1}));
    assert_eq!(fetch(&mut leader, id, 1150), 1150);
    node.observe(LIMIT / 100 * 60);
    assert_eq!(fetch(&mut leader, id, 1), 0);
    assert!(fetch_with_new_consumer(&mut stream(&node, "other").0, 1000) > 100);
}

#[test]
fn delivery_continues_without_an_ack_once_the_node_has_fewer_pending_messages() {
    let (node, replicas) = node_with(8000, 60);
    let (mut leader, _) = stream(&node, "A");
    let first = fetch_with_new_consumer(&mut leader, 1000);
    drop(replicas);
    assert_eq!((first, leader.run(SECOND).len()), (16 + TWO_THIRDS, 1000 - first));
    assert_eq!(node.reserved(Purpose::FirstPending), 0);
}

#[test]
fn only_a_consumer_that_is_asked_for_messages_and_has_some_is_named_as_limited() {
    let (node, _replicas) = node_with(8000, 60);
    let (mut leader, budget) = stream(&node, "A");
    let named = |leader: &Leader| {
        let consumers = leader.state.consumers();
        leader.pumps.short_of_pending_permits(consumers, &budget).and_then(|name| consumers.id_of(name))
    };
    fetch_with_new_consumer(&mut leader, 16 + TWO_THIRDS as u32);
    let caught_up = leader.create(json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 1185}));
    let at_its_own_limit = leader.create(json!({"max_ack_pending": 16}));
    assert_eq!([caught_up, at_its_own_limit].map(|id| fetch(&mut leader, id, 100)), [16; 2]);
    assert_eq!(named(&leader), None);

    let (idle, busy) = (leader.create(json!({})), working(&mut leader, json!({})));
    fetch(&mut leader, idle, 100);
    assert_eq!(named(&leader), Some(idle));
    fetch(&mut leader, busy, 1000);
    assert_eq!(named(&leader), Some(busy));
    leader.subscribers.gone.insert(b"a");
    leader.pumps.sweep(&leader.subscribers, leader.now);
    leader.run(0);
    assert_eq!(named(&leader), None);
}

#[test]
fn a_consumer_is_also_named_at_critical() {
    let (node, _replicas) = node_with(8000, 90);
    let (mut leader, budget) = stream(&node, "A");
    assert_eq!(fetch_with_new_consumer(&mut leader, 100), 16);
    assert!(leader.pumps.short_of_pending_permits(leader.state.consumers(), &budget).is_some());
}
