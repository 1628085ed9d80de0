//! What nodes tell each other about their memory.

use std::time::Duration;

use super::{Growth, MemoryBudget, Pressure};

/// Every release reports at least once a second.
const READING_AGE_MAX: Duration = Duration::from_secs(2);

/// One node's memory at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The level that the node is at.
    pub pressure: Pressure,
    /// Bytes in use.
    pub used: u64,
    /// The limit in bytes; `u64::MAX` for none.
    pub limit: u64,
    /// Requests rejected for lack of memory since the node started.
    pub rejections: u64,
}

impl Reading {
    /// The current state of `budget`.
    pub fn of(budget: &MemoryBudget) -> Self {
        let rejections = Growth::ALL.iter().map(|growth| budget.rejections(*growth)).sum();
        Self { pressure: budget.pressure(), used: budget.used(), limit: budget.limit(), rejections }
    }

    /// Appends `pressure u8 | used u64 | limit u64 | rejections u64`, little-endian.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.pressure.code());
        out.extend([self.used, self.limit, self.rejections].into_iter().flat_map(u64::to_le_bytes));
    }

    /// `None` if `bytes` is too short, as from a build without a budget. Further bytes are ignored.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        let pressure = Pressure::from_code(*bytes.first()?);
        Some(Self { pressure, used: number(1)?, limit: number(9)?, rejections: number(17)? })
    }
}

/// The last reading of another node.
#[derive(Clone, Copy, Debug)]
pub struct PeerMemory {
    reading: Reading,
    /// This node's use when the peer went down.
    down_at: Option<u64>,
    /// What this node has claimed of the peer's reserve since the reading.
    claimed: u64,
    /// What it claimed just before the reading, which may not show it yet.
    claimed_before: u64,
}

impl PeerMemory {
    /// A peer that has just sent `reading`.
    pub fn new(reading: Reading) -> Self {
        Self { reading, down_at: None, claimed: 0, claimed_before: 0 }
    }

    /// The peer has sent another `reading`.
    #[doc(hidden)]
    pub fn update(&mut self, reading: Reading) {
        *self = Self { claimed_before: self.claimed, ..Self::new(reading) };
    }

    /// Whether the peer can take `bytes` more for held dead letters, by a reading of this `age`. Each of `senders`
    /// nodes decides that alone, so each gets an equal share of what is left.
    #[doc(hidden)]
    pub fn has_reserve(&self, bytes: u64, senders: usize, age: Duration) -> bool {
        let needed = (self.claimed_before + self.claimed + bytes).saturating_mul(senders as u64);
        age <= READING_AGE_MAX && self.current().is_some_and(|reading| reading.has_reserve(needed))
    }

    /// Counts `bytes` against the peer's reserve until its readings show them.
    #[doc(hidden)]
    pub fn claim_reserve(&mut self, bytes: u64) {
        self.claimed += bytes;
    }

    /// The peer went down while this node used `own_used` bytes.
    pub fn went_down(&mut self, own_used: u64) {
        self.down_at.get_or_insert(own_used);
    }

    /// The reading, while the peer is up.
    pub fn current(&self) -> Option<Reading> {
        self.down_at.is_none().then_some(self.reading)
    }

    /// The pressure that streams with a replica on the peer obey.
    ///
    /// A peer that is down must fit what it will catch up on, so it is assumed to grow as this node does. It is never
    /// assumed to use more than this node, so among equal limits a dead node cannot stop writes.
    pub fn pressure(&self, own_used: u64) -> Pressure {
        let Some(down_at) = self.down_at else { return self.reading.pressure };
        let assumed = own_used.saturating_sub(down_at.saturating_sub(self.reading.used));
        Pressure::Normal.next(assumed, self.reading.limit).min(Pressure::High)
    }
}
