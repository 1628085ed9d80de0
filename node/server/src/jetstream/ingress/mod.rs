//! The hot path. A publish, pull, ack or direct get is served here, sent to the stream's leader, or held for later.

mod batch;
pub(super) mod call;
mod publish;

use std::sync::Arc;

use headwater_broker::{Bottleneck, Broker, ConnHandle, Inbound, Turn};
use headwater_core::ids::StreamId;
use headwater_transport::Transport;

use crate::meta::Meta;
use crate::runtime::Shutdown;
use crate::shard::Shard;
use crate::shard::held::Attempt;
use crate::shard::no_responders::reject_publish;

/// The way into one shard's streams, for clients and peers.
pub(crate) struct Ingress {
    transport: Transport,
    broker: Broker,
    meta: Arc<Meta>,
    shard: Arc<Shard>,
    shutdown: Shutdown,
}

impl Ingress {
    pub(crate) fn new(
        transport: &Transport,
        broker: &Broker,
        meta: &Arc<Meta>,
        shard: &Arc<Shard>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport: transport.clone(),
            broker: broker.clone(),
            meta: Arc::clone(meta),
            shard: Arc::clone(shard),
            shutdown: shutdown.clone(),
        })
    }

    fn without_leader(&self, stream: StreamId) -> Attempt {
        let is_expected = self.shard.replicas().is_starting(stream) || self.shard.pauses().is_recent(stream);
        if is_expected { Attempt::Later } else { Attempt::Rejected }
    }

    fn reject(&self, stream: StreamId, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
        reject_publish(&self.meta, &self.broker, &self.shard.routes().account_of(stream), stream, from, msg);
    }
}

fn taken_if(taken: bool) -> Attempt {
    if taken { Attempt::Taken } else { Attempt::Rejected }
}

fn block_on(turn: &mut Turn, bottleneck: Bottleneck) {
    if !turn.blocked_on.contains(&bottleneck) {
        turn.blocked_on.push(bottleneck);
    }
}
