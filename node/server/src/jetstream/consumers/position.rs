//! Creating a consumer of a mirror at the position that it has on the origin.

use headwater_core::consumer::CheckedPosition;
use headwater_core::ids::Account;
use headwater_protocol::api::consumer::CreateConsumerRequest;
use headwater_protocol::api::consumer_position::CreateAtRequest;
use headwater_protocol::api::consumer_settings::DEAD_LETTER_STREAM;
use headwater_protocol::api::error;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};

use super::create::Author;
use super::{ConsumerApi, describe, missing};
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::streams::{command_error, leader_of};

/// Whether the body of a create request is meant as a [`CreateAtRequest`].
pub(super) fn is_requested(payload: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    struct Probe {
        position: Option<serde::de::IgnoredAny>,
    }
    serde_json::from_slice(payload).is_ok_and(|probe: Probe| probe.position.is_some())
}

impl ConsumerApi {
    /// Creates the consumer and then sets its position, in separate Raft entries. After a failure between them,
    /// repeating the request completes the work.
    pub(super) async fn create_at(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        stream: &str,
        request: CreateAtRequest,
    ) -> Answer {
        let CreateAtRequest { stream_name, config, position } = request;
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        let (own, last) = replica
            .read(|view| (serde_json::from_str::<StreamConfig>(view.state.config_json()), view.state.last_seq()));
        let own = own.map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        // Under another retention, moving a consumer removes messages.
        if own.mirror.is_none() || own.retention != Retention::Limits || !config.is_durable() {
            return Err(error::consumer_create("position needs a durable consumer of a mirror with limits retention"));
        }
        // A consumer with a dead-letter stream would make letters of the exhausted messages, so it gets that afterwards.
        let defers_target = !position.exhausted.is_empty() && config.metadata.contains_key(DEAD_LETTER_STREAM);
        let position = CheckedPosition::new(position, last)?;
        let create = CreateConsumerRequest { stream_name, config, ..CreateConsumerRequest::default() };
        let mut first = create.clone();
        if defers_target {
            first.config.metadata.insert(DEAD_LETTER_STREAM.to_owned(), String::new());
        }
        let name = self.apply(account, route, stream, first, Author::Migration).await?.name;
        let id = replica.read(|view| view.state.consumers().id_of(&name)).ok_or_else(|| missing(&replica))?;
        let ops = position.ops(id, headwater_host::clock::now());
        replica.change_consumers(replica.consumer_ops(&ops)).await.map_err(|e| command_error(&e))?;
        if defers_target {
            self.apply(account, route, stream, create, Author::Migration).await?;
        }
        let info = describe(&self.nodes, &replica, &name).await;
        replica.resume_consumer(&name);
        ok(route, &info.ok_or_else(error::outcome_unknown)?)
    }
}
