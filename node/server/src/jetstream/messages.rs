//! Reading and deleting single messages through the API.

use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::{Command, Damaged, DeleteMessage, Records, Rejection};
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error;
use headwater_protocol::api::message::{MsgDeleteRequest, MsgGet, MsgGetResponse, StoredMessage, parse_msg_get};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::rfc3339::ApiTime;
use headwater_replica::CommandError;

use super::api::{Answer, ok};
use super::pick::Picker;
use super::streams::{command_error, leader_of};
use crate::meta::Meta;
use crate::shard::LocalStreams;

pub(crate) async fn get(
    meta: &Meta,
    streams: &LocalStreams,
    account: &Account,
    route: &ApiRoute<'_>,
    stream: &str,
    payload: &[u8],
) -> Answer {
    let MsgGet { pick, no_hdr } = parse_msg_get(payload)?;
    let replica = leader_of(meta, streams, account, stream)?;
    // The answer must not be older than a follower's answer to an earlier direct get.
    if replica.has_linearizable_reads() && !replica.apply_read_index().await {
        return Err(error::CLUSTER_NOT_AVAILABLE);
    }
    let mut picker = Picker::new(pick);
    let found = replica.read_in_slices(|view, budget| {
        let Some(seq) = picker.one(view, budget)? else { return Some(Ok(None)) };
        Some(view.store.record(seq).map(|record| Some((seq, record?))))
    });
    let found = found.await.ok_or_else(|| replica.read_failure())?;
    let unreadable =
        |damaged: Damaged| error::stream_general(replica.take_read_error().unwrap_or_else(|| damaged.to_string()));
    let (seq, record) = found.map_err(unreadable)?.ok_or(error::NO_MESSAGE_FOUND)?;
    let message = StoredMessage {
        subject: String::from_utf8_lossy(record.subject()).into_owned(),
        seq: seq.get(),
        headers: if no_hdr { Vec::new() } else { record.headers().to_vec() },
        payload: record.payload().to_vec(),
        time: ApiTime::from_ns(record.ts().get()),
    };
    ok(route, &MsgGetResponse { message })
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
