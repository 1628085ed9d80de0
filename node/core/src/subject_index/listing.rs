//! One page of the sorted subjects that a filter covers, found a slice at a time.

use std::collections::BTreeMap;

use super::walk::Walk;
use super::{SubjectIndex, covers_any};
use crate::budget::Budget;
use crate::hash::mix64;

/// Subjects that are sampled to find where a page starts.
const SAMPLES: u64 = 1024;
/// Budget units for adding a subject to a sorted map.
const INSERT_COST: u64 = 8;
/// The bytes of a subject that take one more unit to compare.
const COMPARED_UNIT_BYTES: u64 = 256;
/// The same for measuring and copying it.
const INSERTED_UNIT_BYTES: u64 = 32;

type Counts = BTreeMap<Box<[u8]>, u64>;

/// A page after the first takes three passes, so that the subjects before it need not be copied.
#[derive(Debug)]
enum Pass {
    /// Takes a uniform sample.
    Sample(Vec<Box<[u8]>>),
    /// Counts the subjects from the previous sample up to each one.
    Rank(Vec<(Box<[u8]>, usize)>),
    /// Collects the lowest subjects in `start..end`, where `end` is the lowest subject that did not fit. The first
    /// `skip` of them precede the page.
    Collect { start: Box<[u8]>, skip: usize, end: Option<Box<[u8]>> },
}

/// The size of a subject and its count in JSON.
fn listed_bytes(subject: &[u8], messages: u64) -> usize {
    let escaped = subject.iter().filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\')).count();
    let digits = messages.checked_ilog10().unwrap_or(0) as usize + 1;
    // The strict check is many times faster.
    let text = std::str::from_utf8(subject).map_or_else(|_| String::from_utf8_lossy(subject).len(), str::len);
    text + 5 * escaped + digits + r#""":,"#.len()
}

/// A resumable [`SubjectIndex::subjects_page`]. Subjects that are added or removed meanwhile may or may not be counted.
#[derive(Debug)]
pub struct SubjectListing {
    filter: [Box<[u8]>; 1],
    offset: usize,
    limit: usize,
    bytes_max: usize,
    pass: Pass,
    walk: Walk,
    /// Matches of this pass so far.
    total: usize,
    lowest: Counts,
    /// The [`listed_bytes`] of `lowest`.
    bytes: usize,
}

impl SubjectListing {
    /// Lists up to `limit` subjects, after the first `offset`. The page ends early, but not before its first subject,
    /// where it would exceed `bytes_max` as JSON.
    pub fn new(filter: &[u8], offset: usize, limit: usize, bytes_max: usize) -> Self {
        let pass = if offset == 0 {
            Pass::Collect { start: Box::default(), skip: 0, end: None }
        } else {
            Pass::Sample(Vec::new())
        };
        let (walk, lowest) = (Walk::default(), Counts::new());
        Self { filter: [filter.into()], offset, limit, bytes_max, pass, walk, total: 0, lowest, bytes: 0 }
    }

    /// Runs one slice and returns whether the page is complete.
    pub fn advance(&mut self, index: &SubjectIndex, budget: &mut Budget) -> bool {
        if self.walk.is_stale(index) {
            *self = Self::new(&self.filter[0], self.offset, self.limit, self.bytes_max);
        }
        while self.advance_pass(index, budget) {
            self.pass = match &mut self.pass {
                Pass::Collect { .. } => return true,
                _ if self.offset >= self.total => return true,
                Pass::Sample(samples) => {
                    samples.sort_unstable();
                    Pass::Rank(samples.drain(..).map(|sample| (sample, 0)).collect())
                }
                Pass::Rank(samples) => {
                    let (mut start, mut skip) = (Box::default(), self.offset);
                    for (sample, below) in samples.drain(..) {
                        let Some(left) = skip.checked_sub(below) else { break };
                        (start, skip) = (sample, left);
                    }
                    Pass::Collect { start, skip, end: None }
                }
            };
            (self.walk, self.total) = (Walk::default(), 0);
        }
        false
    }

    /// How many subjects match.
    pub fn total(&self) -> usize {
        self.total
    }

    /// How many subjects the listing currently holds in memory.
    pub fn held(&self) -> usize {
        match &self.pass {
            Pass::Sample(samples) => samples.len(),
            Pass::Rank(samples) => samples.len(),
            Pass::Collect { .. } => self.lowest.len(),
        }
    }

    /// The subjects of the page in order, with their message counts.
    pub fn into_page(self) -> impl Iterator<Item = (Box<[u8]>, u64)> {
        let skip = if let Pass::Collect { skip, .. } = self.pass { skip } else { 0 };
        self.lowest.into_iter().skip(skip)
    }

    fn advance_pass(&mut self, index: &SubjectIndex, budget: &mut Budget) -> bool {
        let Self { filter, limit, bytes_max, pass, walk, total, lowest, bytes, offset: _ } = self;
        let filter = filter.as_slice();
        walk.advance(index, filter, budget, |slot, subject, seqs, budget| {
            budget.spend(subject.len() as u64 / COMPARED_UNIT_BYTES);
            if !covers_any(filter, subject) {
                return true;
            }
            *total += 1;
            match pass {
                Pass::Sample(samples) if (samples.len() as u64) < SAMPLES => samples.push(subject.into()),
                Pass::Sample(samples) => {
                    if let Some(replaced) = samples.get_mut(mix64(*total as u64, 1) as usize % *total) {
                        *replaced = subject.into();
                    }
                }
                Pass::Rank(samples) => {
                    budget.spend(1);
                    let above = samples.partition_point(|(sample, _)| **sample <= *subject);
                    if let Some((_, below)) = samples.get_mut(above) {
                        *below += 1;
                    }
                }
                Pass::Collect { start, skip, end } => {
                    if **start <= *subject && end.as_deref().is_none_or(|end| subject < end) {
                        budget.spend(INSERT_COST + subject.len() as u64 / INSERTED_UNIT_BYTES);
                        let messages = seqs.len() + index.omitted_at(slot);
                        *bytes += listed_bytes(subject, messages);
                        if let Some(former) = lowest.insert(subject.into(), messages) {
                            *bytes -= listed_bytes(subject, former);
                        }
                        while (lowest.len() > limit.saturating_add(*skip)
                            || (*bytes > *bytes_max && lowest.len() > *skip + 1))
                            && let Some((last, messages)) = lowest.pop_last()
                        {
                            *bytes -= listed_bytes(&last, messages);
                            *end = Some(last);
                        }
                    }
                }
            }
            true
        })
    }
}
