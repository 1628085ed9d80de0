//! Many streams that change durability together.

use std::collections::BTreeSet;

use headwater_crds::SyncMode;
use headwater_plan::wave::{self, Need, TURN_MAX_MS, Turn};
use headwater_plan::{Desired, Now, Plan, Step, lint, plan};
use proptest::prelude::*;

use crate::world::{World, desired_state};

const SETTINGS: [&str; 5] = [
    "allowAsyncFlush: true",
    "allowAsyncFlush: false",
    "syncMode: interval, syncInterval: 1s",
    "syncMode: interval, syncInterval: 50ms, allowAsyncFlush: false",
    "syncMode: noWait",
];

/// A stream whose new configuration has been applied.
fn edited(replicas: usize, from: &str, to: &str, leader: usize) -> (World, Desired) {
    let mut world = World::with(&desired_state(&format!("replicas: {replicas}, {from}")), replicas);
    world.committed = 1_000;
    world.elect(&format!("n{}", leader % replicas + 1));
    let wanted = desired_state(&format!("replicas: {replicas}, {to}"));
    let seen = world.observe();
    world.take(&wanted, &seen, &plan(&wanted, &seen, world.now())).unwrap();
    (world, wanted)
}

fn need((world, wanted): &(World, Desired)) -> Need {
    let seen = world.observe();
    Need::of(&seen, &plan(wanted, &seen, world.now()))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn streams_switch_on_one_node_at_a_time_within_two_passes_over_the_nodes(
        edits in prop::collection::vec(
            (prop_oneof![Just(1usize), Just(3), Just(5)], 0..SETTINGS.len(), 0..SETTINGS.len(), 0..5usize),
            1..8,
        ),
    ) {
        let edit = |(replicas, from, to, leader): (usize, usize, usize, usize)| edited(replicas, SETTINGS[from], SETTINGS[to], leader);
        let mut streams: Vec<_> = edits.into_iter().map(edit).collect();
        let (mut turn, mut turns) = (Turn::default(), Vec::new());
        for round in 0.. {
            prop_assert!(round < 200, "not done after the turns {turns:?}");
            let needs: Vec<Need> = streams.iter().map(need).collect();
            if needs.iter().all(|need| *need == Need::Nothing) {
                break;
            }
            let node = turn.advance(&needs, Now::from_unix_ms(round));
            turns.extend(node.map(str::to_owned));
            for (world, wanted) in &mut streams {
                let seen = world.observe();
                if let Some(step) = wave::step_on(node, &seen, &plan(wanted, &seen, world.now())) {
                    let is_proposal = matches!(step, Step::ProposeDurability { .. });
                    prop_assert!(is_proposal || step.node() == node);
                    let next = Plan::step(step);
                    lint(wanted, &seen, &next, world.now()).unwrap();
                    world.take(wanted, &seen, &next).unwrap();
                }
            }
            let switching = streams.iter().flat_map(|(world, _)| &world.nodes).filter(|(_, node)| node.granted.is_some());
            prop_assert!(switching.map(|(name, _)| name).collect::<BTreeSet<_>>().len() <= 1);
            streams.iter_mut().for_each(|(world, _)| world.pass(0, 300));
        }
        turns.dedup();
        prop_assert!(turns.len() <= 10, "{turns:?}");
        for (world, wanted) in &streams {
            prop_assert!(plan(wanted, &world.observe(), world.now()).is_done());
        }
    }
}

#[test]
fn a_slow_flush_holds_the_turn_only_for_a_while() {
    let needs = [Need::Time(Some("n1".into())), Need::Step(vec!["n2".into()])];
    let mut turn = Turn::default();
    assert_eq!(turn.advance(&[Need::Step(vec!["n1".into()])], Now::from_unix_ms(0)), Some("n1"));
    assert_eq!(turn.advance(&needs, Now::from_unix_ms(TURN_MAX_MS - 1)), Some("n1"));
    assert_eq!(turn.advance(&needs, Now::from_unix_ms(TURN_MAX_MS)), Some("n2"));
}

#[test]
fn a_stream_with_a_missing_voter_leaves_the_wave() {
    let mut stream = edited(3, SETTINGS[0], SETTINGS[1], 0);
    let seen = stream.0.observe();
    stream.0.take(&stream.1, &seen, &plan(&stream.1, &seen, stream.0.now())).unwrap();
    assert!(matches!(need(&stream), Need::Step(nodes) if nodes.len() == 2));
    stream.0.node("n3").up = false;
    assert_eq!(need(&stream), Need::Nothing);
}

#[test]
fn the_promise_on_joining_is_the_weaker_of_both_in_each_setting() {
    for (from, to, promised) in [
        (1, 2, (SyncMode::Interval, Some(1_000), true)),
        (2, 1, (SyncMode::Interval, Some(1_000), true)),
        (0, 3, (SyncMode::Interval, Some(50), true)),
        (3, 0, (SyncMode::Interval, Some(50), true)),
        (3, 2, (SyncMode::Interval, Some(1_000), true)),
        (1, 3, (SyncMode::Interval, Some(50), false)),
        (1, 4, (SyncMode::NoWait, None, true)),
    ] {
        let mut seen = edited(3, SETTINGS[from], SETTINGS[to], 0).0.observe();
        wave::anticipate(&mut seen);
        let promise = seen.promise().unwrap();
        assert_eq!((promise.sync_mode, promise.sync_interval_ms, promise.allow_async_flush), promised, "{from} {to}");
    }
}
