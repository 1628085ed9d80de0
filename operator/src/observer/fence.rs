//! Acquires, renews and releases a cluster's fence.
//!
//! The fence is a short lease in the cluster's catalog, with a fencing token that every change carries. Nodes reject
//! older tokens, so a deposed operator cannot act, and only one planner changes a cluster at a time.

use tokio::time::Instant;
use tracing::debug;

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::wire::FenceRequest;

use super::{FENCE_TTL, Observation, Observer, answering, note_refusal};
use crate::telemetry::metrics::NodeCall;

impl Observer {
    /// This process's fencing token for the cluster. The cached token is used for half its TTL, and then requested
    /// again.
    ///
    /// # Errors
    /// The last node's refusal, if no node grants the fence.
    pub(crate) async fn fence(&self, observation: &Observation) -> Result<u64, ClientError> {
        let memory = self.memory(&observation.key);
        let mut memory = memory.lock().await;
        if let Some((since, number)) = memory.fence
            && since.elapsed() < FENCE_TTL / 2
        {
            return Ok(number);
        }
        let ask = FenceRequest {
            holder: self.holder.clone(),
            ttl_ms: u64::try_from(FENCE_TTL.as_millis()).unwrap_or(u64::MAX),
        };
        let started = Instant::now();
        let mut last = ClientError::nobody(observation.answers.len());
        for answer in answering(observation) {
            let fence = observation.nodes.fence(&answer.url, &ask).await;
            self.metrics.node_called(NodeCall::Fence, fence.is_ok());
            match fence {
                Ok(fence) => {
                    memory.fence = Some((started, fence.number));
                    memory.token_refused = None;
                    return Ok(fence.number);
                }
                Err(error) => {
                    note_refusal(&mut memory, &error);
                    let again = error.class() == FailureClass::Transient;
                    last = error;
                    if !again {
                        break;
                    }
                }
            }
        }
        Err(last)
    }

    /// Releases every fence that this process holds, so that a successor need not wait for it to expire. Best effort.
    pub(crate) async fn release_fences(&self) {
        let ask = FenceRequest { holder: self.holder.clone(), ttl_ms: 0 };
        for memory in self.memories() {
            let mut memory = memory.lock().await;
            let held = memory.fence.take().is_some_and(|(since, _)| since.elapsed() < FENCE_TTL);
            let Some((_, observation)) = memory.round.take().filter(|_| held) else {
                continue;
            };
            for answer in answering(&observation) {
                match observation.nodes.fence(&answer.url, &ask).await {
                    Ok(_) => break,
                    Err(error) => debug!(node = %answer.name, %error, "fence not released"),
                }
            }
        }
    }
}
