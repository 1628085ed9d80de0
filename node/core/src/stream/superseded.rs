//! Keeps the initial set of a "last per subject" consumer from gaining messages.
//!
//! That set is not stored: each leader selects it from the stream. If a subject's last message is deleted or expires, a
//! later selection would find the message before it. The consumer therefore records that one as *superseded*. Every
//! other removal takes a subject's oldest messages first, or takes only what no consumer needs.
//!
//! Below format level 5, each replica keeps the record in its memory only. It affects nothing but what a leader delivers.

use std::iter::Peekable;
use std::ops::RangeInclusive;

use roaring::RoaringTreemap;
use roaring::treemap::IntoIter;

use super::slice::{Source, Stop};
use super::state::StreamState;
use crate::ids::StreamSeq;
use crate::subject_index::{PerSubject, Selection};

/// A search for the previous message on the subject of each of some messages.
pub(super) struct Predecessors {
    seqs: Peekable<IntoIter>,
    /// All of `seqs`. They are about to be removed, so no consumer has to record them.
    leaving: RoaringTreemap,
    /// No initial set has an earlier message left.
    from: StreamSeq,
    /// Whether the result becomes part of the replicated state.
    is_replicated: bool,
    /// The subject of the first of `seqs`, and the search on it.
    current: Option<(Box<[u8]>, Selection)>,
}

impl Predecessors {
    /// Only messages within `span` matter.
    pub(super) fn of(mut seqs: RoaringTreemap, span: RangeInclusive<StreamSeq>, is_replicated: bool) -> Self {
        seqs.remove_range(..span.start().get());
        seqs.remove_range(span.end().next().get()..);
        Self {
            seqs: seqs.clone().into_iter().peekable(),
            leaving: seqs,
            from: *span.start(),
            is_replicated,
            current: None,
        }
    }
}

impl StreamState {
    pub(super) fn supersede_predecessors(
        &mut self,
        search: &mut Predecessors,
        source: &Source<'_>,
    ) -> Result<(), Stop> {
        while let Some(seq) = search.seqs.peek().copied().map(StreamSeq::new) {
            source.check()?;
            match self.predecessor(seq, search, source) {
                Ok(Some(earlier)) if !search.leaving.contains(earlier.get()) => {
                    self.consumers.supersede(earlier, seq, search.is_replicated);
                    source.spend(self.consumers.len() as u64 / 4);
                }
                // Corruption must not keep an R1 stream from removing the message.
                Ok(_) | Err(Stop::Damaged(_)) => {}
                Err(stop) => return Err(stop),
            }
            source.spend(2);
            search.current = None;
            search.seqs.next();
        }
        // The ack floor of a local consumer never moves, so nothing else would shrink its record.
        self.consumers.prune_superseded(self.first_seq, &self.deleted);
        Ok(())
    }

    fn predecessor(
        &self,
        seq: StreamSeq,
        search: &mut Predecessors,
        source: &Source<'_>,
    ) -> Result<Option<StreamSeq>, Stop> {
        if seq <= self.first_seq.max(search.from) || !self.is_live(seq) {
            return Ok(None);
        }
        if search.current.is_none() {
            let subject: Box<[u8]> = match source.records.resident_outline(seq) {
                Some(outline) => outline.subject,
                None => source.with(seq, |record| Box::<[u8]>::from(record.subject()))?,
            };
            let up_to = StreamSeq::new(seq.get() - 1);
            let selection = Selection::new(&[&*subject], search.from..=up_to, PerSubject::LastUpTo(up_to));
            search.current = Some((subject, selection));
        }
        let Some((subject, selection)) = &mut search.current else { return Ok(None) };
        // As a filter, a subject with a literal `*` also covers others.
        let found = source.read_history(seq, |load, budget| {
            self.advance_selection(selection, load, budget, |_, other, _| *other == **subject)
        })?;
        Ok(found.max().map(StreamSeq::new))
    }
}
