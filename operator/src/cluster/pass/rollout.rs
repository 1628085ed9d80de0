//! Carries out the revision planner's decisions: switches the StatefulSet's template and sends canaries a test write.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube_client::api::ListParams;
use kube_client::{Api, Resource as _, ResourceExt as _};
use tokio::time::Instant;
use tracing::{error, info, warn};

use headwater_crds::{ClusterReason, StreamClusterSpec};
use headwater_plan::cluster::Problem;
use headwater_plan::cluster::node_status::format_level;
use headwater_plan::roll::deferral::Deferral;
use headwater_plan::roll::revisions::Revisions;
use headwater_plan::roll::steer::{Checked, Course, Veto, store_refused};
use headwater_plan::roll::{ClusterView, Decision, Operation, Trial, decide};

use super::{Pass, pods_wanted};
use crate::clock::now;
use crate::cluster::apply::check_secrets;
use crate::observer::Observation;
use crate::ownership::is_numbered;
use crate::resources::{self, Blueprint, Manifest, WantedSet};

/// While a pod is being replaced, pods are polled at this interval, for this long per reconcile.
const WINDOW_POLL: Duration = Duration::from_millis(200);
const WINDOW_WATCH: Duration = Duration::from_secs(8);
const TEST_WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// What a reconcile knows about the cluster's revisions.
pub(super) struct Rollout {
    pub(super) state: Revisions,
    /// Whether a node would accept the Secrets that the spec names, and find its WAL.
    pub(super) prerequisites: Result<(), Problem>,
    /// Set once the step has been decided, if the roll waits for `rollout.window`.
    pub(super) deferred: Option<Deferral>,
}

/// The objects that the spec describes.
pub(super) struct Wanted {
    pub(super) set: WantedSet,
    pub(super) others: Vec<Manifest>,
}

impl Wanted {
    pub(super) fn new(blueprint: &Blueprint<'_>, prerequisites: &Result<(), Problem>) -> Result<Self, Problem> {
        prerequisites.clone()?;
        resources::check_overrides(blueprint.spec)
            .map_err(|why| Problem::new(ClusterReason::InvalidSpec, why.to_string()))?;
        let mut others =
            blueprint.manifests().map_err(|why| Problem::new(ClusterReason::InvalidSpec, why.to_string()))?;
        let at = others.iter().position(|manifest| manifest.resource.kind == StatefulSet::kind(&()));
        let set = others.remove(at.expect("a blueprint has a StatefulSet"));
        Ok(Self { set: WantedSet::new(set), others })
    }
}

impl Pass<'_> {
    fn known_format_level(&self, observation: Option<&Observation>) -> u16 {
        let published = self.cluster.status.as_ref().and_then(|status| status.format_level);
        let level = published.max(observation.and_then(|observation| format_level(&observation.answers)));
        level.and_then(|level| u16::try_from(level).ok()).unwrap_or(1)
    }

    /// The blueprint with the StatefulSet's current number of pods. Only the scale planner changes that number.
    pub(super) fn current_blueprint<'b>(&'b self, set: Option<&'b StatefulSet>) -> Blueprint<'b> {
        self.blueprint(set, pods_wanted(set).unwrap_or_else(|| self.cluster.spec.replicas()))
    }

    /// Reads the rollout's state and closes its window if that is due.
    pub(super) async fn resume_rollout(&self, set: Option<&StatefulSet>) -> kube_client::Result<Rollout> {
        let mut state = set.map(|set| Revisions::of(set, self.known_format_level(None))).unwrap_or_default();
        let blueprint = self.current_blueprint(set);
        let secrets = check_secrets(&self.context.client, &self.namespace, &self.cluster.spec).await?;
        let secrets = secrets.and(self.certificates.problem.clone().map_or(Ok(()), Err));
        let secrets = match secrets {
            Ok(()) => crate::access::auth_file::ensure(self.context, self.cluster).await?,
            problem => problem,
        };
        let prerequisites = Box::pin(self.wal_conflict(set)).await?.map_or(secrets, Err);
        let was_open = state.window.is_some();
        match Wanted::new(&blueprint, &prerequisites) {
            Ok(wanted) => state.want(&wanted.set.revision),
            Err(_) => state.window = None,
        }
        self.watch_window(&mut state, usize::try_from(blueprint.replicas).unwrap_or_default()).await?;
        let rollout = Rollout { state, prerequisites, deferred: None };
        if was_open && rollout.state.window.is_none() {
            // A refusal is reported when all objects are applied, which comes next.
            self.store(set, &rollout).await?;
        }
        Ok(rollout)
    }

    pub(super) async fn list_pods(&self) -> kube_client::Result<Vec<Pod>> {
        let api: Api<Pod> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let mut pods = api.list(&ListParams::default().labels(&resources::selector(&self.name))).await?.items;
        pods.retain(|pod| is_numbered(&pod.name_any(), &self.name));
        Ok(pods)
    }

    /// Waits for the window's pod. Asking the nodes first would keep the window open for seconds longer.
    async fn watch_window(&self, state: &mut Revisions, replicas: usize) -> kube_client::Result<()> {
        let deadline = Instant::now() + WINDOW_WATCH;
        while state.window.is_some() && Instant::now() < deadline {
            let pods = self.list_pods().await?;
            state.follow(&pods, replicas, now());
            if state.window.as_ref().is_none_or(|window| window.is_unused(&pods)) {
                break;
            }
            tokio::time::sleep(WINDOW_POLL).await;
        }
        Ok(())
    }

    /// Writes the state to the StatefulSet, with the template that it calls for.
    async fn store(&self, set: Option<&StatefulSet>, rollout: &Rollout) -> kube_client::Result<Option<Problem>> {
        let blueprint = self.current_blueprint(set);
        let mut wanted = Wanted::new(&blueprint, &rollout.prerequisites);
        if wanted.is_err() && rollout.state.held().is_some() {
            // Returning to the last good template needs nothing else from an unusable spec.
            let spec = StreamClusterSpec { storage: self.cluster.spec.storage.clone(), ..StreamClusterSpec::default() };
            wanted = Wanted::new(&Blueprint { spec: &spec, ..blueprint }, &Ok(()));
        }
        match wanted {
            Ok(wanted) if self.context.tenure.holds() => {
                self.context.note(&self.uid, |note| note.applied = None);
                Ok(Box::pin(self.apply_set(&wanted.set.manifest(&rollout.state))).await?.err())
            }
            wanted => Ok(wanted.err()),
        }
    }

    /// Asks for the next step and stores the state for it. `refused` says why Kubernetes does not create a missing pod.
    pub(super) async fn steer(
        &self,
        rollout: &mut Rollout,
        (set, observation, view): (Option<&StatefulSet>, &Observation, &ClusterView),
        recorded: Option<&Operation>,
        refused: Option<&str>,
    ) -> kube_client::Result<(Decision, Option<Problem>)> {
        let Some(live) = set else {
            let checked = Checked::new(view, recorded, decide(view, recorded, now()), now());
            return Ok((self.log_veto(checked), None));
        };
        let stored = Revisions::of(live, self.known_format_level(None));
        let wanted = Wanted::new(&self.current_blueprint(set), &rollout.prerequisites);
        let canary_ms = self.cluster.spec.rollout().canary_duration_ms();
        let (written, is_step_refused) =
            self.context.note(&self.uid, |note| (note.test_writes.clone(), note.step_refused.is_some()));
        let deferral = Deferral::of(self.cluster, &rollout.state.wanted, now());
        let course = Course {
            trial: Trial { view, pods: &observation.pods, canary_ms, written: &written, now: now() },
            recorded,
            stored: &stored,
            wanted: wanted.as_ref().map(|wanted| wanted.set.template()),
            format_level: self.known_format_level(Some(observation)),
            answers: &observation.answers,
            refused_pod: refused,
            is_step_refused,
            peer_mode: self.security.peer_mode,
            wal_stage: self.wal_stage,
            deferral: deferral.as_ref(),
        };
        let decision = self.log_veto(course.steer(&mut rollout.state));

        let mut problem = None;
        if rollout.state != stored {
            problem = self.store(set, rollout).await?;
            if problem.as_ref().is_some_and(|refusal| store_refused(&mut rollout.state, refusal, now())) {
                problem = self.store(set, rollout).await?;
            }
        }
        if let Some(pod) = course.test_write_due(&rollout.state, &decision) {
            self.test_write(observation, &pod.name).await;
        }
        if !rollout.state.is_unproven() {
            self.context.note(&self.uid, |note| note.test_writes.clear());
        }
        rollout.deferred = deferral.filter(|deferral| deferral.holds(&decision));
        Ok((decision, problem))
    }

    fn log_veto(&self, checked: Checked) -> Decision {
        if let Some(Veto { step, why }) = checked.veto {
            error!(cluster = %self.name, %why, %step, "the planner broke a rule; nothing is done");
        }
        checked.decision
    }

    async fn test_write(&self, observation: &Observation, pod: &str) {
        if !self.context.tenure.holds() {
            return;
        }
        let written =
            tokio::time::timeout(TEST_WRITE_TIMEOUT, self.context.observer.test_write(observation, pod)).await;
        match written.map_or_else(|elapsed| Err(elapsed.to_string()), |done| done.map_err(|why| why.to_string())) {
            Ok(boot_id) => {
                info!(cluster = %self.name, pod, "the canary accepted a test write");
                self.context.note(&self.uid, |note| note.test_writes.push(boot_id));
            }
            Err(why) => warn!(cluster = %self.name, pod, why, "the canary has not accepted a test write"),
        }
    }
}
