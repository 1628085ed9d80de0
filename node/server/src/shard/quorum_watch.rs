//! Announces each loss of a stream's quorum once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::StreamId;
use headwater_replica::Replica;

use super::advisories::Advisories;
use super::{LocalStreams, in_slices};
use crate::runtime::Shutdown;

/// A stream counts as having lost its quorum after this long without a leader, which is longer than an election takes.
const LOST_AFTER: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Outage {
    Since(Instant),
    /// The outage was already announced, or the replica has not had a quorum since it was stopped.
    Ignored,
}

/// Runs until shutdown is requested.
pub(crate) async fn watch_quorums(streams: Arc<LocalStreams>, advisories: Arc<Advisories>, shutdown: Shutdown) {
    let mut outages: HashMap<StreamId, Outage> = HashMap::new();
    while shutdown.requested.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
        let before = std::mem::take(&mut outages);
        let check = |replica: &Replica| {
            let id = replica.spec().stream;
            let Some(state) = replica.raft_state().filter(|_| !replica.is_stopped()) else {
                outages.insert(id, Outage::Ignored);
                return;
            };
            if replica.is_asleep() || state.has_leader() || streams.replicas().is_starting(id) {
                return;
            }
            let outage = match before.get(&id) {
                None => Outage::Since(Instant::now()),
                // It was last seen with a quorum one poll earlier.
                Some(Outage::Since(at)) if at.elapsed() + POLL >= LOST_AFTER => {
                    advisories.quorum_lost(replica, &state);
                    Outage::Ignored
                }
                Some(outage) => *outage,
            };
            outages.insert(id, outage);
        };
        // Sleeping groups (idle ones that send no heartbeats) need no check, because a group wakes when one of its
        // links goes down.
        in_slices(streams.replicas().busy_or(|id| before.contains_key(&id)), check).await;
    }
}
