//! The operator's planners change the durability of a stream and roll the nodes, through the admin API. They are
//! killed, paused and duplicated meanwhile. After healing, one more change and roll run without any fault.

mod admin_api;
mod availability;
mod judge;
mod kubernetes;
mod planner;
mod truth;

use std::sync::Arc;

use anyhow::{Context as _, Result};
use headwater_plan::roll::RollStep;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::{Net, Process, random, sleep_ms};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::kubernetes::{Kubernetes, Manifest, STREAM};
use self::planner::Planner;
use self::truth::Truth;
use super::{Check, Workload};
use crate::stream::{Changes, MODES, Stream, config, set_mode};
use crate::world::{HEAL_MS, Phase, World};

/// Shorter than the steps between two changes of the promise.
const TICK_MS: u64 = 25;
/// Without faults, a roll together with a durability change takes at most this long for each node, once a planner has
/// the fence.
const ROLL_MS_PER_NODE: u64 = 15_000;
/// The longest that the nodes take to change a stream without a manifest, once the operator's fence has expired.
const CHANGE_MS: u64 = 15_000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "operator",
    start: |world| Box::pin(start(world)),
    effects: &[
        "planner-killed",
        "planner-resumed",
        "planner-duplicated",
        "planner-switched",
        "stale-step-refused",
        "maintenance",
        "pod-deleted",
        "promise-judged",
        "in-sync-judged",
        "published-during-roll",
    ],
};

/// The operator's processes, and what they share.
struct Deployment {
    world: Arc<World>,
    kubernetes: Mutex<Kubernetes>,
    truth: Truth,
    /// The operator's is 15 s. Shorter ones let more fences expire in a run.
    fence_ttl_ms: u64,
    steps_per_pause: u64,
    /// Each process, and when it is resumed if it is paused.
    planners: Mutex<Vec<(Process, Option<u64>)>>,
    /// The latest decision about the pods, which explains a roll that does not finish.
    roll_step: Mutex<RollStep>,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let hosts = world.hosts().len();
    let replicas = random::pick(&[3, 3, 5]).min(hosts);
    let manifest = Manifest { generation: 1, replicas, mode: random::pick(&MODES) };
    let deployment = Arc::new(Deployment {
        kubernetes: Mutex::new(Kubernetes::new(manifest, hosts)),
        truth: Truth::new(&world),
        fence_ttl_ms: random::pick(&[2000, 2000, 4000, 15_000]),
        steps_per_pause: random::pick(&[3, 6, 30]),
        planners: Mutex::default(),
        roll_step: Mutex::new(RollStep::Done),
        world: Arc::clone(&world),
    });
    deployment.start_planner();
    let supervisor = tokio::spawn(Arc::clone(&deployment).supervise());
    let (name, num_replicas) = ("UNOWNED".to_owned(), replicas.min(3) as i64);
    let unowned = StreamConfig { subjects: vec![name.clone()], name, num_replicas, ..config(random::pick(&MODES)) };
    let unowned = Stream::create_by_api(&world, &unowned).await?;
    unowned.allow(Changes { durability: true, ..Changes::default() });
    world.until(HEAL_MS, "the planner creates its stream", || world.stream_named(STREAM).is_some()).await?;
    let owned = world.stream_named(STREAM).context("the stream is gone")?;
    owned.start_publisher(400);
    Ok(Box::pin(async move { deployment.finish(&owned, &unowned, supervisor).await }))
}

impl Deployment {
    fn has_faults(&self) -> bool {
        *self.world.phase.lock() == Phase::Faults
    }

    /// A planner that shares a host with a node is also partitioned with it.
    fn start_planner(self: &Arc<Self>) {
        let host = random::pick(&[Net::CLIENTS, self.world.random_host()]);
        let (process, holder) = (Process::new(host), format!("operator-{}", self.world.journal.count_of("planner")));
        self.world.journal.event("planner", format_args!("{holder} on host {host}"));
        Planner::start(self, &process, holder);
        self.planners.lock().push((process, None));
    }

    async fn supervise(self: Arc<Self>) {
        let mut had_faults = false;
        loop {
            sleep_ms(TICK_MS).await;
            self.truth.sample();
            self.kubernetes.lock().recreate_pods(&self.world);
            let has_faults = self.has_faults();
            if has_faults {
                self.disturb();
            } else if had_faults {
                // The other workloads are judged on a cluster whose nodes stay up.
                self.kubernetes.lock().is_frozen = true;
            }
            had_faults = has_faults;
            self.resume_planners(has_faults);
        }
    }

    /// Edits the manifests, and strikes the planners.
    fn disturb(self: &Arc<Self>) {
        let (journal, about_every) = (&self.world.journal, |ms: u64| random::one_in(ms / TICK_MS));
        if about_every(4000) {
            let mode = random::pick(&MODES);
            journal.event("manifest-edited", format_args!("{mode:?}"));
            self.kubernetes.lock().set_mode(mode);
        }
        if about_every(20_000) {
            journal.event("template-edited", "");
            self.kubernetes.lock().revision += 1;
        }
        let count = self.planners.lock().len();
        let is_stalled = self.planners.lock().iter().all(|(process, _)| !process.is_running());
        if about_every(15_000) {
            journal.event("planner-killed", "");
            self.planners.lock().remove(random::index(count)).0.kill();
            if count == 1 {
                self.start_planner();
            }
        } else if about_every(30_000) {
            self.planners.lock()[random::index(count)].0.pause();
        } else if (is_stalled && count < 3) || (count == 1 && about_every(15_000)) {
            journal.event("planner-duplicated", "");
            self.start_planner();
        }
    }

    /// A pause outlasts the fence, unless the faults end first.
    fn resume_planners(&self, has_faults: bool) {
        let now_ms = self.world.now_ms();
        for (process, resume_at_ms) in self.planners.lock().iter_mut().filter(|(process, _)| !process.is_running()) {
            let due_ms = *resume_at_ms.get_or_insert_with(|| now_ms + self.fence_ttl_ms + 1000 + random::below(3000));
            if due_ms <= now_ms || !has_faults {
                self.world.journal.event("planner-resumed", "");
                process.resume();
                *resume_at_ms = None;
            }
        }
    }

    /// Changes both streams and rolls every node at once, without faults.
    async fn finish(&self, owned: &Arc<Stream>, unowned: &Stream, supervisor: JoinHandle<()>) -> Result<()> {
        let (world, is_replicated) = (&self.world, self.world.settings.hosts > 1);
        owned.stop_load();
        let is_quiet =
            || world.streams().iter().all(|stream| stream.is_healthy()) && availability::has_stable_leader(owned);
        world.until(HEAL_MS, "every stream is healthy, and no election is under way", is_quiet).await?;
        unowned.update(|config| set_mode(config, random::pick(&MODES))).await?;
        {
            let mut kubernetes = self.kubernetes.lock();
            kubernetes.set_mode(random::pick(&MODES));
            (kubernetes.revision, kubernetes.is_frozen) = (kubernetes.revision + 1, false);
        }
        world.journal.event("quiet-roll", "");
        let publisher = is_replicated.then(|| tokio::spawn(availability::publish_strictly(Arc::clone(owned))));
        let is_done = || {
            if is_replicated {
                world.journal.check(availability::check_quorums(owned).and(availability::check_quorums(unowned)));
            }
            // The kubelet takes a moment.
            if random::one_in(10) {
                world.start_all();
            }
            let kubernetes = self.kubernetes.lock();
            !kubernetes.is_rolling() && kubernetes.in_sync_generation == Some(kubernetes.manifest.generation)
        };
        let limit_ms = self.fence_ttl_ms + ROLL_MS_PER_NODE * world.hosts().len() as u64;
        let finished = world.until(limit_ms, "the change and the roll finish", is_done).await;
        finished.with_context(|| format!("the roll's last step was \"{}\"", self.roll_step.lock()))?;
        publisher.inspect(JoinHandle::abort);
        // The planners still run, and must leave the fence to the nodes.
        let is_changed = || owned.is_healthy() && unowned.is_healthy();
        world.until(self.fence_ttl_ms + CHANGE_MS, "the stream without a manifest is changed", is_changed).await?;
        supervisor.abort();
        self.planners.lock().drain(..).for_each(|(process, _)| process.kill());
        world.until_healthy(HEAL_MS).await?;
        self.truth.check_updates()
    }
}
