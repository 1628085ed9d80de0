//! Visits the subjects that filters cover, a slice at a time.

use std::sync::atomic::{AtomicU64, Ordering};

use headwater_protocol::subject;
use roaring::RoaringBitmap;

use super::plan::Plan;
use super::{SubjectIndex, covers_any, is_everything};
use crate::budget::Budget;
use crate::seq_set::SeqSet;

/// Identifies one assignment of subjects to slots. An index that is recreated or compacted has a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout(u64);

impl Default for Layout {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// A resumable walk, during which the index may change. A matching subject that exists throughout is visited once. A
/// subject that was added meanwhile may be visited whether it matches or not.
#[derive(Debug, Default)]
pub(super) struct Walk {
    layout: Option<Layout>,
    /// How many filters have their subjects in `slots`.
    planned: usize,
    slots: RoaringBitmap,
    next: u32,
}

impl Walk {
    /// Whether the subjects have moved since the last slice, so that the walk must start again.
    pub(super) fn is_stale(&self, index: &SubjectIndex) -> bool {
        self.layout.is_some_and(|layout| layout != index.layout)
    }

    /// Returns whether the walk is complete. `visit` returns false to get the same slot again in the next slice.
    pub(super) fn advance(
        &mut self,
        index: &SubjectIndex,
        filters: &[Box<[u8]>],
        budget: &mut Budget,
        mut visit: impl FnMut(u32, &[u8], &SeqSet, &mut Budget) -> bool,
    ) -> bool {
        self.layout = Some(index.layout);
        while let Some(filter) = filters.get(self.planned) {
            if budget.is_spent() {
                return false;
            }
            self.plan(index, filter, budget);
            self.planned += 1;
        }
        for slot in self.slots.range(self.next..) {
            if budget.is_spent() || index.slab.item(slot).is_some_and(|(name, seqs)| !visit(slot, name, seqs, budget)) {
                return false;
            }
            budget.spend(1);
            self.next = slot + 1;
        }
        true
    }

    fn plan(&mut self, index: &SubjectIndex, filter: &[u8], budget: &mut Budget) {
        budget.spend(4);
        if !is_everything(filter) && !subject::has_wildcards(filter) {
            self.slots.extend(index.slot_of(filter));
        } else if let Some(wildcards) = &index.wildcards {
            let filters = [filter];
            let plan = Plan::new(index, &wildcards.terms, &filters);
            // The subjects of a rare term are tested one by one, and those of frequent terms as bitmaps.
            let candidates = plan.candidates() as u64;
            budget.spend(candidates.min(512) + candidates / 1024);
            self.slots |= plan.slots();
        } else {
            let matches = |slot: &u32| index.slab.subject(*slot).is_some_and(|name| covers_any(&[filter], name));
            budget.spend(u64::from(index.len));
            self.slots.extend(index.slab.allocated().filter(matches));
        }
    }
}
