//! Delivery near the memory limit.

use std::sync::Arc;

use serde_json::json;

use super::leader::Leader;
use super::world::{SECOND, request};
use crate::consumer::{AckVerb, ConsumerId, GroupRequest, PullRequest};
use crate::memory::{GroupBudget, Growth, Limits, MemoryBudget, Pressure, Purpose};
use crate::stream::Settings;

#[test]
fn pending_acks_and_waiting_pulls_stop_growing_while_delivery_continues() {
    let mut leader = Leader::new(Settings::default());
    let budget = GroupBudget::new(MemoryBudget::new(1000, Limits::default()));
    budget.node().observe(900);
    leader.pumps.set_budget(budget.clone());
    (0..100).for_each(|_| leader.publish("s", 1));
    let id = leader.create(json!({"max_ack_pending": -1}));
    (0..10).for_each(|_| leader.pull(id, "a", 100));
    assert_eq!(leader.run(0).len(), 16);
    assert_eq!(budget.node().rejections(Growth::Pull), 6);
    leader.ack(id, 1, AckVerb::Ack);
    assert_eq!(leader.run(0).len(), 1);
    budget.node().observe(0);
    leader.ack(id, 2, AckVerb::Ack);
    assert_eq!(leader.run(0).len(), 83);
}

/// A leader with `messages`, on a node with this memory limit.
pub(super) fn source(messages: u64, limit: u64) -> (Leader, GroupBudget) {
    let mut leader = Leader::new(Settings::default());
    let budget = GroupBudget::new(MemoryBudget::new(limit, Limits::default()));
    leader.pumps.set_budget(budget.clone());
    (0..messages).for_each(|_| leader.publish("s", 1));
    (leader, budget)
}

#[test]
fn a_consumer_that_memory_has_limited_continues_without_an_ack() {
    let (mut leader, budget) = source(100, 1 << 20);
    budget.node().observe(1 << 20);
    let id = leader.create(json!({}));
    leader.pull(id, "a", 100);
    assert_eq!(leader.run(0).len(), 16);
    budget.node().observe(0);
    assert_eq!(leader.run(SECOND).len(), 84);
}

fn with_target() -> serde_json::Value {
    json!({"max_ack_pending": -1, "metadata": {"headwater.dead_letter_stream": "D"}})
}

#[test]
fn no_more_messages_are_pending_than_fit_in_memory_as_letters() {
    let (mut leader, _budget) = source(2100, 8 << 20);
    let id = leader.create(with_target());
    leader.pull(id, "a", 2100);
    assert_eq!(leader.run(0).len(), 2048);
    leader.ack(id, 1, AckVerb::Ack);
    assert_eq!(leader.run(0).len(), 1);
}

#[test]
fn the_streams_of_a_node_share_the_memory_for_future_letters() {
    // An eighth of the limit holds about 3,500 letters.
    let (_, budget) = source(0, 8 << 20);
    let mut leaders = [(); 3].map(|()| source(2000, 0).0);
    let delivered = leaders.each_mut().map(|leader| {
        leader.pumps.set_budget(budget.clone());
        let id = leader.create(with_target());
        leader.pull(id, "a", 2000);
        (id, leader.run(0).len())
    });
    assert_eq!(delivered.map(|(_, count)| count), [2000, 1528, 16]);
    (1..=2000).for_each(|seq| leaders[0].ack(delivered[0].0, seq, AckVerb::Ack));
    leaders[0].run(0);
    assert_eq!(leaders[2].run(SECOND).len(), 1984);
}

#[test]
fn only_a_consumer_with_more_to_deliver_is_named_as_short_of_letter_permits() {
    let is_named = |messages, max_ack_pending: i64, other_account| {
        let (mut leader, budget) = source(messages, 8 << 20);
        let own = GroupBudget::of_account(Arc::clone(budget.node()), "A");
        leader.pumps.set_budget(own.clone());
        let mut permit = GroupBudget::of_account(Arc::clone(own.node()), other_account).permit(Purpose::PendingLetters);
        while permit.try_grow_to(permit.bytes() + 1000) {}
        let mut config = with_target();
        config["max_ack_pending"] = max_ack_pending.into();
        let id = leader.create(config);
        leader.pull(id, "a", 100);
        leader.run(0);
        leader.pumps.short_of_letter_permits(leader.state.consumers(), &own).is_some()
    };
    assert!(is_named(17, -1, "A"));
    assert_eq!([is_named(16, -1, "A"), is_named(17, 16, "A"), is_named(17, -1, "B")], [false; 3]);
}

#[test]
fn an_account_whose_consumers_fill_a_share_leaves_some_to_another() {
    let node = MemoryBudget::new(8 << 20, Limits::default());
    let mut leaders = [(); 4].map(|()| source(2000, 0).0);
    let mut accounts = ["greedy", "greedy", "greedy", "other"].into_iter();
    let used = leaders.each_mut().map(|leader| {
        leader.pumps.set_budget(GroupBudget::of_account(Arc::clone(&node), accounts.next().unwrap()));
        let id = leader.create(with_target());
        leader.pull(id, "a", 2000);
        let idle = leader.create(json!({"deliver_policy": "new"}));
        (0..400).for_each(|_| leader.pull(idle, &"i".repeat(768), 1));
        (leader.run(0).len(), leader.info(idle).num_waiting)
    });
    assert_eq!(used[2], (16, 0));
    assert!(used[3].0 > 500 && used[3].1 > 50, "{used:?}");
}

#[test]
fn waiting_pulls_have_a_share_and_every_consumer_keeps_a_few() {
    let (mut leader, budget) = source(0, 1 << 20);
    let (greedy, other) = (leader.create(json!({"max_waiting": 10_000})), leader.create(json!({})));
    (0..1000).for_each(|_| leader.pull(greedy, &"i".repeat(768), 1));
    leader.run(0);
    (0..10).for_each(|_| leader.pull(other, "a", 1));
    leader.run(0);
    assert_eq!([greedy, other].map(|id| leader.info(id).num_waiting), [64, 4]);
    leader.pumps.remove(greedy);
    assert_eq!(budget.node().reserved(Purpose::Pulls), 0);
}

#[test]
fn acks_that_the_log_does_not_keep_up_with_have_a_share() {
    let (mut leader, budget) = source(1, 16 << 20);
    let id = leader.create(json!({}));
    leader.pull(id, "a", 1);
    leader.run(0);
    (0..100_000).for_each(|_| leader.ack(id, 1, AckVerb::Ack));
    assert_eq!(budget.node().reserved(Purpose::Acks), 1 << 20);
    assert!(budget.node().rejections(Growth::Request) > 50_000);
    leader.run(0);
    assert_eq!((budget.node().reserved(Purpose::Acks), leader.info(id).num_ack_pending), (0, 0));
}

#[test]
fn delivery_waits_for_capacity_at_the_receiver() {
    let (mut leader, budget) = source(10, 1 << 30);
    let id = leader.create(json!({}));
    leader.subscribers.full.insert(b"slow");
    leader.pumps.wake(id).unwrap().pull(PullRequest { no_wait: true, ..request("slow", 4) }, leader.now);
    assert_eq!((leader.run(SECOND).len(), budget.node().waiters()), (0, 1));
    leader.subscribers.full.clear();
    assert_eq!((leader.run(SECOND).len(), budget.node().waiters()), (4, 0));
}

#[test]
fn a_receiver_without_capacity_delays_no_other_even_with_a_better_priority() {
    let (mut leader, _budget) = source(10, 1 << 30);
    let id = leader.create(json!({"priority_policy": "prioritized", "priority_groups": ["g"]}));
    leader.subscribers.full.insert(b"slow");
    for (pull, priority) in [(request("slow", 100), 0), (PullRequest { no_wait: true, ..request("fast", 100) }, 1)] {
        let group = GroupRequest { group: "g".to_owned(), priority, ..GroupRequest::default() };
        leader.pumps.wake(id).unwrap().pull_in_group(pull, Some(group), leader.now);
        let received = leader.run(0);
        assert!(received.iter().all(|delivery| delivery.to == "fast"));
        assert_eq!(received.len(), 10 * usize::from(priority));
    }
    assert_eq!(leader.info(id).num_waiting, 1, "the request that does not wait has ended");
}

#[test]
fn a_receiver_behind_thousands_without_capacity_is_served() {
    let (mut leader, _budget) = source(3, 1 << 30);
    let id = leader.create(json!({"max_waiting": 10_000}));
    leader.subscribers.full.insert(b"slow");
    (0..3000).for_each(|_| leader.pull(id, "slow", 1));
    leader.pull(id, "fast", 1);
    assert_eq!(leader.run(SECOND / 10).len(), 1);
}

/// A consumer that has terminated 1,000 of 1,010 messages, and asks for the rest at `high` pressure.
fn holding_letters_at_high(limit: u64) -> (Leader, GroupBudget) {
    let (mut leader, budget) = source(1010, limit);
    let id = leader.create(with_target());
    leader.pull(id, "a", 1000);
    assert_eq!(leader.run(0).len(), 1000);
    (1..=1000).for_each(|seq| leader.ack(id, seq, AckVerb::Term { reason: None }));
    leader.run(0);
    budget.node().observe(limit / 4 * 3);
    assert_eq!(budget.pressure(), Pressure::High);
    leader.pull(id, "a", 10);
    (leader, budget)
}

#[test]
fn many_held_letters_pause_delivery_until_the_pressure_falls() {
    let (mut leader, budget) = holding_letters_at_high(8 << 20);
    assert_eq!(leader.run(0).len(), 0);
    budget.node().observe(0);
    assert_eq!(leader.run(SECOND).len(), 10);
}

#[test]
fn held_letters_that_take_little_of_the_memory_pause_nothing() {
    let (mut leader, _budget) = holding_letters_at_high(128 << 20);
    assert_eq!(leader.run(0).len(), 10);
}

/// A leader with `stuck` messages of one key and then one of another, on a node with this memory limit.
fn behind_a_stuck_key(stuck: u64, limit: u64) -> (Leader, GroupBudget) {
    let (mut leader, budget) = source(stuck, limit);
    leader.publish("other", 1);
    (leader, budget)
}

fn pull_in_order(leader: &mut Leader) -> ConsumerId {
    let id = leader.create(json!({"metadata": {"headwater.order_key": "subject"}}));
    leader.pull(id, "a", 10);
    id
}

#[test]
fn consumers_share_the_memory_for_look_ahead_and_continue_when_one_returns_it() {
    // A sixteenth of the limit holds about 1,800 waiting messages.
    let (mut leader, budget) = behind_a_stuck_key(1500, 2 << 20);
    let first = pull_in_order(&mut leader);
    assert_eq!(leader.run(0).len(), 2);
    pull_in_order(&mut leader);
    assert_eq!(leader.run(0).len(), 1, "it does not get as far as the other key");
    assert!((128 << 10..160 << 10).contains(&budget.node().reserved(Purpose::LookAhead)));
    leader.pumps.remove(first);
    assert_eq!(leader.run(SECOND).len(), 1);
}

#[test]
fn the_first_waiting_messages_of_all_consumers_have_a_share() {
    // A thirty-second of the limit holds the first step of four consumers.
    let (mut leader, _budget) = behind_a_stuck_key(100, 2 << 20);
    let ids = [(); 20].map(|()| pull_in_order(&mut leader));
    assert_eq!(leader.run(0).len(), 20 + 4, "only those get as far as the other key");
    leader.pumps.remove(ids[0]);
    assert_eq!(leader.run(SECOND).len(), 1);
}

#[test]
fn a_node_admits_only_as_many_consumers_as_can_deliver() {
    let (mut leader, budget) = source(0, 8 << 20);
    let mut ids = Vec::new();
    while budget.admit_consumer(ids.len(), true, 500).is_ok() {
        ids.push(leader.create(json!({})));
    }
    assert!((1000..1100).contains(&ids.len()), "{}", ids.len());
    budget.node().observe(2 << 20);
    assert!(budget.admit_consumer(0, true, 500).is_err(), "those of other streams count");
    ids.iter().for_each(|id| drop(leader.pumps.remove(*id)));
    assert!(budget.admit_consumer(0, true, 500).is_ok());
}

#[test]
fn idle_consumers_that_a_new_leader_inherits_stop_no_publisher() {
    let (mut leader, budget) = source(0, 8 << 20);
    let ids = [(); 1000].map(|()| leader.create(json!({})));
    ids.iter().for_each(|id| leader.start_pump(*id));
    assert!(budget.node().observe(5 << 20).admits(Growth::Message));
}

#[test]
fn consumers_that_start_together_stop_at_the_limit_and_continue_when_there_is_memory() {
    let (mut leader, budget) = source(1, 8 << 20);
    let ids = [(); 1000].map(|()| leader.create(json!({})));
    let mut start_all = |used| {
        budget.node().observe(used);
        ids.iter().for_each(|id| leader.pull(*id, "a", 1));
        leader.run(0).len()
    };
    // There is memory for 100 before `critical`, and a thirty-second of the limit for 64 more.
    let critical = Pressure::Critical.threshold(8 << 20);
    assert_eq!(start_all(critical - 100 * 4096), 100 + 64);
    assert_eq!(budget.node().rejections(Growth::Pull), 836);
    assert_eq!(start_all(critical), 0);
    budget.node().observe(0);
    assert_eq!(start_all(critical), 64, "the next time, the allowance is whole again");
    assert_eq!(start_all(0), 1000 - 164 - 64);
}

#[test]
fn at_critical_idle_consumers_leave_memory_to_busy_ones_and_those_to_other_streams() {
    let (mut crowded, budget) = source(1, 8 << 20);
    let mut other = source(1, 0).0;
    other.pumps.set_budget(budget.clone());
    budget.node().observe(7 << 20);
    let start = |leader: &mut Leader, count, config: serde_json::Value| {
        let ids: Vec<_> = (0..count).map(|_| leader.create(config.clone())).collect();
        ids.iter().for_each(|id| leader.pull(*id, "a", 1));
        leader.run(0).len()
    };
    start(&mut crowded, 200, json!({"deliver_policy": "new"}));
    assert_eq!(budget.node().rejections(Growth::Pull), 200 - 64);
    assert_eq!(start(&mut crowded, 200, json!({})), 32);
    assert_eq!(start(&mut other, 8, json!({})), 8);
}

#[test]
fn readers_that_come_and_go_at_critical_leave_the_allowance_to_the_next() {
    let (mut leader, budget) = source(1, 8 << 20);
    budget.node().observe(7 << 20);
    for nth in 0..300 {
        let id = leader.create(json!({}));
        leader.pull(id, "a", 1);
        assert_eq!(leader.run(0).len(), 1, "reader {nth}");
        drop(leader.pumps.remove(id));
    }
}

#[test]
fn a_first_delivery_waits_for_memory() {
    let (mut leader, budget) = source(0, 8 << 20);
    let ids = [(); 200].map(|()| leader.create(json!({})));
    ids.iter().for_each(|id| leader.pull(*id, "a", 1));
    leader.run(0);
    budget.node().observe(7 << 20);
    leader.publish("s", 1);
    assert_eq!(leader.run(SECOND).len(), 128);
    budget.node().observe(0);
    assert_eq!(leader.run(SECOND).len(), 72);
}

#[test]
fn look_ahead_pauses_at_high_pressure() {
    let (mut leader, budget) = behind_a_stuck_key(100, 1 << 30);
    budget.node().observe(3 << 28);
    pull_in_order(&mut leader);
    assert_eq!(leader.run(0).len(), 1);
    budget.node().observe(0);
    assert_eq!(leader.run(SECOND).len(), 1);
}

#[test]
fn a_message_with_a_free_key_needs_no_memory_for_look_ahead() {
    let (mut leader, budget) = behind_a_stuck_key(100, 1 << 30);
    pull_in_order(&mut leader);
    assert_eq!(leader.run(0).len(), 2);
    budget.node().observe(3 << 28);
    leader.publish("third", 1);
    assert_eq!(leader.run(0).len(), 1);
}

#[test]
fn a_consumer_whose_matches_are_dropped_under_pressure_skips_and_repeats_nothing() {
    let (mut leader, budget) = source(0, 1 << 30);
    (0..3000).for_each(|nth| leader.publish(["a", "b"][nth % 2], 1));
    budget.node().observe(6 << 27);
    let id = leader.create(json!({"filter_subject": "a", "ack_policy": "none"}));
    let mut seqs = Vec::new();
    for _ in 0..5 {
        leader.pull(id, "a", 300);
        seqs.extend(leader.run(0).iter().map(|delivery| delivery.seq.get()));
        leader.pumps.trim();
    }
    assert!(seqs.into_iter().eq((1..3000).step_by(2)));
}
