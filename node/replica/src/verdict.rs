//! Asks a leader what became of forwarded publishes whose acks have not arrived (ADR 82). Format level 5.
//!
//! ```text
//! query:    stream u64 | group u64 | term u64 | seq u64 | first batch u64 | last batch u64
//! verdict:  is complete u8 | runs
//! run:      node u64 | batch u64 | first message u32 | count u32 | the first message's ack, from its kind on
//! ```
//!
//! The tag of a frame of messages is a list of runs too.

use std::ops::RangeInclusive;

use bytes::{BufMut as _, Bytes};
use headwater_core::codec::SharedReader;
use headwater_core::ids::{NodeId, StreamId, StreamSeq, Term};

use crate::forward::{BadBatch, PublishOutcome, TermFence, put_outcome, read_outcome};

/// The batches of one node that are in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub stream: StreamId,
    /// The term that they were sent for.
    pub fence: TermFence,
    /// If they were stored, then after this sequence.
    pub after: StreamSeq,
    pub batches: RangeInclusive<u64>,
}

impl Query {
    pub fn encode(&self) -> Bytes {
        let mut out = self.stream.get().to_le_bytes().to_vec();
        self.fence.put(&mut out);
        for number in [self.after.get(), *self.batches.start(), *self.batches.end()] {
            out.put_u64_le(number);
        }
        out.into()
    }

    pub fn decode(body: Bytes) -> Result<Self, BadBatch> {
        let mut from = SharedReader::new(body);
        let (stream, fence) = (StreamId::new(from.u64()?), TermFence::read(&mut from)?);
        Ok(Self { stream, fence, after: StreamSeq::new(from.u64()?), batches: from.u64()?..=from.u64()? })
    }

    /// A position in the stream's history that precedes all of the batches' messages.
    pub(crate) fn since(&self) -> (Term, StreamSeq) {
        (self.fence.term, self.after)
    }
}

/// Consecutive messages of one batch that were stored under consecutive sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub node: NodeId,
    pub batch: u64,
    pub first: u32,
    /// Above 1 only for [`PublishOutcome::Stored`].
    pub count: u32,
    /// That of the first message.
    pub outcome: PublishOutcome,
}

impl Run {
    /// Each message's place in its batch, and its outcome.
    pub fn acks(&self) -> impl Iterator<Item = (u32, PublishOutcome)> {
        (self.first..self.first.saturating_add(self.count)).zip(0..).map(|(message, nth)| match self.outcome {
            PublishOutcome::Stored { seq } => (message, PublishOutcome::Stored { seq: seq.saturating_add(nth) }),
            ref other => (message, other.clone()),
        })
    }

    /// Takes in a run of one message that continues this one. False if it does not.
    pub(crate) fn extend(&mut self, next: &Self) -> bool {
        let (PublishOutcome::Stored { seq }, PublishOutcome::Stored { seq: its }) = (&self.outcome, &next.outcome)
        else {
            return false;
        };
        let follows = (self.node, self.batch, self.first + self.count) == (next.node, next.batch, next.first)
            && seq + u64::from(self.count) == *its;
        self.count += u32::from(follows);
        follows
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.node.get());
        out.put_u64_le(self.batch);
        out.put_u32_le(self.first);
        out.put_u32_le(self.count);
        put_outcome(&self.outcome, out);
    }

    /// Ends with the first error.
    pub(crate) fn read_all(bytes: Bytes) -> impl Iterator<Item = Result<Self, BadBatch>> {
        let mut rest = Some(SharedReader::new(bytes));
        std::iter::from_fn(move || {
            let mut from = rest.take().filter(|from| !from.is_empty())?;
            let run = Self::read(&mut from);
            rest = run.is_ok().then_some(from);
            Some(run)
        })
    }

    fn read(from: &mut SharedReader) -> Result<Self, BadBatch> {
        let (node, batch, first, count) = (NodeId::new(from.u64()?), from.u64()?, from.u32()?, from.u32()?);
        Ok(Self { node, batch, first, count, outcome: read_outcome(from)? })
    }
}

/// A leader's answer. The default knows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// These are as durable as an ack promises.
    pub stored: Vec<Run>,
    /// No other message of the batches was stored, or ever will be.
    pub is_complete: bool,
}

impl Verdict {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![u8::from(self.is_complete)];
        self.stored.iter().for_each(|run| run.put(&mut out));
        out.into()
    }

    pub fn decode(body: Bytes) -> Result<Self, BadBatch> {
        let mut from = SharedReader::new(body);
        let is_complete = from.u8()? == 1;
        Ok(Self { stored: Run::read_all(from.rest()).collect::<Result<_, _>>()?, is_complete })
    }
}

/// Decodes arbitrary bytes as a query and as a verdict, for fuzzing.
pub(crate) fn decode_any(body: &Bytes) {
    if let Ok(query) = Query::decode(body.clone()) {
        assert_eq!(Query::decode(query.encode()).ok(), Some(query));
    }
    if let Ok(verdict) = Verdict::decode(body.clone()) {
        assert_eq!(Verdict::decode(verdict.encode()).ok(), Some(verdict));
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::GroupId;

    use super::*;

    #[test]
    fn a_query_and_a_verdict_match_their_golden_bytes() {
        let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>();
        let fence = TermFence { group: GroupId::new(2), term: Term::new(3) };
        let query = Query { stream: StreamId::new(1), fence, after: StreamSeq::new(4), batches: 5..=6 };
        assert_eq!(query.encode(), words(&[1, 2, 3, 4, 5, 6]));
        assert_eq!(Query::decode(query.encode()).unwrap(), query);

        let stored = |seq| PublishOutcome::Stored { seq };
        let run = Run { node: NodeId::new(7), batch: 5, first: 1, count: 2, outcome: stored(9) };
        assert_eq!(run.acks().collect::<Vec<_>>(), [(1, stored(9)), (2, stored(10))]);
        let verdict = Verdict { stored: vec![run], is_complete: true };
        let wire = verdict.encode();
        assert_eq!(wire, [&[1][..], &words(&[7, 5, 2 << 32 | 1]), &[0], &words(&[9])].concat());
        assert_eq!(Verdict::decode(wire.clone()).unwrap(), verdict);
        assert!((2..wire.len()).all(|cut| Verdict::decode(wire.slice(..cut)).is_err()));
    }
}
