//! Turns filters into the sets of subjects that they cover. See [`super::terms`] for *depth*, *term*, *rare* and
//! *frequent*.

use headwater_protocol::subject;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::terms::{Frequent, POSITIONS_MAX, Term, Terms, depth_of};
use super::timeline::Columns;
use super::{SubjectIndex, is_everything};

/// The subjects of one depth that one filter covers.
#[derive(Debug)]
enum Source<'a> {
    /// The subject of a literal filter.
    Slot(u32),
    /// The filter's rarest term has `len` subjects, and each must be tested against the filter.
    Rare { filter: &'a [u8], term: Term<'a>, len: usize },
    /// The filter has a literal token beyond the indexed positions, so each subject of its rarest term must be tested
    /// against it.
    Deep { filter: &'a [u8], term: &'a Frequent },
    /// The subjects that have all of these terms. There is at least one, and the least frequent comes first.
    Frequent(SmallVec<[&'a Frequent; 4]>),
}

/// A union of sources, which may overlap.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    index: &'a SubjectIndex,
    terms: &'a Terms,
    sources: Vec<Source<'a>>,
    /// The depths at which a single filter is known to cover every subject, ascending.
    whole_depths: SmallVec<[usize; 4]>,
}

impl<'a> Plan<'a> {
    pub(super) fn new<F: AsRef<[u8]>>(index: &'a SubjectIndex, terms: &'a Terms, filters: &'a [F]) -> Self {
        let mut plan = Self { index, terms, sources: Vec::new(), whole_depths: SmallVec::new() };
        if filters.is_empty() || filters.iter().any(|filter| is_everything(filter.as_ref())) {
            plan.add_filter(b">");
        } else {
            let mut distinct: SmallVec<[&[u8]; 4]> = filters.iter().map(AsRef::as_ref).collect();
            distinct.sort_unstable();
            distinct.dedup();
            distinct.into_iter().for_each(|filter| plan.add_filter(filter));
        }
        plan
    }

    fn add_filter(&mut self, filter: &'a [u8]) {
        if !subject::has_wildcards(filter) {
            self.sources.extend(self.index.slot_of(filter).map(Source::Slot));
            return;
        }
        let least = depth_of(filter);
        let most = if filter == b">" || filter.ends_with(b".>") { usize::MAX } else { least };
        let is_deep = subject::tokens(filter).skip(POSITIONS_MAX).any(|token| !matches!(token, b"*" | b">"));
        for (&depth, &subjects) in self.terms.depths().range(least..=most) {
            self.add_depth(filter, is_deep, depth, subjects);
        }
    }

    fn add_depth(&mut self, filter: &'a [u8], is_deep: bool, depth: usize, subjects: u32) {
        let terms = self.terms;
        let mut required: SmallVec<[_; 4]> = subject::tokens(filter)
            .take(POSITIONS_MAX)
            .enumerate()
            .filter(|(_, token)| !matches!(*token, b"*" | b">"))
            .map(|(position, token)| Term { depth, position, token })
            .map(|term| (term, terms.frequent(term)))
            // A term that every subject of this depth has excludes nothing.
            .filter(|(_, frequent)| frequent.is_none_or(|frequent| frequent.len < subjects))
            .collect();
        if required.is_empty() {
            let Err(at) = self.whole_depths.binary_search(&depth) else { return };
            if !is_deep {
                self.whole_depths.insert(at, depth);
            }
            required.push((Term::end(depth), terms.frequent(Term::end(depth))));
        }
        let rare = required.iter().filter(|(_, frequent)| frequent.is_none());
        match rare.map(|&(term, _)| (term, terms.rare(term).count())).min_by_key(|(_, len)| *len) {
            Some((_, 0)) => {}
            Some((term, len)) => self.sources.push(Source::Rare { filter, term, len }),
            None => {
                let mut all: SmallVec<[_; 4]> = required.into_iter().filter_map(|(_, frequent)| frequent).collect();
                all.sort_unstable_by_key(|frequent| frequent.len);
                self.sources.push(if is_deep { Source::Deep { filter, term: all[0] } } else { Source::Frequent(all) });
            }
        }
    }

    /// Whether the term counts prove that the filters cover every subject.
    pub(super) fn covers_everything(&self) -> bool {
        self.whole_depths.len() == self.terms.depths().len()
    }

    /// Removes the sources that are cheaper to read from the columns of `chunks` chunks, starting at sequence `from`,
    /// than subject by subject. Returns the columns that each of them requires.
    pub(super) fn take_columns(&mut self, from: u64, chunks: usize) -> Vec<Columns> {
        if self.covers_everything() {
            self.sources.clear();
            return vec![0];
        }
        let mut any_of = Vec::new();
        self.sources.retain(|source| match source {
            Source::Frequent(all) if all[0].len as usize >= chunks => {
                let columns = all.iter().try_fold(0, |columns, term| Some(columns | term.column_from(from)?));
                any_of.extend(columns);
                columns.is_none()
            }
            _ => true,
        });
        any_of
    }

    /// An upper bound on the number of subjects in the sources.
    pub(super) fn candidates(&self) -> usize {
        let lens = self.sources.iter().map(|source| match source {
            Source::Slot(_) => 1,
            Source::Rare { len, .. } => *len,
            Source::Deep { term, .. } => term.len as usize,
            Source::Frequent(all) => all[0].len as usize,
        });
        lens.sum()
    }

    /// The subjects in the sources.
    pub(super) fn slots(&self) -> RoaringBitmap {
        let mut slots = RoaringBitmap::new();
        let matches = |filter: &[u8], slot: u32| {
            self.index.slab.subject(slot).is_some_and(|subject| subject::matches(filter, subject))
        };
        for source in &self.sources {
            match source {
                Source::Slot(slot) => _ = slots.insert(*slot),
                Source::Rare { filter, term, .. } => {
                    slots.extend(self.terms.rare(*term).filter(|&slot| matches(filter, slot)));
                }
                Source::Deep { filter, term } => slots.extend(term.slots.iter().filter(|&slot| matches(filter, slot))),
                Source::Frequent(all) => {
                    slots |= &all[1..].iter().fold(all[0].slots.clone(), |common, term| common & &term.slots);
                }
            }
        }
        slots
    }
}
