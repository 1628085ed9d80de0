//! *Origins*, the streams that a mirror or a stream with sources copies from, and *cursors*, which record how far each
//! origin has been copied (ADR 37).
//!
//! A frame of copies also advances the cursor: a mirror's cursor is its last sequence, and a source's is in a header of
//! the frame's last message. A crash therefore cannot separate the messages from the cursor.

mod recovery;
mod replaced;

use bytes::Bytes;
use headwater_protocol::api::stream_config::{StreamConfig, StreamSource};
use headwater_protocol::copy::Message;
use headwater_protocol::headers::name::STREAM_SOURCE;
use headwater_protocol::headers::{HeaderBlock, HeaderBuilder};
use headwater_protocol::mapping::Mapping;
pub(super) use recovery::SourceNames;
pub use replaced::ReplacedSource;
use serde::{Deserialize, Serialize};

use super::dead_letters::Position;
use super::{FeatureError, Rejection, StreamState, counter};
use crate::frame::Frame;
use crate::hash;
use crate::ids::StreamSeq;

/// A source that is removed and added again resumes from its cursor, unless more than this many were removed (I-14).
const REMOVED_CURSORS_MAX: usize = 1024;

/// Identifies an origin within the stream that copies from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OriginId(u64);

impl OriginId {
    /// The only origin of a mirror.
    pub const MIRROR: Self = Self(0);
}

/// How far an origin is copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Distinguishes the origin from a later stream of the same name; 0 if unknown.
    pub incarnation: u64,
    /// The origin's last sequence that needs no more copying.
    pub seq: StreamSeq,
}

/// Moves a cursor without storing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advance {
    /// The origin whose cursor moves.
    pub origin: OriginId,
    /// Its new value. A mirror's last sequence moves with it.
    pub cursor: Cursor,
}

/// A validated `mirror`, or one of the `sources`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The key of its cursor.
    pub id: OriginId,
    /// Its configuration.
    pub source: StreamSource,
    mappings: Vec<Mapping>,
    /// The filters and destinations, as the source header shows them.
    label: String,
    /// The name of its shares, if the copying stream sums counters.
    pub(super) counter_name: Option<String>,
}

impl Origin {
    /// The origins of a stream, in the order of its configuration.
    pub fn all(config: &StreamConfig) -> impl Iterator<Item = Self> {
        config.origins().map(|source| Self {
            id: match config.mirror {
                Some(_) => OriginId::MIRROR,
                None => OriginId(hash::bytes(source.identity().as_bytes()).max(1)),
            },
            source: source.clone(),
            // A validated transform fails to parse only if it has no destination, and then it only filters.
            mappings: source.subject_transforms.iter().flat_map(|each| Mapping::new(&each.src, &each.dest)).collect(),
            label: source.label(),
            counter_name: (config.allow_msg_counter && config.mirror.is_none()).then(|| counter::origin_name(source)),
        })
    }

    /// Whether messages keep their sequences and times.
    pub fn is_mirror(&self) -> bool {
        self.id == OriginId::MIRROR
    }

    /// The consumer that makes a work queue or an interest stream keep its messages until `stream` has copied them.
    pub fn consumer_name(&self, stream: &str) -> String {
        let kind = if self.is_mirror() { "MIRROR" } else { "SRC" };
        let start = (self.source.opt_start_seq, self.source.opt_start_time.and_then(|time| time.ns()).unwrap_or(0));
        let key = format!("{stream} {} {} {}", self.source.identity(), start.0, start.1);
        format!("JS_{kind}_{:016x}", hash::bytes(key.as_bytes()))
    }

    /// The sequence that a stored message has in this origin. `None` if it did not come from there.
    #[doc(hidden)]
    pub fn seq_of(&self, stored: &Message) -> Option<u64> {
        if self.is_mirror() {
            return Some(stored.seq);
        }
        position_in(&stored.headers).filter(|(id, _)| *id == self.id).map(|(_, seq)| seq.get())
    }

    /// The payload that a message which came from this origin has there.
    #[doc(hidden)]
    pub fn payload_of(&self, stored: &Message) -> Bytes {
        let share = self.counter_name.as_deref().and_then(|name| {
            let subject = stored.headers.trim_ascii_end().rsplit(|byte| *byte == b' ').nth(1)?;
            counter::payload_of_share(&stored.headers, name, subject)
        });
        share.map_or_else(|| stored.payload.clone(), Bytes::from)
    }

    /// The subject after this origin's transforms; `None` if it is unchanged.
    pub(super) fn transformed(&self, message: &Message) -> Result<Option<Vec<u8>>, FeatureError> {
        transform(&self.mappings, message)
    }

    /// The headers of a sourced message. The last header names the origin, and headers that were instructions for the
    /// origin are dropped.
    pub(super) fn sourced_headers(&self, message: &Message) -> Vec<u8> {
        let mut headers = HeaderBuilder::from_untrusted(&message.headers, |name| {
            name != STREAM_SOURCE.as_bytes()
                && !name.starts_with(b"Nats-Expected-")
                && !name.starts_with(b"Nats-Batch-")
        });
        let (name, subject) = (&self.source.name, String::from_utf8_lossy(&message.subject));
        headers.add(STREAM_SOURCE, format!("{name} {} {} {subject} {:x}", message.seq, self.label, self.id.0));
        headers.finish()
    }
}

fn transform(mappings: &[Mapping], message: &Message) -> Result<Option<Vec<u8>>, FeatureError> {
    let entropy = hash::mix64(message.time_ns, message.seq);
    let mapped = mappings.iter().find_map(|mapping| mapping.apply(&message.subject, entropy).transpose());
    mapped.transpose().map_err(|_| FeatureError::TransformResult)
}

/// A message's size without the header that a source has added, so that streams with equal limits can form a chain.
pub(super) fn published_len(message: &Message) -> usize {
    const FRAMING: usize = "NATS/1.0\r\n: \r\n\r\n".len() + STREAM_SOURCE.len();
    let added = HeaderBlock(&message.headers).get(STREAM_SOURCE).map_or(0, |value| FRAMING + value.len());
    message.headers.len().saturating_sub(added) + message.payload.len()
}

/// Parses the origin and sequence from the last header of [`Origin::sourced_headers`], which no publisher controls.
fn position_in(headers: &[u8]) -> Option<(OriginId, StreamSeq)> {
    let mut words = headers.trim_ascii_end().rsplit(|byte| *byte == b' ').map(str::from_utf8);
    let id = u64::from_str_radix(words.next()?.ok()?, 16).ok()?;
    Some((OriginId(id), StreamSeq::new(words.nth(3)?.ok()?.parse().ok()?)))
}

impl StreamState {
    /// How far an origin is copied.
    pub fn cursor(&self, origin: OriginId) -> Cursor {
        let cursor = self.cursors.get(&origin).copied().unwrap_or_default();
        if origin == OriginId::MIRROR { Cursor { seq: self.last_seq(), ..cursor } } else { cursor }
    }

    /// Where to resume in this stream with a cursor from an earlier stream of the same name: at the start, unless this
    /// stream was restored from that one.
    pub fn resume_point(&self, cursor: Cursor) -> StreamSeq {
        let ancestor = self.restored_from.filter(|ancestor| ancestor.incarnation == cursor.incarnation);
        ancestor.map_or(StreamSeq::ZERO, |ancestor| ancestor.seq.min(cursor.seq))
    }

    /// Takes the cursor from a copied frame, before its messages are stored.
    pub(super) fn begin_copied(&mut self, frame: &Frame) {
        let header = frame.header();
        let last_headers = frame.get(header.count - 1).map_or(&[][..], |last| last.headers());
        if self.settings.is_mirror() {
            self.skip_through(StreamSeq::new(header.base_seq.get() - 1));
        } else if let Some(position) = Position::of(last_headers) {
            self.received.record(position);
        } else if let Some((origin, seq)) = position_in(last_headers) {
            self.cursors.entry(origin).or_default().seq = seq;
        }
    }

    pub(super) fn advance_cursor(&mut self, Advance { origin, cursor }: Advance) -> Result<(), Rejection> {
        if origin == OriginId::MIRROR && cursor.seq > self.last_seq {
            if !self.can_skip_through(cursor.seq) {
                return Err(Rejection::Malformed);
            }
            self.skip_through(cursor.seq);
        }
        self.cursors.insert(origin, cursor);
        let configured = &self.settings.origins;
        if self.cursors.len() > configured.len() + REMOVED_CURSORS_MAX {
            self.cursors.retain(|origin, _| configured.contains(origin));
        }
        Ok(())
    }

    /// Whether a mirror can count the sequences up to `last` as removed.
    pub(super) fn can_skip_through(&self, last: StreamSeq) -> bool {
        let is_near = self.messages == 0 || last.get().saturating_sub(self.first_seq.get()) <= MIRROR_SPAN_MAX;
        self.settings.is_mirror() && last.is_countable() && is_near
    }

    fn skip_through(&mut self, last: StreamSeq) {
        if last <= self.last_seq {
            return;
        }
        if self.messages == 0 {
            self.first_seq = last.next();
        } else {
            self.deleted.insert_range(self.last_seq.get() + 1..=last.get());
        }
        self.last_seq = last;
    }
}

/// Most sequences from a mirror's first message to the end of a gap. Gaps of this length take about 64 MiB (I-14).
pub(super) const MIRROR_SPAN_MAX: u64 = 1 << 36;
