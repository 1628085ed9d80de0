//! Reads the source's consumers, and creates them on the target.

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt};
use headwater_protocol::api::consumer_position::Position;
use headwater_protocol::api::consumer_settings::DEAD_LETTER_STREAM;
use headwater_protocol::api::error::{CONSUMER_NOT_FOUND, NOT_EMPTY_REQUEST};
use headwater_protocol::api::unmatched_pending;
use headwater_remote::{CONSUMER_PREFIX, Error};
use serde::Deserialize;
use serde_json::Value;

use super::plan::Plan;
use super::side::REQUESTS_AT_ONCE;
use super::{MigrateArgs, Migration};

#[derive(Clone, Copy, PartialEq, Deserialize)]
pub(super) struct Sequences {
    pub(super) consumer_seq: u64,
    pub(super) stream_seq: u64,
}

/// The response to `CONSUMER.INFO`.
#[derive(Deserialize)]
pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) config: Value,
    pub(super) delivered: Sequences,
    ack_floor: Sequences,
    pub(super) num_ack_pending: u64,
    /// Includes the messages that reached `max_deliver`.
    #[serde(default)]
    pub(super) num_redelivered: u64,
    num_waiting: u64,
    #[serde(default)]
    push_bound: bool,
    cluster: Option<Value>,
    #[serde(skip)]
    is_from_headwater: bool,
    /// The unacknowledged messages that its filters no longer match. `None` if the source does not show that.
    #[serde(skip)]
    pub(super) num_unmatched: Option<u64>,
}

impl Consumer {
    pub(super) fn is_durable(&self) -> bool {
        self.config["durable_name"].as_str().is_some_and(|name| !name.is_empty())
    }

    pub(super) fn has_clients(&self) -> bool {
        self.num_waiting > 0 || self.push_bound
    }

    /// Whether a client has used it since `before`. Expiry moves stream sequences and pending counts without one.
    pub(super) fn has_moved(&self, before: &Self, expires: bool) -> bool {
        self.delivered.consumer_seq != before.delivered.consumer_seq
            || (!expires && self.num_ack_pending != before.num_ack_pending)
    }

    /// The API does not say which messages above the ack floor are acknowledged, so delivery continues at the floor.
    pub(super) fn position(&self) -> Position {
        // Headwater's floor also stays below the messages that were passed and not delivered, which are not pending.
        // That of nats-server can stay behind although everything is settled.
        let settled =
            if self.num_ack_pending == 0 && !self.is_from_headwater { self.delivered } else { self.ack_floor };
        // nats-server can report a floor of zero until the first acknowledgement.
        let before_start = self.config["opt_start_seq"].as_u64().unwrap_or(0).saturating_sub(1);
        let stream_seq = settled.stream_seq.max(before_start.min(self.delivered.stream_seq));
        Position { stream_seq, consumer_seq: self.delivered.consumer_seq, exhausted: Vec::new() }
    }

    /// A replicated consumer of nats-server has a floor of zero until its first message is acknowledged.
    pub(super) fn has_unknown_start(&self) -> bool {
        !self.is_from_headwater
            && self.position().stream_seq == 0
            && self.delivered.stream_seq > self.delivered.consumer_seq
            && !matches!(self.config["deliver_policy"].as_str(), Some("all" | "by_start_sequence"))
    }

    /// Whether any message may have reached `max_deliver`, which can have been raised or removed since.
    pub(super) fn may_have_exhausted(&self) -> bool {
        self.num_redelivered > 0 || (!self.is_from_headwater && self.config["max_deliver"].as_i64() > Some(0))
    }

    pub(super) fn dead_letter_stream(&self) -> Option<&str> {
        self.config["metadata"][DEAD_LETTER_STREAM].as_str()
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = &str> {
        let listed = self.config["filter_subjects"].as_array().into_iter().flatten();
        listed.chain([&self.config["filter_subject"]]).filter_map(Value::as_str).filter(|filter| !filter.is_empty())
    }

    fn is_filtered(&self) -> bool {
        self.filters().any(|filter| filter != ">")
    }

    /// Whether it may wait for the acknowledgement of this message, whatever its filters are now.
    pub(super) fn may_have_unmatched(&self, seq: u64) -> bool {
        self.num_unmatched.is_none() && self.position().stream_seq < seq && seq <= self.delivered.stream_seq
    }

    /// The source's mirrors and sources read through such consumers.
    fn is_internal(&self) -> bool {
        self.config["direct"] == true || self.config["sourcing"] == true
    }
}

impl Migration {
    /// The consumers of a stream at the source, sorted by name.
    pub(super) async fn consumers(&self, args: &MigrateArgs, stream: &str) -> anyhow::Result<Vec<Consumer>> {
        let list = format!("CONSUMER.NAMES.{stream}");
        let mut names = self.source.names(&list, "consumers").await?;
        let excluded: Vec<_> =
            args.exclude.iter().filter_map(|name| name.strip_prefix(stream)?.strip_prefix('.')).collect();
        for name in &excluded {
            ensure!(names.contains(*name), "--exclude {stream}.{name}: the source has no such consumer");
        }
        names.retain(|name| !name.starts_with(CONSUMER_PREFIX) && !excluded.contains(&name.as_str()));
        let infos = futures::stream::iter(&names).map(|name| self.consumer(stream, name));
        let infos: Vec<_> = infos.buffered(REQUESTS_AT_ONCE).try_collect().await?;
        if infos.iter().any(Option::is_none) {
            let listed = self.source.names(&list, "consumers").await?;
            for (name, info) in names.iter().zip(&infos) {
                ensure!(
                    info.is_some() || !listed.contains(name),
                    "the source lists consumer {name} but cannot find it"
                );
            }
        }
        Ok(infos.into_iter().flatten().filter(|consumer| !consumer.is_internal()).collect())
    }

    async fn consumer(&self, stream: &str, name: &str) -> anyhow::Result<Option<Consumer>> {
        let api = format!("CONSUMER.INFO.{stream}.{name}");
        let attempt = async || {
            let mut info = match self.source.connection.request::<Consumer>(&api, "").await {
                Err(error) if error.is(&CONSUMER_NOT_FOUND) => return Ok(None),
                outcome => outcome?,
            };
            info.is_from_headwater = self.source.is_headwater().await?;
            // Without a leader, nats-server answers with a stale or an empty state.
            let is_usable = match &info.cluster {
                _ if !info.is_durable() => true,
                Some(own) => own["leader"].is_string(),
                None => !Box::pin(self.is_clustered(stream)).await?,
            };
            if !is_usable {
                return Err(Error::Unavailable("no leader".to_owned()));
            }
            info.num_unmatched = Box::pin(self.num_unmatched(&api, &info)).await?;
            Ok(Some(info))
        };
        self.source.retry(attempt).await.with_context(|| format!("consumer {name}"))
    }

    async fn num_unmatched(&self, api: &str, consumer: &Consumer) -> Result<Option<u64>, Error> {
        if consumer.num_ack_pending == 0 || !consumer.is_filtered() || !consumer.is_durable() {
            return Ok(Some(0));
        }
        if !consumer.is_from_headwater {
            return Ok(None);
        }
        match self.source.connection.request::<unmatched_pending::Response>(api, unmatched_pending::REQUEST).await {
            Err(error) if error.is(&NOT_EMPTY_REQUEST) => Ok(None),
            outcome => outcome.map(|response| Some(response.num_ack_pending_unmatched)),
        }
    }

    /// Whether the source's JetStream is clustered. `stream` must have a consumer.
    ///
    /// A leaf node or a standalone server can have a cluster name too. A consumer's info does not tell either, because a
    /// member that has not started the consumer yet omits `cluster`. Only leaders contribute to a list.
    async fn is_clustered(&self, stream: &str) -> Result<bool, Error> {
        let connection = &self.source.connection;
        if connection.server().await?.cluster.is_none() {
            return Ok(false);
        }
        let ask = || async move {
            let api = format!("CONSUMER.LIST.{stream}");
            let page = Box::pin(connection.request::<Value>(&api, "")).await.map_err(|why| {
                Error::Unavailable(format!("no leader, or a standalone server that does not answer {api}: {why}"))
            })?;
            let first = page["consumers"].get(0).ok_or_else(|| Error::Unavailable("no leader".to_owned()))?;
            Ok::<_, Error>(first["cluster"].is_object())
        };
        self.is_source_clustered.get_or_try_init(ask).await.copied()
    }

    /// Replaces the copy's consumers, since an interrupted cut-over may have left some that the source has changed since.
    pub(super) async fn copy_consumers(&self, plan: &Plan) -> anyhow::Result<()> {
        let stream = plan.name();
        let old = self.target.names(&format!("CONSUMER.NAMES.{stream}"), "consumers").await?;
        self.delete_consumers(stream, old.into_iter().collect()).await?;
        let creates = futures::stream::iter(&plan.consumers).map(async |request| {
            let name = &request.config.name;
            let created = self.target.call(&format!("CONSUMER.CREATE.{stream}.{name}"), request).await;
            created.map(drop).with_context(|| format!("consumer {name}"))
        });
        creates.buffer_unordered(REQUESTS_AT_ONCE).try_collect().await
    }

    /// Deletes the copy's consumers that have a dead-letter stream. Left by an interrupted cut-over, they would make
    /// letters of messages that the source has dealt with since.
    pub(super) async fn delete_letter_senders(&self, stream: &str) -> anyhow::Result<()> {
        let names = self.target.names(&format!("CONSUMER.NAMES.{stream}"), "consumers").await?;
        let senders = futures::stream::iter(names).map(async |name| {
            let info =
                self.target.attempt(&format!("CONSUMER.INFO.{stream}.{name}"), &[], &[CONSUMER_NOT_FOUND]).await?;
            let is_sender = info.is_some_and(|info| info["config"]["metadata"][DEAD_LETTER_STREAM].is_string());
            anyhow::Ok(is_sender.then_some(name))
        });
        let senders: Vec<Option<String>> = senders.buffer_unordered(REQUESTS_AT_ONCE).try_collect().await?;
        self.delete_consumers(stream, senders.into_iter().flatten().collect()).await
    }

    /// Deletes those of these consumers that the copy has.
    async fn delete_consumers(&self, stream: &str, names: Vec<String>) -> anyhow::Result<()> {
        let deletes = futures::stream::iter(names).map(async |name| {
            self.target.attempt(&format!("CONSUMER.DELETE.{stream}.{name}"), &[], &[CONSUMER_NOT_FOUND]).await.map(drop)
        });
        deletes.buffer_unordered(REQUESTS_AT_ONCE).try_collect().await
    }
}
