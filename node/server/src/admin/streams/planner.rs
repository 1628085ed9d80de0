//! The built-in planner, which rolls out the durability changes that plain NATS clients request.
//!
//! A client's stream update puts the new durability into the catalog, and from there into the stream's Raft log. The
//! replicas must then be switched one at a time. An operator does that if it holds the fence. Otherwise the catalog's
//! leader does it here, with the same planning code, unless the stream's owner has paused it. While all streams are
//! known to be in sync, the planner sends no requests and writes nothing.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_admin::request::rollout_request;
use headwater_admin::{NodeAnswer, Now, Request, ServerStream, Step, StreamView, WaitingOn, assemble, render, rollout};
use headwater_core::catalog::{NodeState, StreamEntry};
use headwater_core::durability::Durability;
use headwater_core::ids::{Account, Generation, LogIndex, NodeId, StreamId};
use headwater_replica::{Replica, View};

use super::catalog::stream_report;
use super::owner::is_paused;
use super::steps::Steps;
use crate::admin;
use crate::admin::StepOutcome;
use crate::admin::cluster::fence::Fences;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::{AdminRelay, PeerError};
use crate::admin::node::recovery::Reporter;
use crate::cluster::in_sync::is_in_sync;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::{Shutdown, TimeSlice};
use crate::shard::LocalStreams;

/// The pause between two turns.
const POLL: Duration = Duration::from_secs(1);
/// The pause during a rollout. A replica switches in a fraction of a second.
const ROLLOUT_POLL: Duration = Duration::from_millis(250);
/// Longest wait for another node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The fence's time to live. The fence is released after every step.
const FENCE_TTL_MS: u64 = 3_000;

/// Takes at most one step for each stream in a turn.
pub(crate) struct Planner {
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) admin_relay: Arc<AdminRelay>,
    pub(crate) steps: Arc<Steps>,
}

impl Planner {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut cache = Cache::default();
        let mut pause = POLL;
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = shutdown.stopped.cancelled() => return,
            }
            pause = if self.turn(&mut cache).await { ROLLOUT_POLL } else { POLL };
        }
    }

    fn holder(&self) -> String {
        format!("{}{}", admin::cluster::fence::NODE_HOLDER, self.nodes.own_name())
    }

    /// Whether this node leads the catalog and no other planner holds the fence.
    fn is_due(&self) -> bool {
        if !self.meta.leads() {
            return false;
        }
        let (now, own) = (headwater_host::clock::now(), self.holder());
        self.meta.read(|c| {
            let fence = c.fence();
            !fence.is_live(now) || fence.holder.as_deref() == Some(own.as_str())
        })
    }

    /// Checks every stream that may have changed, and takes at most one step for each. Returns whether a rollout is
    /// making progress.
    async fn turn(&self, cache: &mut Cache) -> bool {
        if !self.is_due() {
            cache.logged.clear();
            cache.all_settled_at = None;
            return false;
        }
        let applied = self.meta.state().map(|state| state.applied);
        let streams: Vec<StreamId> = if cache.all_settled_at.take().is_some_and(|at| Some(at) == applied) {
            self.streams.replicas().busy_or(|_| false).iter().map(|replica| replica.spec().stream).collect()
        } else {
            self.meta.read(|c| {
                cache.settled.retain(|id, _| c.stream(*id).is_some());
                cache.logged.retain(|id, _| c.stream(*id).is_some());
                c.streams().map(|stream| stream.id).collect()
            })
        };
        let (mut unsettled, mut slice) = (Vec::new(), TimeSlice::start());
        for id in streams {
            slice.yield_if_spent().await;
            let Some(entry) = self.meta.read(|c| c.stream(id).filter(|entry| !is_paused(entry)).cloned()) else {
                continue;
            };
            // The target of an unreadable configuration is unknown, so there is nothing to roll out.
            let Ok(config) = self.meta.config_in(&entry) else { continue };
            let is_settled = match self.streams.routes().replica(id) {
                Some(replica) => in_sync_here(&replica, config.durability),
                None => cache.settled.get(&id) == Some(&entry.generation),
            };
            if !is_settled {
                unsettled.push(entry);
            }
        }
        if unsettled.is_empty() {
            cache.all_settled_at = applied;
            return false;
        }
        let answers = self.collect_reports().await;
        let mut moving = false;
        for entry in unsettled {
            slice.yield_if_spent().await;
            if !self.is_due() {
                break;
            }
            moving |= self.pass(cache, &entry, &answers).await;
        }
        moving
    }

    /// Collects every node's recovery report.
    pub(super) async fn collect_reports(&self) -> Vec<NodeAnswer> {
        let nodes: Vec<(String, NodeId)> = self.meta.read(|c| {
            let current = c.nodes().filter(|n| n.state != NodeState::Removed);
            current.map(|n| (n.name.as_str().to_owned(), n.id())).collect()
        });
        join_all(nodes.into_iter().map(|(name, node)| async move {
            let report = if node == self.nodes.own_id() {
                Ok(self.reporter.report().await)
            } else {
                self.admin_relay.get(node, "/v1/recovery", REPORT_TIMEOUT).await.map_err(|e| e.to_string())
            };
            NodeAnswer { name, url: String::new(), pod: None, at: now(), report }
        }))
        .await
    }

    /// Plans one stream and takes the step, if there is one. Returns whether its rollout is making progress.
    async fn pass(&self, cache: &mut Cache, entry: &StreamEntry, answers: &[NodeAnswer]) -> bool {
        let (account, name) = (&entry.key.account, &entry.key.name);
        let server = ServerStream::from(stream_report(entry));
        let view = StreamView::Present(server.clone());
        let observed = assemble(account, name, answers, view, now());
        let planned = rollout::checked(&observed, &server, now());
        let Some(step) = &planned.step else {
            if planned.is_done() {
                cache.settled.insert(entry.id, entry.generation);
                return false;
            }
            log_wait(cache, entry, render::plan(&planned).trim_end());
            return planned.waiting.iter().any(|w| matches!(w, WaitingOn::Drain { .. } | WaitingOn::Settling { .. }));
        };
        let description = render::step(step);
        match self.take_step(step, account, name).await {
            Ok(()) => {
                tracing::info!(stream = name, step = description, "took a step of the durability change");
                true
            }
            Err(error) => {
                log_wait(cache, entry, &format!("{description}: {error}"));
                false
            }
        }
    }

    async fn take_step(&self, step: &Step, account: &str, stream: &str) -> Result<(), StepError> {
        let holder = self.holder();
        let fence = self.fences.acquire(&holder, FENCE_TTL_MS).await.map_err(StepError::Here)?;
        let call = rollout_request(step, account, stream, fence.get()).expect("the plan's checks allow no other step");
        let result = self.execute(&Account::new(account), &call, stream).await;
        // Releasing the fence after each step lets a waiting operator take over. If the release fails, the fence
        // expires.
        let _expires_anyway = self.fences.release(&holder).await;
        result
    }

    /// Executes the step here, or forwards it to the node that must execute it.
    async fn execute(&self, account: &Account, call: &Request, stream: &str) -> Result<(), StepError> {
        match call {
            Request::Durability(step) => {
                if let StepOutcome::ForwardTo(node) =
                    self.steps.durability_step(account, stream, step).await.map_err(StepError::Here)?
                {
                    self.admin_relay.post(node, &admin::durability_path(account, stream), step).await?;
                }
            }
            Request::Transfer(transfer) => {
                if let StepOutcome::ForwardTo(node) =
                    self.steps.transfer(account, transfer).await.map_err(StepError::Here)?
                {
                    self.admin_relay.post(node, admin::LEADERSHIP_TRANSFER, transfer).await?;
                }
            }
            // Only plans for manifests contain these requests.
            Request::Put(_) | Request::Delete(_) => {}
        }
        Ok(())
    }
}

/// Why a step was not taken.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{0}")]
    Here(Refusal),
    #[error(transparent)]
    There(#[from] PeerError),
}

/// What the planner remembers between turns.
#[derive(Default)]
struct Cache {
    /// For streams without a replica here, the configuration generation at which each was last seen in sync.
    settled: HashMap<StreamId, Generation>,
    /// The catalog's index, if the last turn found nothing to do. While it stays the same, idle streams stay in sync.
    all_settled_at: Option<LogIndex>,
    /// The last wait that was logged for each stream, so that it is logged only once.
    logged: HashMap<StreamId, String>,
}

fn in_sync_here(replica: &Replica, wanted: Durability) -> bool {
    let voters = replica.voters();
    replica.read(|View { state, .. }| {
        // Replicas start with the durability of the first configuration, which this one has not applied yet if its
        // generation is 0.
        state.generation().get() == 0
            || is_in_sync(state.durability(), wanted, &voters, replica.is_replicated(), state.settings().storage)
    })
}

/// Logs what a stream's rollout is waiting for, unless that was also the last thing logged.
fn log_wait(cache: &mut Cache, entry: &StreamEntry, what: &str) {
    let logged = cache.logged.entry(entry.id).or_default();
    if logged != what {
        tracing::info!(stream = entry.key.name, plan = what.replace('\n', "; "), "the durability change is waiting");
        what.clone_into(logged);
    }
}

/// The wall clock, for the planner.
pub fn now() -> Now {
    let ms = headwater_host::clock::now().get() / 1_000_000;
    Now::from_unix_ms(i64::try_from(ms).unwrap_or(i64::MAX))
}
