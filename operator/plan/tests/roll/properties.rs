//! Safety and liveness properties of the roll planner, on random clusters with fresh and stale observations.

use headwater_plan::Now;
use headwater_plan::roll::{NodeAnswers, RollStep, decide, lint};
use proptest::prelude::*;

use crate::world::{Life, World, index};

/// What may happen between two decisions.
#[derive(Clone, Debug)]
enum Event {
    Advance(usize),
    Crash(usize),
    Fail(usize),
    /// An administrator deletes a pod.
    Delete(usize),
    Lead(usize, usize),
    Template(bool),
    Pause(bool),
    Decide,
    /// Decide from what was seen this many events ago.
    DecideLate(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => (0..9usize).prop_map(Event::Advance),
        1 => (0..9usize).prop_map(Event::Crash),
        1 => (0..9usize).prop_map(Event::Fail),
        1 => (0..9usize).prop_map(Event::Delete),
        2 => (0..9usize, 0..9usize).prop_map(|(group, pod)| Event::Lead(group, pod)),
        1 => prop::bool::weighted(0.7).prop_map(Event::Template),
        1 => prop::bool::weighted(0.3).prop_map(Event::Pause),
        10 => Just(Event::Decide),
        5 => (1..9usize).prop_map(Event::DecideLate),
    ]
}

/// A cluster with some streams of one to five replicas.
fn cluster() -> impl Strategy<Value = World> {
    let streams = prop::collection::vec((1..6usize, 0..9usize), 0..6);
    (prop_oneof![Just(1usize), Just(3), Just(5), Just(7), Just(9)], streams).prop_map(|(pods, streams)| {
        let mut world = World::new(pods);
        for (replicas, first) in streams {
            let voters: Vec<usize> = (0..replicas.min(pods)).map(|n| (first + n) % pods).collect();
            world.add("S", &voters);
        }
        world
    })
}

fn happen(world: &mut World, event: &Event) {
    let pods = world.pods.len();
    match *event {
        Event::Advance(pod) => {
            world.advance(pod % pods);
        }
        Event::Crash(pod) => world.crash(pod % pods),
        Event::Fail(pod) if world.is_fit(pod % pods) => world.pods[pod % pods].life = Life::Failed,
        Event::Delete(pod) if world.pods[pod % pods].life != Life::Absent => {
            world.pods[pod % pods].life = Life::Leaving;
            world.elect();
        }
        Event::Lead(group, pod) => {
            let group = group % world.groups.len();
            let pod = pod % pods;
            if world.groups[group].voters.contains(&pod) && world.is_fit(pod) {
                world.groups[group].leader = Some(pod);
            }
        }
        Event::Template(runs) => world.template(runs),
        Event::Pause(paused) => world.paused = paused,
        Event::Fail(_) | Event::Delete(_) | Event::Decide | Event::DecideLate(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn no_pod_is_evicted_while_another_member_of_any_group_is_unhealthy(
        start in cluster(),
        events in prop::collection::vec(event(), 1..150),
    ) {
        let mut world = start;
        let mut past = vec![world.clone()];
        for event in &events {
            world.now_ms += 500;
            happen(&mut world, event);
            let seen = match event {
                Event::Decide => world.clone(),
                Event::DecideLate(age) => past[past.len().saturating_sub(*age)].clone(),
                _ => {
                    past.push(world.clone());
                    continue;
                }
            };
            let read = seen.recorded.clone();
            let (view, now) = (seen.view(), world.now());
            let decision = decide(&view, read.as_ref(), now);
            if let Err(violations) = lint(&view, read.as_ref(), &decision, now) {
                panic!("{violations:?} in {decision:?}");
            }
            let before = world.clone();
            let done = world.take(read.as_ref(), &decision).is_ok();
            if let (RollStep::Evict { pod, .. }, true) = (&decision.step, done) {
                let pod = index(pod);
                for other in (0..before.pods.len()).filter(|other| *other != pod) {
                    prop_assert!(seen.is_fit(other), "{other} was seen unfit when {pod} went");
                    prop_assert!(!before.pods[other].taken, "{other} was away by our doing when {pod} went");
                }
                prop_assert!(seen.groups.iter().all(|group| group.leader != Some(pod) || group.voters.len() == 1));
            }
            past.push(world.clone());
        }

        // Whatever happened, a working template reaches every pod in the end. An administrator restarts nodes with
        // failed replicas.
        world.template(true);
        world.paused = false;
        for pod in 0..world.pods.len() {
            if world.pods[pod].life == Life::Failed {
                world.crash(pod);
            }
        }
        for round in 0.. {
            prop_assert!(round < 400, "never done: {world:?}");
            world.now_ms += 1_000;
            let read = world.recorded.clone();
            let decision = decide(&world.view(), read.as_ref(), world.now());
            if decision.step == RollStep::Done {
                break;
            }
            world.take(read.as_ref(), &decision).unwrap();
            (0..world.pods.len()).for_each(|pod| { world.advance(pod); });
        }
        prop_assert!(world.pods.iter().all(|pod| pod.revision == world.revision || pod.life == Life::Absent));
    }

    #[test]
    fn a_missing_or_stale_report_from_any_node_blocks_the_roll(start in cluster(), silent in 0..9usize, late in any::<bool>()) {
        let mut world = start;
        world.template(true);
        world.now_ms = 60_000;
        let mut view = world.view();
        let silent = silent % view.pods.len();
        if late {
            view.pods[silent].node.at = Now::from_unix_ms(world.now_ms - 5_001);
        } else {
            view.pods[silent].node = NodeAnswers::none("timeout", world.now());
        }
        let decision = decide(&view, None, world.now());
        prop_assert!(matches!(decision.step, RollStep::Wait { .. }), "{:?}", decision);
    }
}
