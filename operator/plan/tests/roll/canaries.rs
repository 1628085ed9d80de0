//! Revisions and canaries against a model of a StatefulSet, which recreates every pod from its current template.

mod deferrals;
mod steering;
mod wal_volume;

use k8s_openapi::api::core::v1::Pod;
use proptest::prelude::*;
use serde_json::{Value, json};

use headwater_crds::cluster::PeerTlsMode;
use headwater_plan::Now;
use headwater_plan::cluster::volumes::addition::{EXISTING_WAL_LABEL, WalStage};
use headwater_plan::roll::deferral::Deferral;
use headwater_plan::roll::revisions::{REVISION_ANNOTATION, Revisions};
use headwater_plan::roll::steer::{Checked, Course};
use headwater_plan::roll::{ClusterView, NodeAnswers, Operation, PodView, RollStep, Settings, Trial};
use headwater_plan::wire::RestartCheck;

const CANARY_S: i64 = 10;
/// Revisions whose name says how their pods behave, and the reason that each fails with.
const BAD: [(&str, &str); 7] = [
    ("unready", "DeadlineExceeded"),
    ("crashes", "PodFailed"),
    ("late-oom", "PodFailed"),
    ("no-image", "ImagePullFailed"),
    ("full", "VolumeProblem"),
    ("hangs", "DeadlineExceeded"),
    ("unschedulable", "Unschedulable"),
];

struct Member {
    revision: String,
    created: i64,
    gone_at: Option<i64>,
}

struct Model {
    second: i64,
    replicas: usize,
    members: Vec<Member>,
    state: Revisions,
    operation: Option<Operation>,
    format_level: u16,
    takes_writes: bool,
    refuses_evictions: bool,
    /// A pod that behaves as in the third field while it has the second as its revision.
    quirk: Option<(usize, &'static str, &'static str)>,
    deferral: Option<Deferral>,
    /// How long the controller has left pods missing.
    blocked_seconds: i64,
}

fn at(second: i64) -> Now {
    Now::from_unix_ms(second * 1_000)
}

/// Whether the revision adds a volume for the WAL.
fn mounts(revision: &str) -> bool {
    revision.starts_with("mounts")
}

fn labels(revision: &str) -> Value {
    let mut labels = json!({"controller-revision-hash": revision});
    if mounts(revision) {
        labels[EXISTING_WAL_LABEL] = json!("keep");
    }
    labels
}

impl Model {
    fn new(pods: usize, first: &str, next: &str) -> Self {
        let members = (0..pods).map(|_| Member { revision: first.to_owned(), created: 0, gone_at: None }).collect();
        let mut state = Revisions::default();
        state.want(first);
        let mut model = Self {
            second: 0,
            replicas: pods,
            members,
            state,
            operation: None,
            format_level: 2,
            takes_writes: true,
            refuses_evictions: false,
            quirk: None,
            deferral: None,
            blocked_seconds: 0,
        };
        model.run(2);
        model.state.want(next);
        model
    }

    fn count(&self, revision: &str) -> usize {
        self.members.iter().filter(|member| member.revision == revision).count()
    }

    fn observe(&self, ordinal: usize) -> (PodView, Pod) {
        let Member { revision, created, gone_at } = &self.members[ordinal];
        let (name, uid, since) = (format!("hw-{ordinal}"), format!("{ordinal}-{created}"), at(*created).to_string());
        let quirk = self.quirk.filter(|quirk| (quirk.0, quirk.1) == (ordinal, revision.as_str()));
        let (state, is_up) = match quirk.map_or(revision.as_str(), |quirk| quirk.2) {
            "crashes" => (json!({"waiting": {"reason": "CrashLoopBackOff"}}), false),
            "no-image" => (json!({"waiting": {"reason": "ImagePullBackOff"}}), false),
            "late-oom" if self.second - created >= CANARY_S - 1 => {
                (json!({"terminated": {"reason": "OOMKilled", "exitCode": 137}}), false)
            }
            "unschedulable" => (json!({}), false),
            other => (json!({"running": {"startedAt": since}}), other != "hangs"),
        };
        let truth = |is: bool| if is { "True" } else { "False" };
        let pod = json!({
            "metadata": {"name": name, "uid": uid, "creationTimestamp": since,
                "deletionTimestamp": gone_at.map(|second| at(second).to_string()),
                "labels": labels(revision), "annotations": {REVISION_ANNOTATION: revision}},
            "status": {"containerStatuses": [{"name": "node", "state": state}], "conditions": [
                {"type": "Ready", "status": truth(is_up && revision != "unready"), "lastTransitionTime": since},
                {"type": "PodScheduled", "status": truth(revision != "unschedulable"), "reason": "Unschedulable"},
            ]},
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let mut node = NodeAnswers::none("connection refused", at(self.second));
        if is_up {
            let report = json!({"cluster_id": "c", "node": name, "node_id": "1", "boot_id": uid, "groups": [],
                "space": {"free_bytes": 0, "min_free_bytes": 0, "is_low": revision.starts_with("full")}});
            node.recovery = Ok(serde_json::from_value(report).unwrap());
            node.restart = Ok(RestartCheck { safe: true, blocked: Vec::new() });
        }
        (PodView::new(&pod, node, at(self.second)), pod)
    }

    fn delete(&mut self, ordinal: usize) {
        self.members[ordinal].gone_at.get_or_insert(self.second + 2);
    }

    /// The revision of the StatefulSet's template.
    fn template(&self) -> String {
        self.state.held().map_or(&self.state.wanted, |good| &good.revision).clone()
    }

    /// Calls `plan` with what a newly started operator knows.
    fn with_course<R>(&self, plan: impl FnOnce(Course<'_>) -> R) -> R {
        let (views, pods): (Vec<PodView>, Vec<Pod>) = (0..self.members.len()).map(|n| self.observe(n)).unzip();
        let written: Vec<String> = views.iter().filter(|_| self.takes_writes).map(|pod| pod.uid.clone()).collect();
        let settings =
            Settings { paused: false, manual: false, recovery_timeout_ms: 40_000, leader_transfer_timeout_ms: 1 };
        let revision = Some(self.template());
        let view = ClusterView { replicas: self.replicas, revision, pods: views, busy: None, settings };
        let now = at(self.second);
        let stored: Revisions = serde_json::from_value(json!(self.state)).unwrap();
        plan(Course {
            trial: Trial { view: &view, pods: &pods, canary_ms: CANARY_S * 1_000, written: &written, now },
            recorded: self.operation.as_ref(),
            stored: &stored,
            wanted: Ok(&json!({})),
            format_level: self.format_level,
            answers: &[],
            refused_pod: None,
            is_step_refused: self.refuses_evictions,
            peer_mode: PeerTlsMode::Disabled,
            wal_stage: if mounts(&self.state.wanted) { WalStage::Mounting } else { WalStage::Unchanged },
            deferral: self.deferral.as_ref(),
        })
    }

    /// One second: the StatefulSet's controller acts, then a newly started operator.
    fn tick(&mut self) {
        self.second += 1;
        let (second, template) = (self.second, self.template());
        let mut is_blocked = false;
        for member in &mut self.members {
            if member.gone_at != Some(second) {
                // The controller fails to give this pod the claim, and does not get to the others.
                is_blocked |= mounts(&template) && !mounts(&member.revision);
            } else if is_blocked {
                member.gone_at = Some(second + 1);
                self.blocked_seconds += 1;
            } else {
                *member = Member { revision: template.clone(), created: second, gone_at: None };
            }
        }
        let (Checked { decision, veto }, state) = self.with_course(|course| {
            let mut state = course.stored.clone();
            (course.steer(&mut state), state)
        });
        assert_eq!(veto, None);
        if !self.refuses_evictions
            && let RollStep::Evict { pod, .. } | RollStep::DeleteBroken { pod, .. } = &decision.step
        {
            self.delete(pod["hw-".len()..].parse().unwrap());
        }
        (self.state, self.operation) = (state, decision.operation);
    }

    fn run(&mut self, seconds: i64) {
        (0..seconds).for_each(|_| self.tick());
    }
}

#[test]
fn each_pod_stays_up_for_the_canary_duration_before_the_next_is_rolled() {
    let mut model = Model::new(3, "old", "new");
    model.run(60);
    let mut created: Vec<i64> = model.members.iter().map(|member| member.created).collect();
    created.sort_unstable();
    assert!(created.windows(2).all(|pair| pair[1] - pair[0] > CANARY_S), "{created:?}");
    assert_eq!((model.count("new"), model.state.is_unproven(), model.operation), (3, false, None));
}

#[test]
fn a_canary_that_takes_no_write_holds_the_rollout() {
    let mut model = Model::new(3, "old", "new");
    model.takes_writes = false;
    model.run(100);
    assert_eq!(model.count("new"), 1);
}

#[test]
fn a_broken_cluster_is_repaired_by_the_next_revision() {
    // The first never served; the second was good until all its pods failed.
    for first in ["no-image", "late-oom"] {
        let mut model = Model::new(3, first, first);
        model.run(20);
        model.state.want("new");
        model.run(60);
        assert_eq!((model.count("new"), model.state.is_unproven()), (3, false), "{first}");
    }
}

#[test]
fn there_is_no_rollback_once_the_format_level_has_risen() {
    for (level, ends_with) in [(2, "old"), (3, "late-oom")] {
        let mut model = Model::new(1, "old", "late-oom");
        model.run(7);
        assert_eq!(model.count("late-oom"), 1);
        model.format_level = level;
        model.run(40);
        assert_eq!(model.count(ends_with), 1, "level {level}");
        model.state.want("new");
        model.run(40);
        assert_eq!(model.state.status().last_good_revision.as_deref(), Some("new"), "level {level}");
    }
}

#[test]
fn a_statefulset_of_the_first_release_keeps_its_template() {
    let annotations = json!({"headwater.dev/config-hash": "1", "kubectl.kubernetes.io/restartedAt": "then"});
    let set = json!({"metadata": {}, "spec": {"template": {"metadata": {"annotations": annotations}}}, "status": {"replicas": 3, "updatedReplicas": 3, "readyReplicas": 2}});
    let mut state = Revisions::of(&serde_json::from_value(set).unwrap(), 2);
    state.want("new");
    assert_eq!(
        state.held().unwrap().template,
        json!({"metadata": {"annotations": {"headwater.dev/config-hash": "1"}}})
    );
}

#[test]
fn the_template_of_an_unfinished_rollout_is_not_taken_as_good() {
    let set = json!({"metadata": {}, "spec": {}, "status": {"replicas": 3, "updatedReplicas": 1, "readyReplicas": 2}});
    let mut state = Revisions::of(&serde_json::from_value(set).unwrap(), 2);
    state.want("new");
    assert!(state.is_unproven() && state.fallback().is_none(), "{state:?}");
}

#[test]
fn reverting_the_spec_replaces_a_canary_that_answers_but_is_never_ready() {
    let mut model = Model::new(3, "old", "unready");
    model.run(10);
    assert_eq!(model.count("unready"), 1);
    model.state.want("old");
    model.run(40);
    assert_eq!(model.count("old"), 3);
}

#[test]
fn a_canary_that_rejects_writes_is_rolled_back_while_another_pod_stays_down() {
    let mut model = Model::new(3, "old", "full");
    model.run(5);
    assert_eq!(model.count("full"), 1);
    model.quirk = Some((0, "old", "hangs"));
    model.run(60);
    assert_eq!(model.count("old"), 3);
}

#[test]
fn two_unready_pods_of_a_failed_revision_do_not_wait_for_each_other() {
    let mut model = Model::new(3, "old", "unready");
    model.run(10);
    model.members[0].revision = "unready".to_owned();
    model.state.fail("hw-2", headwater_crds::ClusterReason::PodFailed, String::new(), at(12));
    model.run(90);
    assert_eq!(model.count("old"), 3);
}

#[test]
fn a_failure_on_the_last_pod_rolls_all_back() {
    let mut model = Model::new(3, "old", "new");
    model.quirk = Some((0, "new", "late-oom"));
    model.run(38);
    assert_eq!(model.count("new"), 3);
    model.run(60);
    assert_eq!(model.count("old"), 3);
}

#[test]
fn a_volume_that_was_full_already_holds_the_rollout_without_failing_it() {
    let mut model = Model::new(3, "full", "full-too");
    model.run(60);
    assert_eq!((model.count("full-too"), model.state.abandoned()), (1, None));
}

#[test]
fn the_window_closes_when_its_pod_is_not_replaced() {
    for is_refused in [true, false] {
        let mut model = Model::new(3, "old", "new");
        model.refuses_evictions = is_refused;
        model.run(3);
        assert!(model.state.window.is_some());
        // A deletion that is already due never completes.
        model.members[2].gone_at = (!is_refused).then_some(model.second);
        model.run(40);
        assert!(model.state.held().is_some(), "{:?}", model.state);
    }
}

#[test]
fn growing_a_single_node_leaves_nothing_to_roll_back_to() {
    assert_eq!(Model::new(1, "old", "old").state.committed_to("grown").unwrap().good, None);
    assert_eq!(Model::new(1, "old", "new").state.committed_to("grown"), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn bad_changes_stop_at_one_pod_whenever_another_is_deleted(
        first in 0..BAD.len(),
        second in 0..BAD.len(),
        changed_at in 0..30_i64,
        victim in 0..3_usize,
        deleted_at in 0..16_i64,
    ) {
        let mut model = Model::new(3, "old", BAD[first].0);
        for elapsed in 0..130 {
            if elapsed == changed_at {
                model.state.want(BAD[second].0);
            }
            if elapsed == deleted_at {
                model.delete(victim);
            }
            model.tick();
            prop_assert!(model.count("old") >= 2, "after {} s: {:?}", elapsed, model.state);
        }
        prop_assert_eq!(model.count("old"), 3, "{:?}", model.state);
        prop_assert_eq!(model.state.abandoned().map(|failure| failure.reason.as_str()), Some(BAD[second].1));
    }
}
