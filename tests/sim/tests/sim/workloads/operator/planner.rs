//! One process of the operator: the IO that `operator/src` puts around the production planners.
//!
//! It has no Kubernetes lease, so only the fence and the preconditions of its writes keep two of them apart. Like the
//! operator, it takes the fence only for a step and lets it expire, which leaves all other streams to the nodes.

use std::sync::Arc;

use anyhow::anyhow;
use futures::future::join_all;
use headwater_admin_client::{ClientError, FailureClass};
use headwater_core::catalog::NodeName;
use headwater_plan::roll::steer::Checked;
use headwater_plan::roll::{self, ClusterView, NodeAnswers, PodState, PodView, RollStep, Settings};
use headwater_plan::wire::{Fence, FenceRequest, Maintenance, StreamReport};
use headwater_plan::{ACCOUNT, NodeAnswer, Now, Request, StreamView, assemble, lint, plan, render, request, status};
use headwater_sim::{Process, random, sleep_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Deployment;
use super::admin_api::{Call, stream_path};
use super::judge::check_removal;
use super::kubernetes::{Pod, STREAM};
use crate::world::{host_of, name_of};

const AFTER_STEP_MS: u64 = 400;
const POLL_MS: u64 = 1000;

pub(super) struct Planner {
    deployment: Arc<Deployment>,
    holder: String,
    /// When it asked for its fence, and the number.
    fence: Mutex<Option<(u64, u64)>>,
}

fn now() -> Now {
    Now::from_unix_ms((headwater_sim::true_time_ns() / 1_000_000) as i64)
}

fn host_named(name: &str) -> usize {
    host_of(&NodeName::new(name))
}

fn answering(answers: &[NodeAnswer]) -> Vec<usize> {
    answers.iter().filter(|answer| answer.report.is_ok()).map(|answer| host_named(&answer.name)).collect()
}

/// Tries one node after another, while the failure is transient.
async fn send_to_any<Answer, Sent: Future<Output = Result<Answer, ClientError>>>(
    hosts: Vec<usize>,
    send: impl Fn(usize) -> Sent,
) -> Result<Answer, ClientError> {
    let mut last = ClientError::nobody(hosts.len());
    for host in hosts {
        match send(host).await {
            Err(error) if error.class() == FailureClass::Transient => last = error,
            result => return result,
        }
    }
    Err(last)
}

impl Planner {
    /// Starts the controllers of the Stream and of the StreamCluster in `process`.
    pub(super) fn start(deployment: &Arc<Deployment>, process: &Process, holder: String) {
        let planner = Arc::new(Self { deployment: Arc::clone(deployment), holder, fence: Mutex::default() });
        let pause = |has_acted| sleep_ms(if has_acted { AFTER_STEP_MS } else { POLL_MS });
        let roller = Arc::clone(&planner);
        process.spawn(async move {
            loop {
                pause(planner.reconcile_stream().await).await;
            }
        });
        process.spawn(async move {
            loop {
                pause(roller.reconcile_pods().await).await;
            }
        });
    }

    async fn poll(&self, hosts: Vec<usize>) -> Vec<NodeAnswer> {
        let ask = |host: usize| async move {
            let report = Call::get("/v1/recovery").send(host).await.map_err(|error| error.to_string());
            let name = name_of(host).to_string();
            NodeAnswer { pod: Some(name.clone()), name, url: String::new(), at: now(), report }
        };
        join_all(hosts.into_iter().map(ask)).await
    }

    /// Returns whether it has taken a step.
    async fn reconcile_stream(&self) -> bool {
        let Deployment { world, kubernetes, truth, .. } = &*self.deployment;
        let (manifest, observation) = (kubernetes.lock().manifest, truth.begin_observation());
        let answers = self.poll(world.hosts().collect()).await;
        let (desired, get) = (manifest.desired(), Call::get(&stream_path()));
        let entry = match send_to_any(answering(&answers), |host| get.send::<StreamReport>(host)).await {
            Ok(report) => StreamView::Present(report.into()),
            Err(error) if error.class() == FailureClass::NotFound => StreamView::Absent,
            Err(error) => StreamView::Unknown { why: error.to_string() },
        };
        let mut observed = assemble(ACCOUNT, STREAM, &answers, entry, now());
        observed.restarting = kubernetes.lock().operation.as_ref().and_then(|roll| Some(roll.pod.clone()?.name));
        let planned = plan(&desired, &observed, now());
        if let Err(violations) = lint(&desired, &observed, &planned, now()) {
            world.journal.check(Err(anyhow!("the plan {} breaks {violations:?}", render::plan(&planned))));
        }
        let status = json!(status::report(&desired, &observed, &planned, None, now()));
        let is_in_sync = truth.check_status(observation, &status, manifest.mode);
        kubernetes.lock().in_sync_generation = is_in_sync.then_some(manifest.generation);

        let Some(step) = &planned.step else { return false };
        let Ok(fence) = self.fence(&answers).await else { return false };
        let request = request(step, &desired, &observed, fence);
        let (call, mut hosts) = (Call::of(&request), answering(&answers));
        hosts.sort_by_key(|host| observed.leader().map(host_named) != Some(*host));
        self.before_step().await;
        let is_taken = send_to_any(hosts, |host| self.send_step(host, &call, fence, Some(&request))).await.is_ok();
        if is_taken {
            let kind = if step.is_disruptive() { "planner-switched" } else { "planner-configured" };
            world.journal.event(kind, format_args!("{}, fence {fence}, {}", self.holder, render::step(step)));
        }
        is_taken
    }

    /// Returns whether it has taken a step.
    async fn reconcile_pods(&self) -> bool {
        let Deployment { world, kubernetes, .. } = &*self.deployment;
        let read = kubernetes.lock().clone();
        if !read.is_rolling() {
            return false;
        }
        let answers = self.poll(read.pods.keys().copied().collect()).await;
        let pods =
            Vec::from_iter(read.pods.iter().zip(&answers).map(|((host, pod), answer)| pod_view(*host, pod, answer)));
        let view = ClusterView {
            replicas: read.pods.len(),
            revision: Some(read.revision.to_string()),
            pods: join_all(pods).await,
            busy: None,
            settings: Settings {
                paused: read.is_frozen,
                manual: false,
                recovery_timeout_ms: 600_000,
                leader_transfer_timeout_ms: 30_000,
            },
        };
        let recorded = read.operation.as_ref();
        let Checked { decision, veto } = Checked::new(&view, recorded, roll::decide(&view, recorded, now()), now());
        world.journal.check(veto.map_or(Ok(()), |veto| Err(anyhow!("the roll's lint refuses {veto:?}"))));
        self.deployment.roll_step.lock().clone_from(&decision.step);
        if decision.operation != read.operation && !kubernetes.lock().record(read.version, decision.operation) {
            return false;
        }
        match &decision.step {
            RollStep::Wait { .. } | RollStep::Done => false,
            RollStep::Grant { .. } => true,
            RollStep::TransferLeaders { pod, ttl_ms } => {
                let Ok(fence) = self.fence(&answers).await else { return false };
                self.before_step().await;
                let call = Call::post("/v1/maintenance", &Maintenance { ttl_ms: *ttl_ms, fence });
                let sent = self.send_step(host_named(pod), &call, fence, None).await;
                sent.inspect(|()| world.journal.event("maintenance", pod)).is_ok()
            }
            RollStep::Evict { pod, uid, .. } | RollStep::DeleteBroken { pod, uid, .. } => {
                world.journal.check(check_removal(&view.pods, pod));
                self.before_step().await;
                let is_deleted = kubernetes.lock().delete(world, host_named(pod), uid);
                if is_deleted {
                    world.journal.event("pod-deleted", format_args!("{}, {}", self.holder, decision.step));
                }
                is_deleted
            }
        }
    }

    /// The cached number for half of the fence's lifetime, and then a renewed or new one.
    async fn fence(&self, answers: &[NodeAnswer]) -> Result<u64, ClientError> {
        let (now_ms, ttl_ms) = (self.deployment.world.now_ms(), self.deployment.fence_ttl_ms);
        if let Some((_, number)) = self.fence.lock().filter(|(since_ms, _)| now_ms < since_ms + ttl_ms / 2) {
            return Ok(number);
        }
        let call = Call::post("/v1/fence", &FenceRequest { holder: self.holder.clone(), ttl_ms });
        let fence = send_to_any(answering(answers), |host| call.send::<Fence>(host)).await?;
        *self.fence.lock() = Some((now_ms, fence.number));
        Ok(fence.number)
    }

    /// Sometimes stops the process at the worst moment: after its last check.
    async fn before_step(&self) {
        if self.deployment.has_faults() && random::one_in(self.deployment.steps_per_pause) {
            Process::current().expect("a planner is a process").pause();
            sleep_ms(1).await;
        }
    }

    async fn send_step(
        &self,
        host: usize,
        call: &Call,
        fence: u64,
        request: Option<&Request>,
    ) -> Result<(), ClientError> {
        let truth = &self.deployment.truth;
        let is_stale = truth.on_step(fence, request);
        let result = call.send::<Value>(host).await.map(drop);
        if is_stale {
            truth.check_stale_step(fence, request, &result);
        }
        if result.as_ref().is_err_and(|error| error.class() == FailureClass::Overtaken) {
            *self.fence.lock() = None;
        }
        result
    }
}

/// Includes the kubelet's readiness probe.
async fn pod_view(host: usize, pod: &Pod, answer: &NodeAnswer) -> PodView {
    let (state, restart) = match &answer.report {
        Ok(_) => {
            let (ready, check) = (Call::get("/readyz"), Call::get("/v1/restart-check"));
            let (ready, check) = futures::join!(ready.send::<Value>(host), check.send(host));
            let state = ready.map_or_else(|error| PodState::Unready { why: error.to_string() }, |_| PodState::Ready);
            (state, check.map_err(|error| error.to_string()))
        }
        Err(why) => (PodState::Unready { why: why.clone() }, Err(why.clone())),
    };
    PodView {
        name: answer.name.clone(),
        uid: pod.uid_on(host),
        resource_version: String::new(),
        revision: Some(pod.revision.to_string()),
        state: if pod.terminating.is_some() { PodState::Terminating } else { state },
        node: NodeAnswers { at: answer.at, recovery: answer.report.clone(), restart },
    }
}
