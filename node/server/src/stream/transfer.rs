//! A planned leadership transfer that publishers do not notice. Every node holds new requests, the leader answers those
//! in flight, leadership and open batches move, and the held requests go to the new leader.
//!
//! No publish is sent twice, so a step that times out cannot cause a duplicate.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::FrameKind;
use headwater_core::ids::RaftNodeId;

use super::StreamReplica;
use super::forward::{BatchBuilder, read_batch};
use super::gate::Need;
use crate::jetstream::pauses::{Pause, has_backlog, is_paused};
use crate::node::Context;
use headwater_raft::RaftGroup;
use headwater_transport::{Kind, NodeId};

/// The messages of uncommitted atomic batches.
const ATOMIC: u64 = 0;
/// Name, reply stem and progress of each fast-ingest batch.
const FAST: u64 = 1;
/// A request ends with the message that takes it past this size.
const REQUEST_BYTES: usize = 4 << 20;

/// After this long the transfer continues without the step: a leader with a stalled disk or peer must still step down.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// All steps between holding publishes and the transfer. Held publishes expire after 4 s.
const QUIESCE_TIMEOUT: Duration = Duration::from_millis(2_500);
const POLL_MAX: Duration = Duration::from_millis(20);

/// False if the step timed out.
async fn until(is_done: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() >= STEP_TIMEOUT {
            return false;
        }
        tokio::time::sleep((began.elapsed() / 4).clamp(Duration::from_millis(1), POLL_MAX)).await;
    }
    true
}

impl StreamReplica {
    /// Runs `transfer`, which makes member `to` the leader, while no publish is in flight.
    pub(crate) async fn with_publishes_held(
        &self,
        raft: &RaftGroup,
        to: RaftNodeId,
        transfer: BoxFuture<'_, Result<(), &'static str>>,
    ) -> Result<(), &'static str> {
        let (context, stream) = (&*self.context, self.spec.stream);
        if !context.format_level.allows(FormatLevel::STREAM_FEATURES) {
            return transfer.await;
        }
        // Publishers do not wait while the successor catches up.
        let committed = raft.state().committed;
        let has_caught_up = || raft.state().matched.iter().any(|(id, at)| *id == to && *at >= committed);
        if !until(|| !self.leads() || has_caught_up()).await {
            return Err("the follower that was to take over is too far behind");
        }
        if !until(|| !is_paused(context, stream)).await {
            return Err("another leadership transfer is in progress");
        }
        if !self.leads() {
            return transfer.await;
        }
        let term = raft.standing().term;
        let _parked = self.park_pumps();
        let pause = Pause::begin(context, stream);
        let deadline = tokio::time::Instant::now() + QUIESCE_TIMEOUT;
        let confirmed = until(|| pause.is_confirmed()).await;
        let answered = tokio::time::timeout_at(deadline, self.answer_in_flight()).await.unwrap_or(false);
        if !confirmed || !answered {
            tracing::warn!(stream = self.spec.name, confirmed, answered, "leadership moves with publishes in flight");
        }
        let batches = self.open_batches();
        transfer.await?;
        let successor = || context.streams.claim(stream).filter(|(claimed, _)| *claimed > term);
        until(|| !self.leads() && successor().is_some()).await;
        if let Some((_, node)) = successor() {
            self.send_open_batches(node, batches).await;
        }
        drop(pause);
        if context.told_to_stop.is_cancelled() {
            // Clients are disconnected next. First their held publishes leave, then the acks return.
            for _ in 0..2 {
                let now = Instant::now();
                until(|| !has_backlog(context, stream, now)).await;
            }
        }
        Ok(())
    }

    /// Waits until every publish admitted so far has its answer. Consumers and timers keep proposing meanwhile.
    async fn answer_in_flight(&self) -> bool {
        let newest = || self.lock().leading.as_ref().and_then(|leading| leading.admission.newest_in_flight());
        let last = newest();
        let is_applied = || {
            newest().is_none() || {
                let inner = self.lock();
                let (term, ordinal) = inner.state.last_effective();
                inner.leading.as_ref().is_none_or(|leading| leading.term == term && Some(ordinal) >= last)
            }
        };
        if !until(is_applied).await {
            return false;
        }
        let applied = self.lock().state.applied().index;
        until(|| {
            let inner = self.lock();
            let safe = match self.answer_need(&inner, FrameKind::Messages) {
                Need::Applied => applied,
                Need::Stored => inner.stored(),
                Need::StoreSynced => inner.store_synced(),
            };
            !inner.gate.is_shut() || safe >= applied
        })
        .await
    }

    /// The bodies of the [`Kind::OpenBatches`] requests.
    fn open_batches(&self) -> Vec<Bytes> {
        let inner = self.lock();
        let Some(leading) = &inner.leading else { return Vec::new() };
        let mut requests: Vec<(u64, BatchBuilder)> = Vec::new();
        let mut add = |kind: u64, parts: [&[u8]; 3]| {
            if requests.last().is_none_or(|(last, builder)| *last != kind || builder.len() >= REQUEST_BYTES) {
                requests.push((kind, BatchBuilder::new(self.spec.stream, kind)));
            }
            requests.last_mut().expect("pushed above").1.push(None, parts[0], parts[1], parts[2]);
        };
        for message in leading.admission.uncommitted_messages() {
            add(ATOMIC, message);
        }
        leading.fast.export(|batch| add(FAST, batch));
        requests.into_iter().map(|(_, builder)| builder.finish()).collect()
    }

    async fn send_open_batches(&self, to: NodeId, requests: Vec<Bytes>) {
        for body in requests {
            if let Err(error) = self.context.transport.request(to, Kind::OpenBatches, &[body], STEP_TIMEOUT).await {
                tracing::warn!(stream = self.spec.name, %error, "open batches did not reach the new leader");
                return;
            }
        }
    }
}

/// Answers [`Kind::OpenBatches`].
pub(crate) fn serve_open_batches(context: &Context, body: Bytes) -> Result<Vec<Bytes>, String> {
    let (stream, kind, messages) = read_batch(body).map_err(|e| e.to_string())?;
    let replica = context.streams.local(stream).ok_or("not led here")?;
    for m in messages {
        let accepted = match kind {
            ATOMIC => replica.publish(&m.subject, &m.headers, &m.payload, None),
            FAST => {
                let mut inner = replica.lock();
                let answers = !inner.state.settings().no_ack;
                inner.leading.as_mut().is_some_and(|l| l.fast.import(&m.subject, &m.headers, &m.payload, answers))
            }
            _ => false,
        };
        if !accepted {
            return Err("not led here, or not a batch".to_owned());
        }
    }
    Ok(Vec::new())
}
