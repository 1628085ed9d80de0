//! The tags of a replica's newest frames, from which a new leader tells what its predecessor left unfinished (ADR 82).
//!
//! The *tag* of a frame of messages lists the forwarded publishes in it, as [`Run`]s. That of a frame of consumer
//! operations lists the deliveries that are sent once it is applied:
//!
//! ```text
//! consumer u64 | ticket u64 | seq u64 | consumer seq u64 | delivery count u32 | messages u32
//! ```
//!
//! Tags travel with their entries, and exist only in memory. A replica that has applied a frame without knowing its tag,
//! or has forgotten one, must never conclude that something did not happen. So it records how far that is so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{BufMut as _, Bytes, BytesMut};
use headwater_core::codec::{DecodeError, Reader};
use headwater_core::consumer::{ConsumerId, Dispatch};
use headwater_core::frame::{FrameHeader, FrameKind, FrameName};
use headwater_core::ids::{ConsumerSeq, NodeId, Ordinal, StreamSeq, Term, Timestamp};
use parking_lot::Mutex;

use crate::verdict::{Query, Run, Verdict};

/// A tag is kept until this much newer ones exist, or none has been added for twice as long.
const KEPT_NS: u64 = 5_000_000_000;
/// The memory for one replica's tags (I-14).
const BYTES_MAX: usize = 1 << 20;

struct Tagged {
    name: FrameName,
    /// The frame was applied, and was not void.
    has_effect: bool,
    tag: Bytes,
}

impl Tagged {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.tag.len()
    }

    fn is_effective(&self, kind: FrameKind) -> bool {
        self.has_effect && self.name.kind == kind
    }
}

/// Shared by the machine and the Raft member. No other lock is taken while this one is held.
#[derive(Default)]
pub(crate) struct Tags(pub(crate) Mutex<TagLog>);

impl headwater_raft::Tags for Tags {
    fn write(&self, command: &[u8], out: &mut BytesMut) -> bool {
        let (Some(name), mut log) = (FrameName::of(command), self.0.lock()) else { return false };
        log.find(name).map(|tagged| out.extend_from_slice(&tagged.tag)).is_some()
    }

    fn receive(&self, command: &[u8], tag: &[u8]) {
        self.0.lock().add(command, Bytes::copy_from_slice(tag));
    }
}

#[derive(Default)]
pub(crate) struct TagLog {
    /// Sorted by term and ordinal.
    frames: VecDeque<Tagged>,
    bytes: usize,
    /// The term and sequence of the newest message whose frame had no known tag.
    untagged_messages: (Term, StreamSeq),
    /// The newest frame of consumer operations that had none.
    untagged_deliveries: (Term, Ordinal),
    /// For each node, the batch of its newest stored publish that is no longer listed.
    forgotten: BTreeMap<NodeId, u64>,
    /// The first tick since a tag was added.
    idle_since: Option<Timestamp>,
}

impl TagLog {
    /// Keeps a frame's tag, unless a later frame is known already.
    pub(crate) fn add(&mut self, frame: &[u8], tag: Bytes) {
        let is_next = |name: &FrameName| self.frames.back().is_none_or(|last| last.name.place() < name.place());
        let Some(name) = FrameName::of(frame).filter(is_next) else { return };
        let tagged = Tagged { name, has_effect: false, tag };
        (self.bytes, self.idle_since) = (self.bytes + tagged.bytes(), None);
        self.frames.push_back(tagged);
        while self.bytes > BYTES_MAX
            || self.frames.front().is_some_and(|old| name.time.since_ns(old.name.time) > KEPT_NS)
        {
            self.forget_oldest();
        }
    }

    fn find(&mut self, name: FrameName) -> Option<&mut Tagged> {
        // Ordinals are nearly always consecutive, and the frame is nearly always one of the newest.
        let last = self.frames.back()?.name;
        let behind = last.ordinal.get().checked_sub(name.ordinal.get()).and_then(|it| usize::try_from(it).ok());
        let guess = behind.and_then(|behind| (self.frames.len() - 1).checked_sub(behind));
        let search = || self.frames.binary_search_by_key(&name.place(), |it| it.name.place()).ok();
        let at = guess.filter(|at| self.frames[*at].name == name).or_else(search)?;
        self.frames.get_mut(at).filter(|tagged| tagged.name == name)
    }

    fn forget_oldest(&mut self) {
        let Some(oldest) = self.frames.pop_front() else { return };
        self.bytes -= oldest.bytes();
        if oldest.is_effective(FrameKind::Messages) {
            self.forgotten.extend(Run::read_all(oldest.tag).flatten().map(|run| (run.node, run.batch)));
        }
    }

    /// Frees the tags of a stream that has fallen idle.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        if !self.frames.is_empty() && now.since_ns(*self.idle_since.get_or_insert(now)) > 2 * KEPT_NS {
            (0..self.frames.len()).for_each(|_| self.forget_oldest());
        }
        self.frames.shrink_to(2 * self.frames.len());
    }

    /// A frame has taken effect, and the stream now ends with `last_seq`.
    pub(crate) fn applied(&mut self, frame: &[u8], header: &FrameHeader, last_seq: StreamSeq) {
        match (FrameName::of(frame).and_then(|name| self.find(name)), header.kind) {
            (Some(tagged), _) => tagged.has_effect = true,
            (None, FrameKind::Messages) => self.untagged_messages = (header.term, last_seq),
            (None, FrameKind::Consumers) => self.untagged_deliveries = (header.term, header.ordinal),
            (None, _) => {}
        }
    }

    /// The state was loaded from a checkpoint or a snapshot, which ends with this frame and this message.
    pub(crate) fn loaded(&mut self, last: (Term, Ordinal), last_seq: StreamSeq) {
        (self.untagged_messages, self.untagged_deliveries) = ((last.0, last_seq), last);
    }

    /// What the applied frames hold of `node`'s batches.
    pub(crate) fn verdict(&self, node: NodeId, query: &Query) -> Verdict {
        let mut is_complete = self.untagged_messages <= query.since()
            && !self.forgotten.get(&node).is_some_and(|batch| query.batches.contains(batch));
        let frames = self.frames.iter().filter(|it| it.is_effective(FrameKind::Messages));
        let runs = frames.filter(|it| it.name.term == query.fence.term).flat_map(|it| Run::read_all(it.tag.clone()));
        let runs = runs.inspect(|run| is_complete &= run.is_ok()).flatten();
        let stored = runs.filter(|run| run.node == node && query.batches.contains(&run.batch)).collect();
        Verdict { stored, is_complete }
    }

    /// Whether a delivery to a pull was logged lately.
    pub(crate) fn has_dispatches(&self) -> bool {
        self.frames.iter().any(|it| it.is_effective(FrameKind::Consumers) && !it.tag.is_empty())
    }

    /// The deliveries for `ticket` that were logged after the last one that its inbox has `received`, given as sequence
    /// and delivery count. A leader sends them in the log's order, so none of these has arrived. Messages that went to
    /// another pull since are left out.
    pub(crate) fn lost(&self, consumer: ConsumerId, ticket: u64, received: Option<(StreamSeq, u32)>) -> Vec<Dispatch> {
        let (mut lost, mut later) = (Vec::new(), BTreeSet::new());
        let known = self.frames.iter().rev().take_while(|it| it.name.place() > self.untagged_deliveries);
        for frame in known.filter(|it| it.is_effective(FrameKind::Consumers)) {
            let runs = frame.tag.rchunks(DISPATCHES_BYTES).map(Dispatches::read);
            for run in runs {
                let Ok(run) = run else { return Vec::new() };
                for dispatch in run.iter().rev().filter(|_| run.consumer == consumer) {
                    if Some((dispatch.seq, dispatch.deliveries)) == received {
                        return lost;
                    }
                    if later.insert(dispatch.seq) && dispatch.ticket == ticket {
                        lost.push(dispatch);
                    }
                }
            }
        }
        lost
    }
}

const DISPATCHES_BYTES: usize = 40;
/// A pump assigns fewer messages in one turn.
const DISPATCHES_MAX: u32 = 4096;

/// Deliveries of consecutive messages to one ticket.
#[derive(Clone, Copy)]
struct Dispatches {
    consumer: ConsumerId,
    first: Dispatch,
    count: u32,
}

impl Dispatches {
    fn nth(self, nth: u32) -> Dispatch {
        let seq = StreamSeq::new(self.first.seq.get().saturating_add(nth.into()));
        Dispatch { seq, cseq: ConsumerSeq::new(self.first.cseq.get().saturating_add(nth.into())), ..self.first }
    }

    fn iter(self) -> impl DoubleEndedIterator<Item = Dispatch> {
        (0..self.count).map(move |nth| self.nth(nth))
    }

    fn put(self, out: &mut Vec<u8>) {
        let Dispatch { ticket, seq, cseq, deliveries } = self.first;
        [self.consumer.get(), ticket, seq.get(), cseq.get()].into_iter().for_each(|number| out.put_u64_le(number));
        out.put_u32_le(deliveries);
        out.put_u32_le(self.count);
    }

    fn read(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        let (consumer, ticket) = (ConsumerId::new(from.u64()?), from.u64()?);
        let (seq, cseq) = (StreamSeq::new(from.u64()?), ConsumerSeq::new(from.u64()?));
        let first = Dispatch { ticket, seq, cseq, deliveries: from.u32()? };
        Ok(Self { consumer, first, count: from.u32()?.min(DISPATCHES_MAX) })
    }
}

/// Appends one consumer's deliveries to the tag of their frame.
pub(crate) fn put_dispatches(consumer: ConsumerId, dispatches: impl Iterator<Item = Dispatch>, tag: &mut Vec<u8>) {
    let mut open: Option<Dispatches> = None;
    for first in dispatches {
        match &mut open {
            Some(run) if run.count < DISPATCHES_MAX && run.nth(run.count) == first => run.count += 1,
            _ => open.replace(Dispatches { consumer, first, count: 1 }).into_iter().for_each(|run| run.put(tag)),
        }
    }
    open.into_iter().for_each(|run| run.put(tag));
}

/// The tag of a frame with these forwarded messages, each a run of its own.
pub(crate) fn of_publishes(messages: impl Iterator<Item = Run>) -> Vec<u8> {
    let (mut tag, mut open) = (Vec::new(), None::<Run>);
    for message in messages {
        if !open.as_mut().is_some_and(|run| run.extend(&message))
            && let Some(run) = open.replace(message)
        {
            run.put(&mut tag);
        }
    }
    if let Some(run) = open {
        tag.reserve_exact(40);
        run.put(&mut tag);
    }
    tag
}

#[cfg(test)]
mod tests;
