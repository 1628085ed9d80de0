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
    /// Also if an attempt may have taken effect, but then no later error proves that the operation failed.
    TrackingDoubt,
    Never,
}

impl Retry {
    fn of(operation: &Operation) -> Self {
        match operation {
            // These change no stream. At worst, a repetition leaves an unused transfer, which expires.
            Operation::List | Operation::Pin { .. } | Operation::Restore { .. } | Operation::Stage { .. } => {
                Self::Always
            }
            // A reservation creates at most one stream, so a repetition is harmless. But it is rejected if the stream
            // was created and another client has deleted it since.
            Operation::Create(_) => Self::TrackingDoubt,
            // A transfer lives on one node, so there is no new leader to wait for.
            Operation::Step(..) => Self::Never,
        }
    }
}

/// Decides when the attempts at one operation end, and with which result.
struct Attempts {
    retry: Retry,
    is_in_doubt: bool,
}

impl Attempts {
    fn new(retry: Retry) -> Self {
        Self { retry, is_in_doubt: false }
    }

    /// Takes the result of an attempt. Returns the operation's result, or `None` to try again.
    fn record(&mut self, result: Result<Bytes, ApiError>, is_overdue: bool) -> Option<Result<Bytes, ApiError>> {
        let Err(error) = &result else { return Some(result) };
        let is_unknown = self.retry == Retry::TrackingDoubt && *error == outcome_unknown();
        self.is_in_doubt |= is_unknown;
        if (is_unknown || *error == CLUSTER_NOT_AVAILABLE) && self.retry != Retry::Never && !is_overdue {
            return None;
        }
        Some(if self.is_in_doubt { Err(outcome_unknown()) } else { result })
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
        let mut attempts = Attempts::new(retry);
        loop {
            let result = match self.place(&operation) {
                Some(node) if node == self.nodes.own_id() => self.spawn(operation.clone(), data.clone()).await,
                Some(node) => {
                    let request = BackupMessage { head: json(&operation), data: data.clone() };
                    match peer::call(&self.transport, node, &request, CALL_TIMEOUT).await {
                        Ok(reply) if reply.head.is_empty() => Ok(reply.data),
                        Ok(reply) => Err(serde_json::from_slice(&reply.head).unwrap_or_else(unavailable)),
                        Err(e) if retry == Retry::TrackingDoubt && is_answer_lost(&e) => Err(outcome_unknown()),
                        Err(_) if retry != Retry::Never => Err(CLUSTER_NOT_AVAILABLE),
                        Err(error) => Err(unavailable(format_args!(
                            "node {} does not answer: {error}",
                            self.nodes.node_label(node)
                        ))),
                    }
                }
                None => Err(CLUSTER_NOT_AVAILABLE),
            };
            if let Some(result) = attempts.record(result, Instant::now() >= deadline) {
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

#[cfg(test)]
mod tests {
    use headwater_protocol::api::backup::STREAM_EXISTS;

    use super::*;

    /// The attempts at a create that is to be tried again after `error`.
    fn create_after(error: ApiError) -> Attempts {
        let mut attempts = Attempts::new(Retry::TrackingDoubt);
        assert_eq!(attempts.record(Err(error), false), None);
        attempts
    }

    #[test]
    fn a_create_in_doubt_is_retried_until_it_succeeds() {
        let mut attempts = create_after(outcome_unknown());
        assert_eq!(attempts.record(Err(CLUSTER_NOT_AVAILABLE), false), None);
        assert_eq!(attempts.record(Ok(Bytes::new()), false), Some(Ok(Bytes::new())));
    }

    #[test]
    fn a_create_that_fails_after_a_doubt_has_an_unknown_outcome() {
        for (last, is_overdue) in [(STREAM_EXISTS, false), (CLUSTER_NOT_AVAILABLE, true), (outcome_unknown(), true)] {
            let mut attempts = create_after(outcome_unknown());
            assert_eq!(attempts.record(Err(CLUSTER_NOT_AVAILABLE), false), None);
            assert_eq!(attempts.record(Err(last), is_overdue), Some(Err(outcome_unknown())));
        }
    }

    #[test]
    fn a_create_that_was_never_in_doubt_keeps_its_error() {
        for (last, is_overdue) in [(STREAM_EXISTS, false), (CLUSTER_NOT_AVAILABLE, true)] {
            let mut attempts = create_after(CLUSTER_NOT_AVAILABLE);
            assert_eq!(attempts.record(Err(last.clone()), is_overdue), Some(Err(last)));
        }
    }

    #[test]
    fn a_step_of_a_transfer_is_not_retried() {
        let mut attempts = Attempts::new(Retry::of(&Operation::Step(String::new(), Step::Commit)));
        assert_eq!(attempts.record(Err(CLUSTER_NOT_AVAILABLE), false), Some(Err(CLUSTER_NOT_AVAILABLE)));
    }
}
