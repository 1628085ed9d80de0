//! A backup's manifest: a line with the format version and a checksum, and then JSON.

use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::archive::{self, ArchiveError};
use headwater_core::stream::Span;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::{self, ApiTime};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{Backup, Missing, Reason, Result, Selection, StreamName};

const MAGIC: &str = "headwater-backup";
const COMPLETE: &str = "1";
/// Releases that do not know partial backups reject this version, and then neither choose a latest backup nor prune.
const PARTIAL: &str = "2";
const ID_BYTES_MAX: usize = 128;

/// A backup's name, which is safe in a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
pub struct BackupId(pub(crate) String);

impl BackupId {
    /// The current time and a random suffix.
    pub fn generate() -> Self {
        let time = rfc3339::format(headwater_host::clock::now().get())[..19].replace(['-', ':'], "");
        Self(format!("{time}Z-{:08x}", rand::random::<u32>()))
    }

    /// The id of an attempt that ended partial. This id stays free for a retry, and no manifest is ever overwritten.
    pub(crate) fn of_partial_attempt(&self) -> Self {
        let suffix = format!(".partial-{:08x}", rand::random::<u32>());
        Self(format!("{}{suffix}", &self.0[..self.0.len().min(ID_BYTES_MAX - suffix.len())]))
    }
}

impl FromStr for BackupId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.len() <= ID_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        is_valid
            .then(|| Self(text.to_owned()))
            .ok_or("expected up to 128 letters, digits, '.', '_' or '-', starting with a letter or digit")
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) cluster: String,
    pub(crate) selection: Selection,
    pub(crate) started: ApiTime,
    pub(crate) finished: ApiTime,
    pub(crate) uploaded_bytes: u64,
    pub(crate) streams: Vec<StreamBackup>,
    /// Empty if the backup is complete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<Missing>,
    /// In a partial backup, the id that the command asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attempt_of: Option<String>,
    /// The checksum of the JSON. Set by `encode` and `decode`.
    #[serde(skip)]
    pub(crate) checksum: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StreamBackup {
    pub(crate) stream: StreamName,
    /// The stream's id and creation time. Both change when a stream is recreated.
    pub(crate) incarnation: String,
    pub(crate) config: StreamConfig,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Absent if there are none, and in the manifests of releases up to 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letters_held: Option<u64>,
    pub(crate) image: Vec<Object>,
    pub(crate) blocks: Vec<Block>,
}

/// A stored object, named after its checksum.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Object {
    pub(crate) sha256: String,
    pub(crate) size: u64,
}

/// An object that holds whole frames.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) object: Object,
    pub(crate) span: Span,
}

/// What the commands print about a backup.
#[derive(Debug, Serialize)]
pub struct Summary {
    pub id: BackupId,
    pub cluster: String,
    #[serde(skip)]
    pub selection: Selection,
    pub started: ApiTime,
    pub finished: ApiTime,
    pub streams: usize,
    pub messages: u64,
    pub bytes: u64,
    pub uploaded_bytes: u64,
    pub verified: bool,
}

impl StreamBackup {
    /// The stream's objects in archive order: the state image, then the blocks.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.image.iter().chain(self.blocks.iter().map(|block| &block.object))
    }
}

impl Manifest {
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.streams.iter().flat_map(StreamBackup::objects)
    }

    pub(crate) fn describe(&self, id: &BackupId, verified: bool) -> Backup {
        Backup {
            summary: self.summary(id, verified),
            missing: self.missing.clone(),
            dead_letters_held: self
                .streams
                .iter()
                .filter_map(|copy| copy.dead_letters_held)
                .fold(0, u64::saturating_add),
            run: self.attempt_of.as_ref().unwrap_or(&id.0).clone(),
            streams: Arc::new(self.streams.iter().map(|copy| copy.stream.clone()).collect()),
        }
    }

    fn summary(&self, id: &BackupId, verified: bool) -> Summary {
        let total = |of: fn(&StreamBackup) -> u64| self.streams.iter().map(of).fold(0, u64::saturating_add);
        let Self { started, finished, uploaded_bytes, .. } = *self;
        let (messages, bytes) = (total(|stream| stream.messages), total(|stream| stream.bytes));
        Summary {
            id: id.clone(),
            selection: self.selection.clone(),
            cluster: self.cluster.clone(),
            started,
            finished,
            streams: self.streams.len(),
            messages,
            bytes,
            uploaded_bytes,
            verified,
        }
    }

    pub(crate) fn encode(&mut self) -> String {
        let json = serde_json::to_string(self).expect("plain data");
        self.checksum = sha256(&[&json]);
        let version = if self.missing.is_empty() { COMPLETE } else { PARTIAL };
        format!("{MAGIC} {version} {}\n{json}", self.checksum)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let (head, json) = str::from_utf8(bytes).ok().and_then(|text| text.split_once('\n')).unwrap_or_default();
        match head.splitn(3, ' ').collect::<Vec<_>>()[..] {
            [MAGIC, COMPLETE | PARTIAL, checksum] if checksum == sha256(&[json]) => match serde_json::from_str(json) {
                Ok(manifest) => Ok(Self { checksum: checksum.to_owned(), ..manifest }),
                Err(error) => Err(Reason::Rejected.error(format_args!("this build cannot read the manifest: {error}"))),
            },
            [MAGIC, version, ..] if ![COMPLETE, PARTIAL].contains(&version) && version.parse::<u32>().is_ok() => {
                Err(Reason::Rejected
                    .error(format_args!("the manifest has version {version}, and this build reads up to {PARTIAL}")))
            }
            _ => Err(Reason::Corrupt.error("the manifest is truncated or corrupt")),
        }
    }
}

pub(crate) fn sha256(parts: &[impl AsRef<[u8]>]) -> String {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part.as_ref()));
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn is_sha256(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Verifies frames, and returns the messages in them.
pub(crate) fn span_of(frames: Bytes) -> Result<Span, ArchiveError> {
    let mut span = Span::default();
    for frame in archive::frames(frames) {
        span.extend(Span::of(&frame?)?);
    }
    Ok(span)
}

pub(crate) fn total(blocks: &[Block]) -> Span {
    let mut all = Span::default();
    blocks.iter().for_each(|block| all.extend(block.span));
    all
}
