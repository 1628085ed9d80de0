//! What the spec, the stored state and Kubernetes' refusals do to the step of a trial.

use headwater_crds::ClusterReason;
use headwater_crds::cluster::PeerTlsMode;
use headwater_plan::NodeAnswer;
use headwater_plan::cluster::Problem;
use headwater_plan::roll::revisions::Revisions;
use headwater_plan::roll::steer::{Checked, Course, store_refused};
use headwater_plan::roll::{Decision, RollStep, RollWait};

use super::{Model, at};

fn steer(course: Course<'_>) -> (Decision, Revisions) {
    let mut state = course.stored.clone();
    (course.steer(&mut state).decision, state)
}

fn busy(why: &str) -> RollStep {
    RollStep::Wait { why: vec![RollWait::Busy { why: why.to_owned() }] }
}

fn run_until(model: &mut Model, is_reached: impl Fn(&Model) -> bool) {
    while !is_reached(model) {
        assert!(model.second < 100, "{:?}", model.state);
        model.tick();
    }
}

/// A roll from "old" to "new" whose first window is stored, and whose pod is not evicted yet.
fn with_open_window() -> Model {
    let mut model = Model::new(3, "old", "new");
    run_until(&mut model, |model| model.state.window.is_some());
    model
}

#[test]
fn a_pod_is_evicted_only_after_its_window_is_stored() {
    let mut model = with_open_window();
    let (decision, state) = model.with_course(steer);
    assert!(matches!(decision.step, RollStep::Evict { .. }) && state == model.state, "{decision:?}");

    model.state.window = None;
    let (decision, state) = model.with_course(steer);
    assert_eq!(decision.step, RollStep::Wait { why: vec![RollWait::Revision] });
    assert!(state.window.is_some());
}

#[test]
fn an_unusable_spec_holds_a_roll_but_not_a_rollback() {
    let problem = Problem::new(ClusterReason::InvalidSpec, "bad spec");
    let decision = |model: &Model| model.with_course(|course| steer(Course { wanted: Err(&problem), ..course })).0;
    let held = decision(&with_open_window());
    assert_eq!((held.step, held.operation), (busy("bad spec"), None));

    let mut model = Model::new(3, "old", "crashes");
    run_until(&mut model, |model| model.state.abandoned().is_some());
    let step = decision(&model).step;
    assert!(matches!(step, RollStep::DeleteBroken { .. }), "{step:?}");
}

#[test]
fn a_rollout_is_not_done_between_the_two_restarts_for_peer_tls() {
    let model = Model::new(3, "old", "old");
    let step = |peer_mode| model.with_course(|course| steer(Course { peer_mode, ..course })).0.step;
    assert_eq!(step(PeerTlsMode::Optional), busy("security.peerTLS needs a second rolling restart"));
    assert_eq!(step(PeerTlsMode::Required), RollStep::Done);
}

#[test]
fn the_wanted_template_is_tried_on_a_pod_that_kubernetes_refuses_to_create() {
    let mut model = Model::new(3, "old", "new");
    model.members.pop();
    let answers = ["hw-0", "hw-1", "hw-2"].map(|name| NodeAnswer {
        name: name.to_owned(),
        url: String::new(),
        pod: Some(name.to_owned()),
        at: at(model.second),
        report: Err("connection refused".to_owned()),
    });
    let window = |refused_pod: Option<&'static str>| {
        let (_, state) = model.with_course(|course| steer(Course { answers: &answers, refused_pod, ..course }));
        state.window.map(|window| (window.pod, window.uid))
    };
    assert_eq!(window(Some("exceeded quota")), Some(("hw-2".to_owned(), None)));
    assert_eq!(window(None), None);
}

#[test]
fn a_refused_statefulset_abandons_the_revision_only_if_it_had_its_template() {
    let refusal = Problem::new(ClusterReason::Refused, "denied by a policy");
    let mut closed = Model::new(3, "old", "new").state;
    assert!(!store_refused(&mut closed, &refusal, at(9)));
    assert_eq!(closed.abandoned(), None);

    let mut open = with_open_window().state;
    assert!(store_refused(&mut open, &refusal, at(9)));
    assert_eq!(open.abandoned().unwrap().message, "denied by a policy");
    assert_eq!(open.held().unwrap().revision, "old");
}

#[test]
fn a_canary_gets_no_test_write_while_the_step_concerns_a_pod() {
    let mut model = Model::new(3, "old", "new");
    model.takes_writes = false;
    run_until(&mut model, |model| model.with_course(|course| !course.trial.awaiting_write(course.stored).is_empty()));
    model.with_course(|course| {
        let (waiting, state) = steer(course);
        assert!(course.test_write_due(&state, &waiting).is_some(), "{waiting:?}");
        let acting = Decision { step: RollStep::Grant { pod: "hw-0".to_owned() }, ..waiting };
        assert!(course.test_write_due(&state, &acting).is_none());
    });
}

#[test]
fn a_step_that_breaks_a_rule_becomes_a_wait() {
    Model::new(3, "old", "old").with_course(|course| {
        let step = RollStep::Evict { pod: "hw-0".to_owned(), uid: "0-0".to_owned(), resource_version: String::new() };
        let unsafe_decision = Decision { step: step.clone(), ..steer(course).0 };
        let Checked { decision, veto } = Checked::new(course.trial.view, None, unsafe_decision, course.trial.now);
        let veto = veto.unwrap();
        assert_eq!(decision.step, busy(&format!("the operator's own check refused the plan: {}", veto.why)));
        assert_eq!(veto.step, step);
    });
}
