//! Checks that a node takes writes, without touching any stream.

use std::collections::HashMap;
use std::time::Duration;

use thiserror::Error;

use headwater_admin_client::ClientError;
use headwater_plan::wire::FenceRequest;

use super::{FENCE_TTL, Observation, Observer};
use crate::telemetry::metrics::NodeCall;

/// A follower learns of a commit with the leader's next message.
const APPLY_POLL: Duration = Duration::from_millis(200);
const APPLY_POLLS: usize = 5;

/// Why a test write does not count.
#[derive(Debug, Error)]
pub(crate) enum TestWriteError {
    #[error("there is no such pod")]
    NoSuchPod,
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("it has not applied all committed entries")]
    Behind,
}

impl Observer {
    /// Commits a catalog entry through the pod's node. Returns the node's boot ID once it has applied that entry, and
    /// everything that its streams had committed on any node at the time of `observation`.
    ///
    /// # Errors
    /// Why the entry was not committed, or that the node has not applied everything.
    pub(crate) async fn test_write(&self, observation: &Observation, pod: &str) -> Result<String, TestWriteError> {
        let answer = observation.answers.iter().find(|answer| answer.name == pod).ok_or(TestWriteError::NoSuchPod)?;
        let mut due: HashMap<u64, u64> = HashMap::new();
        for report in observation.answers.iter().filter_map(|answer| answer.report.as_ref().ok()) {
            for group in &report.groups {
                let index = due.entry(group.group).or_default();
                *index = (*index).max(group.watermarks.committed + u64::from(group.stream.is_empty()));
            }
        }
        let ttl_ms = u64::try_from(FENCE_TTL.as_millis()).unwrap_or(u64::MAX);
        let written = observation.nodes.fence(&answer.url, &FenceRequest { holder: self.holder.clone(), ttl_ms }).await;
        self.metrics.node_called(NodeCall::Fence, written.is_ok());
        let number = written?.number;
        self.memory(&observation.key).lock().await.fence = Some((tokio::time::Instant::now(), number));
        for _ in 0..APPLY_POLLS {
            tokio::time::sleep(APPLY_POLL).await;
            let report = observation.nodes.recovery(&answer.url).await?;
            if report
                .live_groups()
                .all(|group| due.get(&group.group).is_none_or(|due| group.watermarks.applied >= *due))
            {
                return Ok(report.boot_id);
            }
        }
        Err(TestWriteError::Behind)
    }
}
