//! Rolls an unproven revision out one canary at a time, and rolls it back if a canary fails.
//!
//! This limits a bad image or setting to one pod where possible. A revision is a version of the pod template. It is
//! unproven until every pod has passed as a canary with it; see [`super::revisions`].
//!
//! It wraps the roll planner: [`Trial::advance`] updates the [`Revisions`], [`Trial::aim`] tells the planner which pods
//! are outdated, and [`Trial::gate`] holds its step back until the canaries have passed.
//!
//! A *canary* is a pod with the unproven revision. A [`Window`] is the period in which the StatefulSet holds that
//! revision's template, so that one pod is recreated from it. At other times it holds the last good one.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use headwater_crds::ClusterReason;

use super::canary::{Verdict, judge, unready_ms};
use super::operation::{Operation, Stage};
use super::revisions::{Good, Revisions, Window, revision_of};
use super::step::{Decision, RollStep, RollWait};
use super::view::{ClusterView, PodState, PodView};
use super::{container, fitness};
use crate::time::Now;

/// For this long after a window opens, a refusal to create a pod may still concern the previous template (ms).
const REFUSAL_MS: i64 = 20_000;
/// A window stays open this long while its eviction is refused, and then closed this long (ms).
const EVICTION_MS: i64 = 10_000;
const EVICTION_RETRY_MS: i64 = 60_000;
/// A pod that is unready for longer is not merely restarting (ms).
const RESTART_MS: i64 = 30_000;

/// One observation of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Trial<'a> {
    /// The pods and their nodes' answers.
    pub view: &'a ClusterView,
    /// The same pods, in the same order.
    pub pods: &'a [Pod],
    /// `rollout.canaryDuration` (ms).
    pub canary_ms: i64,
    /// Boot IDs of the nodes that have applied a test write. The ID changes with each start, so a restart needs a new
    /// write.
    pub written: &'a [String],
    /// The time of the observation.
    pub now: Now,
}

impl<'a> Trial<'a> {
    fn with_revision(&self, revision: &str) -> Vec<(&'a PodView, &'a Pod)> {
        self.view.pods.iter().zip(self.pods).filter(|(_, pod)| revision_of(&pod.metadata) == revision).collect()
    }

    fn verdicts(&self, state: &Revisions) -> Vec<(&'a PodView, Verdict)> {
        if !state.is_unproven() || state.abandoned().is_some() {
            return Vec::new();
        }
        self.with_revision(&state.wanted)
            .into_iter()
            .map(|(pod, object)| (pod, judge(self, pod, object, state.already_full.contains(&pod.name))))
            .collect()
    }

    fn is_majority(&self, pods: usize) -> bool {
        pods * 2 > self.view.replicas
    }

    pub(super) fn others_are_fit(&self, pod: &PodView) -> bool {
        let mut others = self.view.pods.iter().filter(|other| other.name != pod.name);
        self.view.pods.len() >= self.view.replicas && others.all(|other| fitness::unfit(other, self.now).is_none())
    }

    /// The canaries that lack only the test write.
    pub fn awaiting_write(&self, state: &Revisions) -> Vec<&'a PodView> {
        self.verdicts(state)
            .into_iter()
            .filter(|(_, verdict)| *verdict == Verdict::NeedsWrite)
            .map(|(pod, _)| pod)
            .collect()
    }

    /// Abandons the wanted revision if a canary has failed and there is a revision to return to. Accepts it as good
    /// once every pod has passed or, if there is no good one yet, once a majority is ready. `template` is its template,
    /// unless the spec is unusable; `format_level` is the cluster's.
    pub fn advance(&self, state: &mut Revisions, template: Option<&Value>, format_level: u16) {
        state.follow(self.pods, self.view.replicas, self.now);
        if let Some(good) = &mut state.good {
            if self.with_revision(&good.revision).iter().any(|(pod, _)| pod.report(self.now).is_ok()) {
                good.format_level = good.format_level.max(format_level);
            }
            good.is_obsolete = format_level > good.format_level;
        }
        let failure = state.failure.take();
        state.failure =
            failure.filter(|old| old.revision == state.wanted || !self.with_revision(&old.revision).is_empty());
        let mut passed = 0;
        for (pod, verdict) in self.verdicts(state) {
            match verdict {
                Verdict::Failed(reason, why) if state.fallback().is_some() => {
                    return state.fail(&pod.name, reason, why, self.now);
                }
                Verdict::Passed => passed += 1,
                Verdict::Failed(..) | Verdict::Pending(_) | Verdict::NeedsWrite => {}
            }
        }
        let Some(template) = template else { return };
        let serving = self.with_revision(&state.wanted).iter().filter(|(pod, _)| pod.state == PodState::Ready).count();
        if (state.is_everywhere && passed >= self.view.replicas) || (state.good.is_none() && self.is_majority(serving))
        {
            let (revision, template) = (state.wanted.clone(), template.clone());
            state.good = Some(Good { revision, template, format_level, is_obsolete: false });
            state.is_everywhere = false;
            state.failure = None;
        }
    }

    /// Handles Kubernetes refusing to create `pod`, as under a quota. If the wanted revision is refused, it is
    /// abandoned. If the last good one is refused, a window opens so that the wanted one is tried.
    pub fn refused(&self, state: &mut Revisions, pod: &str, why: &str) {
        match state.window.as_ref().map(|window| self.now.since_ms(Now::from_unix_ms(window.opened_unix_ms))) {
            Some(open_ms) if open_ms > REFUSAL_MS => state.fail(pod, ClusterReason::Refused, why.to_owned(), self.now),
            None if state.held().is_some() && state.abandoned().is_none() && !self.view.settings.paused => {
                state.window = Some(Window { pod: pod.to_owned(), uid: None, opened_unix_ms: self.now.unix_ms() });
            }
            Some(_) | None => {}
        }
    }

    /// Handles a refused eviction: closes the unused window after a while, and delays the next attempt.
    pub fn eviction_refused(&self, state: &mut Revisions) {
        let now = self.now.unix_ms();
        if state
            .window
            .take_if(|window| window.is_unused(self.pods) && now - window.opened_unix_ms > EVICTION_MS)
            .is_some()
        {
            state.retry_unix_ms = now + EVICTION_RETRY_MS;
        }
    }

    fn is_full(&self, pod: &PodView) -> bool {
        pod.report(self.now).is_ok_and(|report| report.space.is_some_and(|space| space.is_low))
    }

    /// The view to give to the planner. Its revision is the wanted one or, after a failure, the last good one, so a
    /// rollback is an ordinary roll. Pods that must wait their turn appear up to date, and pods that are given up
    /// appear broken, so that the planner deletes them without its health checks.
    pub fn aim(&self, state: &Revisions) -> ClusterView {
        let mut view = self.view.clone();
        // The planner would wait for these pods to recover, which they may never do.
        for (pod, object) in view.pods.iter_mut().zip(self.pods) {
            if let Some(why) = self.given_up(state, pod, object) {
                pod.state = PodState::Broken { why };
            }
        }
        let Some(good) = state.fallback() else { return view };
        let target = if state.abandoned().is_some() { &good.revision } else { &state.wanted };
        // Pods of a superseded revision, which is neither the target nor the last good one, go first. So two bad
        // changes in a row still hit one pod.
        let is_superseded =
            |pod: &Pod| ![target.as_str(), good.revision.as_str()].contains(&revision_of(&pod.metadata));
        let any_superseded = self.pods.iter().any(is_superseded);
        view.revision = view.revision.map(|_| target.clone());
        for (pod, object) in view.pods.iter_mut().zip(self.pods) {
            let waits = any_superseded && !is_superseded(object) && pod.useless(self.now).is_none();
            pod.revision = Some(if waits { target.clone() } else { revision_of(&object.metadata).to_owned() });
        }
        view
    }

    /// Why a pod whose revision is no longer wanted is replaced without waiting for it to recover, if it is.
    fn given_up(&self, state: &Revisions, pod: &PodView, object: &Pod) -> Option<String> {
        let revision = revision_of(&object.metadata);
        if pod.state == PodState::Terminating || (revision == state.wanted && state.abandoned().is_none()) {
            return None;
        }
        let is_down = matches!(pod.state, PodState::Unready { .. }) && pod.report(self.now).is_err();
        let is_failed = state.failure.as_ref().is_some_and(|failure| failure.revision == revision);
        let has_crashed = container::has_crashed(object) && container::uptime_ms(object, self.now).is_none();
        let why =
            || container::last_exit(object).unwrap_or_else(|| format!("it does not work with revision {revision}"));
        if is_down && (is_failed || has_crashed) {
            return Some(why());
        }
        if state.good.as_ref().is_none_or(|good| good.revision == revision) {
            return None;
        }
        // The pod may still be a voter, so replace it only while no pod is in the middle of a restart.
        let is_settled = |pod: &Pod| {
            let since_ms = pod.metadata.deletion_timestamp.as_ref().map(|due| container::since_ms(due, self.now));
            since_ms.unwrap_or_else(|| container::age_ms(pod, self.now)) > RESTART_MS
                && !(1..=RESTART_MS).contains(&unready_ms(self, pod))
        };
        let all_settled = self.pods.len() >= self.view.replicas && self.pods.iter().all(is_settled);
        let is_culprit = is_failed && state.failure.as_ref().is_some_and(|failure| failure.pod == pod.name);
        // By whether this pod is unhealthy, and whether all others are healthy. The culprit is the pod on which the
        // revision failed.
        let is_stuck = match (fitness::unfit(pod, self.now).is_some(), self.others_are_fit(pod)) {
            (true, true) => is_culprit || all_settled,
            (true, false) => all_settled && (is_culprit || pod.state != PodState::Ready),
            // No eviction is allowed while another pod is down, and no majority accepts writes until this full pod is
            // replaced.
            (false, false) => all_settled && is_culprit && self.is_full(pod),
            (false, true) => false,
        };
        is_stuck.then(why)
    }

    /// What the canaries have yet to show before `step` may be taken.
    pub fn awaited(&self, state: &Revisions, step: &RollStep) -> Option<String> {
        let why = self.verdicts(state).into_iter().find_map(|(pod, verdict)| match verdict {
            Verdict::Passed => None,
            Verdict::NeedsWrite => Some(format!("canary {} has not accepted a test write yet", pod.name)),
            Verdict::Pending(why) => Some(why),
            Verdict::Failed(_, why) => Some(format!("canary {} failed: {why}", pod.name)),
        })?;
        match step {
            RollStep::Wait { .. } => None,
            RollStep::DeleteBroken { .. } if self.may_repair(state) => None,
            _ => Some(why),
        }
    }

    /// Whether a broken pod may be replaced before the canaries have passed. A canary may need it for a quorum, so it
    /// is enough that every canary answers and, if a majority of the pods works, has run for `rollout.canaryDuration`.
    fn may_repair(&self, state: &Revisions) -> bool {
        let working = self.view.pods.iter().filter(|pod| pod.useless(self.now).is_none()).count();
        let needed_ms = if self.is_majority(working) { self.canary_ms } else { 0 };
        self.with_revision(&state.wanted).iter().all(|(pod, object)| {
            pod.report(self.now).is_ok() && container::uptime_ms(object, self.now).is_some_and(|ms| ms >= needed_ms)
        })
    }

    /// Holds the planner's step back for the canaries, and opens the window before a pod is removed.
    pub fn gate(&self, state: &mut Revisions, decision: Decision, recorded: Option<&Operation>) -> Decision {
        if self.view.revision.is_none() {
            return decision;
        }
        // Close a window whose pod has not begun to terminate. It is reopened below if this step still removes that
        // pod.
        let unused = state.window.take_if(|window| window.is_unused(self.pods));
        if let Some(why) = self.awaited(state, &decision.step) {
            return self.hold(state, decision, recorded, why);
        }
        let (RollStep::Evict { pod, uid, .. } | RollStep::DeleteBroken { pod, uid, .. }) = &decision.step else {
            return decision;
        };
        if state.fallback().is_none() || state.abandoned().is_some() {
            return decision;
        }
        if matches!(decision.step, RollStep::Evict { .. }) && self.now.unix_ms() < state.retry_unix_ms {
            let why = format!("the eviction of {pod} is retried every minute");
            return Decision { step: RollStep::Wait { why: vec![RollWait::Busy { why }] }, ..decision };
        }
        let fresh = Window { pod: pod.clone(), uid: Some(uid.clone()), opened_unix_ms: self.now.unix_ms() };
        let window = unused.filter(|open| open.uid == fresh.uid).unwrap_or(fresh);
        if state.window.is_some() || !window.is_exclusive(self.pods, self.view.replicas, self.now) {
            return self.hold(state, decision, recorded, "another pod is being recreated".to_owned());
        }
        let on_good = state.good.as_ref().map(|good| self.with_revision(&good.revision)).unwrap_or_default();
        if let Some((before, _)) = on_good.into_iter().find(|(before, _)| before.name == window.pod) {
            state.already_full.retain(|name| *name != window.pod);
            state.already_full.extend(self.is_full(before).then(|| window.pod.clone()));
        }
        state.window = Some(window);
        decision
    }

    fn hold(&self, state: &Revisions, decision: Decision, recorded: Option<&Operation>, why: String) -> Decision {
        let pod = recorded.and_then(|operation| operation.pod.clone());
        let same = recorded.filter(|old| old.stage == Stage::WaitRecovered && old.revision == state.wanted);
        let started_at = same.map_or(self.now, |old| old.started_at);
        let deadline =
            Now::from_unix_ms(started_at.unix_ms() + self.canary_ms + self.view.settings.recovery_timeout_ms);
        let revision = state.wanted.clone();
        Decision {
            step: RollStep::Wait { why: vec![RollWait::Busy { why }] },
            operation: Some(Operation { revision, pod, stage: Stage::WaitRecovered, started_at, deadline }),
            overdue: self.now > deadline,
            ..decision
        }
    }
}
