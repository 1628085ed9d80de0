//! `POST /v1/maintenance`: keeps transferring leadership away from this node for a given time. Maintenance mode ends
//! when that time is up, on request, or when the node restarts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use headwater_admin::wire::Maintenance;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::admin::cluster::fence::Fences;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::cluster::balance::holds::Holds;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::{Shutdown, spawn};
use crate::shard::{Handles, LocalStreams};

/// The longest maintenance window (ms).
const TTL_MS_MAX: u64 = 3_600_000;
/// How often the node checks whether it leads any group.
const POLL: Duration = Duration::from_millis(500);

/// Transfers leadership away for as long as its window lasts.
pub(crate) struct MaintenanceMode {
    meta: Arc<Meta>,
    holds: Arc<Holds>,
    streams: Arc<LocalStreams>,
    shutdown: Shutdown,
    window: Window,
}

/// The time during which this node must not lead.
#[derive(Default)]
pub(crate) struct Window(Mutex<WindowState>);

#[derive(Default)]
struct WindowState {
    until: Option<Instant>,
    /// Whether the task that transfers leadership is running.
    has_task: bool,
}

impl Window {
    /// Time left.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let until = self.0.lock().until?;
        until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    }

    /// Makes the window end after `ttl`. Returns true if the caller must start the task that transfers leadership.
    fn set(&self, ttl: Duration) -> bool {
        let mut state = self.0.lock();
        state.until = Some(Instant::now() + ttl);
        if ttl.is_zero() {
            return false;
        }
        !std::mem::replace(&mut state.has_task, true)
    }

    /// Whether the window has ended. If so, the calling task must exit, and the next request starts another.
    fn ended(&self) -> bool {
        let mut state = self.0.lock();
        let over = state.until.is_none_or(|until| until <= Instant::now());
        if over {
            state.has_task = false;
        }
        over
    }
}

pub(crate) async fn post(
    State(nodes): State<Arc<Nodes>>,
    State(fences): State<Arc<Fences>>,
    State(maintenance): State<Arc<MaintenanceMode>>,
    call: Call,
) -> Result<Json<Value>, Refusal> {
    let body: Maintenance = call.parse()?;
    if body.ttl_ms > TTL_MS_MAX {
        return Err(Refusal::bad("bad_ttl", format!("ttl_ms must be at most {TTL_MS_MAX}")));
    }
    fences.verify(body.fence).await?;
    let ttl = Duration::from_millis(body.ttl_ms);
    maintenance.begin(ttl);
    tracing::info!(ttl_ms = body.ttl_ms, "maintenance mode set");
    Ok(Json(json!({"ttl_ms": body.ttl_ms, "boot_id": nodes.boot_id()})))
}

impl MaintenanceMode {
    pub(crate) fn new(handles: &Handles, holds: &Arc<Holds>) -> Arc<Self> {
        let Handles { meta, streams, shutdown, .. } = handles.clone();
        Arc::new(Self { meta, holds: Arc::clone(holds), streams, shutdown, window: Window::default() })
    }

    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.window.remaining()
    }

    async fn run(self: Arc<Self>) {
        while !self.window.ended() {
            self.transfer_all().await;
            tokio::select! {
                () = tokio::time::sleep(POLL) => {}
                () = self.shutdown.stopped.cancelled() => return,
            }
        }
        tracing::info!("maintenance mode ended");
    }

    async fn transfer_all(&self) {
        for (replica, why) in self.streams.transfer_all(None).await {
            tracing::debug!(stream = replica.spec().name, %why, "still the leader; retrying the leadership transfer");
        }
        let Some(raft) = self.meta.raft_if_leader() else { return };
        if let Err(why) = self.streams.leadership().transfer_meta(&raft, |_| true).await {
            tracing::debug!(%why, "this node still leads the catalog; retrying the leadership transfer");
        }
    }

    fn begin(self: &Arc<Self>, ttl: Duration) {
        self.holds.set_maintenance(ttl);
        if self.window.set(ttl) {
            spawn(Arc::clone(self).run());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_has_one_task_and_the_next_window_starts_another() {
        let window = Window::default();
        assert!(window.remaining().is_none());
        assert!(window.set(Duration::from_secs(60)));
        assert!(!window.set(Duration::from_secs(60)), "the first task still runs");
        assert!(window.remaining().is_some() && !window.ended());
        assert!(!window.set(Duration::ZERO));
        assert!(window.remaining().is_none() && window.ended());
        assert!(window.set(Duration::from_secs(1)));
    }
}
