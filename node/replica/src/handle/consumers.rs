//! Operations on consumers, by name. `None` or false means that this replica leads no such consumer.

use std::time::Duration;

use headwater_core::consumer::{
    Ack, ConsumerId, ConsumerOp, ConsumerPump, ConsumerState, DeliverPolicy, GroupRequest, PullRequest, SequencePair,
    Ticket, Tracking, encode_ops,
};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Applied, Command, Retention, StreamView};
use headwater_protocol::api::consumer::{ConsumerInfo, PriorityGroupState, SequenceInfo};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::replicas_on;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream::ClusterInfo;
use headwater_protocol::rfc3339::ApiTime;

use crate::machine::Effect;
use crate::{CommandError, Replica};

/// A request waits at most this long for the acks that came before it.
const ACKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Delivery waits at most this long for the response, which shows the consumer as the reset left it.
const RESET_SUSPENDS_NS: u64 = 15_000_000_000;

impl Replica {
    pub(super) fn with_pump<T>(
        &self,
        name: &str,
        act: impl FnOnce(&mut ConsumerPump, &ConsumerState, &StreamView<'_>) -> T,
    ) -> Option<T> {
        self.0.turn(|machine, fx| machine.with_pump(name, fx, act))
    }

    /// As [`command`](Self::command), for an operation on a consumer.
    pub async fn consumer_op(&self, op: ConsumerOp) -> Result<Box<Applied>, CommandError> {
        self.consumer_ops(&[op]).await
    }

    /// Applies several operations on one consumer in one entry.
    pub async fn consumer_ops(&self, ops: &[ConsumerOp]) -> Result<Box<Applied>, CommandError> {
        let mut body = Vec::new();
        encode_ops(ops, &mut body);
        let resets = ops
            .iter()
            .find(|op| matches!(op, ConsumerOp::Reset { .. } | ConsumerOp::Update { .. }))
            .and_then(ConsumerOp::id);
        self.0.command(Command::Consumers(body.into()), resets).await
    }

    /// Runs `change` after the earlier ones have ended. For changes that depend on other consumers.
    pub async fn change_consumers<T>(&self, change: impl Future<Output = T>) -> T {
        let _one_at_a_time = self.0.consumers.changing.lock().await;
        change.await
    }

    /// Returns whether the consumer takes acks. Pass `None` for an ack that does not parse.
    pub fn ack(&self, name: &str, ack: Option<Ack>) -> Option<bool> {
        self.with_pump(name, |pump, consumer, _| {
            let takes_acks = consumer.config().tracks_acks();
            if takes_acks && let Some(ack) = ack {
                pump.on_ack(ack, self.0.now());
            }
            takes_acks
        })
    }

    /// Returns whether it is a pull consumer. Pass `None` for a request that does not parse.
    pub fn pull(&self, name: &str, request: Option<(PullRequest, Option<GroupRequest>)>) -> Option<bool> {
        self.pull_with_ticket(name, request, None)
    }

    /// As [`pull`](Self::pull), for a request that the client's node may renew at the next leader.
    #[doc(hidden)]
    pub fn pull_with_ticket(
        &self,
        name: &str,
        request: Option<(PullRequest, Option<GroupRequest>)>,
        ticket: Option<Ticket>,
    ) -> Option<bool> {
        self.with_pump(name, |pump, _, _| {
            let takes_pulls = pump.deliver_subject().is_none();
            if takes_pulls && let Some((request, group)) = request {
                pump.pull_with_ticket(request, group, ticket, self.0.now());
            }
            takes_pulls
        })
    }

    pub fn flow_response(&self, name: &str, id: u64) -> bool {
        self.with_pump(name, |pump, _, _| pump.on_flow_response(id)).is_some()
    }

    /// Returns whether the consumer has this priority group.
    pub fn unpin(&self, name: &str, group: &str) -> Option<bool> {
        self.with_pump(name, |pump, _, _| pump.unpin(group))
    }

    /// Waits until no entry is partly applied, and the messages that [`begin_reset`](Self::begin_reset) reads are
    /// loaded.
    pub async fn prepare_reset(&self, name: &str) {
        let ready = self.read_in_slices(|view, _| {
            match view.state.consumers().by_name(name).map(|(_, consumer)| consumer.config().deliver_policy) {
                Some(DeliverPolicy::ByStartTime(start)) => view.state.is_search_ready(start, view.store).then_some(()),
                _ => Some(()),
            }
        });
        ready.await;
    }

    /// Resolves the target of a reset, and suspends delivery until [`resume_consumer`](Self::resume_consumer).
    pub fn begin_reset(&self, name: &str, to: StreamSeq) -> Option<Result<(ConsumerId, StreamSeq), ApiError>> {
        self.with_pump(name, |pump, consumer, view| {
            let next = pump.state(consumer).reset_target(to, view)?;
            pump.suspend(Some(self.0.now().plus_ns(RESET_SUSPENDS_NS)));
            Ok((pump.id(), next))
        })
    }

    /// Starts delivery once a create or reset request has its response.
    pub fn resume_consumer(&self, name: &str) {
        self.with_pump(name, |pump, _, _| pump.suspend(None));
    }

    pub fn advise_pause(&self, name: &str, until: Option<Timestamp>) {
        self.0.advise_pause(name, until);
    }

    /// Waits until the acks and pulls that a consumer has received so far show in its state.
    pub async fn consumer_caught_up(&self, name: &str) {
        self.0.poll_consumers();
        let Some((id, Some(token))) = self.with_pump(name, |pump, _, _| (pump.id(), pump.newest_in_flight())) else {
            return;
        };
        // The proposal may be waiting to share a Raft round with the next entry.
        self.0.turn(|_, fx| fx.push(Effect::WakeLog));
        let applied = self.0.until(|machine| machine.consumer(id).is_none_or(|(pump, _)| !pump.is_in_flight(token)));
        // Without a quorum the state stays as it is, and that is the answer.
        let _stalled = tokio::time::timeout(ACKS_TIMEOUT, applied).await;
    }

    /// Counts a consumer's pending messages in slices, so that [`consumer_info`](Self::consumer_info) is cheap next.
    pub async fn count_pending(&self, name: &str) {
        let counting = self.0.in_slices(|machine, fx, budget| {
            let is_counted =
                machine.with_pump(name, fx, |pump, consumer, view| pump.prepare_info(consumer, view, budget));
            (is_counted != Some(false)).then_some(())
        });
        counting.await;
    }

    /// The response to `CONSUMER.INFO`. `cluster` describes the stream's group.
    pub fn consumer_info(&self, name: &str, mut cluster: Option<ClusterInfo>) -> Option<ConsumerInfo> {
        let now = self.0.now();
        let time = |at: Timestamp| ApiTime::from_ns(at.get());
        self.with_pump(name, |pump, consumer, view| {
            let mut config: ConsumerConfig = serde_json::from_str(consumer.config_json()).ok()?;
            if config.num_replicas > i64::from(view.state.settings().retention == Retention::Limits) {
                let stream = serde_json::from_str(view.state.config_json()).ok();
                config.num_replicas = stream.map_or(config.num_replicas, |stream| replicas_on(&config, &stream));
            }
            pump.check_subscribers(&*self.0, now);
            let found = pump.info(consumer, view, now);
            // Messages that were removed before delivery count as passed.
            let gone = view.state.first_seq().get().saturating_sub(1);
            let pair = |pair: SequencePair, at: Option<Timestamp>| SequenceInfo {
                consumer_seq: pair.consumer.get(),
                stream_seq: pair.stream.get().max(gone),
                last_active: at.map(time),
            };
            if let Some(cluster) =
                cluster.as_mut().filter(|_| pump.tracking() == Tracking::Local || config.num_replicas == 1)
            {
                cluster.replicas.clear();
            }
            let group = config.priority_groups.first().map(|group| PriorityGroupState {
                group: group.clone(),
                pinned_client_id: pump.pin().map(|pin| pin.id.clone()).unwrap_or_default(),
                pinned_ts: pump.pin().map(|pin| time(pin.since)).unwrap_or_default(),
            });
            let remaining =
                found.paused_until.map_or(0, |until| i64::try_from(until.since_ns(now)).unwrap_or(i64::MAX));
            Some(ConsumerInfo {
                stream_name: self.spec().name.clone(),
                name: name.to_owned(),
                created: time(consumer.created()),
                config: config.for_response(),
                delivered: pair(found.delivered, found.last_delivered_at),
                ack_floor: pair(found.ack_floor, found.last_ack_at),
                num_ack_pending: found.num_ack_pending,
                num_redelivered: found.num_redelivered,
                num_waiting: found.num_waiting,
                num_pending: found.num_pending,
                cluster,
                push_bound: pump.is_bound(),
                paused: found.paused_until.is_some(),
                pause_remaining: remaining,
                priority_groups: group.into_iter().collect(),
                ts: time(now),
            })
        })?
    }
}
