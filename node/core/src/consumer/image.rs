//! The checkpoint image of a stream's consumers: version byte, then varints (see `codec`).
//!
//! ```text
//! version u8 = 1 to 4, plus flag 128 | ids given | count | count × consumer | from version 3: held dead letters
//! consumer: id | create JSON | created | delivered consumer, stream | last delivered (0 none) |
//!           last-per-subject through + 1 (0 none) | exhausted runs | pending count | pending |
//!           from version 2: backfill runs | with flag 128: superseded runs
//! pending:  seq − previous seq | cseq | delivered at | due − delivered at (zigzag) | deliveries
//! ```

use bytes::Bytes;
use roaring::RoaringTreemap;

use super::codec::{Malformed, Reader, put_bytes, put_u64};
use super::letters::HeldLetters;
use super::op::{ConsumerId, SeqRun, UpdateConsumer, put_runs, read_runs};
use super::set::ConsumerSet;
use super::state::{ConsumerState, SequencePair};
use super::window::{Pending, Window};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::memory::{MemoryBudget, STREAM_COPIES};
use crate::runs;

const VERSION: u8 = 1;
/// Written only while a consumer has a backfill, which takes format level 4.
const VERSION_WITH_BACKFILL: u8 = 2;
/// Written once the stream has had a dead letter, which also takes format level 4.
const VERSION_WITH_LETTERS: u8 = 3;
/// Written while a removed message is retained for its letters, which takes format level 5.
const VERSION_WITH_RETAINED: u8 = 4;
/// Added to the version while a consumer has superseded messages, which takes format level 5.
const WITH_SUPERSEDED: u8 = 128;
/// More than a pending message takes on average, whatever its sequences and times.
const ENCODED_PENDING_BYTES: usize = 32;
/// The most exhausted messages of one consumer that an image may list. This bounds the memory that a corrupt image can
/// allocate, which is a few dozen bytes for every 65 536 messages of a run.
pub(super) const EXHAUSTED_MAX: u64 = 1 << 32;

/// The parts of an image that take far more memory when they are decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImageCounts {
    pub(crate) consumers: usize,
    pub(crate) config_bytes: usize,
    pub(crate) pending: usize,
    /// Of exhausted, backfill and superseded messages.
    pub(crate) runs: usize,
    pub(crate) letters: usize,
    /// Their encoded size, with the messages that they hold copies of.
    pub(crate) letter_bytes: usize,
}

impl ConsumerSet {
    /// A copy without the derived indexes, which is only good for [`Self::image`].
    pub(crate) fn clone_for_image(&self) -> Self {
        Self {
            consumers: self.consumers.clone(),
            ids_given: self.ids_given,
            letters: self.letters.clone_for_image(),
            ..Self::default()
        }
    }

    /// The headroom that these consumers would add on `node`.
    #[doc(hidden)]
    pub fn headroom_on(&self, node: &MemoryBudget) -> u64 {
        node.copy_bytes_with(self.pending_count()).saturating_sub(node.copy_bytes()) + self.config_copy_bytes()
    }

    /// The headroom that their large configurations need.
    pub(crate) fn config_copy_bytes(&self) -> u64 {
        STREAM_COPIES * self.lookup.excess_config_bytes
    }

    /// Whether the image needs format level 4.
    #[doc(hidden)]
    pub fn has_backfill(&self) -> bool {
        self.consumers.values().any(|state| !state.backfill.is_empty())
    }

    /// Encodes the whole set for [`Self::from_image`]. Equal sets have equal images.
    pub fn image(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.append_image_start(&mut out);
        self.letters.image_parts().iter().for_each(|part| out.extend_from_slice(part));
        out
    }

    /// Appends what precedes the [letters](HeldLetters::image_parts).
    pub(crate) fn append_image_start(&self, out: &mut Vec<u8>) {
        // A buffer that grows is held twice for a moment, while capacity that stays unused takes no memory.
        let most =
            |state: &ConsumerState| 512 + 2 * state.config_json.len() + ENCODED_PENDING_BYTES * state.pending_count();
        out.reserve(self.consumers.values().map(most).sum());
        let version = match (self.letters.was_used(), self.has_backfill()) {
            (true, _) if self.letters.has_retained() => VERSION_WITH_RETAINED,
            (true, _) => VERSION_WITH_LETTERS,
            (false, true) => VERSION_WITH_BACKFILL,
            (false, false) => VERSION,
        };
        let has_superseded = self.consumers.values().any(|state| !state.superseded.is_empty());
        out.push(if has_superseded { version | WITH_SUPERSEDED } else { version });
        put_u64(out, self.ids_given);
        put_u64(out, self.consumers.len() as u64);
        for (id, state) in &self.consumers {
            put_u64(out, id.get());
            put_consumer(out, state);
            if version >= VERSION_WITH_BACKFILL {
                put_set(out, &state.backfill);
            }
            if has_superseded {
                put_set(out, &state.superseded);
            }
        }
    }

    /// Counts what an image holds, without decoding it.
    pub(crate) fn count_image(image: &[u8]) -> Result<ImageCounts, Malformed> {
        let (mut from, mut counts) = (Reader::new(image), ImageCounts::default());
        let (version, has_superseded) = read_version(&mut from)?;
        from.skip("ids given", 1)?;
        counts.consumers = from.count("consumer count", 8)?;
        let skip_runs = |from: &mut Reader<'_>| {
            let runs = from.count("run count", 2)?;
            from.skip("run", 2 * runs).map(|()| runs)
        };
        for _ in 0..counts.consumers {
            from.skip("consumer id", 1)?;
            counts.config_bytes += from.bytes("consumer config")?.len();
            from.skip("consumer position", 5)?;
            counts.runs += skip_runs(&mut from)?;
            let pending = from.count("pending count", 5)?;
            from.skip("pending message", 5 * pending)?;
            counts.pending += pending;
            for _ in 0..u8::from(version >= VERSION_WITH_BACKFILL) + u8::from(has_superseded) {
                counts.runs += skip_runs(&mut from)?;
            }
        }
        if version >= VERSION_WITH_LETTERS {
            (counts.letters, counts.letter_bytes) = (HeldLetters::read_count(&mut from)?, from.remaining());
        }
        Ok(counts)
    }

    /// Reads an image.
    pub fn from_image(image: &[u8]) -> Result<Self, Malformed> {
        Self::from_image_within(image, u64::MAX, None)
    }

    /// Reads an image whose consumers together have at most so many exhausted messages. Dead letters may share
    /// the memory of `owner`, of which `image` must be a part.
    pub(crate) fn from_image_within(
        image: &[u8],
        mut exhausted_max: u64,
        owner: Option<&Bytes>,
    ) -> Result<Self, Malformed> {
        let mut from = Reader::new(image);
        let (version, has_superseded) = read_version(&mut from)?;
        let mut set = Self { ids_given: from.u64("ids given")?, ..Self::default() };
        // The counter will be incremented, so it must be far from overflowing.
        if set.ids_given > u64::MAX / 2 {
            return Err(from.fail("ids given"));
        }
        for _ in 0..from.count("consumer count", 8)? {
            let id = ConsumerId::new(from.u64("consumer id")?);
            let mut state = read_consumer(&mut from)?;
            if version >= VERSION_WITH_BACKFILL {
                state.backfill = read_set(&mut from, state.delivered.stream, "backfill")?;
            }
            if has_superseded {
                let through = state.last_per_subject_through.unwrap_or_default();
                state.superseded = read_set(&mut from, through, "superseded")?;
            }
            let listed = state.exhausted.len() + state.backfill.len() + state.superseded.len();
            exhausted_max = exhausted_max.checked_sub(listed).ok_or_else(|| from.fail("exhausted"))?;
            set.lookup.add(id, &state);
            let name_taken = set.names.insert(state.config.name.clone(), id).is_some();
            if name_taken || id.get() > set.ids_given || set.consumers.insert(id, state).is_some() {
                return Err(from.fail("consumer identity"));
            }
        }
        if version >= VERSION_WITH_LETTERS {
            set.letters = HeldLetters::read(&mut from, owner)?;
        }
        if set.letters.has_retained() != (version == VERSION_WITH_RETAINED) {
            return Err(from.fail("letter body"));
        }
        if !from.is_empty() {
            return Err(from.fail("image end"));
        }
        debug_assert_eq!(
            Self::count_image(image).map(|counts| (counts.consumers, counts.pending, counts.letters as u64)),
            Ok((set.len(), set.pending_count(), set.letters.queues().map(|(_, queue)| queue.messages()).sum())),
            "a restore can count every image"
        );
        Ok(set)
    }
}

/// The version, and whether it has the flag for superseded messages.
fn read_version(from: &mut Reader<'_>) -> Result<(u8, bool), Malformed> {
    let version = from.u8("image version")?;
    match version & !WITH_SUPERSEDED {
        known @ VERSION..=VERSION_WITH_RETAINED => Ok((known, version & WITH_SUPERSEDED != 0)),
        _ => Err(from.fail("image version")),
    }
}

fn put_consumer(out: &mut Vec<u8>, state: &ConsumerState) {
    let ConsumerState {
        config,
        config_json,
        created,
        delivered,
        last_delivered_at,
        last_per_subject_through,
        pending,
        exhausted,
        backfill: _,
        superseded: _,
    } = state;
    let configs = UpdateConsumer { config: (**config).clone(), config_json: (**config_json).to_owned() };
    let json = serde_json::to_vec(&configs).expect("strings and numbers always serialize");
    put_bytes(out, &json);
    put_u64(out, created.get());
    put_u64(out, delivered.consumer.get());
    put_u64(out, delivered.stream.get());
    put_u64(out, last_delivered_at.map_or(0, Timestamp::get));
    put_u64(out, last_per_subject_through.map_or(0, |through| through.get().saturating_add(1)));
    put_set(out, exhausted);
    put_u64(out, pending.len() as u64);
    let mut before = 0;
    for entry in pending.iter() {
        put_u64(out, entry.seq.get() - before);
        before = entry.seq.get();
        put_u64(out, entry.cseq.get());
        put_u64(out, entry.delivered_at.get());
        let wait = entry.due.get().wrapping_sub(entry.delivered_at.get()) as i64;
        put_u64(out, ((wait << 1) ^ (wait >> 63)) as u64);
        put_u64(out, u64::from(entry.deliveries));
    }
}

fn read_consumer(from: &mut Reader<'_>) -> Result<ConsumerState, Malformed> {
    let json = from.bytes("consumer config")?;
    let UpdateConsumer { config, config_json } =
        serde_json::from_slice(json).map_err(|_| from.fail("consumer config"))?;
    let created = Timestamp::new(from.u64("created")?);
    let delivered = SequencePair {
        consumer: ConsumerSeq::new(from.u64("delivered consumer seq")?),
        stream: StreamSeq::new(from.u64("delivered stream seq")?),
    };
    if delivered.consumer.get() == u64::MAX || delivered.stream.get() == u64::MAX {
        return Err(from.fail("delivered"));
    }
    let last_delivered_at = Some(from.u64("last delivery")?).filter(|at| *at > 0).map(Timestamp::new);
    let last_per_subject_through = from.u64("last per subject")?.checked_sub(1).map(StreamSeq::new);
    let exhausted = read_set(from, delivered.stream, "exhausted")?;
    Ok(ConsumerState {
        config: config.into(),
        config_json: config_json.into(),
        created,
        delivered,
        last_delivered_at,
        last_per_subject_through,
        pending: read_pending(from, delivered)?,
        exhausted,
        backfill: RoaringTreemap::new(),
        superseded: RoaringTreemap::new(),
    })
}

fn put_set(out: &mut Vec<u8>, seqs: &RoaringTreemap) {
    let runs = runs::of(seqs).map(|(first, len)| SeqRun { seq: StreamSeq::new(first), len });
    put_runs(out, &runs.collect::<Vec<_>>());
}

/// Reads sequences up to `highest`.
fn read_set(from: &mut Reader<'_>, highest: StreamSeq, what: &'static str) -> Result<RoaringTreemap, Malformed> {
    let runs = read_runs(from)?;
    let count = runs.iter().fold(0u64, |sum, run| sum.saturating_add(run.len));
    let too_high = runs.iter().any(|run| run.seq.get() + run.len > highest.get().saturating_add(1));
    if too_high || count > EXHAUSTED_MAX {
        return Err(from.fail(what));
    }
    let mut seqs = RoaringTreemap::new();
    for run in runs {
        seqs.insert_range(run.seq.get()..run.seq.get() + run.len);
    }
    Ok(seqs)
}

fn read_pending(from: &mut Reader<'_>, delivered: SequencePair) -> Result<Window, Malformed> {
    let mut pending = Window::default();
    let mut before = 0u64;
    for _ in 0..from.count("pending count", 5)? {
        let step = from.u64("pending seq")?;
        before = before.checked_add(step).filter(|_| step > 0).ok_or_else(|| from.fail("pending seq"))?;
        let cseq = ConsumerSeq::new(from.u64("pending consumer seq")?);
        // Every pending message must have been delivered, because ack floors and counts rely on that.
        if before > delivered.stream.get() || cseq > delivered.consumer {
            return Err(from.fail("pending beyond what was delivered"));
        }
        let delivered_at = from.u64("pending time")?;
        let coded = from.u64("pending due")?;
        let wait = (coded >> 1) ^ (coded & 1).wrapping_neg();
        let deliveries = from.u32("pending deliveries")?;
        if deliveries == 0 {
            return Err(from.fail("pending deliveries"));
        }
        pending.insert(Pending {
            seq: StreamSeq::new(before),
            cseq,
            delivered_at: Timestamp::new(delivered_at),
            due: Timestamp::new(delivered_at.wrapping_add(wait)),
            deliveries,
        });
    }
    Ok(pending)
}
