//! Converts a stream to and from nats-server's archive. See `docs/formats/nats-archive.md`.

mod export;
mod import;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::export::{NatsExport, NatsExportError, NatsOutput};
pub use self::import::{NatsImport, NatsImported};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::dead_letters::Received;
use crate::stream::{Cursor, OriginId, Settings};

/// What an image holds beyond the messages and the consumers. A new field of the image belongs here too, unless a
/// restore resets it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Carried {
    settings: Settings,
    config_json: String,
    created: Timestamp,
    log_time: Timestamp,
    last_msg_id: Option<String>,
    removed_ids: Vec<(String, StreamSeq, Timestamp)>,
    schedules: Vec<(StreamSeq, Timestamp)>,
    cursors: BTreeMap<OriginId, Cursor>,
    #[serde(skip_serializing_if = "Received::is_empty")]
    received: Received,
}

/// A message id may be any bytes, so each becomes one character.
fn id_to_text(id: &[u8]) -> String {
    id.iter().copied().map(char::from).collect()
}

fn id_from_text(text: &str) -> Box<[u8]> {
    text.chars().filter_map(|each| u8::try_from(each).ok()).collect()
}
