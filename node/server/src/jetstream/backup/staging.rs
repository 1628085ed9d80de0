//! Validates an archive as it arrives, and writes it as the files of an R1 stream. Everything here blocks.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::account::storage::StreamSize;
use headwater_core::archive::{ArchiveError, Decoder, Item};
use headwater_core::consumer::{ConsumerSet, ConsumerState, UpdateConsumer};
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::Frame;
use headwater_core::ids::{GroupId, StreamId, StreamSeq, Timestamp};
use headwater_core::message_size::{PAYLOAD_BYTES_MAX, exceeds_level};
use headwater_core::stream::{BATCH_BYTES_MAX, Restoration, RestorePoint};
use headwater_protocol::api::backup::{RestoreOptions, WRITE_BYTES_MAX, bad_archive, rejected, unavailable};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::limits::check_stream;
use headwater_protocol::subject;
use headwater_raft::Members;
use headwater_replica::config::settings;
use headwater_replica::folders;
use headwater_storage::blocks::bulk::BlockWriter;
use headwater_storage::checkpoint::{Checkpoint, CheckpointImage};
use headwater_storage::disk::Disk;
use headwater_storage::layout;

use super::{Caller, json};
use crate::jetstream::consumers::create::META_OWNER;
use crate::jetstream::convert;
use crate::jetstream::stream_catalog::restore::{StagedStream, replicated_size};
use crate::store::Store;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The size limit for the image, and for a frame that is larger than any atomic batch.
    pub(super) item_bytes: u64,
    /// The size limit for a frame with a large message, if that is higher.
    pub(super) large_frame_bytes: u64,
    pub(super) consumers: u64,
    pub(super) format_level: FormatLevel,
}

pub(super) struct Staging {
    stream: StreamId,
    group: GroupId,
    caller: Caller,
    options: RestoreOptions,
    limits: Limits,
    received: u64,
    /// A write that overtook the one before it, with its offset.
    early: Option<(u64, Vec<u8>)>,
    decoder: Decoder,
    /// `None` until the image has arrived.
    restoration: Option<Restoration>,
    blocks: BlockWriter,
    dir: StagedDir,
}

/// Deleted on drop until it is sealed. After that, only the catalog can tell that it is not needed.
struct StagedDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    is_sealed: bool,
}

impl Drop for StagedDir {
    fn drop(&mut self) {
        // A stopping node drops it on a data thread, and sweeps it after the next start.
        if !self.is_sealed && headwater_storage::disk::may_block() {
            let _swept_later = self.disk.remove_dir_all(&self.path);
        }
    }
}

impl Staging {
    pub(super) fn create(
        store: &Store,
        (stream, group): (StreamId, GroupId),
        caller: Caller,
        options: RestoreOptions,
        limits: Limits,
    ) -> Result<Self, ApiError> {
        let path = folders::restoring(&layout::stream_dir(store.dir(), stream));
        let dir = StagedDir { disk: Arc::clone(store.disk()), path, is_sealed: false };
        let blocks = BlockWriter::create(Arc::clone(&dir.disk), &dir.path, stream).map_err(not_written)?;
        let large_frame_bytes = limits.large_frame_bytes.min((PAYLOAD_BYTES_MAX + BATCH_BYTES_MAX) as u64);
        let decoder = Decoder::new(limits.item_bytes.max(large_frame_bytes).max(2 * BATCH_BYTES_MAX as u64));
        Ok(Self {
            stream,
            group,
            caller,
            options,
            limits,
            received: 0,
            early: None,
            decoder,
            restoration: None,
            blocks,
            dir,
        })
    }

    /// Bytes of the messages so far.
    pub(super) fn bytes(&self) -> u64 {
        self.restoration.as_ref().map_or(0, Restoration::bytes)
    }

    pub(super) fn size(&self) -> StreamSize {
        replicated_size(&self.caller.account(), self.stream, &self.options.config, self.bytes())
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), ApiError> {
        if self.early.is_none() && (1..=WRITE_BYTES_MAX as u64).contains(&offset.saturating_sub(self.received)) {
            self.early = Some((offset, data.to_vec()));
            return Ok(());
        }
        if offset != self.received {
            return Err(rejected(format_args!("the archive continues at offset {}, not {offset}", self.received)));
        }
        self.received += data.len() as u64;
        self.decoder.push(data);
        while let Some(item) = self.decoder.pop().map_err(unreadable)? {
            match item {
                Item::Image(image) => self.restoration = Some(self.read_image(&image)?),
                Item::Frame(frame) => self.add(frame)?,
            }
        }
        self.early.take().map_or(Ok(()), |(offset, data)| self.write(offset, &data))
    }

    fn add(&mut self, frame: Frame) -> Result<(), ApiError> {
        // A checksum does not prove that a payload decompresses.
        if !self.caller.is_admin
            && let Some(nth) = (0..frame.header().count).find(|nth| frame.owned_record(*nth).is_none())
        {
            return Err(unreadable(ArchiveError::Message(frame.record(nth).seq)));
        }
        let kept = self.restoration.as_mut().expect("the image comes first").add(frame).map_err(unreadable)?;
        if let Some(frame) = &kept
            && let Some(large) = frame.records().find(|it| exceeds_level(it.payload_len(), self.limits.format_level))
        {
            return Err(rejected(format_args!("message {} is above 32 MiB, which needs format level 4", large.seq)));
        }
        kept.map_or(Ok(()), |frame| self.blocks.push(&frame).map_err(not_written))
    }

    fn read_image(&self, image: &[u8]) -> Result<Restoration, ApiError> {
        let RestoreOptions { config, up_to_seq, up_to_time, no_consumers, .. } = &self.options;
        let point = RestorePoint { seq: up_to_seq.map(StreamSeq::new), time: up_to_time.map(Timestamp::new) };
        let mut restoration = Restoration::new(image, point, self.limits.item_bytes).map_err(unreadable)?;
        // The configuration may exceed a limit only where the stream that was backed up already did.
        check_stream(config, serde_json::from_str(restoration.config_json()).ok().as_ref())?;
        let (old, new) = (restoration.settings(), settings(config));
        if (old.storage, old.retention, old.allow_msg_counter) != (new.storage, new.retention, new.allow_msg_counter) {
            return Err(rejected("a restore cannot change storage, retention or allow_msg_counter"));
        }
        if (old.allow_msg_ttl && !new.allow_msg_ttl) || (old.allow_msg_schedules && !new.allow_msg_schedules) {
            return Err(rejected("a restore cannot turn off allow_msg_ttl or allow_msg_schedules"));
        }
        let consumers = restoration.consumers_mut();
        if *no_consumers {
            *consumers = ConsumerSet::default();
        }
        if consumers.len() as u64 > self.limits.consumers {
            return Err(error::MAXIMUM_CONSUMERS_LIMIT);
        }
        if consumers.has_backfill() && self.limits.format_level < FormatLevel::FOUR {
            return Err(rejected("a consumer whose filter was widened needs format level 4"));
        }
        consumers.reconfigure(|consumer| {
            self.adapt(consumer).map_err(|why| {
                rejected(format_args!("consumer {:?} cannot be restored: {}", consumer.config().name, why.description))
            })
        })?;
        Ok(restoration)
    }

    /// A consumer's configuration in the new stream, where it has no owner and shares the stream's replicas.
    fn adapt(&self, consumer: &ConsumerState) -> Result<UpdateConsumer, ApiError> {
        let (stream, name) = (&self.options.config, &consumer.config().name);
        if !subject::is_valid_name(name) || name.len() > subject::NAME_BYTES_MAX {
            return Err(rejected("its name is invalid"));
        }
        let mut config: ConsumerConfig = serde_json::from_str(consumer.config_json()).map_err(rejected)?;
        config.metadata.remove(META_OWNER);
        if config.num_replicas != stream.num_replicas {
            config.num_replicas = 0;
        }
        // The stream may have changed since the consumer was created, and that must not fail a disaster recovery.
        if !self.caller.is_admin {
            // Clients cannot create the implicit consumer of a mirror or source, so only that flag is exempt.
            let sourcing = std::mem::take(&mut config.sourcing);
            let valid = validate_consumer_config(config, stream, true)?;
            config = ConsumerConfig { sourcing, ..valid };
        }
        let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
        config.name.clone_from(name);
        Ok(UpdateConsumer { config: convert::consumer(&config), config_json })
    }

    /// Checks that the archive is complete, and makes the files durable.
    pub(super) fn seal(self, created: Timestamp) -> Result<StagedStream, ApiError> {
        self.decoder.finish().map_err(unreadable)?;
        let (size, format_level) = (self.size(), self.limits.format_level);
        let Self { stream, group, options: RestoreOptions { config, .. }, restoration, blocks, mut dir, .. } = self;
        let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
        let restoration = restoration.expect("a complete archive has an image");
        let mut settings = settings(&config);
        // A stream with origins is restored whole, so it still has what its former sources copied.
        if config.has_origins() && format_level >= FormatLevel::FOUR {
            settings.replaced_sources.clone_from(&restoration.settings().replaced_sources);
        }
        let state = restoration.finish(stream, settings, config_json, created).map_err(unreadable)?;
        let state = CheckpointImage {
            group,
            applied: state.applied(),
            membership: json(&Members::default()),
            snapshot: Bytes::new(),
            image: state.image().into(),
            digest: state.digest(),
        };
        let checkpoint = Checkpoint { stream, state, blocks: blocks.finish().map_err(not_written)? };
        checkpoint.publish(&*dir.disk, &dir.path).map_err(not_written)?;
        dir.path.parent().map_or(Ok(()), |parent| dir.disk.sync_dir(parent)).map_err(not_written)?;
        dir.is_sealed = true;
        Ok(StagedStream { size, config, created })
    }
}

fn unreadable(error: ArchiveError) -> ApiError {
    if matches!(error, ArchiveError::TooLarge(_)) { rejected(error) } else { bad_archive(error) }
}

fn not_written(error: io::Error) -> ApiError {
    unavailable(format_args!("the node cannot write the restored files: {error}"))
}
