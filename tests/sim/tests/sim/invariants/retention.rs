//! Purges and limits remove exactly what a naive model removes. Any other removal needs a reason, and an idle stream
//! keeps no message that has one.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Command, DeleteMessage, Purge, StreamState};
use headwater_protocol::api::stream_config::Retention;

use super::consumers::interested;
use super::ledger::{Ledger, Message};
use crate::journal::Journal;

impl Ledger {
    /// The messages that are not due for removal, newest first.
    fn kept(&self) -> impl Iterator<Item = (u64, &Message)> {
        self.live.iter().rev().filter(|seq| !self.due.contains_key(seq)).map(|seq| (*seq, &self.messages[seq]))
    }

    pub(super) fn purge(&mut self, index: u64, purge: Purge) {
        let prefix = purge.filter.as_deref().unwrap_or_default().trim_end_matches('*');
        let covers = |(seq, message): &(u64, &Message)| {
            message.subject.starts_with(prefix) && purge.seq.is_none_or(|end| *seq < end.get())
        };
        let covered: Vec<u64> =
            self.kept().filter(covers).skip(purge.keep.unwrap_or(0) as usize).map(|(seq, _)| seq).collect();
        self.due.extend(covered.into_iter().map(|seq| (seq, "removed-by-purge")));
        // The leader has filled in `up_to_last`.
        self.requests.insert(index, Command::Purge(Purge { up_to_last: StreamSeq::ZERO, ..purge }));
    }

    pub(super) fn delete(&mut self, index: u64, delete: DeleteMessage) {
        if self.live.contains(&delete.seq.get()) {
            self.due.insert(delete.seq.get(), "removed-by-delete");
            self.requests.insert(index, Command::DeleteMessage(delete));
        }
    }

    /// The entry of the latest such request.
    pub(super) fn index_of(&self, request: &Command) -> Result<u64> {
        let found = self.requests.iter().rfind(|(_, command)| *command == request);
        Ok(*found.with_context(|| format!("{request:?} succeeded without an entry"))?.0)
    }

    /// An interest stream drops a new message that no consumer matches before a limit can count it.
    pub(super) fn drop_if_unwanted(&mut self, seq: u64, state: &StreamState) {
        let is_wanted = interested(state, &self.messages[&seq].subject).next().is_some();
        if self.config(state).retention == Retention::Interest && !is_wanted {
            self.due.insert(seq, "removed-without-interest");
        }
    }

    /// One update can change the retention to interest and lower a limit. What the first removes does not count.
    pub(super) fn reconfigure(&mut self, state: &StreamState, clock: Timestamp) {
        const UNNEEDED: &str = "removed-without-interest";
        let is_dropped = |seq: &u64| {
            !state.is_live(StreamSeq::new(*seq)) && self.reason_to_remove(*seq, state, clock) == Some(UNNEEDED)
        };
        let dropped: Vec<u64> = self.live.iter().copied().filter(is_dropped).collect();
        self.due.extend(dropped.into_iter().map(|seq| (seq, UNNEEDED)));
        self.enforce_limits(state);
    }

    pub(super) fn enforce_limits(&mut self, state: &StreamState) {
        let config = self.config(state);
        if config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject) <= 0 {
            return;
        }
        let exceeds = |value: u64, limit: i64| limit > 0 && value > limit as u64;
        let (mut count, mut bytes, mut per_subject, mut excess) = (0, 0, BTreeMap::new(), Vec::new());
        for (seq, message) in self.kept() {
            let rank = per_subject.entry(&message.subject).and_modify(|rank| *rank += 1).or_insert(1);
            if exceeds(*rank, config.max_msgs_per_subject) {
                excess.push((seq, "removed-by-subject-limit"));
                continue;
            }
            count += 1;
            bytes += message.bytes;
            if exceeds(count, config.max_msgs) || exceeds(bytes, config.max_bytes) {
                excess.push((seq, "removed-by-limit"));
            }
        }
        self.due.extend(excess);
    }

    fn reason_to_remove(&self, seq: u64, state: &StreamState, clock: Timestamp) -> Option<&'static str> {
        let (config, message) = (self.configs.get(&state.generation().get())?, &self.messages[&seq]);
        let mut acks = interested(state, &message.subject).map(|consumer| self.acks_sent.contains(&(consumer, seq)));
        match config.retention {
            Retention::WorkQueue if acks.any(|is_acked| is_acked) => Some("removed-from-work-queue"),
            Retention::Interest if acks.all(|is_acked| is_acked) => Some("removed-without-interest"),
            _ if config.max_age > 0 && message.ts + config.max_age as u64 <= clock.get() => Some("removed-by-age"),
            _ => None,
        }
    }

    pub(super) fn check_removals(&mut self, state: &StreamState, clock: Timestamp, journal: &Journal) -> Result<()> {
        let index = state.applied().index.get();
        let count = self.live.len().checked_sub(state.messages() as usize).context("a removed message is back")?;
        let gone: Vec<u64> = self.live.extract_if(.., |seq| !state.is_live(StreamSeq::new(*seq))).take(count).collect();
        ensure!(gone.len() == count, "the stream counts fewer messages than it holds");
        for seq in gone {
            let reason = self.due.remove(&seq).or_else(|| self.reason_to_remove(seq, state, clock));
            let message = self.message(seq)?;
            journal.count(
                reason.with_context(|| format!("entry {index} removed {seq} without a reason: {message:?}"))?,
                1,
            );
            message.removed_at = Some(index);
        }
        ensure!(self.due.is_empty(), "entry {index} left {:?}", self.due);
        Ok(())
    }

    /// Why an idle stream is not finished: a message is still to be removed or consumed.
    pub(crate) fn unfinished(&self, state: &StreamState, clock: Timestamp) -> Option<(u64, &'static str)> {
        self.live.iter().find_map(|seq| {
            let message = &self.messages[seq];
            let is_unconsumed = interested(state, &message.subject).any(|name| !message.receipts.contains_key(name));
            Some((*seq, is_unconsumed.then_some("consumed").or_else(|| self.reason_to_remove(*seq, state, clock))?))
        })
    }
}
