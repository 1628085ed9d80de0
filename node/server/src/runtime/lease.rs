//! Waits for a leader's lease, which lapses briefly whenever its followers' nodes stall.

use std::time::Duration;

use headwater_raft::RaftGroup;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(20);
/// Raft's own lease ends within this time if the followers stay silent. It can last if only the probes fail.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the leader has its lease, now or once its followers renew their promises.
pub(crate) async fn confirm_lease(has_lease: impl Fn() -> bool, raft: impl Fn() -> Option<RaftGroup>) -> bool {
    let deadline = Instant::now() + WAIT_MAX;
    while !has_lease() {
        if Instant::now() >= deadline || !raft().is_some_and(|raft| raft.has_raft_lease()) {
            return false;
        }
        sleep(POLL).await;
    }
    true
}
