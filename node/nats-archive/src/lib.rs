//! nats-server's format for the backup of a stream: entries for the state, the consumers and the messages, in an S2
//! stream. See `docs/formats/nats-archive.md`.
//!
//! The caller does all I/O. It passes pieces of any size, and no piece makes a decoder hold more than one entry or a
//! few blocks.

#![doc(hidden)]

mod consumer;
mod entry;
mod read;
pub mod s2;
mod write;

use serde::{Deserialize, Serialize};
pub use serde_json::value::RawValue;

pub use self::consumer::{Consumer, ConsumerDetails, LISTED_MAX, Nak, Pending, Position, Run};
pub use self::read::{Entry, Limits, Reader};
pub use self::write::Writer;

const MAGIC: &[u8] = b"NATSARC1";
const STATE_NAME: &[u8] = b"state.json";
const CONSUMER_PREFIX: &[u8] = b"consumers/";
/// The highest sequence or time.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// The first entry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// Exact only together with `headwater`. nats-server counts before it reads, and an edit may leave 0.
    pub messages: u64,
    /// Of the messages, and as exact as their number.
    pub bytes: u64,
    /// No message is below it. 0 if the stream has never had one.
    pub first_seq: u64,
    /// RFC 3339.
    pub first_ts: Option<String>,
    /// The last sequence that was assigned. An edit that renumbers the messages may leave 0.
    pub last_seq: u64,
    /// RFC 3339.
    pub last_ts: Option<String>,
    /// Distinct subjects.
    pub num_subjects: u64,
    /// Gaps between the first and the last sequence.
    pub num_deleted: u64,
    /// The number of consumers that follow.
    pub consumer_count: u64,
    /// What only Headwater knows of the stream. Other readers ignore it, and an edit drops it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headwater: Option<Box<RawValue>>,
}

/// A stored message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message<'a> {
    /// Its sequence.
    pub seq: u64,
    /// When it was stored, in ns since the epoch.
    pub time: u64,
    /// Its subject.
    pub subject: &'a [u8],
    /// The header block with its final blank line, or nothing.
    pub headers: &'a [u8],
    /// Its payload.
    pub payload: &'a [u8],
    /// Its `Nats-TTL` is plain text, because the stream did not allow TTLs when it was stored.
    pub ignores_ttl: bool,
    /// The same for its `Nats-Schedule`.
    pub ignores_schedule: bool,
}

/// Why an archive cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// It does not begin like an archive.
    #[error("this is not the backup of a stream, or its format is newer than that of nats-server 2.15")]
    Unknown,
    /// It is a tar of nats-server's own files.
    #[error(
        "this backup has the format of nats-server before 2.15; restore it into nats-server 2.15 and take a new backup \
         there, or copy the stream from any nats-server with `headwater migrate`"
    )]
    Tar,
    /// Its end is missing.
    #[error("the archive is truncated")]
    Truncated,
    /// The S2 stream is broken.
    #[error("the archive is corrupt in the chunk at byte {0}")]
    Chunk(u64),
    /// An entry would take too much memory.
    #[error("{entry} has {bytes} bytes, and this node's memory limit allows {max} for it")]
    TooLarge {
        /// Which one.
        entry: String,
        /// Its size.
        bytes: u64,
        /// What is left of its limit.
        max: u64,
    },
    /// An entry is malformed or out of place.
    #[error("{entry} is invalid: {why}")]
    Invalid {
        /// Which one.
        entry: String,
        /// What is wrong.
        why: String,
    },
}

impl Error {
    /// Shortens `why`, which may quote the archive.
    pub fn invalid(entry: impl ToString, why: impl ToString) -> Self {
        Self::Invalid { entry: entry.to_string(), why: why.to_string().chars().take(300).collect() }
    }
}
