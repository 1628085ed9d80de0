//! Delivery near the memory limit.

use serde_json::json;

use super::leader::Leader;
use crate::consumer::AckVerb;
use crate::memory::{GroupBudget, Growth, Limits, MemoryBudget};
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
