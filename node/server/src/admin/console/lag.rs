//! The consumers that are furthest behind, counted again only after their stream has changed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::StreamId;
use headwater_replica::Replica;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::millis;
use crate::runtime::{TimeSlice, spawn};
use crate::shard::LocalStreams;

const CONSUMERS_SHOWN: usize = 10;
/// A busy stream is counted less often the more consumers it has.
const PAUSE_PER_CONSUMER: Duration = Duration::from_millis(1);
/// A count may have to read the disk. After this time the request uses the previous counts.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// After this time a stream's lag is unknown, and the next stream is counted.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Most pending messages first.
pub(super) type Lag = Vec<ConsumerLag>;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ConsumerLag {
    name: String,
    pub(super) pending: u64,
    ack_pending: u64,
    redelivered: u64,
    #[serde(default)]
    oldest: Oldest,
}

/// When a consumer's oldest messages were stored. The page computes their ages, so a cached value does not go stale.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Oldest {
    undelivered_ms: Option<u64>,
    unacknowledged_ms: Option<u64>,
}

impl Oldest {
    /// Must run on the stream's thread.
    pub(super) async fn of(replica: &Replica, consumer: &str) -> Self {
        let oldest = replica.oldest_messages(consumer).await.unwrap_or_default();
        Self { undelivered_ms: oldest.undelivered.map(millis), unacknowledged_ms: oldest.unacknowledged.map(millis) }
    }
}

struct Counted {
    version: (u64, u64),
    not_before: Instant,
    lag: Lag,
}

pub(super) struct LagCache {
    streams: Arc<LocalStreams>,
    counted: Mutex<HashMap<StreamId, Counted>>,
    counting: Arc<Semaphore>,
}

impl LagCache {
    pub(super) fn new(streams: &Arc<LocalStreams>) -> Arc<Self> {
        Arc::new(Self {
            streams: Arc::clone(streams),
            counted: Mutex::default(),
            counting: Arc::new(Semaphore::new(1)),
        })
    }

    pub(super) fn get(&self, stream: StreamId) -> Option<Lag> {
        self.counted.lock().get(&stream).map(|counted| counted.lag.clone())
    }

    /// Forgets all other streams. `leaders` must be sorted by stream.
    pub(super) fn retain(&self, leaders: &[Replica]) {
        self.counted.lock().retain(|id, _| leaders.binary_search_by_key(id, |replica| replica.spec().stream).is_ok());
    }

    /// Does nothing while an earlier refresh is still running.
    pub(super) async fn refresh(self: &Arc<Self>, leaders: Vec<Replica>) {
        let Ok(permit) = Arc::clone(&self.counting).try_acquire_owned() else { return };
        let cache = Arc::clone(self);
        let pass = spawn(async move {
            let (_permit, mut slice) = (permit, TimeSlice::start());
            for replica in leaders {
                cache.refresh_stream(&replica).await;
                slice.yield_if_spent().await;
            }
        });
        let _continues = timeout(REQUEST_TIMEOUT, pass).await;
    }

    async fn refresh_stream(&self, replica: &Replica) {
        let stream = replica.spec().stream;
        let last = self.counted.lock().get(&stream).map(|counted| (counted.not_before, counted.version));
        if last.is_some_and(|(not_before, version)| Instant::now() < not_before || version == replica.lag_version()) {
            return;
        }
        match timeout(STREAM_TIMEOUT, self.streams.at_home(replica, count)).await {
            Ok(counted) if replica.leads() => self.counted.lock().insert(stream, counted),
            _ => self.counted.lock().remove(&stream),
        };
    }
}

async fn count(replica: Replica) -> Counted {
    let (version, mut not_before) = (replica.lag_version(), Instant::now());
    let names: Vec<String> =
        replica.read(|view| view.state.consumers().iter_by_name().map(|(name, _)| name.to_owned()).collect());
    let (mut lag, mut slice) = (Lag::new(), TimeSlice::start());
    for name in names {
        let counts = replica.consumer_counts(&name).await;
        lag.extend(counts.map(|counts| ConsumerLag {
            name,
            pending: counts.num_pending,
            ack_pending: counts.num_ack_pending,
            redelivered: counts.num_redelivered,
            oldest: Oldest::default(),
        }));
        lag.sort_by_key(|consumer| Reverse((consumer.pending, consumer.ack_pending)));
        lag.truncate(CONSUMERS_SHOWN);
        not_before += PAUSE_PER_CONSUMER;
        slice.yield_if_spent().await;
    }
    for consumer in &mut lag {
        consumer.oldest = Oldest::of(&replica, &consumer.name).await;
    }
    Counted { version, not_before, lag }
}
