//! Compares what publishers sent and were told with what the stream holds in the end.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};

use crate::workloads::durable::Stored;

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Stored(u64),
    Rejected(String),
    /// It may be stored at any later time, or never.
    Unknown,
}

/// Messages that were sent on one connection without waiting for answers.
#[derive(Debug)]
pub(super) struct Burst {
    is_atomic: bool,
    len: usize,
    /// One for each message, or for an atomic batch that of its commit. Empty until the answers are in.
    pub(super) outcomes: Vec<Outcome>,
}

#[derive(Default)]
pub(super) struct Sent {
    pub(super) bursts: Vec<Burst>,
    /// The last sequences that stream info has shown.
    pub(super) ends: BTreeSet<u64>,
}

pub(super) fn payload(burst: usize, nth: usize) -> String {
    format!("{burst}.{nth}")
}

impl Sent {
    /// Returns the number of the new burst.
    pub(super) fn begin(&mut self, is_atomic: bool, len: usize) -> usize {
        self.bursts.push(Burst { is_atomic, len, outcomes: Vec::new() });
        self.bursts.len() - 1
    }

    pub(super) fn check(&self, stored: &[Stored]) -> Result<()> {
        let mut seqs = BTreeMap::new();
        for (Stored { seq, payload }, expected) in stored.iter().zip(1..) {
            ensure!(*seq == expected, "message {expected} is missing");
            ensure!(seqs.insert(payload.as_str(), *seq).is_none(), "{payload} is stored again at {seq}");
        }
        for (number, burst) in self.bursts.iter().enumerate() {
            let found = Vec::from_iter((0..burst.len).map(|nth| seqs.remove(payload(number, nth).as_str())));
            let verdict = if burst.is_atomic { self.check_atomic(burst, &found) } else { check_order(burst, &found) };
            verdict.with_context(|| format!("burst {number}, {burst:?}, is stored at {found:?}"))?;
        }
        ensure!(seqs.is_empty(), "nobody sent {seqs:?}");
        Ok(())
    }

    fn check_atomic(&self, burst: &Burst, found: &[Option<u64>]) -> Result<()> {
        let is_whole = found.windows(2).all(|pair| pair[0].map(|seq| seq + 1) == pair[1]);
        ensure!(is_whole, "the batch is not in one piece");
        let is_seen_in_part = found[..burst.len - 1].iter().flatten().any(|seq| self.ends.contains(seq));
        ensure!(!is_seen_in_part, "the stream once ended within the batch");
        burst.outcomes.iter().try_for_each(|commit| check_answer(commit, found[burst.len - 1]))
    }
}

/// A message in doubt may be overtaken, so only the acknowledged ones must be in order.
fn check_order(burst: &Burst, found: &[Option<u64>]) -> Result<()> {
    let answered = || burst.outcomes.iter().zip(found);
    answered().try_for_each(|(outcome, seq)| check_answer(outcome, *seq))?;
    let acknowledged = answered().filter(|(outcome, _)| matches!(outcome, Outcome::Stored(_)));
    ensure!(acknowledged.map(|(_, seq)| seq).is_sorted(), "the messages are out of order");
    Ok(())
}

fn check_answer(outcome: &Outcome, found: Option<u64>) -> Result<()> {
    match outcome {
        Outcome::Stored(seq) => ensure!(found == Some(*seq), "what was acknowledged as {seq} is not there"),
        Outcome::Rejected(why) => ensure!(found.is_none(), "it is stored, although it was rejected: {why}"),
        Outcome::Unknown => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Rejected, Stored as At, Unknown};
    use super::*;

    /// Judges a burst of two messages, beside a message `1.0` in doubt.
    fn accepts(is_atomic: bool, outcomes: &[Outcome], ends: &[u64], payloads: &[&str]) -> bool {
        let mut sent = Sent { ends: ends.iter().copied().collect(), ..Sent::default() };
        sent.bursts.push(Burst { is_atomic, len: 2, outcomes: outcomes.to_vec() });
        sent.begin(false, 1);
        let stored = payloads.iter().zip(1..).map(|(payload, seq)| Stored { seq, payload: (*payload).into() });
        sent.check(&Vec::from_iter(stored)).is_ok()
    }

    #[test]
    fn acknowledged_messages_are_stored_once_and_in_order() {
        assert!(accepts(false, &[At(1), At(3)], &[], &["0.0", "1.0", "0.1"]));
        assert!(accepts(false, &[Unknown, At(1)], &[], &["0.1", "0.0"]));
        assert!(!accepts(false, &[At(2), At(1)], &[], &["0.1", "0.0"]));
        assert!(!accepts(false, &[At(1), At(2)], &[], &["0.0"]));
        assert!(!accepts(false, &[Unknown, Unknown], &[], &["0.0", "0.0"]));
        assert!(!accepts(false, &[Rejected(String::new()), Unknown], &[], &["0.0"]));
        assert!(!accepts(false, &[], &[], &["0.2"]));
    }

    #[test]
    fn an_atomic_batch_is_whole_or_absent() {
        assert!(accepts(true, &[At(3)], &[1, 3], &["1.0", "0.0", "0.1"]));
        assert!(accepts(true, &[Unknown], &[], &[]));
        assert!(!accepts(true, &[At(2)], &[], &[]));
        assert!(!accepts(true, &[Unknown], &[], &["0.0"]));
        assert!(!accepts(true, &[Unknown], &[], &["0.1"]));
        assert!(!accepts(true, &[Unknown], &[], &["0.0", "1.0", "0.1"]));
        assert!(!accepts(true, &[At(2)], &[1], &["0.0", "0.1"]));
        assert!(!accepts(true, &[Rejected(String::new())], &[], &["0.0", "0.1"]));
    }
}
