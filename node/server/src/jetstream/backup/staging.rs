//! Validates an archive as it arrives, and writes it as the files of an R1 stream. Everything here blocks.

mod nats;
mod rules;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::account::storage::StreamSize;
use headwater_core::archive::{ArchiveError, Decoder, Item};
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::Frame;
use headwater_core::ids::{Account, GroupId, StreamId, StreamSeq, Timestamp};
use headwater_core::stream::{Footprint, Restoration, RestorePoint, StreamState};
use headwater_protocol::api::backup::{RestoreOptions, WRITE_BYTES_MAX, bad_archive, rejected, unavailable};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::in_memory;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_raft::Members;
use headwater_replica::folders;
use headwater_storage::blocks::bulk::BlockWriter;
use headwater_storage::checkpoint::{Checkpoint, CheckpointImage};
use headwater_storage::disk::Disk;
use headwater_storage::disk::memory::MEMORY_ROOT;
use headwater_storage::layout;

use self::nats::NatsStaging;
use self::rules::{Rules, consumer_config};
use super::memory_shares::{Cause, Part, StateMemory};
use super::{Caller, json};
use crate::jetstream::stream_catalog::restore::{StagedStream, replicated_size};
use crate::store::Store;

/// The magic of Headwater's own archive begins with this, and that of no archive of nats-server does.
const OWN_FIRST_BYTE: u8 = b'H';

#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The size limit for the image.
    pub(super) item_bytes: u64,
    /// The size limit for a frame or a message. It is at least `item_bytes`.
    pub(super) frame_bytes: u64,
    pub(super) consumers: u64,
    pub(super) format_level: FormatLevel,
}

pub(super) struct Staging {
    stream: StreamId,
    group: GroupId,
    rules: Rules,
    memory: StateMemory,
    received: u64,
    /// A write that overtook the one before it, with its offset.
    early: Option<(u64, Vec<u8>)>,
    decoder: Decoder,
    /// `None` until the image has arrived.
    restoration: Option<Restoration>,
    /// Takes the place of those two if the archive has nats-server's format.
    nats: Option<NatsStaging>,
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
        memory: StateMemory,
    ) -> Result<Self, ApiError> {
        let root = if in_memory::is_on(&options.config) { Path::new(MEMORY_ROOT) } else { store.dir() };
        let path = folders::restoring(&layout::stream_dir(root, stream));
        let dir = StagedDir { disk: Arc::clone(store.disk()), path, is_sealed: false };
        let blocks = BlockWriter::create(Arc::clone(&dir.disk), &dir.path, stream).map_err(not_written)?;
        Ok(Self {
            stream,
            group,
            rules: Rules { caller, options, limits },
            memory,
            received: 0,
            early: None,
            decoder: Decoder::new(limits.frame_bytes),
            restoration: None,
            nats: None,
            blocks,
            dir,
        })
    }

    /// Bytes of the messages so far.
    pub(super) fn bytes(&self) -> u64 {
        match &self.nats {
            Some(nats) => nats.bytes(),
            None => self.restoration.as_ref().map_or(0, Restoration::bytes),
        }
    }

    pub(super) fn account(&self) -> Account {
        self.rules.caller.account()
    }

    pub(super) fn config(&self) -> &StreamConfig {
        &self.rules.options.config
    }

    pub(super) fn is_in_memory(&self) -> bool {
        in_memory::is_on(&self.rules.options.config)
    }

    pub(super) fn size(&self) -> StreamSize {
        replicated_size(&self.rules.caller.account(), self.stream, &self.rules.options.config, self.bytes())
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), ApiError> {
        if self.early.is_none() && (1..=WRITE_BYTES_MAX as u64).contains(&offset.saturating_sub(self.received)) {
            self.early = Some((offset, data.to_vec()));
            return Ok(());
        }
        if offset != self.received {
            return Err(rejected(format_args!("the archive continues at offset {}, not {offset}", self.received)));
        }
        // Only an administrator can restore up to a point, and that takes Headwater's own format.
        if offset == 0 && !self.rules.caller.is_admin && data.first().is_some_and(|byte| *byte != OWN_FIRST_BYTE) {
            self.nats = Some(NatsStaging::new(self.stream, &self.rules));
        }
        self.received += data.len() as u64;
        if let Some(nats) = &mut self.nats {
            nats.write(data, &self.rules, &self.memory, &mut self.blocks)?;
        } else {
            self.decoder.push(data);
            while let Some(item) = self.decoder.pop().map_err(|why| self.explain(why))? {
                match item {
                    Item::Image(image) => self.restoration = Some(self.read_image(&image)?),
                    Item::Frame(frame) => self.add(frame)?,
                }
            }
        }
        self.early.take().map_or(Ok(()), |(offset, data)| self.write(offset, &data))
    }

    /// Explains why the next item of the archive cannot be read.
    fn explain(&self, error: ArchiveError) -> ApiError {
        let ArchiveError::TooLarge(bytes) = error else { return unreadable(error) };
        let part = if self.restoration.is_none() { Part::State } else { Part::Frame };
        part.too_large(bytes, self.rules.caller.is_admin)
    }

    fn add(&mut self, frame: Frame) -> Result<(), ApiError> {
        // A checksum does not prove that a payload decompresses.
        if !self.rules.caller.is_admin
            && let Some(nth) = (0..frame.header().count).find(|nth| frame.owned_record(*nth).is_none())
        {
            return Err(unreadable(ArchiveError::Message(frame.record(nth).seq)));
        }
        let kept = self.restoration.as_mut().expect("the image comes first").add(frame).map_err(unreadable)?;
        write_frame(kept, &self.rules, &mut self.blocks)
    }

    fn read_image(&self, image: &[u8]) -> Result<Restoration, ApiError> {
        let rules = &self.rules;
        let RestoreOptions { up_to_seq, up_to_time, no_consumers, .. } = &rules.options;
        let point = RestorePoint { seq: up_to_seq.map(StreamSeq::new), time: up_to_time.map(Timestamp::new) };
        let (encoded, share) = (image.len() as u64, rules.limits.item_bytes);
        if encoded > share {
            return Err(self.explain(ArchiveError::TooLarge(encoded)));
        }
        let decoded = StreamState::decoded_bytes(image).map_err(|why| unreadable(why.into()))?;
        // The state is encoded again for its checkpoint.
        let restoration = self.memory.decode(decoded, encoded, || Restoration::new(image, point, share))?;
        let mut restoration = restoration.map_err(|why| self.explain(why))?;
        rules.check_stream(Some((restoration.settings(), restoration.config_json())))?;
        restoration.set_duplicate_window(rules.settings(None).duplicate_window_ns, headwater_host::clock::now());
        let consumers = restoration.consumers_mut();
        if *no_consumers {
            consumers.drop_consumers();
        }
        self.memory.check_headroom(Cause::Consumers, consumers.headroom_on(&self.memory.budget), encoded)?;
        rules.check_consumers(consumers.len(), consumers.has_backfill() || consumers.letters().was_used())?;
        if rules.limits.format_level < FormatLevel::RETAINED_LETTERS {
            if consumers.letters().has_retained() {
                return Err(rejected("held dead letters whose messages were removed need format level 5"));
            }
            consumers.forget_superseded();
        }
        consumers.reconfigure(|consumer| {
            let name = &consumer.config().name;
            rules.adapt(name, consumer_config(name, consumer.config_json())?)
        })?;
        Ok(restoration)
    }

    /// Checks that the archive is complete, and makes the files durable. Also returns what each replica will need.
    pub(super) fn seal(self, created: Timestamp) -> Result<(StagedStream, Footprint), ApiError> {
        let (size, is_in_memory) = (self.size(), self.is_in_memory());
        let Self { stream, group, rules, memory, decoder, restoration, nats, mut blocks, mut dir, .. } = self;
        let config_json = serde_json::to_string(&rules.options.config).expect("a configuration is plain data");
        let unlisted_ids = nats.as_ref().map(NatsStaging::id_footprint).unwrap_or_default();
        let state = if let Some(nats) = nats {
            nats.finish(&rules, &mut blocks, config_json, created)?
        } else {
            decoder.finish().map_err(unreadable)?;
            let restoration = restoration.expect("a complete archive has an image");
            let settings = rules.settings(Some(restoration.settings()));
            restoration.finish(stream, settings, config_json, created).map_err(unreadable)?
        };
        let blocks = blocks.finish().map_err(not_written)?;
        let resident_bytes = if is_in_memory { blocks.iter().map(|block| block.valid_bytes).sum() } else { 0 };
        let footprint = state.footprint(resident_bytes, &memory.budget) + unlisted_ids;
        let is_for_consumers = 2 * state.consumers().headroom_on(&memory.budget) > footprint.headroom;
        let cause = if is_for_consumers { Cause::Consumers } else { Cause::MessageIds };
        memory.check_headroom(cause, footprint.headroom, 0)?;
        let (applied, digest, capture) = (state.applied(), state.digest(), state.capture_image());
        // Encoding then frees the state before it joins the parts of the image.
        drop(state);
        let state = CheckpointImage {
            group,
            applied,
            membership: json(&Members::default()),
            snapshot: Bytes::new(),
            image: capture.encode().into(),
            digest,
        };
        let checkpoint = Checkpoint { stream, state, blocks };
        checkpoint.publish(&*dir.disk, &dir.path).map_err(not_written)?;
        // The catalog is about to rely on the directory's name. Its creation has synced that, unless an earlier attempt
        // created the directory and failed before the fsync.
        dir.path.parent().map_or(Ok(()), |parent| dir.disk.sync_dir(parent)).map_err(not_written)?;
        dir.is_sealed = true;
        Ok((StagedStream { size, config: rules.options.config, created }, footprint))
    }
}

fn write_frame(frame: Option<Frame>, rules: &Rules, blocks: &mut BlockWriter) -> Result<(), ApiError> {
    let Some(frame) = frame else { return Ok(()) };
    rules.check_frame(&frame)?;
    blocks.push(&frame).map_err(not_written)
}

fn unreadable(error: ArchiveError) -> ApiError {
    if matches!(error, ArchiveError::TooLarge(_)) { rejected(error) } else { bad_archive(error) }
}

fn not_written(error: io::Error) -> ApiError {
    unavailable(format_args!("the node cannot write the restored files: {error}"))
}
