//! What an audit found.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The check that a finding violates. The crate's documentation lists I1 to I8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Invariant {
    /// I1: an acknowledged message can't be read at its acknowledged sequence.
    Lost,
    /// I2: one sequence holds two contents.
    TwoContents,
    /// I3: a sequence went backwards.
    WentBack,
    /// I4: a message is stored twice.
    Duplicated,
    /// I5: a publisher's order is broken.
    Reordered,
    /// I6: two views differ.
    ViewsDiffer,
    /// I7: a reported count differs from the recount.
    WrongCount,
    /// I8: a consumer is beyond the stream, or wasn't given every message once.
    Consumer,
    /// The audit couldn't read something, so that part is unchecked.
    Unread,
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub invariant: Invariant,
    /// The node and read method, or empty if the finding concerns no single view.
    pub view: String,
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.text)?;
        if self.view.is_empty() { Ok(()) } else { write!(f, " ({})", self.view) }
    }
}

/// The result of an audit. Its text form is what `headwater demo` and the tests print.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// Messages in the ledger.
    pub sent: u64,
    pub confirmed: u64,
    /// Acknowledged messages that some view lacks or holds with different content.
    pub lost: u64,
    /// Messages stored more than once in some view.
    pub duplicated: u64,
    /// Messages stored before an earlier one of their publisher.
    pub reordered: u64,
    /// Acknowledged messages that limits or deletes removed on purpose.
    pub removed: u64,
    /// Unacknowledged messages that were stored anyway, which is allowed.
    pub stored_unconfirmed: u64,
    /// Messages read over all views.
    pub read: u64,
    /// The views that were compared: one for each node and read method.
    pub views: Vec<String>,
    pub seconds: f64,
    /// The first few findings of each kind; `counts` has them all.
    pub findings: Vec<Finding>,
    pub counts: BTreeMap<Invariant, u64>,
}

/// Findings kept per kind; more would only repeat.
const KEPT: u64 = 10;

impl Report {
    /// True if nothing at all is wrong, and everything could be read.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    /// Records a finding.
    pub(crate) fn find(&mut self, invariant: Invariant, view: &str, text: impl Into<String>) {
        let count = self.counts.entry(invariant).or_default();
        *count += 1;
        if *count <= KEPT {
            self.findings.push(Finding { invariant, view: view.to_owned(), text: text.into() });
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "acknowledged {}, lost {}, duplicated {}, reordered {}",
            self.confirmed, self.lost, self.duplicated, self.reordered
        )?;
        writeln!(
            f,
            "sent {}, removed on purpose {}, stored without an ack {}; {} messages read in {} views, {:.1} s",
            self.sent,
            self.removed,
            self.stored_unconfirmed,
            self.read,
            self.views.len(),
            self.seconds
        )?;
        for (invariant, count) in &self.counts {
            writeln!(f, "{invariant:?}: {count}")?;
        }
        self.findings.iter().try_for_each(|finding| writeln!(f, "  {finding}"))
    }
}
