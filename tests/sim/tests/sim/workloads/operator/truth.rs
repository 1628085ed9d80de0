//! Follows the replicas of the owned stream and the catalog's fence, and compares the planners' acts with them.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use headwater_admin_client::ClientError;
use headwater_core::durability::FlushMode;
use headwater_core::stream::StorageKind;
use headwater_plan::Request;
use parking_lot::Mutex;
use serde_json::Value;

use super::judge::check_claim;
use super::kubernetes::STREAM;
use crate::stream::Mode;
use crate::world::World;

pub(super) struct Truth {
    world: Arc<World>,
    /// Each promise that the stream has had, in order. `None` while a crash may have undone the last one.
    promises: Mutex<Vec<Option<Mode>>>,
    /// The generations of the configuration from which a planner with a current fence has planned an update.
    updated_from: Mutex<BTreeSet<u64>>,
}

/// The position in `Truth::promises` at which an observation began.
#[derive(Clone, Copy)]
pub(super) struct Observation(usize);

impl Truth {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self { world: Arc::clone(world), promises: Mutex::new(vec![None]), updated_from: Mutex::default() }
    }

    /// Reads the promise from a replica that has applied the whole log. It changes only with the log.
    pub(super) fn sample(&self) {
        let Some(stream) = self.world.stream_named(STREAM) else { return };
        let (last_index, may_lose) = {
            let history = &stream.audit.lock().history;
            (history.last_index(), history.exposed.is_some())
        };
        let mut newest = stream.replicas().map(|(_, replica)| replica).collect::<Vec<_>>();
        newest.retain(|replica| replica.read(|view| view.state.applied().index.get()) == last_index);
        let replica = newest.iter().max_by_key(|replica| replica.leads());
        let promise = replica.filter(|replica| replica.is_configured()).map(|replica| {
            let (voters, state) = (replica.voters(), replica.read(|view| view.state.durability().clone()));
            if state.replicas().values().filter(|replica| replica.granted.is_some()).count() > 1 {
                self.world.journal.check(Err(anyhow!("several replicas switch at once: {state:?}")));
            }
            let promise = state.promise(voters).effective(replica.is_replicated(), StorageKind::File).durability;
            (promise.sync, promise.flush)
        });
        let mut promises = self.promises.lock();
        let promise = promise.filter(|_| !may_lose);
        if promises.last() != Some(&promise) {
            promises.push(promise);
        }
    }

    pub(super) fn begin_observation(&self) -> Observation {
        self.sample();
        Observation(self.promises.lock().len() - 1)
    }

    /// Judges the status for a manifest that asks for `wanted`. Returns whether it says `DurabilityInSync`.
    pub(super) fn check_status(&self, observation: Observation, status: &Value, wanted: Mode) -> bool {
        self.sample();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let is_in_sync = conditions.any(|it| it["type"] == "DurabilityInSync" && it["status"] == "True");
        let promise = status.get("promise").filter(|promise| !promise.is_null()).map(|promise| {
            let sync = serde_json::from_value(promise["syncMode"].clone()).expect("a promise has a sync mode");
            (sync, if promise["allowAsyncFlush"] == true { FlushMode::Async } else { FlushMode::Sync })
        });
        let held: Option<Vec<Mode>> = self.promises.lock()[observation.0..].iter().copied().collect();
        for (kind, claim) in [("promise-judged", promise), ("in-sync-judged", is_in_sync.then_some(wanted))] {
            if let Some((claim, held)) = claim.zip(held.as_ref()) {
                self.world.journal.count(kind, 1);
                self.world.journal.check(check_claim(claim, held).with_context(|| format!("{kind}: {status}")));
            }
        }
        is_in_sync
    }

    /// A step is about to be sent. Returns whether its fence has been superseded.
    pub(super) fn on_step(&self, fence: u64, request: Option<&Request>) -> bool {
        let is_stale = fence < self.world.catalog.lock().fence().number.get();
        if let Some(Request::Put(put)) = request.filter(|_| !is_stale) {
            self.updated_from.lock().insert(put.generation);
        }
        is_stale
    }

    /// I-13. `request` is `None` for maintenance mode.
    pub(super) fn check_stale_step(&self, fence: u64, request: Option<&Request>, result: &Result<(), ClientError>) {
        match result {
            Err(ClientError::Refused { code, .. }) if code == "stale_fence" => {
                self.world.journal.event("stale-step-refused", format_args!("fence {fence}"));
            }
            Err(_) => {}
            // A node that sees the target leading already does nothing, and says that it is done.
            Ok(()) if matches!(request, Some(Request::Transfer(_))) => {}
            Ok(()) => {
                self.world.journal.check(Err(anyhow!("a step with the stale fence {fence} is taken: {request:?}")))
            }
        }
    }

    /// Whatever the answers were, each configuration came from a planner whose fence was current.
    pub(super) fn check_updates(&self) -> Result<()> {
        let stream = self.world.stream_named(STREAM).context("the stream is gone")?;
        for generation in stream.audit.lock().ledger.configs.keys() {
            ensure!(
                self.updated_from.lock().contains(&(generation - 1)),
                "a stale step set configuration {generation}"
            );
        }
        Ok(())
    }
}
