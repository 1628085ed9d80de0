//! Reads one page of a stream's messages or subjects. It runs on the stream's thread, a slice at a time.

use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Records, Search};
use headwater_core::subject_index::SubjectListing;
use headwater_replica::Replica;
use serde::{Deserialize, Serialize};

use super::leaders::stopped;
use super::message::Message;
use super::selection::{PAGE_SIZE, Paging};
use super::text;
use crate::admin::http::error::Refusal;
use crate::runtime::blocking;

/// A page reads no further message once it has read this much.
const PAGE_BYTES: usize = 8 << 20;
/// How much of a payload a list shows, and how much a single message does.
const PREVIEW_BYTES: usize = 256;
const PAYLOAD_BYTES: usize = 64 << 10;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Messages {
    pub(super) messages: Vec<Message>,
    /// The `from` of the next page.
    next: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Keys {
    pub(super) keys: Vec<Key>,
    paging: Paging,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Key {
    subject: String,
    messages: u64,
    pub(super) last_seq: u64,
    /// `None` if the page had already read its share of bytes.
    last: Option<Message>,
}

pub(super) async fn one(replica: &Replica, seq: u64) -> Result<Messages, Refusal> {
    let found = read(replica, StreamSeq::new(seq), PAYLOAD_BYTES, &mut 0).await?;
    Ok(Messages { messages: found.into_iter().collect(), next: None })
}

/// Newest first. With a filter it is oldest first, because only a forward search runs in slices.
pub(super) async fn messages(replica: &Replica, filter: Option<&str>, from: Option<u64>) -> Result<Messages, Refusal> {
    let (mut page, mut bytes) = (Messages::default(), 0);
    let mut from = from.unwrap_or(if filter.is_some() { 1 } else { u64::MAX });
    while let Some(seq) = find(replica, filter, StreamSeq::new(from)).await? {
        if page.messages.len() == PAGE_SIZE || bytes >= PAGE_BYTES {
            page.next = Some(seq.get());
            break;
        }
        page.messages.extend(read(replica, seq, PREVIEW_BYTES, &mut bytes).await?);
        from = if filter.is_some() { seq.get() + 1 } else { seq.get().saturating_sub(1) };
    }
    Ok(page)
}

/// The subjects that `filter` covers in sorted order, each with its last message.
pub(super) async fn keys(replica: &Replica, filter: &str, page: usize) -> Result<Keys, Refusal> {
    let mut offset = page.saturating_sub(1).saturating_mul(PAGE_SIZE);
    let mut listing = list(replica, filter, offset).await?;
    let paging = Paging::new(page, listing.total());
    if paging.offset() != offset {
        offset = paging.offset();
        listing = list(replica, filter, offset).await?;
    }
    let subjects: Vec<(Box<[u8]>, u64)> = listing.into_page().collect();
    let (mut keys, mut bytes) = (Vec::new(), 0);
    for (subject, messages) in subjects {
        let last_seq = replica.read_in_slices(|view, _| Some(view.state.last_by_subject(&subject))).await;
        let Some(seq) = last_seq.ok_or_else(stopped)? else { continue };
        let last = if bytes < PAGE_BYTES { read(replica, seq, PREVIEW_BYTES, &mut bytes).await? } else { None };
        keys.push(Key { subject: text::line(subject), messages, last_seq: seq.get(), last });
    }
    Ok(Keys { keys, paging })
}

async fn list(replica: &Replica, filter: &str, offset: usize) -> Result<SubjectListing, Refusal> {
    let mut listing = SubjectListing::new(filter.as_bytes(), offset, PAGE_SIZE, usize::MAX);
    let listed = replica.read_in_slices(|view, budget| listing.advance(view.state.subjects(), budget).then_some(()));
    listed.await.ok_or_else(stopped)?;
    Ok(listing)
}

async fn find(replica: &Replica, filter: Option<&str>, from: StreamSeq) -> Result<Option<StreamSeq>, Refusal> {
    let mut search = Search::default();
    let found = replica.read_in_slices(|view, budget| match filter {
        Some(filter) => search.first(view.state, &[filter], from.min(view.state.last_seq().next()), budget),
        None => Some(view.state.last_live_up_to(from)),
    });
    let unreadable = |why: String| Refusal::unavailable("unavailable", why);
    found.await.ok_or_else(|| replica.take_read_error().map_or_else(stopped, unreadable))
}

/// Adds the message's size to `bytes`. `None` if the stream does not have it.
async fn read(
    replica: &Replica,
    seq: StreamSeq,
    payload_bytes_max: usize,
    bytes: &mut usize,
) -> Result<Option<Message>, Refusal> {
    let found = replica.read_in_slices(|view, _| {
        if !view.state.is_live(seq) {
            return Some(Ok(None));
        }
        view.store.is_ready(seq).then(|| view.store.stored_record(seq))
    });
    let stored = match found.await.ok_or_else(stopped)? {
        Ok(Some(stored)) => stored,
        Ok(None) => return Ok(None),
        Err(damaged) => {
            let why = replica.take_read_error().unwrap_or_else(|| damaged.to_string());
            return Ok(Some(Message::unreadable(seq.get(), &why)));
        }
    };
    *bytes += stored.as_record().headers().len() + stored.as_record().payload_len();
    let message = blocking(move || match stored.published() {
        Some(record) => Message::new(&record, payload_bytes_max),
        None => Message::unreadable(seq.get(), "the payload cannot be decompressed"),
    });
    Ok(Some(message.await))
}
