//! Reading and deleting single messages through the API.

use headwater_core::budget::Budget;
use headwater_core::frame::OwnedRecord;
use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::{Command, Damaged, DeleteMessage, Records, Rejection};
use headwater_protocol::api::envelope::{self, Success};
use headwater_protocol::api::error;
use headwater_protocol::api::message::{MsgDeleteRequest, MsgGet, MsgGetResponse, StoredMessage};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::rfc3339::ApiTime;
use headwater_replica::{CommandError, Replica, View};

use super::api::{Answer, ok};
use super::large_replies::{ReplyMemory, SHORT_BYTES_MAX};
use super::pick::Picker;
use super::reply_size;
use super::streams::{command_error, leader_of};
use crate::meta::Meta;
use crate::shard::LocalStreams;

/// What a get finds.
enum Found {
    Nothing,
    Message(StreamSeq, OwnedRecord),
    /// A message of this many bytes, which is more than the get has memory for.
    Large(usize),
}

/// A reply above `reply_bytes_max` is replaced by its size.
pub(super) async fn get(
    replica: &Replica,
    memory: &mut ReplyMemory<'_>,
    route: &ApiRoute<'_>,
    MsgGet { pick, no_hdr }: MsgGet,
    reply_bytes_max: usize,
) -> Answer {
    // The answer must not be older than a follower's answer to an earlier direct get.
    if replica.has_linearizable_reads() && !replica.apply_read_index().await {
        return Err(error::CLUSTER_NOT_AVAILABLE);
    }
    let unreadable =
        |damaged: Damaged| error::stream_general(replica.take_read_error().unwrap_or_else(|| damaged.to_string()));
    let (mut picker, mut bytes_max) = (Picker::new(pick), SHORT_BYTES_MAX);
    let (seq, record) = loop {
        let found = replica.read_in_slices(|view, budget| find(&mut picker, view, budget, bytes_max)).await;
        match found.ok_or_else(|| replica.read_failure())?.map_err(unreadable)? {
            Found::Nothing => return Err(error::NO_MESSAGE_FOUND),
            Found::Message(seq, record) => break (seq, record),
            Found::Large(bytes) if bytes / 3 * 4 > reply_bytes_max => {
                return Ok(reply_size::too_large(bytes / 3 * 4));
            }
            Found::Large(bytes) => {
                memory.reserve(bytes / 3 * 4).await?;
                bytes_max = bytes;
            }
        }
    };
    let kind = route.response_type();
    let encode = move || {
        let message = StoredMessage {
            subject: String::from_utf8_lossy(record.subject()).into_owned(),
            seq: seq.get(),
            headers: if no_hdr { Vec::new() } else { record.headers().to_vec() },
            payload: record.payload().to_vec(),
            time: ApiTime::from_ns(record.ts().get()),
        };
        drop(record);
        envelope::success(kind, &MsgGetResponse { message })
    };
    Ok(memory.build(encode).await)
}

/// One slice of a get. A store knows the size of most large messages without loading them.
fn find(picker: &mut Picker, view: &View<'_>, budget: &mut Budget, bytes_max: usize) -> Option<Result<Found, Damaged>> {
    let Some(seq) = picker.choose(view, budget)? else { return Some(Ok(Found::Nothing)) };
    let too_large = |bytes: usize| (bytes > bytes_max).then_some(Found::Large(bytes));
    if let Some(large) = view.store.resident_outline(seq).and_then(|it| too_large(it.headers_len + it.payload_len)) {
        return Some(Ok(large));
    }
    let found = |record: OwnedRecord| {
        too_large(record.headers().len() + record.payload().len()).unwrap_or(Found::Message(seq, record))
    };
    view.store.is_ready(seq).then(|| Ok(view.store.record(seq)?.map_or(Found::Nothing, found)))
}

pub(crate) async fn delete(
    meta: &Meta,
    streams: &LocalStreams,
    account: &Account,
    route: &ApiRoute<'_>,
    stream: &str,
    payload: &[u8],
) -> Answer {
    let request = MsgDeleteRequest::parse(payload)?;
    let replica = leader_of(meta, streams, account, stream)?;
    let seq = StreamSeq::new(request.seq);
    let not_there =
        || replica.read(|view| request.not_there(view.state.first_seq().get(), view.state.last_seq().get()));
    replica.between_entries().await;
    if !replica.read(|view| view.state.is_live(seq)) {
        return Err(not_there());
    }
    let command = Command::DeleteMessage(DeleteMessage { seq, erase: !request.no_erase });
    replica.check_removal(&command)?;
    match replica.command(command).await {
        Ok(_) => ok(route, &Success::YES),
        Err(CommandError::Rejected(Rejection::NotFound)) => Err(not_there()),
        Err(CommandError::Rejected(Rejection::DeleteDenied)) => {
            Err(error::stream_msg_delete_failed("message delete not permitted"))
        }
        Err(e) => Err(command_error(&e)),
    }
}
