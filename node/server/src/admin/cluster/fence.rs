//! `POST /v1/fence`: acquires, renews and releases the fence.
//!
//! The *fence* is a lease with a fencing token, which the catalog grants to one planner at a time. Each new grant has a
//! higher number. Every step of a plan carries its number, and a step with an older one is rejected (I-13). So a
//! planner that was paused cannot act on a stale plan.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use headwater_admin::wire;
use headwater_core::catalog::{CatalogCommand, CatalogRefusal, CatalogResponse, FenceNumber, FenceRefusal};
use tokio::time::{Instant, sleep};

use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::meta::nodes::Nodes;
use crate::meta::{Meta, MetaError};

/// The longest time to live (ms), so that a holder that has died does not block other planners for long.
const TTL_MS_MAX: u64 = 300_000;
/// How long a request waits for the catalog to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
const LEADER_POLL: Duration = Duration::from_millis(10);
/// Longest name of a holder (bytes).
const HOLDER_BYTES_MAX: usize = 253;
/// The prefix of the holder names that the built-in planner uses.
pub(crate) const NODE_HOLDER: &str = "meta-leader/";

/// Acquires, verifies and releases fences through the catalog.
pub(crate) struct Fences {
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
}

/// `POST /v1/fence`.
pub(crate) async fn post(
    State(fences): State<Arc<Fences>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    call: Call,
) -> Result<Response, Refusal> {
    let request: wire::FenceRequest = call.parse()?;
    let holder = request.holder.trim();
    if holder.is_empty() || holder.len() > HOLDER_BYTES_MAX {
        return Err(Refusal::bad("bad_holder", format!("holder must be 1 to {HOLDER_BYTES_MAX} bytes")));
    }
    if holder.starts_with(NODE_HOLDER) {
        return Err(Refusal::bad("bad_holder", format!("the prefix {NODE_HOLDER} is reserved for nodes")));
    }
    if request.ttl_ms > TTL_MS_MAX {
        return Err(Refusal::bad("bad_ttl", format!("ttl_ms must be at most {TTL_MS_MAX}")));
    }
    // Only a leader with a lease can tell whether the caller holds the fence.
    let deadline = Instant::now() + LEADER_TIMEOUT;
    while !fences.meta.has_leader_lease() {
        if fences.meta.leader().is_some_and(|leader| leader != fences.nodes.own_id()) {
            return admin_relay.forward_to_meta_leader(&call).await;
        }
        if Instant::now() >= deadline {
            return Err(MetaError::NoLeader.into());
        }
        sleep(LEADER_POLL).await;
    }
    let number = if request.ttl_ms == 0 {
        fences.release(holder).await?
    } else {
        fences.acquire(holder, request.ttl_ms).await?
    };
    Ok(Json(wire::Fence { number: number.get(), holder: holder.to_owned(), ttl_ms: request.ttl_ms }).into_response())
}

impl Fences {
    /// Renews the holder's fence if it is live, and otherwise acquires a new one.
    pub(crate) async fn acquire(&self, holder: &str, ttl_ms: u64) -> Result<FenceNumber, Refusal> {
        let ttl_ns = ttl_ms.saturating_mul(1_000_000);
        if let Some(number) = self.own(holder) {
            match self.meta.write(None, CatalogCommand::RenewFence { number, ttl_ns }).await? {
                CatalogResponse::Fenced { number, .. } => return Ok(number),
                // The fence was lost meanwhile. It may be free again, so try to acquire it.
                CatalogResponse::Refused(_) => {}
                other => return Err(unexpected(&other)),
            }
        }
        match self.meta.write(None, CatalogCommand::AcquireFence { holder: holder.to_owned(), ttl_ns }).await? {
            CatalogResponse::Fenced { number, .. } => Ok(number),
            CatalogResponse::Refused(why) => Err(why.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// Releases the holder's fence, so that other planners need not wait for it to expire.
    pub(crate) async fn release(&self, holder: &str) -> Result<FenceNumber, Refusal> {
        let Some(number) = self.own(holder) else {
            return Err(Refusal::conflict("stale_fence", format!("{holder} holds no fence")));
        };
        match self.meta.write(None, CatalogCommand::ReleaseFence { number }).await? {
            CatalogResponse::Refused(why) => Err(why.into()),
            _ => Ok(number),
        }
    }

    /// Checks that `number` is the newest fence and has not expired.
    ///
    /// The check goes through the catalog's Raft log, because the local replica may be behind and would accept a
    /// superseded holder.
    pub(crate) async fn verify(&self, number: u64) -> Result<(), Refusal> {
        let cluster_id = self.nodes.cluster_id().ok_or_else(|| Refusal::no_leader("this node is in no cluster yet"))?;
        // `InitCluster` is a no-op once the cluster exists, but its fence is checked like that of any command.
        let probe = CatalogCommand::InitCluster { cluster_id };
        match self.meta.write(Some(FenceNumber::new(number)), probe).await? {
            CatalogResponse::Cluster { .. } => Ok(()),
            CatalogResponse::Refused(CatalogRefusal::Fence(FenceRefusal::Unknown { .. })) if number == 0 => {
                Err(Refusal::conflict("stale_fence", "the call carries no fence; ask POST /v1/fence for one"))
            }
            CatalogResponse::Refused(why) => Err(why.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// The number of the holder's fence, if the local catalog shows it as live.
    fn own(&self, holder: &str) -> Option<FenceNumber> {
        let now = headwater_host::clock::now();
        self.meta.read(|c| {
            let fence = c.fence();
            (fence.is_live(now) && fence.holder.as_deref() == Some(holder)).then_some(fence.number)
        })
    }
}

fn unexpected(response: &CatalogResponse) -> Refusal {
    MetaError::Unknown(format!("{response:?}")).into()
}
