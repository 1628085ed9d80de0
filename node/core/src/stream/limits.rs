//! The part of a stream's configuration that `apply` and admission act on.

use std::collections::BTreeSet;

use headwater_protocol::mapping::Mapping;
use serde::{Deserialize, Serialize};

use super::origin::{OriginId, ReplacedSource};
use super::republish::RepublishRule;
use crate::ids::StreamSeq;

/// Where messages are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageKind {
    /// Block files.
    #[default]
    File,
    /// Memory only. After any restart the replica rejoins its group as a new member.
    Memory,
}

/// What happens when a limit is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Discard {
    /// The oldest messages are removed.
    #[default]
    Old,
    /// The new message is refused.
    New,
}

/// What else removes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retention {
    /// Only limits.
    #[default]
    Limits,
    /// A message is removed once every interested consumer is done with it.
    Interest,
    /// A message is removed once one consumer is done with it.
    WorkQueue,
}

/// Bounds of a stream; `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Messages.
    pub max_msgs: Option<u64>,
    /// Bytes, as [`stored_len`] counts them.
    pub max_bytes: Option<u64>,
    /// Age in ns.
    pub max_age_ns: Option<u64>,
    /// Bytes of headers and payload of one message.
    pub max_msg_size: Option<u64>,
    /// Messages of one subject.
    pub max_msgs_per_subject: Option<u64>,
}

/// The settings that determine which messages are stored and removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The stream's name, for `Nats-Expected-Stream`.
    pub name: String,
    /// Subjects it listens to.
    pub subjects: Vec<String>,
    /// Bounds.
    pub limits: Limits,
    /// What happens when a limit is reached.
    pub discard: Discard,
    /// With [`Discard::New`], whether a subject at its limit also refuses new messages.
    pub discard_new_per_subject: bool,
    /// What else removes messages.
    pub retention: Retention,
    /// Where messages are stored.
    pub storage: StorageKind,
    /// How long a message id is remembered, in ns. Zero turns deduplication off.
    pub duplicate_window_ns: u64,
    /// Whether `Nats-Rollup` is allowed.
    pub allow_rollup: bool,
    /// Whether `Nats-TTL` is allowed.
    pub allow_msg_ttl: bool,
    /// Whether atomic batches are allowed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_atomic: bool,
    /// Whether fast-ingest batches are allowed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_batched: bool,
    /// No single deletes.
    pub deny_delete: bool,
    /// No purges.
    pub deny_purge: bool,
    /// No publish acknowledgements.
    pub no_ack: bool,
    /// Whether the stream is read-only.
    pub sealed: bool,
    /// Sequence of the stream's first message, if it is not 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_seq: Option<StreamSeq>,
    /// Maps a message's subject before it is checked and stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject_transform: Option<Mapping>,
    /// Where stored messages are published again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub republish: Option<RepublishRule>,
    /// TTL in ns of the marker that is stored when expiry empties a subject. Needs `allow_msg_ttl`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marker_ttl_ns: Option<u64>,
    /// Whether every subject is a counter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_msg_counter: bool,
    /// Whether `Nats-Schedule` is allowed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_msg_schedules: bool,
    /// The origins that the stream mirrors or sources.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub origins: BTreeSet<OriginId>,
    /// The sources that updates removed or changed. The leader fills this in when it proposes the settings.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_sources: Vec<ReplacedSource>,
    /// The streams whose dead letters this one stores.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dead_letters_from: BTreeSet<String>,
    /// The bytes of dead letters that the stream may hold for their targets, if that is not the default.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_held_bytes: Option<u64>,
}

impl Settings {
    /// Whether all messages are copies with the sequences and times of their origin.
    pub fn is_mirror(&self) -> bool {
        self.origins.contains(&OriginId::MIRROR)
    }

    /// The last sequence once these settings are in force: `first_seq` moves it if nothing was ever stored.
    pub(super) fn starting_after(&self, last_seq: StreamSeq) -> StreamSeq {
        match self.first_seq {
            Some(first) if last_seq == StreamSeq::ZERO && first.is_countable() => {
                StreamSeq::new(first.get().saturating_sub(1))
            }
            _ => last_seq,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: String::new(),
            subjects: Vec::new(),
            limits: Limits::default(),
            discard: Discard::Old,
            discard_new_per_subject: false,
            retention: Retention::Limits,
            storage: StorageKind::File,
            duplicate_window_ns: 120_000_000_000,
            allow_rollup: false,
            allow_msg_ttl: false,
            allow_atomic: false,
            allow_batched: false,
            deny_delete: false,
            deny_purge: false,
            no_ack: false,
            sealed: false,
            first_seq: None,
            subject_transform: None,
            republish: None,
            marker_ttl_ns: None,
            allow_msg_counter: false,
            allow_msg_schedules: false,
            origins: BTreeSet::new(),
            replaced_sources: Vec::new(),
            dead_letters_from: BTreeSet::new(),
            max_held_bytes: None,
        }
    }
}

/// The size of a message as limits count it. Admission and `apply` share this definition.
///
/// It follows nats-server's stores, so that both report the same `bytes`. File storage counts a 22-byte head, the
/// subject, any header block with a 4-byte length, the payload and an 8-byte hash. Memory storage counts the subject,
/// the headers, the payload and 16 bytes.
pub fn stored_len(storage: StorageKind, subject_len: usize, hdr_len: usize, payload_len: usize) -> u64 {
    let content = subject_len + hdr_len + payload_len;
    let overhead = match storage {
        StorageKind::Memory => 16,
        StorageKind::File if hdr_len == 0 => 22 + 8,
        StorageKind::File => 22 + 4 + 8,
    };
    (content + overhead) as u64
}

#[cfg(test)]
mod tests {
    use super::{StorageKind, stored_len};

    #[test]
    fn sizes_match_nats_server() {
        assert_eq!(stored_len(StorageKind::File, 3, 0, 5), 38);
        assert_eq!(stored_len(StorageKind::File, 3, 12, 5), 54);
        assert_eq!(stored_len(StorageKind::Memory, 3, 12, 5), 36);
    }
}
