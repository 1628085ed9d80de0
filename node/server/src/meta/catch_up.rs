//! Waits until this node routes by a current catalog.

use std::time::Duration;

use bytes::{Buf, Bytes};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::LogIndex;
use headwater_transport::Kind;
use tokio::time::{sleep, timeout};

use crate::node::Context;

/// The longest wait for the catalog's leader. Clients give up connecting after 2 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);
/// How long a commit usually takes at most to reach a follower.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// Returns when a restarted node knows its streams and its format level. Without a catalog leader it goes by its own
/// copy, because core NATS and R1 streams need no quorum.
pub(crate) async fn after_start(context: &Context) {
    if context.is_clustered() && context.identity.cluster_id().is_none() {
        return;
    }
    context.streams.reconciled(LogIndex::new(0)).await;
    let current = async {
        while !context.meta.replica.is_current() {
            sleep(POLL).await;
            if let Some(state) = context.meta.state() {
                context.meta.replica.observe_phase(context.node_id, &state);
            }
        }
        context.streams.reconciled(context.meta.read(|c| c.applied())).await;
    };
    if context.is_clustered() {
        let _no_leader = timeout(LEADER_TIMEOUT, current).await;
    } else {
        current.await;
    }
}

/// Returns when a change that the leader has acknowledged is in effect on this node, or after a timeout.
pub(crate) async fn after_change(context: &Context) {
    let caught_up = async {
        let index = leader_index(context).await.unwrap_or_else(|| context.meta.read(|c| c.applied()));
        context.streams.reconciled(index).await;
    };
    let _behind = timeout(LEADER_TIMEOUT, caught_up).await;
}

async fn leader_index(context: &Context) -> Option<LogIndex> {
    let leader = context.meta.leader().filter(|node| *node != context.node_id)?;
    if !context.format_level.allows(FormatLevel::STREAM_FEATURES) {
        sleep(COMMIT_DELAY).await;
        return None;
    }
    let mut body = context.transport.request(leader, Kind::CatalogApplied, &[], LEADER_TIMEOUT).await.ok()?;
    body.try_get_u64_le().ok().map(LogIndex::new)
}

/// Answers [`Kind::CatalogApplied`].
pub(crate) fn serve_applied(context: &Context) -> Vec<Bytes> {
    vec![Bytes::copy_from_slice(&context.meta.read(|c| c.applied()).get().to_le_bytes())]
}
