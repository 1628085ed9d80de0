//! Lets large replies take turns, so that small requests cannot exhaust the memory.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use headwater_broker::{ConnHandle, Router};
use headwater_core::ids::Account;
use headwater_core::memory::{Capacity, Growth, MemoryBudget, Permit, Pool, Purpose, Waiter};
use headwater_protocol::api::error::ApiError;
use tokio::time::{Instant, sleep, timeout};

use super::turns::Queues;
use crate::runtime::blocking;

/// How long a reply waits for its turn. Without a bound, requests whose clients have given up would pile up.
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a reply for a peer waits for the send queues to drain. They may be full for another peer.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(2);
/// A reply up to this size takes about as much as its request, which is counted.
const FREE_BYTES_MAX: usize = 4 << 10;
/// A longer reply is encoded off the data thread.
pub(super) const SHORT_BYTES_MAX: usize = 128 << 10;
/// Building a reply takes up to this many times its size: the content, its encoding, and their copies.
const PEAK_FACTOR: usize = 4;
const OVERLOADED: ApiError = ApiError::new(
    503,
    10_008,
    "JetStream system temporarily unavailable: too many large replies for the node's memory limit",
);

pub(super) struct LargeReplies {
    budget: Arc<MemoryBudget>,
    /// Each account has two, so that its shorter replies do not wait behind its longest ones.
    queues: Queues<bool, ()>,
}

/// The memory for building the reply to one request.
pub(super) struct ReplyMemory<'a> {
    replies: &'a LargeReplies,
    account: &'a Account,
    /// The client, if it is connected to this node.
    from: Option<&'a ConnHandle>,
    permit: Option<Permit>,
}

impl LargeReplies {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), queues: Queues::new() }
    }

    pub(super) fn for_request<'a>(&'a self, account: &'a Account, from: Option<&'a ConnHandle>) -> ReplyMemory<'a> {
        ReplyMemory { replies: self, account, from, permit: None }
    }
}

impl ReplyMemory<'_> {
    /// Waits until there is memory to build a reply of about `bytes`. It replaces what was reserved before.
    pub(super) async fn reserve(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.permit = None;
        if bytes <= FREE_BYTES_MAX {
            return Ok(());
        }
        let LargeReplies { budget, queues } = self.replies;
        let in_turn = async {
            let is_long = bytes > SHORT_BYTES_MAX;
            let _head = queues.head(self.account, is_long).await;
            let deadline = Instant::now() + QUEUE_TIMEOUT;
            while is_long && self.from.is_none() && budget.is_full(Pool::Peers) && Instant::now() < deadline {
                sleep(POLL).await;
            }
            let mut permit = Permit::new(budget, if is_long { Purpose::Replies } else { Purpose::ShortReplies });
            while !permit.try_grow_to(PEAK_FACTOR * bytes) {
                sleep(POLL).await;
            }
            // Nobody waits for the reply of a client that has gone.
            (!is_long || self.from.is_none_or(|from| !from.is_closed())).then_some(permit)
        };
        self.permit = Some(timeout(TURN_TIMEOUT, in_turn).await.ok().flatten().ok_or_else(|| overloaded(budget))?);
        Ok(())
    }

    /// Reserves for the reply about `chosen`, and returns that if there is no wait. Otherwise the caller chooses again,
    /// because the choice must take no memory during the wait, and can have grown after it.
    pub(super) async fn reserve_or_drop<T>(&mut self, bytes: usize, chosen: T) -> Result<Option<T>, ApiError> {
        let is_covered = self.permit.as_ref().is_some_and(|permit| permit.bytes() >= PEAK_FACTOR * bytes);
        if is_covered || self.reserve(bytes).now_or_never().transpose()?.is_some() {
            return Ok(Some(chosen));
        }
        drop(chosen);
        self.reserve(bytes + bytes / 4).await.map(|()| None)
    }

    /// Runs `build` off the data thread if the reply is large. The memory stays reserved if the request ends meanwhile.
    pub(super) async fn build(&mut self, build: impl FnOnce() -> String + Send + 'static) -> String {
        let Some(permit) = self.permit.take_if(|permit| permit.bytes() > PEAK_FACTOR * SHORT_BYTES_MAX) else {
            return build();
        };
        let (body, permit) = blocking(move || (build(), permit)).await;
        self.permit = Some(permit);
        body
    }
}

/// Waits until the subscriber of `inbox` has capacity for a reply of `bytes`. `None` if there is no subscriber.
pub(super) async fn until_capacity(
    router: &Router,
    budget: &Arc<MemoryBudget>,
    inbox: &[u8],
    bytes: usize,
) -> Result<Option<Permit>, ApiError> {
    let (waiter, deadline) = (Waiter::new(budget), Instant::now() + TURN_TIMEOUT);
    loop {
        match router.reserve(inbox, bytes, bytes) {
            Capacity::Reserved(permit) => return Ok(Some(permit)),
            Capacity::Unneeded => return Ok(None),
            Capacity::Full if Instant::now() >= deadline => return Err(overloaded(budget)),
            Capacity::Full => sleep(waiter.pause()).await,
        }
    }
}

fn overloaded(budget: &MemoryBudget) -> ApiError {
    budget.count_rejection(Growth::Request);
    OVERLOADED
}
