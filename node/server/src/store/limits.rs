//! How many bytes of messages each node may store, and what a stream needs of that.
//!
//! Only a node's whole limit counts here. Streams reserve nothing, so together they may ask for more.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::NodeId;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::{Storage, StreamConfig};
use headwater_transport::Kind;
use parking_lot::Mutex;

use crate::config::{NodeConfig, StoreLimit};
use crate::peer::messages::LowSpace;
use crate::peer::{Malformed, Message, Payload};

/// The length of a [`LowSpace`] with a memory reading.
const LOW_SPACE_BYTES: usize = 26;

/// One node's limits in bytes. Zero turns that kind of storage off, and `u64::MAX` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreLimits {
    file: u64,
    memory: u64,
}

impl StoreLimits {
    const NONE: Self = Self { file: u64::MAX, memory: u64::MAX };
}

/// The smallest limit that a node of a stream may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    pub(crate) storage: Storage,
    pub(crate) bytes: u64,
}

impl Need {
    /// A stream without `max_bytes` needs one byte.
    pub(crate) fn of(config: &StreamConfig) -> Self {
        Self { storage: config.storage, bytes: config.max_bytes.max(1).unsigned_abs() }
    }

    pub(crate) fn at_most(self, bytes: u64) -> Self {
        Self { bytes: self.bytes.min(bytes), ..self }
    }

    pub(crate) fn exceeded(self) -> ApiError {
        match self.storage {
            Storage::File => error::STORAGE_RESOURCES_EXCEEDED,
            Storage::Memory => error::MEMORY_RESOURCES_EXCEEDED,
        }
    }
}

/// The limits of this node, and those that its peers last reported.
pub(crate) struct NodeLimits {
    own: NodeId,
    file: StoreLimit,
    memory: StoreLimit,
    peers: Mutex<BTreeMap<NodeId, StoreLimits>>,
}

impl NodeLimits {
    pub(crate) fn new(own: NodeId, config: &NodeConfig) -> Arc<Self> {
        // `headwater node` takes a stream whose `max_bytes` is above `--max-store-size`.
        let file = if config.nats.launch.is_some() { config.max_store_size.clone() } else { StoreLimit::default() };
        let memory = config.nats.max_memory_store.clone();
        Arc::new(Self { own, file, memory, peers: Mutex::default() })
    }

    pub(crate) fn own(&self) -> StoreLimits {
        StoreLimits { file: self.file.get().unwrap_or(u64::MAX), memory: self.memory.get().unwrap_or(u64::MAX) }
    }

    /// A peer that has not reported yet counts as configured like this node, which most are.
    pub(crate) fn at(&self, node: NodeId, storage: Storage) -> u64 {
        let reported = if node == self.own { None } else { self.peers.lock().get(&node).copied() };
        let limits = reported.unwrap_or_else(|| self.own());
        match storage {
            Storage::File => limits.file,
            Storage::Memory => limits.memory,
        }
    }

    pub(crate) fn set_peer(&self, peer: NodeId, limits: StoreLimits) {
        self.peers.lock().insert(peer, limits);
    }
}

/// A [`LowSpace`], and then `file u64 | memory u64 | headroom u64`. Older builds neither send nor read those, and count
/// as unlimited and without headroom.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SpaceReport(pub(crate) LowSpace, pub(crate) StoreLimits, pub(crate) u64);

impl Message for SpaceReport {
    const KIND: Kind = LowSpace::KIND;
}

impl Payload for SpaceReport {
    fn encode(&self) -> Bytes {
        let mut body = self.0.encode().to_vec();
        if body.len() == LOW_SPACE_BYTES {
            body.extend([self.1.file, self.1.memory, self.2].into_iter().flat_map(u64::to_le_bytes));
        }
        body.into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        let number = |at: usize| Some(u64::from_le_bytes(*body.get(LOW_SPACE_BYTES + at..)?.first_chunk()?));
        let limits = number(0).zip(number(8)).map_or(StoreLimits::NONE, |(file, memory)| StoreLimits { file, memory });
        let headroom = number(16).unwrap_or(0);
        Ok(Self(LowSpace::decode(body)?, limits, headroom))
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::memory::{Pressure, Reading};

    use super::*;

    #[test]
    fn limits_follow_the_report_that_older_builds_read() {
        let space = || LowSpace(true, Some(Reading { pressure: Pressure::High, used: 3, limit: 4, rejections: 5 }));
        let report = SpaceReport(space(), StoreLimits { file: 7, memory: 0 }, 9);
        let body = report.encode();
        assert_eq!(body, [&space().encode()[..], &7_u64.to_le_bytes(), &[0; 8], &9_u64.to_le_bytes()].concat());
        assert_eq!(LowSpace::decode(body.clone()).unwrap(), space());
        for cut in 0..body.len() {
            let SpaceReport(_, limits, headroom) = SpaceReport::decode(body.slice(..cut)).unwrap();
            let expected = if cut < LOW_SPACE_BYTES + 16 { StoreLimits::NONE } else { report.1 };
            assert_eq!((limits, headroom), (expected, 0), "{cut}");
        }
        assert_eq!(SpaceReport::decode(body).unwrap(), report);
    }
}
