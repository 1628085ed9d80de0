//! Combines a [`Trial`], the roll planner and its lint into one reconcile's decision about a cluster's pods.
//!
//! The caller runs [`Course::steer`], stores the [`Revisions`] if they have changed, and sends the test write that
//! [`Course::test_write_due`] asks for. Only then does it record and take the step.

use serde_json::Value;

use headwater_crds::cluster::PeerTlsMode;

use super::deferral::Deferral;
use super::revisions::Revisions;
use super::{ClusterView, Decision, Operation, PodView, RollStep, RollWait, Trial, decide, lint};
use crate::NodeAnswer;
use crate::cluster::Problem;
use crate::cluster::volumes::addition::{WalStage, roll_by_ordinal};
use crate::time::Now;

/// What one reconcile knows about a cluster that has a StatefulSet.
#[derive(Clone, Copy, Debug)]
pub struct Course<'a> {
    /// The pods and their canaries.
    pub trial: Trial<'a>,
    /// The roll that `status.operation` records.
    pub recorded: Option<&'a Operation>,
    /// The state that the StatefulSet records.
    pub stored: &'a Revisions,
    /// The pod template that the spec describes, or why the spec is unusable.
    pub wanted: Result<&'a Value, &'a Problem>,
    /// The cluster's format level.
    pub format_level: u16,
    /// One for each pod that exists or should exist, by ordinal.
    pub answers: &'a [NodeAnswer],
    /// Why Kubernetes does not create a missing pod.
    pub refused_pod: Option<&'a str>,
    /// Whether the roll's last step failed.
    pub is_step_refused: bool,
    /// The mode of TLS between nodes in the wanted template.
    pub peer_mode: PeerTlsMode,
    /// What the wanted template does about `storage.wal`.
    pub wal_stage: WalStage,
    /// Set while `rollout.window` is closed.
    pub deferral: Option<&'a Deferral>,
}

/// A decision that has been through the lint.
#[derive(Clone, Debug, PartialEq)]
pub struct Checked {
    /// What to do.
    pub decision: Decision,
    /// Set if the lint has replaced the planner's step with a wait. That is a bug in the planner.
    pub veto: Option<Veto>,
}

/// A step that the lint refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Veto {
    /// The planner's step.
    pub step: RollStep,
    /// The rules that it breaks.
    pub why: String,
}

impl Checked {
    /// Lints `decision`. One that breaks a rule becomes a wait, and leaves the recorded operation as it is.
    pub fn new(view: &ClusterView, recorded: Option<&Operation>, decision: Decision, now: Now) -> Self {
        let Err(violations) = lint(view, recorded, &decision, now) else { return Self { decision, veto: None } };
        let why = violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        let step = busy(format!("the operator's own check refused the plan: {why}"));
        let veto = Some(Veto { step: decision.step, why });
        Self { decision: Decision { step, operation: recorded.cloned(), ..decision }, veto }
    }
}

impl<'a> Course<'a> {
    /// Judges the canaries, updates `state` and decides the next step. While `state` differs from the stored one, the
    /// step touches no pod.
    pub fn steer(&self, state: &mut Revisions) -> Checked {
        let Self { trial, recorded, .. } = *self;
        self.update(state);
        let mut aimed = trial.aim(state);
        let mounts_wal = self.wal_stage == WalStage::Mounting && self.wanted.is_ok() && state.abandoned().is_none();
        let advice = mounts_wal.then(|| roll_by_ordinal(&mut aimed, trial.pods)).flatten();
        let Checked { mut decision, veto } =
            Checked::new(&aimed, recorded, decide(&aimed, recorded, trial.now), trial.now);
        if let (Some(advice), RollStep::Wait { why }) = (advice, &mut decision.step) {
            why.insert(0, RollWait::Busy { why: advice });
        }
        if let Some(deferral) = self.deferral {
            decision = deferral.apply(&trial, state, recorded, decision);
        }
        match self.wanted {
            // A rollback needs nothing from the spec, so only it continues while the spec is unusable.
            Err(problem) if state.abandoned().is_none() && decision.step.pod().is_some() => {
                decision.step = busy(problem.why.clone());
                decision.operation = None;
            }
            Err(_) => {}
            Ok(_) => decision = trial.gate(state, decision, recorded),
        }
        let changes_tls = self.peer_mode == PeerTlsMode::Optional;
        let is_halfway = (changes_tls || self.wal_stage.is_halfway()) && state.abandoned().is_none();
        if is_halfway && self.wanted.is_ok() && decision.step == RollStep::Done {
            let field = if changes_tls { "security.peerTLS" } else { "storage.wal" };
            // `helm --wait` must not see a complete rollout between the two.
            decision.step = busy(format!("{field} needs a second rolling restart"));
            decision.operation = recorded.cloned();
        }
        if *state != *self.stored && decision.step.pod().is_some() {
            // The StatefulSet's controller must see the template before it recreates a pod.
            decision.step = RollStep::Wait { why: vec![RollWait::Revision] };
        }
        Checked { decision, veto }
    }

    /// Brings `state` up to date with the canaries, and with what Kubernetes has refused.
    fn update(&self, state: &mut Revisions) {
        self.trial.advance(state, self.wanted.ok(), self.format_level);
        let missing = self.answers.iter().find(|answer| self.trial.view.pod(&answer.name).is_none());
        if let (Some(pod), Some(why), Ok(_)) = (missing, self.refused_pod, self.wanted) {
            self.trial.refused(state, &pod.name, why);
        }
        if self.is_step_refused {
            self.trial.eviction_refused(state);
        }
    }

    /// The canary that gets a test write now. None does while the step concerns a pod.
    pub fn test_write_due(&self, state: &Revisions, decision: &Decision) -> Option<&'a PodView> {
        self.trial.awaiting_write(state).first().copied().filter(|_| decision.step.pod().is_none())
    }
}

/// Handles a refusal to store `state`. With an open window the StatefulSet had the wanted template, so that revision is
/// abandoned. Returns whether it was, in which case `state` must be stored again.
pub fn store_refused(state: &mut Revisions, refusal: &Problem, now: Now) -> bool {
    let Some(window) = state.window.take() else { return false };
    state.fail(&window.pod, refusal.reason, refusal.why.clone(), now);
    true
}

fn busy(why: String) -> RollStep {
    RollStep::Wait { why: vec![RollWait::Busy { why }] }
}
