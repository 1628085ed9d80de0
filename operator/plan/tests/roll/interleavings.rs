//! Explores every order in which operators observe and act while pods start, stop and crash, and templates change.
//!
//! Each reachable state of a three-pod cluster is visited once. An operator may act on an observation that is stale by
//! one such event. That the search terminates shows that no pod is restarted forever.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use headwater_plan::roll::{RollStep, decide, lint};

use crate::world::{Life, World, index};

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    world: World,
    /// Each operator's last observation that it has not acted on, and whether an event has happened since.
    seen: Vec<Option<(Rc<World>, bool)>>,
    crashes: u8,
    failures: u8,
    /// For each future template, whether its pods can run.
    templates: Vec<bool>,
}

impl State {
    /// Applies an event to the cluster. `None` if an observation would become more stale than the search allows.
    fn event(&self, change: impl FnOnce(&mut Self) -> bool) -> Option<Self> {
        let mut next = self.clone();
        for (_, stale) in next.seen.iter_mut().flatten() {
            if std::mem::replace(stale, true) {
                return None;
            }
        }
        change(&mut next).then_some(next)
    }

    fn successors(&self) -> Vec<Self> {
        let mut next = Vec::new();
        for operator in 0..self.seen.len() {
            let mut state = self.clone();
            match state.seen[operator].take() {
                None => state.seen[operator] = Some((Rc::new(self.world.clone()), false)),
                Some((seen, stale)) => {
                    // The operator may also be killed here, which leaves the state without the step.
                    next.push(state.clone());
                    act(&mut state.world, &seen, stale);
                }
            }
            next.push(state);
        }
        for pod in 0..self.world.pods.len() {
            next.extend(self.event(|state| state.world.advance(pod)));
            next.extend(self.event(|state| {
                let crashes = state.crashes > 0 && state.world.pods[pod].life != Life::Starting;
                state.crashes = state.crashes.saturating_sub(1);
                state.world.crash(pod);
                crashes
            }));
            next.extend(self.event(|state| {
                let fails = state.failures > 0 && state.world.pods[pod].life == Life::Up;
                state.failures = state.failures.saturating_sub(1);
                state.world.pods[pod].life = Life::Failed;
                fails
            }));
        }
        // If a replica has failed on the newest template, an administrator restarts its node.
        for pod in (0..self.world.pods.len()).filter(|pod| self.world.pods[*pod].life == Life::Failed) {
            next.extend(self.event(|state| {
                state.world.crash(pod);
                true
            }));
        }
        next.extend(self.event(|state| {
            let Some(runs) = state.templates.pop() else { return false };
            state.world.template(runs);
            true
        }));
        next
    }
}

fn act(world: &mut World, seen: &World, stale: bool) {
    let read = seen.recorded.clone();
    let (view, now) = (seen.view(), seen.now());
    let decision = decide(&view, read.as_ref(), now);
    lint(&view, read.as_ref(), &decision, now).unwrap();
    let before = world.clone();
    let taken = world.take(read.as_ref(), &decision).is_ok();
    if let RollStep::Evict { pod, .. } = &decision.step
        && taken
    {
        let pod = index(pod);
        for other in (0..before.pods.len()).filter(|other| *other != pod) {
            assert!(!before.pods[other].taken, "two pods away by our doing: {before:?}");
            assert!(stale || before.is_fit(other), "{other} is not fit: {before:?}");
        }
        assert!(stale || before.groups.iter().all(|group| group.leader != Some(pod)), "it leads: {before:?}");
    }
}

/// Visits every state, and checks that from each the roll can still end.
fn explore(start: State) -> usize {
    let mut ids = HashMap::from([(start.clone(), 0_usize)]);
    let mut queue = VecDeque::from([start]);
    let (mut sources, mut ends) = (vec![Vec::new()], Vec::new());
    while let Some(state) = queue.pop_front() {
        let id = ids[&state];
        if state.world.is_converged() && state.world.recorded.is_none() && state.templates.is_empty() {
            ends.push(id);
        }
        for next in state.successors() {
            let fresh = ids.len();
            let target = *ids.entry(next.clone()).or_insert(fresh);
            if target == fresh {
                sources.push(Vec::new());
                queue.push_back(next);
            }
            sources[target].push(id);
        }
        assert!(ids.len() < 3_000_000, "the search does not end");
    }
    let mut can_end = vec![false; sources.len()];
    while let Some(id) = ends.pop() {
        if !std::mem::replace(&mut can_end[id], true) {
            ends.extend(&sources[id]);
        }
    }
    if let Some((state, _)) = ids.iter().find(|(_, id)| !can_end[**id]) {
        panic!("the roll cannot end from {:?}", state.world);
    }
    ids.len()
}

fn start(operators: usize, crashes: u8, failures: u8, templates: &[bool]) -> State {
    let templates = templates.iter().rev().copied().collect();
    State { world: World::new(3), seen: vec![None; operators], crashes, failures, templates }
}

#[test]
fn with_pods_that_crash_and_replicas_that_fail() {
    assert!(explore(start(1, 1, 1, &[true])) > 1_000);
}

#[test]
fn with_a_bad_template_and_then_a_good_one() {
    assert!(explore(start(1, 1, 0, &[false, true])) > 1_000);
}

#[test]
fn with_two_operators() {
    assert!(explore(start(2, 1, 0, &[true])) > 1_000);
}
