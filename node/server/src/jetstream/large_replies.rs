//! Lets large replies take turns, so that small requests cannot exhaust the memory.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::memory::{Growth, MemoryBudget, Permit, Pool, Purpose};
use headwater_protocol::api::error::ApiError;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// How long a reply waits for its turn. Without a bound, requests whose clients have given up would pile up.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a reply waits for earlier output to be read. It is then sent anyway, and the slowest readers are closed.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);
/// Building a reply takes up to this many times its size: the content, its encoding, and their copies.
const PEAK_FACTOR: usize = 4;
const OVERLOADED: ApiError = ApiError::new(
    503,
    10_008,
    "JetStream system temporarily unavailable: too many large replies for the node's memory limit",
);

pub(super) struct LargeReplies {
    budget: Arc<MemoryBudget>,
    /// For clients and for peers, the excess output for which a reply has waited in vain, such as that for a slow
    /// follower. Later replies do not wait for it again. The request whose turn is next holds the lock, which is fair.
    tolerated_bytes: Mutex<[usize; 2]>,
}

impl LargeReplies {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), tolerated_bytes: Mutex::default() }
    }

    /// Waits until there is memory to build a reply of `bytes`, and to queue it for a client of this node or else for a
    /// peer.
    pub(super) async fn reserve(&self, bytes: usize, is_local: bool) -> Result<Permit, ApiError> {
        let pool = if is_local { Pool::Clients } else { Pool::Peers };
        let in_turn = async {
            let mut next = self.tolerated_bytes.lock().await;
            let tolerated = &mut next[usize::from(is_local)];
            let mut permit = Permit::new(&self.budget, Purpose::Replies);
            while !permit.try_grow_to(PEAK_FACTOR * bytes) {
                sleep(POLL).await;
            }
            let deadline = Instant::now() + OUTPUT_TIMEOUT;
            while self.excess_output(pool) > *tolerated && Instant::now() < deadline {
                sleep(POLL).await;
            }
            *tolerated = match self.excess_output(pool) {
                0 => 0,
                excess => excess.max(*tolerated),
            };
            permit
        };
        timeout(TURN_TIMEOUT, in_turn).await.map_err(|_| {
            self.budget.count_rejection(Growth::Request);
            OVERLOADED
        })
    }

    /// The output that must leave `pool` before all replies that have a permit fit into three quarters of it. Larger ones
    /// fit once it is nearly empty.
    fn excess_output(&self, pool: Pool) -> usize {
        let (quarter, coming) = (self.budget.capacity(pool) / 4, self.budget.reserved(Purpose::Replies) / PEAK_FACTOR);
        self.budget.charged(pool).saturating_sub((3 * quarter).saturating_sub(coming).max(quarter))
    }
}
