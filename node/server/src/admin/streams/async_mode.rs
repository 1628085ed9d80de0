//! Names the sync mode of streams with `persist_mode: async` that run in `always`.
//!
//! The planners of releases up to 0.2.0 moved such streams there without changing their configuration, so a floor, a
//! listing or a restore would take them as `noWait`. The catalog's leader writes the mode that is in force.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::config::has_implied_sync_mode;
use headwater_admin::{ReplicaRole, SyncMode};
use headwater_core::catalog::{CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::durability::SYNC_MODE_KEY;
use tokio::time::Instant;

use super::planner::Planner;
use crate::meta::Meta;
use crate::runtime::Shutdown;

/// The pause while a stream's mode is unknown, or could not be named.
const RETRY: Duration = Duration::from_secs(5);
/// The pause otherwise. An operator of such a release can still move the streams that it owns.
const RECHECK: Duration = Duration::from_secs(60);

pub(crate) struct AsyncModes {
    pub(crate) meta: Arc<Meta>,
    pub(crate) planner: Arc<Planner>,
}

impl AsyncModes {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let work = async {
            let mut checked: Option<Instant> = None;
            loop {
                tokio::time::sleep(RETRY).await;
                if !self.meta.leads() {
                    checked = None;
                } else if checked.is_none_or(|at| at.elapsed() >= RECHECK) {
                    checked = self.check(checked.is_some()).await.then(Instant::now);
                }
            }
        };
        shutdown.stopped.run_until_cancelled(work).await;
    }

    /// Returns whether nothing is left to do.
    async fn check(&self, only_owned: bool) -> bool {
        let implied: Vec<_> = self.meta.read(|catalog| {
            let streams = catalog.streams().filter(|it| !only_owned || it.owner.is_some());
            streams.filter(|it| has_implied_sync_mode(&it.config)).map(|it| (it.id, it.group)).collect()
        });
        if implied.is_empty() {
            return true;
        }
        let reports = self.planner.collect_reports().await.into_iter().filter_map(|answer| answer.report.ok());
        // A log has the default mode until its first configuration, which brings generation 1.
        let logged: HashMap<u64, SyncMode> = reports
            .flat_map(|report| report.groups)
            .filter(|replica| replica.role == ReplicaRole::Leader && replica.generation > 0)
            .map(|leader| (leader.group, leader.desired.sync_mode))
            .collect();
        let mut is_done = true;
        for (id, group) in implied {
            is_done &= match logged.get(&group.get()) {
                Some(SyncMode::Always) => self.name_always(self.meta.read(|c| c.stream(id).cloned())).await,
                mode => mode.is_some(),
            };
        }
        is_done
    }

    /// Returns false if it must be tried again. No update can remove the key, so a stream that still lacks it has not
    /// been given another mode since its report.
    async fn name_always(&self, entry: Option<StreamEntry>) -> bool {
        let Some(entry) = entry.filter(|entry| has_implied_sync_mode(&entry.config)) else { return true };
        let StreamEntry { id, key, subjects, mut config, generation, .. } = entry;
        config["metadata"][SYNC_MODE_KEY] = SyncMode::Always.as_str().into();
        let update =
            CatalogCommand::UpdateStream { id, subjects, config, expected_generation: Some(generation), owner: None };
        let is_written = matches!(self.meta.write_as_leader(None, update).await, Ok(CatalogResponse::Updated { .. }));
        if is_written {
            tracing::info!(account = key.account, stream = key.name, "recorded that this async stream runs in always");
        }
        is_written
    }
}
