//! One stored message as text of a bounded size.

use headwater_core::frame::OwnedRecord;
use headwater_protocol::api::dead_letters::header::PREFIX;
use headwater_protocol::headers::HeaderBlock;
use serde::{Deserialize, Serialize};

use super::{millis, text};

/// Dead-letter headers come last in a message, so they have an allowance of their own.
const HEADERS_MAX: usize = 32;
const OBJECT_INFO_BYTES_MAX: usize = 64 << 10;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) seq: u64,
    /// Why the message cannot be read. Only `seq` is set then.
    error: Option<String>,
    time_ms: u64,
    subject: String,
    headers: Vec<(String, String)>,
    headers_omitted: usize,
    payload: String,
    payload_bytes: usize,
    shown_bytes: usize,
    object: Option<Object>,
}

/// The description that an object store's client writes for each object.
#[derive(Serialize, Deserialize)]
struct Object {
    name: String,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    deleted: bool,
}

impl Message {
    pub(super) fn unreadable(seq: u64, why: &str) -> Self {
        Self { seq, error: Some(text::line(why)), ..Self::default() }
    }

    pub(super) fn new(record: &OwnedRecord, payload_bytes_max: usize) -> Self {
        let (mut headers, mut counts) = (Vec::new(), [0_usize; 2]);
        for (name, value) in HeaderBlock(record.headers()).iter() {
            let count = &mut counts[usize::from(name.starts_with(PREFIX.as_bytes()))];
            *count += 1;
            if *count <= HEADERS_MAX {
                headers.push((text::line(name), text::line(value)));
            }
        }
        let shown = text::prefix(record.payload(), payload_bytes_max);
        Self {
            seq: record.seq().get(),
            error: None,
            time_ms: millis(record.ts()),
            subject: text::line(record.subject()),
            headers_omitted: counts[0] + counts[1] - headers.len(),
            headers,
            payload: text::block(shown),
            payload_bytes: record.payload().len(),
            shown_bytes: shown.len(),
            object: object(record),
        }
    }
}

fn object(record: &OwnedRecord) -> Option<Object> {
    let is_info = headwater_protocol::subject::matches(b"$O.*.M.>", record.subject());
    if !is_info || record.payload().len() > OBJECT_INFO_BYTES_MAX {
        return None;
    }
    let object: Object = serde_json::from_slice(record.payload()).ok()?;
    Some(Object { name: text::line(object.name), size: object.size, deleted: object.deleted })
}
