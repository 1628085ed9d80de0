//! The scale and volume planners together, on a model of up to nine nodes whose operator crashes and acts late.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use proptest::prelude::*;
use serde_json::json;

use headwater_plan::Now;
use headwater_plan::cluster::volumes::{self, Change, REMOVED_ANNOTATION, VolumePlan, VolumeStep, VolumeView};
use headwater_plan::scale::{self, ScaleStep, ScaleView};
use headwater_plan::wire::{NodeState, NodesReport};

use crate::volumes::cluster;

#[derive(Clone, Debug, Default)]
struct Slot {
    has_pod: bool,
    /// The node's state in the catalog, and whether it has replicas.
    member: Option<(NodeState, bool)>,
    /// The PVC's resource version and mark.
    pvc: Option<(u32, Option<String>)>,
}

#[derive(Debug)]
struct Model {
    slots: Vec<Slot>,
    have: usize,
    want: usize,
    policy: &'static str,
    version: u32,
    /// Steps that an operator has decided, and that have not reached the API server yet.
    late: Vec<VolumeStep>,
}

fn ordinal(name: &str) -> usize {
    name.rsplit_once('-').unwrap().1.parse().unwrap()
}

impl Model {
    fn new(nodes: usize, policy: &'static str) -> Self {
        let slots = vec![Slot::default(); 9];
        let mut model = Self { slots, have: nodes, want: nodes, policy, version: 0, late: Vec::new() };
        model.settle();
        model
    }

    /// Kubernetes and the node each take one step.
    fn advance(&mut self, n: usize) {
        self.version += 1;
        let slot = &mut self.slots[n];
        match slot.member {
            None if slot.has_pod && n < self.have => slot.member = Some((NodeState::Active, true)),
            Some((state, _)) if slot.has_pod => slot.member = Some((state, state == NodeState::Active)),
            _ => {}
        }
        slot.has_pod = n < self.have;
        if slot.has_pod {
            slot.pvc.get_or_insert((self.version, None));
        }
    }

    fn decide(&self) -> (ScaleStep, VolumePlan) {
        let slots = || self.slots.iter().enumerate().map(|(n, slot)| (format!("hw-{n}"), slot));
        let pods: Vec<String> = slots().filter(|(_, slot)| slot.has_pod).map(|(name, _)| name).collect();
        let node = |(name, slot): (String, &Slot)| {
            let (state, has_replicas) = slot.member?;
            let node = json!({"name": name, "node_id": "1", "state": state, "client": "", "cluster": "", "admin": "",
                "up": slot.has_pod, "replicas": u8::from(has_replicas), "catalogue": "learner"});
            Some(serde_json::from_value(node).unwrap())
        };
        let members = NodesReport { nodes: slots().filter_map(node).collect(), current: true, format_level: 1 };
        let pvc = |(name, slot): (String, &Slot)| {
            let (version, mark) = slot.pvc.as_ref()?;
            let annotations = mark.as_ref().map(|mark| json!({REMOVED_ANNOTATION: mark}));
            let metadata = json!({"name": format!("data-{name}"), "resourceVersion": version.to_string(), "annotations": annotations});
            Some(serde_json::from_value(json!({"metadata": metadata})).unwrap())
        };
        let pvcs: Vec<PersistentVolumeClaim> = slots().filter_map(pvc).collect();
        let (have, want, pods) = (self.have, self.want, pods.as_slice());
        let view = ScaleView { have, want, cluster: "hw", pods, nodes: Ok(&members), electorates: &[], busy: None };
        let sizing = scale::decide(&view);
        let cluster = cluster(&json!({"replicas": want, "storage": {"whenScaled": self.policy}}));
        let (catalog, now) = (Some(("c", &members)), Now::default());
        let plan =
            volumes::decide(&VolumeView { cluster: &cluster, pvcs: &pvcs, have, pods, catalog, sizing: &sizing, now });
        (sizing, plan)
    }

    fn change_pvc(&mut self, step: &VolumeStep) {
        self.version += 1;
        let n = ordinal(&step.pvc);
        let slot = &mut self.slots[n];
        if slot.pvc.as_ref().map(|(version, _)| version.to_string()) != step.resource_version {
            return;
        }
        slot.pvc = match &step.change {
            Change::Mark { cluster_id } => Some((self.version, Some(cluster_id.clone()))),
            Change::Unmark => Some((self.version, None)),
            Change::Delete => {
                assert!(slot.member.is_none() && !slot.has_pod && n >= self.have, "{step} of {slot:?}");
                None
            }
            Change::Grow { .. } | Change::Reduce { .. } => panic!("{step}"),
        };
    }

    /// One reconcile, which is killed after that many writes.
    fn reconcile(&mut self, writes: usize) {
        let (sizing, plan) = self.decide();
        plan.steps.iter().take(writes).for_each(|step| self.change_pvc(step));
        if writes <= plan.steps.len() {
            return;
        }
        let mut set = |node: &str, state: Option<NodeState>| {
            let member = &mut self.slots[ordinal(node)].member;
            *member = state.zip(member.map(|(_, has_replicas)| has_replicas));
        };
        match sizing {
            ScaleStep::Leave { node } => set(&node, Some(NodeState::Leaving)),
            ScaleStep::Stay { node } => set(&node, Some(NodeState::Active)),
            ScaleStep::Forget { node } => set(&node, None),
            ScaleStep::Grow { to } | ScaleStep::Resume { to } | ScaleStep::Shrink { to, .. } => self.have = to,
            ScaleStep::Done | ScaleStep::Wait { .. } => {}
        }
    }

    fn settle(&mut self) {
        for _ in 0..30 {
            (0..9).for_each(|n| self.advance(n));
            self.reconcile(usize::MAX);
        }
        assert_eq!(self.decide().0, ScaleStep::Done, "{self:?}");
    }

    fn count(&self, has: impl Fn(&Slot) -> bool) -> usize {
        self.slots.iter().filter(|slot| has(slot)).count()
    }

    fn warning(&self) -> Option<String> {
        self.decide().1.conditions(&cluster(&json!({})), Now::default()).pop().map(|warning| warning.message)
    }
}

#[test]
fn pvcs_are_deleted_after_a_scale_in_only_if_the_spec_says_so() {
    for (policy, left) in [("Retain", 9), ("Delete", 3)] {
        let mut model = Model::new(9, policy);
        model.want = 3;
        model.settle();
        assert_eq!((model.count(|slot| slot.pvc.is_some()), model.warning()), (left, None), "{policy}");
    }
}

#[test]
fn a_pvc_that_was_not_seen_to_leave_this_cluster_is_kept_and_reported() {
    for mark in [None, Some("an earlier cluster".to_owned())] {
        let mut model = Model::new(3, "Delete");
        model.slots[4].pvc = Some((0, mark));
        model.settle();
        assert!(model.warning().unwrap().starts_with("PVC data-hw-4 is kept"));
    }
}

#[test]
fn a_late_deletion_fails_after_a_scale_out() {
    let mut model = Model::new(5, "Delete");
    model.want = 3;
    let deletion = (0..20).find_map(|_| {
        (0..9).for_each(|n| model.advance(n));
        model.reconcile(usize::MAX);
        model.decide().1.steps.into_iter().find(|step| step.change == Change::Delete)
    });
    model.want = 5;
    model.settle();
    model.change_pvc(&deletion.unwrap());
    assert_eq!(model.count(|slot| matches!(slot.pvc, Some((_, None)))), 5);
}

#[test]
fn a_return_to_retain_takes_back_a_deletion_that_has_not_happened() {
    let mut model = Model::new(5, "Delete");
    model.want = 3;
    let deletion = (0..20).find_map(|_| {
        (0..9).for_each(|n| model.advance(n));
        model.reconcile(usize::MAX);
        model.decide().1.steps.into_iter().find(|step| step.change == Change::Delete)
    });
    model.policy = "Retain";
    model.settle();
    model.change_pvc(&deletion.unwrap());
    model.policy = "Delete";
    model.settle();
    assert_eq!(model.count(|slot| matches!(slot.pvc, Some((_, None)))), 5);
}

#[derive(Clone, Debug)]
enum Event {
    Scale(usize),
    Advance,
    Reconcile(usize),
    /// An operator decides, and stalls.
    Stall,
    /// Its requests arrive.
    Wake,
}

fn size() -> impl Strategy<Value = usize> {
    prop::sample::select(vec![1, 3, 5, 7, 9])
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => size().prop_map(Event::Scale),
        6 => Just(Event::Advance),
        8 => (1..4_usize).prop_map(Event::Reconcile),
        3 => Just(Event::Stall),
        1 => Just(Event::Wake),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_size_is_reached_and_no_pvc_in_use_is_deleted(start in size(), events in prop::collection::vec(event(), 1..120)) {
        let mut model = Model::new(start, "Delete");
        for event in events {
            match event {
                Event::Scale(to) => model.want = to,
                Event::Advance => (0..9).for_each(|n| model.advance(n)),
                Event::Reconcile(writes) => model.reconcile(writes),
                Event::Stall => {
                    let steps = model.decide().1.steps;
                    model.late.extend(steps);
                }
                Event::Wake => std::mem::take(&mut model.late).iter().for_each(|step| model.change_pvc(step)),
            }
        }
        model.settle();
        let is_serving = |slot: &Slot| slot.has_pod && slot.member == Some((NodeState::Active, true));
        prop_assert_eq!((model.count(is_serving), model.count(|slot| slot.member.is_some())), (model.want, model.want));
        prop_assert_eq!(model.count(|slot| matches!(slot.pvc, Some((_, Some(_))))), 0);
    }
}
