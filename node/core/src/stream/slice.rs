//! The inputs of one slice of an entry, and the reasons why a slice stops early.

use std::cell::Cell;

use super::{Damaged, Records};
use crate::budget::Budget;
use crate::frame::{Frame, Record, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};

/// Why a step did not finish.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    /// The budget is spent.
    Yield,
    /// The record is not in memory yet.
    Read(StreamSeq),
    Damaged(Damaged),
}

/// The records and the budget of a slice.
///
/// A step checks the budget before a piece of work and spends afterwards, so every slice makes progress.
pub(super) struct Source<'a> {
    /// Holds the messages that the store does not have yet.
    pub(super) frame: Option<&'a Frame>,
    pub(super) records: &'a dyn Records,
    /// The time in the entry's frame.
    pub(super) now: Timestamp,
    pub(super) budget: Cell<Budget>,
    /// False if the entry is applied in one call, which then waits for the disk.
    pub(super) is_sliced: bool,
}

impl Source<'_> {
    pub(super) fn with<T>(&self, seq: StreamSeq, read: impl FnOnce(&Record<'_>) -> T) -> Result<T, Stop> {
        if let Some(record) = self.frame.and_then(|frame| frame.by_seq(seq)) {
            return Ok(read(&record));
        }
        if self.is_sliced && !self.records.is_ready(seq) {
            return Err(Stop::Read(seq));
        }
        let stored = self.records.stored_record(seq).map_err(Stop::Damaged)?;
        match stored.as_ref().map(StoredRecord::as_record) {
            Some(record) if record.seq == seq => Ok(read(&record)),
            _ => Err(Stop::Damaged(Damaged { seq })),
        }
    }

    pub(super) fn check(&self) -> Result<(), Stop> {
        if self.budget.get().is_spent() { Err(Stop::Yield) } else { Ok(()) }
    }

    pub(super) fn spend(&self, units: u64) {
        let mut budget = self.budget.get();
        budget.spend(units);
        self.budget.set(budget);
    }

    /// Runs resumable work, which returns `None` if the budget did not suffice.
    pub(super) fn run<T>(&self, work: impl FnOnce(&mut Budget) -> Option<T>) -> Result<T, Stop> {
        let mut budget = self.budget.get();
        let result = work(&mut budget);
        self.budget.set(budget);
        result.ok_or(Stop::Yield)
    }
}
