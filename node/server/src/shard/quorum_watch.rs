//! Announces each loss of a stream's quorum once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::StreamId;
use headwater_replica::Replica;

use super::Shard;
use super::advisories::Advisories;
use crate::runtime::Shutdown;

/// A stream has lost its quorum when its leader has counted as gone for longer than an election takes.
const LOST_AFTER: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_secs(1);

/// Runs until the node is told to stop.
pub(crate) async fn watch_quorums(shard: Arc<Shard>, advisories: Arc<Advisories>, shutdown: Shutdown) {
    // When each stream last had a quorum or was starting. A stream leaves the map when its loss is announced.
    let mut healthy_at: HashMap<StreamId, Instant> = HashMap::new();
    while shutdown.requested.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
        let before = std::mem::take(&mut healthy_at);
        let check = |replica: &Replica| {
            let Some(state) = replica.raft_state().filter(|_| !replica.is_stopped()) else { return };
            let id = replica.spec().stream;
            let is_healthy = state.has_leader() || shard.replicas().is_starting(id);
            match is_healthy.then(Instant::now).or_else(|| before.get(&id).copied()) {
                Some(at) if at.elapsed() >= LOST_AFTER => advisories.quorum_lost(replica, &state),
                Some(at) => {
                    healthy_at.insert(id, at);
                }
                None => {}
            }
        };
        shard.for_each_replica(check).await;
    }
}
