//! Lets large replies take turns, so that small requests cannot exhaust the memory.

use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Router;
use headwater_core::memory::{Growth, MemoryBudget, Permit, Pool, Purpose, Room, Waiter};
use headwater_protocol::api::error::ApiError;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// How long a reply waits for its turn. Without a bound, requests whose clients have given up would pile up.
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a reply for a peer waits for the send queues to drain. They may be full for another peer.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(250);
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
    /// The request whose turn is next holds this lock, which is fair.
    next: Mutex<()>,
}

impl LargeReplies {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), next: Mutex::default() }
    }

    /// Waits until there is memory to build a reply of `bytes` for a client of this node, or else for a peer.
    pub(super) async fn reserve(&self, bytes: usize, is_local: bool) -> Result<Permit, ApiError> {
        let in_turn = async {
            let _turn = self.next.lock().await;
            let deadline = Instant::now() + QUEUE_TIMEOUT;
            while !is_local && self.budget.is_full(Pool::Peers) && Instant::now() < deadline {
                sleep(POLL).await;
            }
            let mut permit = Permit::new(&self.budget, Purpose::Replies);
            while !permit.try_grow_to(PEAK_FACTOR * bytes) {
                sleep(POLL).await;
            }
            permit
        };
        timeout(TURN_TIMEOUT, in_turn).await.map_err(|_| overloaded(&self.budget))
    }
}

/// Waits until the subscriber of `inbox` has room for a reply of `bytes`. `None` if there is no subscriber.
pub(super) async fn until_room(
    router: &Router,
    budget: &Arc<MemoryBudget>,
    inbox: &[u8],
    bytes: usize,
) -> Result<Option<Permit>, ApiError> {
    let (waiter, deadline) = (Waiter::new(budget), Instant::now() + TURN_TIMEOUT);
    loop {
        match router.reserve(inbox, bytes, bytes) {
            Room::Reserved(permit) => return Ok(Some(permit)),
            Room::Unneeded => return Ok(None),
            Room::Full if Instant::now() >= deadline => return Err(overloaded(budget)),
            Room::Full => sleep(waiter.pause()).await,
        }
    }
}

fn overloaded(budget: &MemoryBudget) -> ApiError {
    budget.count_rejection(Growth::Request);
    OVERLOADED
}
