//! Stages an archive in nats-server's format.

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{StreamId, Timestamp};
use headwater_core::stream::{Footprint, NatsImport, NatsImported, StreamState};
use headwater_nats_archive::{self as archive, Consumer, Entry, Reader};
use headwater_protocol::api::backup::{bad_archive, rejected};
use headwater_protocol::api::consumer_config::AckPolicy;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::limits::check_consumer;
use headwater_protocol::api::stream_config::Retention;
use headwater_storage::blocks::bulk::BlockWriter;

use super::rules::{Rules, bad_consumer, consumer_config};
use super::write_frame;
use crate::jetstream::backup::memory_shares::{
    ADMIN_MEMORY_DIVISOR, CLIENT_MEMORY_DIVISOR, FRAME_MEMORY_DIVISOR, StateMemory,
};

/// A state takes up to this many times more bytes as JSON than as an image: about 147 against 22 for a naked message.
const JSON_FACTOR: u64 = 8;
/// Parsing a consumer takes up to this many times its JSON, which has about ten bytes for a redelivered message.
const PARSED_FACTOR: u64 = 4;
const HOLDER_DESCRIPTION: &str =
    "Kept messages for a mirror or source in nats-server. Delete it once that stream is restored and has caught up";

pub(super) struct NatsStaging {
    stream: StreamId,
    reader: Reader,
    /// `None` until the state has arrived.
    import: Option<NatsImport>,
    /// The consumers of nats-server's own mirrors and sources.
    internal_consumers: u64,
}

impl NatsStaging {
    pub(super) fn new(stream: StreamId, rules: &Rules) -> Self {
        let json_bytes = rules.limits.item_bytes.saturating_mul(JSON_FACTOR);
        let reader = Reader::new(archive::Limits { json_bytes, message_bytes: rules.limits.frame_bytes });
        Self { stream, reader, import: None, internal_consumers: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.import.as_ref().map_or(0, NatsImport::bytes)
    }

    pub(super) fn id_footprint(&self) -> Footprint {
        self.import.as_ref().map(NatsImport::id_footprint).unwrap_or_default()
    }

    pub(super) fn write(
        &mut self,
        data: &[u8],
        rules: &Rules,
        memory: &StateMemory,
        blocks: &mut BlockWriter,
    ) -> Result<(), ApiError> {
        self.reader.push(data);
        match self.reader.buffered_json_bytes() as u64 {
            0 => self.read(rules, blocks),
            // What is kept takes the place of the JSON.
            json_bytes => memory.decode(0, PARSED_FACTOR * json_bytes, || self.read(rules, blocks))?,
        }
    }

    fn read(&mut self, rules: &Rules, blocks: &mut BlockWriter) -> Result<(), ApiError> {
        while let Some(entry) = self.reader.pop().map_err(unreadable)? {
            match entry {
                Entry::State(head) => {
                    let (config, now) = (&rules.options.config, headwater_host::clock::now());
                    let (settings, memory_max) = (rules.settings(None), rules.limits.item_bytes);
                    let import = NatsImport::new(&head, self.stream, config, settings, now, memory_max);
                    rules.check_stream(self.import.insert(import.map_err(unreadable)?).original())?;
                }
                Entry::Consumer(consumer) => {
                    let import = self.import.as_mut().expect("the state comes first");
                    self.internal_consumers += u64::from(add_consumer(import, consumer, rules)?);
                }
                Entry::Message(message) => {
                    let import = self.import.as_mut().expect("the state comes first");
                    write_frame(import.add_message(&message).map_err(unreadable)?, rules, blocks)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish(
        self,
        rules: &Rules,
        blocks: &mut BlockWriter,
        config_json: String,
        created: Timestamp,
    ) -> Result<StreamState, ApiError> {
        self.reader.finish().map_err(unreadable)?;
        let import = self.import.expect("a complete archive has a state");
        let settings = rules.settings(import.original().map(|(settings, _)| settings));
        let NatsImported { frame, state, mut warnings } =
            import.finish(settings, config_json, created).map_err(unreadable)?;
        write_frame(frame, rules, blocks)?;
        if self.internal_consumers > 0 {
            let fate = if rules.options.config.retention == Retention::Interest {
                "which keep messages until you delete them"
            } else {
                "which were left out"
            };
            let count = self.internal_consumers;
            warnings.push(format!("consumers of nats-server's mirrors and sources, {fate}: {count}"));
        }
        for warning in warnings {
            let (account, stream) = (&rules.caller.account, &rules.options.config.name);
            tracing::warn!(%account, %stream, "the restored archive has {warning}");
        }
        Ok(state)
    }
}

/// Returns whether a mirror or source in nats-server read through the consumer.
fn add_consumer(import: &mut NatsImport, mut consumer: Consumer, rules: &Rules) -> Result<bool, ApiError> {
    let name = consumer.name.clone();
    let mut config = consumer_config(&name, &consumer.config)?;
    if [&config.name, &config.durable_name].into_iter().any(|named| !named.is_empty() && *named != name) {
        return Err(bad_consumer(&name, "its configuration has another name"));
    }
    let is_internal = consumer.details.is_none() && (config.direct || config.sourcing);
    if is_internal {
        // A restored mirror or source makes its own. Until then, only an interest stream would lose messages.
        if config.direct || rules.options.config.retention != Retention::Interest {
            return Ok(true);
        }
        config.sourcing = false;
        HOLDER_DESCRIPTION.clone_into(&mut config.description);
    }
    if consumer.details.is_none() {
        check_consumer(&config, None).map_err(|why| bad_consumer(&name, why.description))?;
        config.name.clone_from(&name);
        // nats-server accepts it on a pull consumer, and ignores it.
        if !config.is_push() {
            config.deliver_group.clear();
        }
        // Such a consumer delivers nothing here. It only records what has been copied.
        if config.ack_policy == AckPolicy::FlowControl {
            consumer.delivered = consumer.ack_floor;
            (consumer.pending, consumer.exhausted) = (Vec::new(), Vec::new());
        }
    }
    if let Some(details) =
        consumer.details.as_mut().filter(|_| rules.limits.format_level < FormatLevel::SUPERSEDED_MESSAGES)
    {
        details.superseded.clear();
    }
    let has_backfill = consumer.details.as_ref().is_some_and(|details| !details.backfill.is_empty());
    rules.check_consumers(import.consumer_count() + 1, has_backfill)?;
    import.add_consumer(consumer, rules.adapt(&name, config)?).map_err(unreadable)?;
    Ok(is_internal)
}

fn unreadable(error: archive::Error) -> ApiError {
    if !matches!(error, archive::Error::TooLarge { .. }) {
        return bad_archive(error);
    }
    rejected(format_args!(
        "{error}; `nats stream restore` allows 1/{} of the limit for all consumers, 1/{FRAME_MEMORY_DIVISOR} for a \
         message and 1/{CLIENT_MEMORY_DIVISOR} for gaps; `headwater backup` allows 1/{ADMIN_MEMORY_DIVISOR}",
        CLIENT_MEMORY_DIVISOR / JSON_FACTOR
    ))
}
