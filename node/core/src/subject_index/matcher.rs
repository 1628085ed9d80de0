//! Tests many subjects against many filters without comparing every pair.

use headwater_protocol::subject::FilterSet;

use super::{covers_any, is_everything};

/// Up to this many filters, or this many subjects, comparing every pair is cheaper than building a set.
pub(super) const LINEAR_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Matcher<'a, F> {
    filters: &'a [F],
    tested: usize,
    set: Option<FilterSet<'a>>,
}

impl<'a, F: AsRef<[u8]>> Matcher<'a, F> {
    pub(crate) fn new(filters: &'a [F]) -> Self {
        let filters = if filters.iter().any(|filter| is_everything(filter.as_ref())) { &[] } else { filters };
        Self { filters, tested: 0, set: None }
    }

    /// Whether any filter covers the subject. An empty list covers every subject.
    pub(crate) fn covers(&mut self, subject: &[u8]) -> bool {
        self.tested += 1;
        if self.filters.len().min(self.tested) <= LINEAR_MAX {
            return covers_any(self.filters, subject);
        }
        self.set.get_or_insert_with(|| FilterSet::of(self.filters)).overlapping(subject).is_some()
    }
}
