//! Moves the streams of a wave: one poll of the nodes serves them all, and no status is written between their steps.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kube_client::Api;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use headwater_admin_client::FailureClass;
use headwater_crds::StreamCluster;
use headwater_plan::wave::{self, Need, Turn};
use headwater_plan::{Plan, assemble, lint};

use crate::clock::now;
use crate::observer::{ClusterKey, Freshness, Observation, ROUND_MAX_AGE};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::kind::Target as _;
use crate::reconciler::pauses;
use crate::reconciler::waves::Member;

/// The shortest pause between rounds, in which steps take effect.
const PAUSE: Duration = Duration::from_millis(200);
/// Steps sent at a time.
const BATCH: usize = 64;
/// No batch is started from reports older than this.
const REPORT_MAX_AGE: Duration = Duration::from_secs(4);
/// A stream whose step has not taken effect after this long leaves, so that its status says what it waits for.
const PATIENCE: Duration = Duration::from_secs(15);
const ROUND_DEADLINE: Duration = Duration::from_secs(30);

/// Runs the wave of every cluster that has one. Never returns.
pub(super) async fn run(context: &Context) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            keys = context.waves.started() => running.extend(keys.into_iter().map(|key| Wave::run(context, key).boxed_local())),
            Some(()) = running.next() => {}
        }
    }
}

struct Wave<'a> {
    context: &'a Context,
    key: ClusterKey,
    turn: Turn,
    /// When the last round ended. A later poll, whoever asked for it, shows that round's steps.
    round_ended: Instant,
    /// Since when each stream has been waiting for its last step to take effect, by UID.
    waiting: HashMap<String, Instant>,
}

impl<'a> Wave<'a> {
    async fn run(context: &'a Context, key: ClusterKey) {
        let mut wave =
            Self { context, key, turn: Turn::default(), round_ended: Instant::now(), waiting: HashMap::new() };
        while let Some(members) = context.waves.members(&wave.key) {
            let ended = timeout(ROUND_DEADLINE, Box::pin(wave.round(&members))).await;
            let pause = ended.unwrap_or_else(|late| Err(late.to_string())).unwrap_or_else(|why| {
                // Each stream's own reconcile reports the cause, or gets past it.
                warn!(namespace = wave.key.namespace, cluster = wave.key.name, why, "streams continue one by one");
                members.iter().for_each(|member| context.waves.expel(&wave.key, member));
                PAUSE
            });
            wave.round_ended = Instant::now();
            sleep(pause).await;
        }
    }

    /// Takes the steps that are due, and returns the pause before the next round.
    async fn round(&mut self, members: &[Arc<Member>]) -> Result<Duration, String> {
        let cluster = self.cluster().await?;
        let max_age = self.round_ended.elapsed().min(ROUND_MAX_AGE);
        let observation = self.context.observer.poll_within(&cluster, max_age).await;
        let polled = Instant::now();
        let mut needs = Vec::with_capacity(members.len());
        for member in members {
            needs.push(self.need(member, &observation));
            tokio::task::coop::consume_budget().await;
        }
        let node = self.turn.advance(&needs, now()).map(str::to_owned);
        let node = node.as_deref();
        let due: Vec<_> = members.iter().zip(&needs).filter(|(_, need)| need.is_due(node)).map(|due| due.0).collect();
        let mut steps = 0;
        for batch in due.chunks(BATCH) {
            // The watch cache may not show yet that a roll has begun.
            let cluster = self.cluster().await?;
            let fence = self.context.observer.fence(&observation).await.map_err(|error| error.to_string())?;
            let taken = batch.iter().map(|member| self.step(member, node, &cluster, &observation, fence));
            steps += join_all(taken).await.into_iter().filter(|is_taken| *is_taken).count();
            if polled.elapsed() > REPORT_MAX_AGE {
                break;
            }
        }
        if steps > 0 {
            info!(cluster = self.key.name, node, steps, streams = members.len(), "steps taken together");
        }
        Ok(observation.pause().max(PAUSE))
    }

    /// The StreamCluster from the API server, if this process may act on it.
    async fn cluster(&self) -> Result<StreamCluster, String> {
        let clusters: Api<StreamCluster> = Api::namespaced(self.context.client.clone(), &self.key.namespace);
        let cluster = clusters.get(&self.key.name).await.map_err(|error| error.to_string())?;
        let is_ours = cluster.metadata.deletion_timestamp.is_none()
            && self.context.claims.of(&cluster).await == Claim::Ours
            && self.context.tenure.holds();
        if is_ours { Ok(cluster) } else { Err("this operator no longer manages the cluster".to_owned()) }
    }

    /// What the stream needs. It is released if the wave cannot help it.
    fn need(&mut self, member: &Arc<Member>, observation: &Observation) -> Need {
        let Member { desired, entry, uid, .. } = member.as_ref();
        let observed = assemble(&desired.account, &desired.name, &observation.answers, entry.clone(), now());
        let mut need = Need::of(&observed, &desired.plan(&observed));
        let since = self.waiting.remove(uid).unwrap_or_else(Instant::now);
        if matches!(need, Need::Time(_)) {
            match since.elapsed() < PATIENCE {
                true => drop(self.waiting.insert(uid.clone(), since)),
                false => need = Need::Nothing,
            }
        }
        if pauses::is_held_by_another(observation, desired) {
            need = Need::Nothing;
        }
        if need == Need::Nothing {
            self.context.waves.release(&self.key, member);
        }
        need
    }

    /// Plans again from the stream's current configuration, and returns whether a step was taken.
    async fn step(
        &self,
        member: &Arc<Member>,
        node: Option<&str>,
        cluster: &StreamCluster,
        observation: &Observation,
        fence: u64,
    ) -> bool {
        let (context, desired) = (self.context, &member.desired);
        let observed = desired.observe(context, cluster, observation, Freshness::Current).await;
        let is_admitted = member.cluster == (cluster.metadata.uid.clone(), cluster.metadata.generation)
            && observed.stream == member.entry
            && context.waves.has(&self.key, member);
        let Some(step) = wave::step_on(node, &observed, &desired.plan(&observed)).filter(|_| is_admitted) else {
            context.waves.release(&self.key, member);
            return false;
        };
        if let Err(violations) = lint(desired, &observed, &Plan::step(step.clone()), now()) {
            warn!(stream = %desired.owner, ?violations, "the wave's step breaks a rule, and is not taken");
            context.waves.expel(&self.key, member);
            return false;
        }
        let sent = desired.send(context, observation, &observed, &step, fence).await;
        context.metrics.step(member.kind, step.kind(), sent.is_ok());
        match &sent {
            Ok(()) => {}
            Err(error) if error.class() == FailureClass::Overtaken => context.waves.release(&self.key, member),
            Err(error) => {
                warn!(stream = %desired.owner, step = step.kind(), %error, "step not taken");
                context.waves.expel(&self.key, member);
            }
        }
        sent.is_ok()
    }
}
