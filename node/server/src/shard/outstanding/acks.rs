//! The newest consumer acks that were forwarded to each stream's leader. Most ask for no reply, so nothing shows whether
//! the leader has logged them, and all are repeated to the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BufMut as _;
use headwater_core::codec::{DecodeError, Reader};
use headwater_core::ids::{Account, StreamId};
use headwater_core::memory::{MemoryBudget, RequestBytes};
use parking_lot::Mutex;

use crate::shard::routes::Routes;
use crate::shard::tenure::Tenure;

/// An ack is kept until this much newer ones exist. A silent leader is sent none, so that stops the clock.
const GENERATION: Duration = Duration::from_secs(2);
const GENERATION_BYTES: usize = 512 << 10;
/// The acks of a stream that has had none for this long are forgotten.
const IDLE: Duration = Duration::from_secs(10);
/// The most memory for all streams (I-14). Beyond that or its share of the budget, the older generations go early.
const BYTES_MAX: usize = 16 << 20;
const PARTS: usize = 16;

/// Acks in the order of their arrival: `milliseconds since the first u32 | subject len u16 | payload len u16 | bytes`.
#[derive(Clone)]
struct Generation {
    began: Instant,
    acks: Vec<u8>,
}

struct Log {
    account: Account,
    tenure: Tenure,
    /// When the acks were last passed to a leader that may have missed them.
    since: Instant,
    is_claimed: bool,
    /// The older one first.
    generations: [Generation; 2],
}

impl Log {
    fn bytes(&self) -> usize {
        self.generations.iter().map(|generation| generation.acks.capacity()).sum()
    }
}

/// An ack to repeat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RepeatedAck<'a> {
    pub(crate) age: Duration,
    pub(crate) subject: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl<'a> RepeatedAck<'a> {
    /// Does nothing if it is too long to be an ordinary ack.
    fn put(&self, out: &mut Vec<u8>) {
        if let (Ok(subject), Ok(payload)) = (u16::try_from(self.subject.len()), u16::try_from(self.payload.len())) {
            out.put_u32_le(u32::try_from(self.age.as_millis()).unwrap_or(u32::MAX));
            out.put_u16_le(subject);
            out.put_u16_le(payload);
            out.extend_from_slice(self.subject);
            out.extend_from_slice(self.payload);
        }
    }

    /// Reads what [`RecentAcks::repeat`] has returned, up to the first that is cut short.
    pub(crate) fn read_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut from = Reader::new(bytes);
        let mut read = move || {
            let (age, subject, payload) = (Duration::from_millis(from.u32()?.into()), from.u16()?, from.u16()?);
            Ok::<_, DecodeError>(Self { age, subject: from.raw(subject.into())?, payload: from.raw(payload.into())? })
        };
        std::iter::from_fn(move || read().ok())
    }
}

#[repr(align(128))]
#[derive(Default)]
struct Part(Mutex<BTreeMap<StreamId, Log>>);

pub(crate) struct RecentAcks {
    parts: Vec<Part>,
    bytes: RequestBytes,
}

impl RecentAcks {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { parts: (0..PARTS).map(|_| Part::default()).collect(), bytes: RequestBytes::new(budget) }
    }

    fn part(&self, stream: StreamId) -> &Mutex<BTreeMap<StreamId, Log>> {
        &self.parts[stream.get() as usize % PARTS].0
    }

    /// Keeps an ack that is being forwarded. `tenure` is asked if it is the stream's first.
    pub(crate) fn add(&self, account: &Account, stream: StreamId, tenure: impl FnOnce() -> Tenure, ack: [&[u8]; 2]) {
        let (now, mut part) = (Instant::now(), self.part(stream).lock());
        let log = part.entry(stream).or_insert_with(|| {
            let empty = Generation { began: now, acks: Vec::new() };
            Log {
                account: account.clone(),
                tenure: tenure(),
                since: now,
                is_claimed: false,
                generations: [empty.clone(), empty],
            }
        });
        let (before, [older, newer]) = (log.bytes(), &mut log.generations);
        let [subject, payload] = ack;
        let must_grow = newer.acks.capacity() < newer.acks.len() + 8 + subject.len() + payload.len();
        let is_full =
            must_grow && (newer.acks.len() >= GENERATION_BYTES / 2 || self.bytes.needs_backpressure(BYTES_MAX));
        if is_full || now - newer.began >= GENERATION {
            std::mem::swap(older, newer);
            newer.acks.shrink_to(2 * older.acks.len());
            newer.acks.clear();
            newer.began = now;
        }
        RepeatedAck { age: now - newer.began, subject, payload }.put(&mut newer.acks);
        if log.bytes() != before {
            self.bytes.add(log.bytes());
            self.bytes.remove(before);
        }
    }

    /// The streams whose acks have newly fallen into doubt. The caller must [`repeat`](Self::repeat) or
    /// [`forget`](Self::forget) each. Idle streams are forgotten here.
    pub(crate) fn claim_doubts(&self, routes: &Routes) -> Vec<(Account, StreamId)> {
        let mut claimed = Vec::new();
        for Part(part) in &self.parts {
            part.lock().retain(|stream, log| {
                if log.generations[1].began.elapsed() > GENERATION + IDLE {
                    self.bytes.remove(log.bytes());
                    return false;
                }
                if !log.is_claimed && routes.is_in_doubt(*stream, log.tenure, log.since) {
                    log.is_claimed = true;
                    claimed.push((log.account.clone(), *stream));
                }
                true
            });
        }
        claimed
    }

    /// The stream's acks, each with its age, for the leader of `tenure`. They are kept in case that one fails too.
    pub(crate) fn repeat(&self, stream: StreamId, tenure: Tenure) -> Vec<u8> {
        let (now, mut out) = (Instant::now(), Vec::new());
        if let Some(log) = self.part(stream).lock().get_mut(&stream) {
            (log.tenure, log.since, log.is_claimed) = (tenure, now, false);
            for Generation { began, acks } in &log.generations {
                for ack in RepeatedAck::read_all(acks) {
                    RepeatedAck { age: (now - *began).saturating_sub(ack.age), ..ack }.put(&mut out);
                }
            }
        }
        out
    }

    pub(crate) fn forget(&self, stream: StreamId) {
        if let Some(log) = self.part(stream).lock().remove(&stream) {
            self.bytes.remove(log.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::NodeId;

    use super::*;

    #[test]
    fn the_newest_acks_are_kept_in_order_within_a_bounded_memory() {
        let (acks, stream) = (RecentAcks::new(&MemoryBudget::unlimited()), StreamId::new(1));
        let tenure = Tenure { node: NodeId::new(1), fence: None };
        for number in 0..100_000_u32 {
            acks.add(&Account::GLOBAL, stream, || tenure, [b"$JS.ACK.S.C.1.1.1.1.0", &number.to_le_bytes()]);
        }
        assert!(acks.bytes.get() <= 2 * GENERATION_BYTES);
        let repeated = acks.repeat(stream, tenure);
        let numbers: Vec<_> =
            RepeatedAck::read_all(&repeated).map(|ack| u32::from_le_bytes(ack.payload.try_into().unwrap())).collect();
        assert!(numbers.len() > 5_000 && numbers.iter().copied().eq(numbers[0]..100_000));
        acks.forget(stream);
        assert_eq!(acks.bytes.get(), 0);
    }
}
