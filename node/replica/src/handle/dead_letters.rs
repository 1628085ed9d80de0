//! Both ends of a dead letter's way: the stream that holds it, and the target that stores it.

use std::collections::BTreeMap;

use headwater_core::catalog::{StreamEntry, StreamKey};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::NodeId;
use headwater_core::stream::Command;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::Batch;

use crate::Replica;
use crate::machine::Machine;

const IN_MEMORY_AND_CRITICAL: ApiError = ApiError::new(
    503,
    10_023,
    "the target lives in memory, and one of its nodes is at its memory limit: remove messages from the target, or \
     replace it with a stream on disk",
);

/// The dead letters that a stream holds.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DeadLetterStatus {
    pub held_bytes: u64,
    pub max_held_bytes: u64,
    /// Whether the limit is reached, so that publishers wait for the targets, or are rejected if those fail.
    pub is_full: bool,
    /// The targets that have letters waiting.
    pub targets: Vec<DeadLetterTargetStatus>,
}

/// The dead letters that wait for one target.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DeadLetterTargetStatus {
    /// The target's name.
    pub stream: String,
    pub messages: u64,
    pub bytes: u64,
    /// The letters of each consumer, which may have been deleted since.
    pub by_consumer: BTreeMap<String, u64>,
    /// Why the last attempt to store them failed. Only the leader knows.
    pub error: Option<String>,
}

impl Replica {
    pub fn dead_letter_status(&self) -> DeadLetterStatus {
        self.0.read(|machine| {
            let (state, tasks) = (machine.state(), self.0.forwarding.lock());
            let held = state.consumers().letters();
            let targets = held.queues().map(|(target, queue)| DeadLetterTargetStatus {
                stream: target.to_owned(),
                messages: queue.messages(),
                bytes: queue.bytes(),
                by_consumer: queue.by_consumer().map(|(name, count)| (name.to_owned(), count)).collect(),
                error: tasks.get(target).cloned().flatten(),
            });
            DeadLetterStatus {
                held_bytes: held.bytes(),
                max_held_bytes: state.max_held_bytes(),
                is_full: state.is_full_of_letters(),
                targets: targets.collect(),
            }
        })
    }

    /// Rejects a purge or a delete that would make the replicas copy too many dead letters into memory.
    #[doc(hidden)]
    pub fn check_removal(&self, command: &Command) -> Result<(), ApiError> {
        if self.0.env.catalog.format_level() < FormatLevel::RETAINED_LETTERS
            && !matches!(command, Command::DeleteMessage(delete) if delete.erase)
            && self.0.read(|machine| machine.would_copy_too_much(command))
        {
            return Err(error::stream_general(
                "too many held dead letters need these messages: let their target store them first, or raise the \
                 cluster to format level 5",
            ));
        }
        Ok(())
    }

    /// The stream's other nodes, without those that are down.
    fn connected_peers(&self) -> Vec<NodeId> {
        let env = &self.0.env;
        let mut nodes: Vec<NodeId> = env.read_catalog(|catalog| {
            let entry = catalog.stream(self.0.spec.stream);
            entry.map(|entry| entry.members().map(|replica| entry.node_of(replica)).collect()).unwrap_or_default()
        });
        nodes.retain(|node| *node != env.own_id() && env.is_up(*node));
        nodes
    }

    /// Stores dead letters from the stream `source`. Returns the number up to which they are as durable as this stream
    /// promises, which covers at least the first.
    #[doc(hidden)]
    pub async fn store_dead_letters(&self, source: &str, batch: &Batch) -> Result<u64, ApiError> {
        let first = batch.messages.first().map_or(0, |letter| letter.seq);
        let admitted = |machine: &Machine| {
            Some(machine.leader()?.admission.last_letter_from(machine.state(), source, batch.incarnation))
        };
        let (env, key) = (&self.0.env, StreamKey::new(self.0.spec.account.as_str(), source));
        let is_source_in_memory = env.read_catalog(|c| c.stream_by_name(&key).is_some_and(StreamEntry::is_in_memory));
        let through = loop {
            self.until_not_full().await;
            let peers = self.connected_peers();
            let claim_at_peers = |bytes: u64| env.claim_memory_reserve(&peers, bytes);
            let (result, through, read) = self.0.admit(|machine, facts, fx| {
                let result = if machine.claim_memory_for_letters(batch, is_source_in_memory, claim_at_peers) {
                    machine.admit_dead_letters(source, batch, self.0.now(), facts, fx)
                } else {
                    Err(IN_MEMORY_AND_CRITICAL)
                };
                (result, admitted(machine), machine.store().take_pending_read())
            });
            // The rejection of a later letter is reported when that one comes first.
            if let Some(through) = through.filter(|through| *through >= first) {
                break through;
            }
            result?;
            match read {
                Some(read) => read.await,
                None => tokio::task::yield_now().await,
            }
        };
        let is_applied = |machine: &Machine| {
            !machine.state().is_applying() && machine.state().last_letter_from(source, batch.incarnation) >= through
        };
        // The sequencer forgets the letters in flight if it restarts.
        self.0.until(|machine| is_applied(machine) || admitted(machine) < Some(through)).await;
        if self.0.read(is_applied) && self.settled().await { Ok(through) } else { Err(error::CLUSTER_NOT_AVAILABLE) }
    }
}
