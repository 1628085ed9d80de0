//! Requests that control an existing consumer: pause, reset and unpin.

use headwater_core::consumer::{ConsumerOp, UpdateConsumer};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_protocol::api::consumer::{PauseRequest, PauseResponse, ResetRequest, ResetResponse, UnpinRequest};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::{error, level, parse_optional_body};
use headwater_protocol::rfc3339::ApiTime;

use super::{Call, ConsumerApi, describe, missing};
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::convert;
use crate::jetstream::streams::{command_error, leader_of};

impl ConsumerApi {
    pub(super) async fn pause(&self, call: &Call<'_>, consumer: &str) -> Answer {
        let request: PauseRequest = parse_optional_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        let now = headwater_host::clock::now();
        let until = request.pause_until.filter(|t| t.ns().is_some_and(|ns| ns > now.get()));
        let op = replica.read(|view| -> Result<_, ApiError> {
            let (id, state) = view.state.consumers().by_name(consumer).ok_or(error::CONSUMER_NOT_FOUND)?;
            let mut config: ConsumerConfig =
                serde_json::from_str(state.config_json()).map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
            config.pause_until = until;
            let level = config.required_level();
            level::stamp_stored(&mut config.metadata, level);
            let mut core = convert::consumer(&config);
            // A generated name is not in the configuration.
            core.name.clone_from(&state.config().name);
            let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
            Ok(ConsumerOp::Update { id, update: Box::new(UpdateConsumer { config: core, config_json }) })
        })?;
        replica.consumer_op(op).await.map_err(|e| command_error(&e))?;
        replica.advise_pause(consumer, until.and_then(ApiTime::ns).map(Timestamp::new));
        let remaining =
            until.and_then(ApiTime::ns).map_or(0, |ns| i64::try_from(ns.saturating_sub(now.get())).unwrap_or(i64::MAX));
        ok(
            call.route,
            &PauseResponse {
                paused: until.is_some(),
                pause_until: until.unwrap_or_default(),
                pause_remaining: remaining,
            },
        )
    }

    pub(super) async fn reset(&self, call: &Call<'_>, consumer: &str) -> Answer {
        let request: ResetRequest = parse_optional_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        self.formats.require(FormatLevel::STREAM_FEATURES, "consumer reset").await.map_err(error::consumer_create)?;
        let reset = async {
            replica.consumer_caught_up(consumer).await;
            replica.prepare_reset(consumer).await;
            let target = replica.begin_reset(consumer, StreamSeq::new(request.seq));
            let (id, next) = target.unwrap_or_else(|| Err(missing(&replica)))?;
            let applied = replica.consumer_op(ConsumerOp::Reset { id, next }).await;
            let info = describe(&self.nodes, &replica, consumer).await;
            replica.resume_consumer(consumer);
            applied.map_err(|e| command_error(&e))?;
            ok(call.route, &ResetResponse { info: info.ok_or_else(error::outcome_unknown)?, reset_seq: next.get() })
        };
        replica.change_consumers(reset).await
    }

    pub(super) fn unpin(&self, call: &Call<'_>, consumer: &str) -> Answer {
        let request = UnpinRequest::parse(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        let has_group = replica.unpin(consumer, &request.group).ok_or_else(|| missing(&replica))?;
        if has_group { ok(call.route, &serde_json::Map::new()) } else { Err(error::CONSUMER_INVALID_PRIORITY_GROUP) }
    }
}
