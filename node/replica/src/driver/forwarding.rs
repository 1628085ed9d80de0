//! Sends a leader's held dead letters to their target streams, with one task for each target (ADR 75).
//!
//! A batch always starts at the oldest letter, and the target skips those that it has. So after any failure, on either
//! side, the task or its successor simply sends again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::backoff::Backoff;
use headwater_core::consumer::encode_forwarded;
use headwater_core::stream::Command;
use headwater_protocol::api::error::{self, ApiError};

use super::Driver;
use crate::Replica;
use crate::machine::Machine;

const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a task waits for further letters. Otherwise they wait for the next tick.
const LINGER: Duration = Duration::from_secs(1);

/// The targets that have a task, each with the reason why its last batch was not stored.
pub(crate) type Forwarding = BTreeMap<String, Option<String>>;

impl Driver {
    /// Starts the tasks that are missing.
    pub(super) fn start_forwarding(self: &Arc<Self>, machine: &Machine) {
        for (target, _) in machine.state().consumers().letters().queues() {
            let mut tasks = self.forwarding.lock();
            if !tasks.contains_key(target) {
                tasks.insert(target.to_owned(), None);
                self.spawn(Arc::clone(self).forward(target.to_owned()));
            }
        }
    }

    async fn forward(self: Arc<Self>, target: String) {
        let has_letters = |machine: &Machine| machine.state().consumers().letters().queue(&target).is_some();
        let (mut backoff, mut has_failed) = (Backoff::new(RETRY_MIN, RETRY_MAX), false);
        while tokio::time::timeout(LINGER, self.until(has_letters)).await.is_ok() && self.status.leads() {
            let stored = self.forward_batch(&target, has_failed).await;
            has_failed = stored.is_err();
            self.turn(|machine, fx| machine.letters_forwarded(&target, stored.as_ref().ok().copied(), fx));
            let why = stored.err().map(|why| why.description.into_owned());
            let previous = self.forwarding.lock().insert(target.clone(), why.clone()).flatten();
            match &why {
                Some(why) if previous.as_ref() != Some(why) && self.status.leads() => {
                    tracing::warn!(stream = self.spec.name, target, why, "dead letters are held back: retrying");
                }
                None if previous.is_some() => {
                    tracing::info!(stream = self.spec.name, target, "dead letters are stored again")
                }
                _ => {}
            }
            if has_failed { tokio::time::sleep(backoff.advance()).await } else { backoff.reset() }
        }
        // An erasure may have dropped the letters that the target failed to store.
        self.turn(|machine, fx| machine.letters_forwarded(&target, Some(0), fx));
        self.forwarding.lock().remove(&target);
    }

    /// Has the target store some letters, and logs that. Returns their size.
    async fn forward_batch(self: &Arc<Self>, target: &str, has_failed: bool) -> Result<u64, ApiError> {
        let replica = Replica(Arc::clone(self));
        let bytes_max = self.read(|machine| machine.letter_batch_bytes(has_failed));
        let batch = replica.read_in_slices(|view, _| view.stream_view().dead_letter_batch(target, bytes_max)).await;
        let mut batch = batch.ok_or(error::CLUSTER_NOT_AVAILABLE)?.map_err(|damaged| {
            error::stream_general(replica.take_read_error().unwrap_or_else(|| damaged.to_string()))
        })?;
        // An R1 stream must not send a letter that a crash could take back, because it would be made again (I-5).
        if !replica.consumers_settled().await {
            return Err(error::CLUSTER_NOT_AVAILABLE);
        }
        batch.pending = replica.read(|view| view.state.bytes_kept_for_letters() * view.voters().len() as u64);
        let sizes: Vec<_> = batch.messages.iter().map(|letter| (letter.seq, letter.encoded_len() as u64)).collect();
        let (sent, mut body) = (batch.through, Vec::new());
        let stored = self.env.routing.store_dead_letters(&self.spec, target, batch).await?;
        encode_forwarded(target, stored.min(sent), &mut body);
        self.command(Command::Consumers(body.into()), None).await.map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        Ok(sizes.iter().filter(|(number, _)| *number <= stored).map(|(_, bytes)| bytes).sum())
    }
}
