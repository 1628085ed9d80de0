//! Routes an operation to the node that must execute it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::NodeId;
use headwater_protocol::api::backup::unavailable;
use headwater_protocol::api::error::{ApiError, CLUSTER_NOT_AVAILABLE, outcome_unknown};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::{Backups, Operation, Step, json, node_of};
use crate::jetstream::api::is_answer_lost;
use crate::peer;
use crate::peer::backup::BackupMessage;
use crate::runtime::spawn;
use crate::shard::routes::LeaderLocation;

/// Long enough for an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Duration = Duration::from_millis(50);

/// When an operation that no node has served is sent again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    Always,
    IfNotDone,
    Never,
}

impl Retry {
    fn of(operation: &Operation) -> Self {
        match operation {
            // These change no stream. At worst, a repetition leaves an unused transfer, which expires.
            Operation::List | Operation::Pin { .. } | Operation::Restore { .. } | Operation::Stage { .. } => {
                Self::Always
            }
            // A repetition would be rejected if the stream was created and another client has deleted it since.
            Operation::Create(_) => Self::IfNotDone,
            // A transfer lives on one node, so there is no new leader to wait for.
            Operation::Step(..) => Self::Never,
        }
    }
}

impl Backups {
    /// Executes an operation that returns JSON.
    pub(crate) async fn ask<T: DeserializeOwned>(self: &Arc<Self>, operation: Operation) -> Result<T, ApiError> {
        serde_json::from_slice(&self.call(operation, Bytes::new()).await?).map_err(unavailable)
    }

    pub(crate) async fn step(self: &Arc<Self>, id: &str, step: Step, data: Bytes) -> Result<Bytes, ApiError> {
        self.call(Operation::Step(id.to_owned(), step), data).await
    }

    pub(super) async fn call(self: &Arc<Self>, operation: Operation, data: Bytes) -> Result<Bytes, ApiError> {
        self.formats.require(FormatLevel::STREAM_FEATURES, "backup and restore").await.map_err(unavailable)?;
        let (deadline, retry) = (Instant::now() + LEADER_TIMEOUT, Retry::of(&operation));
        loop {
            let result = match self.place(&operation) {
                Some(node) if node == self.nodes.own_id() => self.spawn(operation.clone(), data.clone()).await,
                Some(node) => {
                    let request = BackupMessage { head: json(&operation), data: data.clone() };
                    match peer::call(&self.transport, node, &request, CALL_TIMEOUT).await {
                        Ok(reply) if reply.head.is_empty() => Ok(reply.data),
                        Ok(reply) => Err(serde_json::from_slice(&reply.head).unwrap_or_else(unavailable)),
                        Err(e) if retry == Retry::IfNotDone && is_answer_lost(&e) => Err(outcome_unknown()),
                        Err(_) if retry != Retry::Never => Err(CLUSTER_NOT_AVAILABLE),
                        Err(error) => Err(unavailable(format_args!(
                            "node {} does not answer: {error}",
                            self.nodes.node_label(node)
                        ))),
                    }
                }
                None => Err(CLUSTER_NOT_AVAILABLE),
            };
            if result != Err(CLUSTER_NOT_AVAILABLE) || retry == Retry::Never || Instant::now() >= deadline {
                return result;
            }
            sleep(RETRY).await;
        }
    }

    /// Serves a peer. If leadership has moved, the peer tries again.
    pub(crate) async fn serve(self: &Arc<Self>, BackupMessage { head, data }: BackupMessage) -> BackupMessage {
        let result = match serde_json::from_slice(&head) {
            Ok(operation) if self.place(&operation) == Some(self.nodes.own_id()) => self.spawn(operation, data).await,
            Ok(_) => Err(CLUSTER_NOT_AVAILABLE),
            Err(error) => Err(unavailable(error)),
        };
        match result {
            Ok(data) => BackupMessage { head: Bytes::new(), data },
            Err(error) => BackupMessage { head: json(&error), data: Bytes::new() },
        }
    }

    /// Runs an operation in a task of its own, so that it finishes even if its caller disconnects.
    fn spawn(self: &Arc<Self>, operation: Operation, data: Bytes) -> BoxFuture<'static, Result<Bytes, ApiError>> {
        let task = spawn(Arc::clone(self).execute(operation, data));
        Box::pin(async { task.await.map_err(unavailable)? })
    }

    fn place(&self, operation: &Operation) -> Option<NodeId> {
        let own = self.nodes.own_id();
        let catalog_leader = || self.meta.leader().filter(|node| *node != own || self.meta.has_leader_lease());
        match operation {
            Operation::List | Operation::Restore { .. } | Operation::Create(_) => catalog_leader(),
            Operation::Stage { node, .. } => Some(*node),
            Operation::Step(id, _) => node_of(id).or(Some(own)),
            Operation::Pin { caller, stream, .. } => {
                match self.meta.stream_id(&caller.account(), stream).map(|id| self.streams.leader(id)) {
                    Some(LeaderLocation::Here(_)) => Some(own),
                    Some(LeaderLocation::Node(node)) => Some(node),
                    Some(LeaderLocation::Unavailable) => None,
                    // Only the catalog's leader can tell that a stream does not exist.
                    None => catalog_leader(),
                }
            }
        }
    }
}
