//! Admission near the memory limit and at the limit on message ids.

use super::world::World;
use crate::ids::{Term, Timestamp};
use crate::memory::{self, GroupBudget, Headroom, Limit, MemoryBudget, Pressure};
use crate::stream::{FeatureError, Limits, PubRefusal, Settings, TimerRound};

const SECOND: u64 = 1_000_000_000;
const NO_MEMORY: PubRefusal = PubRefusal::Feature(FeatureError::MemoryLimit);

fn world(settings: Settings, ids_max: usize) -> (World, GroupBudget) {
    let budget = GroupBudget::new(MemoryBudget::new(1000, memory::Limits::default().with(Limit::MessageIds, ids_max)));
    let mut world = World::new(Settings { duplicate_window_ns: 10 * SECOND, ..settings });
    world.admission.set_budget(budget.clone());
    (world, budget)
}

fn wait(world: &mut World, ns: u64) -> bool {
    world.now += ns;
    let round = TimerRound { now: Timestamp::new(world.now), ..TimerRound::default() };
    let has_acted = world.admission.run_timers(&world.leader.state, &world.leader.store, round);
    world.drain();
    has_acted
}

#[test]
fn only_messages_that_add_nothing_pass_under_pressure() {
    let delete = [("KV-Operation", "DEL")];
    for (subject, headers, admitted_up_to) in [
        ("new", &[][..], Pressure::Elevated),
        ("new", &delete, Pressure::Elevated),
        ("new", &[("Nats-Rollup", "sub")], Pressure::Elevated),
        ("half", &[], Pressure::Elevated),
        ("full", &[("Nats-Msg-Id", "unknown")], Pressure::Elevated),
        ("full", &[("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1")], Pressure::Elevated),
        ("full", &[], Pressure::High),
        ("half", &[("Nats-Msg-Id", "known")], Pressure::Critical),
        ("half", &delete, Pressure::Critical),
        ("half", &[("Nats-Rollup", "sub")], Pressure::Critical),
        ("new", &[("Nats-Rollup", "all")], Pressure::Critical),
    ] {
        for pressure in [Pressure::Elevated, Pressure::High, Pressure::Critical] {
            let limits = Limits { max_msgs_per_subject: Some(2), ..Limits::default() };
            let (mut world, budget) =
                world(Settings { limits, allow_rollup: true, allow_atomic: true, ..Settings::default() }, 100);
            world.seq("half", &[("Nats-Msg-Id", "known")]);
            world.seq("full", &[]);
            world.seq("full", &[]);
            // Admitted messages are applied even if the pressure has risen since.
            budget.set_peer_pressure(pressure);
            world.drain();
            world.admission.reset(&world.leader.state, Term::new(1));
            let expected = (pressure > admitted_up_to).then_some(NO_MEMORY);
            assert_eq!(world.publish(subject, headers, b"").err(), expected, "{subject} {headers:?} {pressure:?}");
        }
    }
}

#[test]
fn a_stream_at_its_id_limit_resumes_when_ids_expire() {
    for allow_msg_ttl in [false, true] {
        let (mut world, _) = world(Settings { allow_msg_ttl, ..Settings::default() }, 2);
        world.seq("s", &[("Nats-Msg-Id", "applied")]);
        world.drain();
        world.seq("s", &[("Nats-Msg-Id", "in flight")]);
        let third = [("Nats-Msg-Id", "third")];
        assert_eq!(world.publish("s", &third, b""), Err(FeatureError::MessageIdLimit.into()));
        assert_eq!(world.seq("s", &[]), 3);
        assert!(!wait(&mut world, 9 * SECOND) && wait(&mut world, 2 * SECOND));
        assert_eq!(world.seq("s", &third), 4);
        assert_eq!(world.live(), [1, 2, 3]);
    }
}

#[test]
fn an_idle_stream_frees_its_ids_with_one_entry() {
    let (mut world, _) = world(Settings::default(), 1000);
    for id in 0..500 {
        world.now += SECOND / 100;
        world.seq("s", &[("Nats-Msg-Id", &id.to_string())]);
    }
    assert_eq!((0..30).filter(|_| wait(&mut world, SECOND)).count(), 1);
    assert!(world.leader.state.dedup().is_empty());
}

#[test]
fn a_full_account_takes_delete_markers_only_where_a_history_bounds_them() {
    for (history, expected) in [(64, None), (1 << 40, Some(PubRefusal::AccountFull))] {
        let limits = Limits { max_msgs_per_subject: Some(history), ..Limits::default() };
        let mut world = World::new(Settings { limits, ..Settings::default() });
        world.seq("key", &[]);
        world.drain();
        world.admission.set_account_room(Some(0));
        assert_eq!(world.publish("key", &[("KV-Operation", "DEL")], b"").err(), expected);
    }
}

#[test]
fn long_ids_leave_headroom_for_their_copies_on_all_streams() {
    let node = MemoryBudget::new(100_000, memory::Limits::default());
    node.observe(30_000);
    let fill = |width: usize| {
        let mut world = World::new(Settings { duplicate_window_ns: 10 * SECOND, ..Settings::default() });
        world.admission.set_budget(GroupBudget::new(std::sync::Arc::clone(&node)));
        let mut publish = |n: &u32| world.publish("s", &[("Nats-Msg-Id", &format!("{n:0width$}"))], b"").is_ok();
        let admitted = (0..100).filter(&mut publish).count();
        assert!(world.publish("s", &[], b"").is_ok(), "a message without an id adds no copy");
        world.drain();
        (admitted, Headroom::new(&node, world.leader.state.copy_bytes()))
    };
    assert_eq!(fill(40).0, 100);
    let (admitted, first_stream) = fill(2064);
    assert_eq!((admitted, fill(2064).0), (10, 0));
    drop(first_stream);
    assert_eq!(fill(2064).0, 10);
}
