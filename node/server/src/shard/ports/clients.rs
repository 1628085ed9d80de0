//! The broker, as replicas use it.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_broker::{Broker, ConnHandle, Inbound, Router};
use headwater_core::ids::{Account, StreamId};
use headwater_core::memory::Capacity;
use headwater_replica::ports::{Clients, Connection, Message, Reach};

use crate::shard::publisher::MayBeStored;

/// The subscribers of one account.
pub(crate) struct ClientsPort {
    broker: Broker,
    router: Router,
}

impl ClientsPort {
    pub(crate) fn new(broker: &Broker, account: &Account) -> Arc<Self> {
        Arc::new(Self { broker: broker.clone(), router: broker.router(account).into_owned() })
    }
}

impl Clients for ClientsPort {
    fn of_account(self: Arc<Self>, account: &str) -> Arc<dyn Clients> {
        Self::new(&self.broker, &Account::new(account))
    }

    fn domain(&self) -> Option<&str> {
        self.broker.domain()
    }

    fn reply(&self, connection: Option<&Connection>, subject: &[u8], payload: &[u8]) {
        if !connection.is_some_and(|connection| ConnHandle::reply_erased(&**connection, subject, &[], payload)) {
            let softened = connection.filter(|it| it.is::<MayBeStored>()).and_then(|_| MayBeStored::soften(payload));
            let payload = softened.as_deref().unwrap_or(payload);
            self.router.publish(&Inbound { subject, reply: None, headers: &[], payload });
        }
    }

    fn publish(&self, message: &Message<'_>) {
        self.router.publish(&inbound(message));
    }

    fn deliver(&self, to: &[u8], message: &Message<'_>) -> Reach {
        reach(&self.router.deliver(to, &inbound(message)))
    }

    fn emit(&self, except: Option<StreamId>, to: &[u8], message: &Message<'_>) -> Reach {
        reach(&self.router.emit_except(except, to, &inbound(message)))
    }

    fn reserve(&self, to: &[u8], bytes: usize, wanted: usize) -> Capacity {
        self.router.reserve(to, bytes, wanted)
    }

    fn store<'a>(&'a self, stream: StreamId, message: Message<'a>) -> BoxFuture<'a, Option<Bytes>> {
        Box::pin(async move { self.router.store(stream, &inbound(&message)).await })
    }

    fn stream_for(&self, subject: &[u8]) -> Option<StreamId> {
        self.router.stream_for(subject)
    }

    fn has_subscriber(&self, subject: &[u8]) -> bool {
        self.router.has_interest(subject)
    }

    fn is_bound(&self, stream: StreamId, subject: &[u8], group: Option<&[u8]>) -> bool {
        self.router.is_bound(stream, subject, group)
    }

    fn generation(&self) -> u64 {
        self.router.generation()
    }

    fn watch(&self, subject: &[u8], on_change: Arc<dyn Fn() + Send + Sync>) -> Box<dyn Any + Send> {
        Box::new(self.router.watch(subject, on_change))
    }
}

fn inbound<'a>(&Message { subject, reply, headers, payload }: &Message<'a>) -> Inbound<'a> {
    Inbound { subject, reply, headers, payload }
}

/// Under memory pressure, the broker applies backpressure long before a receiver has [`Reach::CROWDED_BYTES`] pending.
/// Reporting at least that many bytes makes the replica pause too.
fn reach(reach: &headwater_broker::route::Reach) -> Reach {
    let at_least = if reach.crowded { Reach::CROWDED_BYTES } else { 0 };
    Reach { any: reach.any, pending_bytes: reach.pending_bytes.max(at_least) }
}
