//! Per-subject values, each of which is kept while the message that set it is in flight.

use std::collections::{HashMap, VecDeque};

use crate::ids::StreamSeq;
use crate::memory::trim;

#[derive(Debug, Default)]
pub(in crate::stream) struct SubjectNotes<T> {
    order: VecDeque<(StreamSeq, Box<[u8]>)>,
    by_subject: HashMap<Box<[u8]>, VecDeque<(StreamSeq, T)>>,
}

impl<T> SubjectNotes<T> {
    pub(in crate::stream) fn push(&mut self, subject: &[u8], seq: StreamSeq, note: T) {
        self.order.push_back((seq, subject.into()));
        self.by_subject.entry(subject.into()).or_default().push_back((seq, note));
    }

    pub(in crate::stream) fn newest(&self, subject: &[u8]) -> Option<&(StreamSeq, T)> {
        self.by_subject.get(subject)?.back()
    }

    /// Drops the notes of messages up to `last`.
    pub(super) fn pop_through(&mut self, last: StreamSeq) {
        while let Some((_, subject)) = self.order.pop_front_if(|(seq, _)| *seq <= last) {
            self.pop(&subject, VecDeque::pop_front);
        }
    }

    /// Drops the notes of messages after `last`.
    pub(super) fn pop_after(&mut self, last: StreamSeq) {
        while let Some((_, subject)) = self.order.pop_back_if(|(seq, _)| *seq > last) {
            self.pop(&subject, VecDeque::pop_back);
        }
    }

    pub(super) fn trim(&mut self) {
        trim!(self.order, self.by_subject);
    }

    fn pop(&mut self, subject: &[u8], take: impl FnOnce(&mut VecDeque<(StreamSeq, T)>) -> Option<(StreamSeq, T)>) {
        if let Some(notes) = self.by_subject.get_mut(subject) {
            take(notes);
            if notes.is_empty() {
                self.by_subject.remove(subject);
            }
        }
    }
}
