//! The publishers of a stream that is full of letters, and targets that are short of memory.

use super::*;
use crate::memory::{self, GroupBudget, MemoryBudget, Pressure};

const HELD: PubRefusal = PubRefusal::Feature(FeatureError::HeldLetters);

/// Holds 40 letters of 260 bytes.
fn full(level: FormatLevel) -> World {
    let mut w = source(&Settings { max_held_bytes: Some(1024), ..limited(Limits::default()) });
    w.admission.set_format_level(level);
    fill(&mut w, &["s.a"; 40]);
    operate(&mut w, &[deliver(id(), 1, 40), ConsumerOp::Term { id: id(), runs: runs(1, 40) }]);
    w
}

fn publishes_until_waiting(w: &mut World) -> usize {
    (0..100).take_while(|_| !w.admission.waits_for_letters(&w.leader.state) && w.seq("t.a", &[]) > 0).count()
}

#[test]
fn publishers_advance_at_half_the_rate_of_a_target_that_stores_letters() {
    let mut w = full(FormatLevel::FIVE);
    assert_eq!(publishes_until_waiting(&mut w), 0);
    for _ in 0..2 {
        w.admission.target_stored(&w.leader.state, "D", 10 * 260);
        assert_eq!(publishes_until_waiting(&mut w), 5);
    }
    w.drain();
    forward(&mut w, &mut World::new(target_settings()));
    assert_eq!(publishes_until_waiting(&mut w), 100);
}

#[test]
fn at_level_4_a_stream_with_rollups_waits_for_its_whole_backlog() {
    let mut w = full(FormatLevel::FOUR);
    w.admission.target_stored(&w.leader.state, "D", 10 * 260);
    assert_eq!(publishes_until_waiting(&mut w), 0);
}

#[test]
fn publishes_are_rejected_only_while_failing_targets_alone_fill_the_stream() {
    let mut w = full(FormatLevel::FIVE);
    w.admission.target_failed("OTHER");
    assert!(w.admission.waits_for_letters(&w.leader.state));
    w.admission.target_failed("D");
    assert!(!w.admission.waits_for_letters(&w.leader.state));
    assert_eq!(w.publish("t.a", &[], b"x"), Err(HELD));
    w.admission.target_stored(&w.leader.state, "D", 260);
    w.seq("t.a", &[]);
}

#[test]
fn a_target_stores_letters_at_any_memory_pressure() {
    let (mut w, mut target) = (full(FormatLevel::FIVE), World::new(target_settings()));
    let budget = GroupBudget::new(MemoryBudget::new(1000, memory::Limits::default()));
    budget.set_peer_pressure(Pressure::Critical);
    target.admission.set_budget(budget);
    assert_eq!(target.publish("a", &[], b"x"), Err(PubRefusal::Feature(FeatureError::MemoryLimit)));
    assert_eq!(forward(&mut w, &mut target).len(), 40);
}

#[test]
fn retained_messages_count_against_the_account() {
    let mut w = source(&limited(Limits::default()));
    w.admission.set_account_room(Some(1500));
    w.publish("s.a", &[], &[7; 1000]).unwrap();
    operate(&mut w, &[deliver(id(), 1, 1), ConsumerOp::Term { id: id(), runs: runs(1, 1) }]);
    w.propose(Command::Purge(Purge::default()));
    assert_eq!(w.publish("s.a", &[], &[7; 1000]), Err(PubRefusal::AccountFull));
    forward(&mut w, &mut World::new(target_settings()));
    w.publish("s.a", &[], &[7; 1000]).unwrap();
}

#[test]
fn at_high_pressure_no_publish_evicts_a_message_while_a_target_fails() {
    let mut w = source(&limited(Limits { max_msgs: Some(1), ..Limits::default() }));
    fill(&mut w, &["s.a"]);
    let budget = GroupBudget::new(MemoryBudget::new(1000, memory::Limits::default()));
    budget.set_peer_pressure(Pressure::High);
    w.admission.set_budget(budget);
    fill(&mut w, &["s.a"]);
    w.admission.target_failed("D");
    assert_eq!(w.publish("s.a", &[], b"x"), Err(PubRefusal::Feature(FeatureError::MemoryLimit)));
    w.admission.target_stored(&w.leader.state, "D", 260);
    w.seq("s.a", &[]);
}

#[test]
fn the_arrival_of_letters_frees_the_live_messages_of_a_work_queue() {
    for (retention, before_purge) in [(Retention::WorkQueue, 8), (Retention::Limits, 0)] {
        let mut w = source(&Settings { retention, ..limited(Limits::default()) });
        fill(&mut w, &["s.a"; 3]);
        operate(&mut w, &[deliver(id(), 1, 3), ConsumerOp::Term { id: id(), runs: runs(1, 2) }]);
        assert_eq!(w.leader.state.bytes_kept_for_letters(), before_purge);
        w.propose(Command::Purge(Purge::default()));
        assert_eq!(w.leader.state.bytes_kept_for_letters(), 8);
        forward(&mut w, &mut World::new(target_settings()));
        assert_eq!(w.leader.state.bytes_kept_for_letters(), 0);
    }
}
