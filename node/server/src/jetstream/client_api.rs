//! API requests from this node's clients: counted, answered and audited.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Broker, ConnHandle, Inbound};
use headwater_core::ids::Account;
use headwater_core::memory::{Capacity, MemoryBudget, Permit};
use headwater_protocol::api::envelope;
use headwater_protocol::api::route::ApiRoute;
use parking_lot::Mutex;

use super::api::{ApiRelay, Response, is_repeatable};
use super::api_slots::{ApiSlots, OVERLOADED};
use super::copy::requests::{CopyApi, imported_stream};
use super::large_replies::until_capacity;
use super::reply_size;
use crate::shard::LocalStreams;
use crate::shard::advisories::Advisories;
use crate::shard::catch_up::CatchUp;
use crate::shard::held::{Lane, OwnedMessage};

/// Requests since the node started, by account.
#[derive(Default)]
pub(crate) struct ApiStats(Mutex<BTreeMap<Account, (u64, u64)>>);

impl ApiStats {
    /// All requests, and those that failed.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.0.lock().values().fold((0, 0), |all, own| (all.0 + own.0, all.1 + own.1))
    }

    pub(crate) fn counts_of(&self, account: &Account) -> (u64, u64) {
        self.0.lock().get(account).copied().unwrap_or_default()
    }

    fn count(&self, account: &Account, has_failed: bool) {
        let mut all = self.0.lock();
        let own = all.entry(account.clone()).or_default();
        *own = (own.0 + 1, own.1 + u64::from(has_failed));
    }
}

/// A read gives up the capacity for its reply if it takes this long, so that a stream without a quorum blocks no other.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// Runs each request in a task of its own.
pub(crate) struct ClientApi {
    pub(crate) broker: Broker,
    pub(crate) advisories: Arc<Advisories>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) api_relay: Arc<ApiRelay>,
    pub(crate) copy_api: Arc<CopyApi>,
    pub(crate) api_stats: Arc<ApiStats>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) slots: Arc<ApiSlots>,
}

impl ClientApi {
    /// Whether any request has yet to be answered.
    pub(crate) fn is_busy(&self) -> bool {
        self.slots.is_any_taken()
    }

    /// `from` is `None` if the node itself published the request.
    pub(super) fn serve(self: &Arc<Self>, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
        let Some(slot) = self.slots.take(account, [msg.subject, msg.headers, msg.payload]) else {
            self.api_stats.count(account, true);
            if let Some((reply, route)) = msg.reply.zip(ApiRoute::parse(msg.subject)) {
                let body = envelope::failure(route.response_type(), &OVERLOADED);
                let answer = Inbound { subject: reply, reply: None, headers: &[], payload: body.as_bytes() };
                self.broker.router(account).publish(&answer);
            }
            return;
        };
        let shard = self.api_relay.shard_for(account, msg.subject);
        let (this, account, from, msg) = (Arc::clone(self), account.clone(), from.cloned(), OwnedMessage::new(msg));
        self.streams.threads().spawn_in_order(shard, async move {
            this.answer(&account, from.as_ref(), &msg.get()).await;
            drop(slot);
        });
    }

    async fn answer(&self, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
        let Some(route) = ApiRoute::parse(msg.subject) else { return };
        let imported = imported_stream(msg.subject);
        let mut permit = None;
        let response = match (self.api_relay.after_publishes(account, msg.subject, Lane::Publish).await, imported) {
            (Ok(()), Some(stream)) => self.copy_api.import(account, stream, msg.payload).await,
            (Ok(()), None) if is_repeatable(&route) => match self.read(account, from, &route, msg, &mut permit).await {
                Some(response) => response,
                None => return,
            },
            (Ok(()), None) => self.api_relay.call(account, from, 0, msg.subject, msg.headers, msg.payload).await,
            (Err(body), _) => Err(body),
        };
        let failed = response.is_err();
        let (Ok(body) | Err(body)) = response;
        self.api_stats.count(account, failed);
        if !failed {
            super::audit::log(account, from, &route, msg);
            self.make_visible(account, &route).await;
        }
        if let Some(reply) = msg.reply {
            self.broker.router(account).publish(&Inbound { subject: reply, reply: None, headers: &[], payload: &body });
        }
        drop(permit);
        // Stored messages stay out of the audit trail.
        if imported.is_none() && (failed || !matches!(route, ApiRoute::StreamMsgGet { .. })) {
            self.advisories.api_audit(account, from, msg, &body);
        }
    }

    /// Executes a read, and leaves in `permit` the capacity for a large reply. `None` if nobody would receive that.
    async fn read(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        msg: &Inbound<'_>,
        permit: &mut Option<Permit>,
    ) -> Option<Response> {
        let (router, inbox) = (self.broker.router(account), msg.reply.unwrap_or_default());
        let bytes_max = |permit: &Option<Permit>| permit.as_ref().map_or(reply_size::UNRESERVED_BYTES, Permit::bytes);
        loop {
            let headers = reply_size::with_limit(msg.headers, bytes_max(permit));
            let mut call = pin!(self.api_relay.call(account, from, 0, msg.subject, &headers, msg.payload));
            let response = tokio::select! {
                biased;
                response = &mut call => response,
                () = async { tokio::time::sleep(HOLD_MAX).await }, if permit.is_some() => {
                    *permit = None;
                    call.await
                }
            };
            let body = match response {
                Ok(body) => body,
                failure => return Some(failure),
            };
            let bytes = match reply_size::size_in(&body) {
                Some(bytes) => bytes,
                None if body.len() <= bytes_max(permit) => return Some(Ok(body)),
                None => match router.reserve(inbox, body.len(), body.len()) {
                    Capacity::Full => body.len(),
                    Capacity::Reserved(_) | Capacity::Unneeded => return Some(Ok(body)),
                },
            };
            // Neither takes memory during the wait. The next reply may be a little longer.
            drop((body, permit.take()));
            match until_capacity(&router, &self.budget, inbox, bytes + bytes / 16).await {
                Ok(reserved) => *permit = Some(reserved?),
                Err(error) => return Some(Err(Bytes::from(envelope::failure(route.response_type(), &error)))),
            }
        }
    }

    /// Ensures that the client's next request to this node sees what this request changed.
    async fn make_visible(&self, account: &Account, route: &ApiRoute<'_>) {
        use ApiRoute as R;
        let stream = match route {
            R::StreamCreate { stream } | R::StreamUpdate { stream } | R::StreamDelete { stream } => {
                self.catch_up.after_change().await;
                stream
            }
            R::StreamPurge { stream } | R::StreamMsgDelete { stream } | R::ConsumerDelete { stream, .. } => stream,
            _ => return,
        };
        if let Some(id) = self.streams.routes().id_of(account, stream) {
            self.streams.note_change(id);
        }
    }
}
