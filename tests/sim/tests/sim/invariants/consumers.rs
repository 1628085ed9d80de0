//! A consumer gets only what its filter matches, skips nothing, and never gets a message again after a confirmed ack.

use anyhow::{Context as _, Result, ensure};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::StreamState;

use super::Audit;
use super::ledger::Ledger;
use crate::client;

/// Subjects are `STREAM.<letter>.<key>`, and a consumer's name lists the letters that it filters on.
pub(crate) const CONSUMERS: [&str; 3] = ["a", "b", "ab"];

/// A consumer is done with a message.
#[derive(Debug)]
pub(super) struct Receipt {
    pub(super) settled_at: u64,
    /// When a client got the confirmation of its ack.
    confirmed_at_ms: Option<u64>,
}

fn matches(consumer: &str, subject: &str) -> bool {
    subject.split('.').nth(1).is_some_and(|letter| consumer.contains(letter))
}

/// The existing consumers that match `subject`.
pub(super) fn interested(state: &StreamState, subject: &str) -> impl Iterator<Item = &'static str> {
    CONSUMERS.into_iter().filter(move |name| matches(name, subject) && state.consumers().id_of(name).is_some())
}

impl Ledger {
    /// A consumer may give up a message only after a client's ack.
    pub(super) fn check_consumers(&mut self, state: &StreamState) -> Result<()> {
        for name in CONSUMERS {
            let Some((_, consumer)) = state.consumers().by_name(name) else { continue };
            for seq in self.live.range(..=consumer.delivered().stream.get()) {
                let message = self.messages.get_mut(seq).expect("it is live");
                let is_open = !message.receipts.contains_key(name) && matches(name, &message.subject);
                if is_open && consumer.pending(StreamSeq::new(*seq)).is_none() {
                    ensure!(self.acks_sent.contains(&(name, *seq)), "consumer {name} skipped {seq}");
                    message
                        .receipts
                        .insert(name, Receipt { settled_at: state.applied().index.get(), confirmed_at_ms: None });
                }
            }
        }
        Ok(())
    }
}

impl Audit {
    /// Checks a message that answers a pull request of `pulled_at_ms`.
    pub(crate) fn delivered(
        &mut self,
        consumer: &str,
        seq: u64,
        got: &client::Message,
        pulled_at_ms: u64,
    ) -> Result<()> {
        self.revealed(seq, &got.payload)?;
        let message = self.ledger.message(seq)?;
        ensure!(message.subject == got.subject && matches(consumer, &message.subject), "{consumer} got {message:?}");
        let confirmed_at_ms = message.receipts.get(consumer).and_then(|receipt| receipt.confirmed_at_ms);
        let is_confirmed = confirmed_at_ms.is_some_and(|at| at < pulled_at_ms);
        ensure!(!is_confirmed, "consumer {consumer} got {seq} again after its ack was confirmed");
        Ok(())
    }

    /// A confirmed ack is as durable as a message.
    pub(crate) fn ack_confirmed(&mut self, consumer: &str, seq: u64) -> Result<()> {
        let message = self.ledger.message(seq)?;
        let receipt = message.receipts.get_mut(consumer);
        if receipt.is_none() && message.removed_at.is_some() {
            return Ok(());
        }
        let receipt = receipt.with_context(|| format!("{consumer}'s ack of {seq} was confirmed and never applied"))?;
        receipt.confirmed_at_ms.get_or_insert(self.journal.now_ms());
        self.history.promise(receipt.settled_at);
        Ok(())
    }
}
