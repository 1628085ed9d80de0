//! The consumers that are furthest behind, counted again only after their stream has changed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::OldestMessages;
use headwater_core::ids::StreamId;
use headwater_replica::Replica;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::millis;
use crate::admin::streams::consumers::oldest_messages_here;
use crate::runtime::{TimeSlice, shared, spawn};
use crate::shard::LocalStreams;

const CONSUMERS_SHOWN: usize = 10;
/// A busy stream is counted less often the more consumers it has.
const PAUSE_PER_CONSUMER: Duration = Duration::from_millis(1);
/// A count may have to read the disk. After this time the request uses the previous counts.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// After this time a stream's lag is unknown, and the next stream is counted.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// A read leaves out the oldest messages after this time, so that a slow disk does not cost it the counts.
pub(super) const OLDEST_TIMEOUT: Duration = Duration::from_secs(1);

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

impl From<&OldestMessages> for Oldest {
    fn from(oldest: &OldestMessages) -> Self {
        Self { undelivered_ms: oldest.undelivered.map(millis), unacknowledged_ms: oldest.unacknowledged.map(millis) }
    }
}

struct Counted {
    /// `None` if a time is missing, so that the stream is read again even if it does not change.
    version: Option<(u64, u64)>,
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
        shared!(Self { streams, counted: Mutex::default(), counting: Arc::new(Semaphore::new(1)) })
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
        if last
            .is_some_and(|(not_before, version)| Instant::now() < not_before || version == Some(replica.lag_version()))
        {
            return;
        }
        let deadline = Instant::now() + OLDEST_TIMEOUT;
        match timeout(STREAM_TIMEOUT, self.streams.at_home(replica, move |replica| count(replica, deadline))).await {
            Ok(counted) if replica.leads() => self.counted.lock().insert(stream, counted),
            _ => self.counted.lock().remove(&stream),
        };
    }
}

async fn count(replica: Replica, deadline: Instant) -> Counted {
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
    let names: Vec<String> = lag.iter().map(|consumer| consumer.name.clone()).collect();
    let found = oldest_messages_here(replica, names, deadline).await;
    for consumer in &mut lag {
        consumer.oldest = found.get(&consumer.name).map(Oldest::from).unwrap_or_default();
    }
    Counted { version: (found.len() == lag.len()).then_some(version), not_before, lag }
}
