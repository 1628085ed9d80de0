//! Answers a fetch at the origin's leader.

use std::time::Duration;

use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Damaged, Records, Scan, Scanned};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::Batch;
use headwater_replica::Replica;
use tokio::time::{Instant, timeout_at};

use super::retention::{self, Resume};
use crate::jetstream::pick::first_since;
use crate::peer::copy::Fetch;

/// How long a fetch waits for messages. Its empty answer shows that the origin is alive.
const WAIT: Duration = Duration::from_secs(1);
/// The pause after new messages did not match, so that a filter is not run for each entry of a busy stream.
const MISS_PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn serve(replica: &Replica, mut fetch: Fetch) -> Result<Batch, ApiError> {
    if !replica.has_leader_lease() {
        return Err(error::CLUSTER_NOT_AVAILABLE);
    }
    let (incarnation, last) = replica.read(|view| (view.state.created().get(), view.state.last_seq()));
    if incarnation < fetch.after.incarnation {
        // This node's catalog may be behind, and starting over would repeat every message.
        return Err(error::stream_general("the origin is older than the stream that was copied under its name"));
    }
    if ![0, incarnation].contains(&fetch.after.incarnation) {
        // The copier decides whether it can continue from there.
        let after = replica.read(|view| view.state.resume_point(fetch.after));
        let pending = replica.read(|view| view.state.live_count_from(after.next()));
        return Ok(Batch { incarnation, after: after.get(), through: after.get(), pending, messages: Vec::new() });
    }
    let mut after = fetch.after.seq;
    if after > last {
        return Err(error::stream_general(format!("the origin ends at sequence {last}, but {after} was copied")));
    }
    let start = start_of(replica, &fetch).await?;
    // An empty batch tells the copier that it has caught up, so it stores what it has before it fetches again.
    let nothing = Batch { incarnation, after: after.get(), through: after.get(), ..Batch::default() };
    let consumer = match retention::acknowledge(replica, &mut fetch, start).await? {
        Resume::Anywhere => None,
        Resume::After(id, floor) => {
            after = after.max(floor);
            Some(id)
        }
        Resume::OnceStored => return Ok(nothing),
    };
    let (deadline, mut has_waited) = (Instant::now() + WAIT, false);
    loop {
        // In this order, a message that arrives before a future start time is beyond `last`.
        let last = replica.read(|view| view.state.last_seq());
        let from = start_of(replica, &fetch).await?.max(after.next());
        let batch = read(replica, scan(replica, &fetch.filters, from, last, fetch.bytes_max).await?, &fetch).await?;
        if consumer.is_some_and(|id| replica.read(|view| view.state.consumers().get(id).is_none())) {
            // The consumer was deleted during the scan. Its replacement may want messages that the old filters skipped.
            return Ok(nothing);
        }
        if !batch.messages.is_empty() || batch.through < last.get() || !fetch.waits || Instant::now() >= deadline {
            // A message that a crash could still lose must not be copied (I-5).
            let batch = Batch { incarnation, after: fetch.after.seq.get(), ..batch };
            return replica.settled().await.then_some(batch).ok_or(error::CLUSTER_NOT_AVAILABLE);
        }
        after = after.max(last);
        if std::mem::replace(&mut has_waited, true) {
            tokio::time::sleep(MISS_PAUSE).await;
        }
        let _idle = timeout_at(deadline, replica.until_beyond(last)).await;
        if !replica.leads() {
            return Err(error::CLUSTER_NOT_AVAILABLE);
        }
    }
}

/// The first sequence that the start position allows. If both a sequence and a time are set, the sequence wins, as in
/// nats-server.
async fn start_of(replica: &Replica, fetch: &Fetch) -> Result<StreamSeq, ApiError> {
    match fetch.start_ns.filter(|_| fetch.start_seq == 0) {
        Some(ns) => replica.read_in_slices(|view, _| first_since(view, ns)).await.ok_or(error::CLUSTER_NOT_AVAILABLE),
        None => Ok(StreamSeq::new(fetch.start_seq.max(1))),
    }
}

/// One [step](Scan::step), which finds enough messages of average size to fill `bytes`.
pub(super) async fn scan(
    replica: &Replica,
    filters: &[String],
    from: StreamSeq,
    last: StreamSeq,
    bytes: usize,
) -> Result<Scanned, ApiError> {
    let average = replica.read(|view| view.state.bytes() / view.state.messages().max(1));
    let mut scan = Scan::new(bytes / average.max(1) as usize);
    let found = replica.read_in_slices(|view, budget| scan.step(view.state, filters, from, last, budget));
    found.await.ok_or_else(|| replica.read_failure())
}

/// Reads the messages that a scan found, up to `bytes_max`.
async fn read(replica: &Replica, found: Scanned, fetch: &Fetch) -> Result<Batch, ApiError> {
    let (mut left, mut messages, mut bytes) = (found.seqs.as_slice(), Vec::new(), 0);
    let reading = replica.read_in_slices(|view, _| {
        while let Some((&seq, rest)) = left.split_first().filter(|_| bytes < fetch.bytes_max) {
            if view.state.is_live(seq) {
                view.store.is_ready(seq).then_some(())?;
                let Ok(Some(record)) = view.store.record(seq) else { return Some(Err(Damaged { seq })) };
                let message = record.to_message();
                bytes += message.encoded_len();
                if fetch.is_strict && bytes >= fetch.bytes_max {
                    break;
                }
                messages.push(message);
            }
            left = rest;
        }
        Some(Ok(()))
    });
    if let Err(damaged) = reading.await.ok_or(error::CLUSTER_NOT_AVAILABLE)? {
        let why = replica.take_read_error().unwrap_or_else(|| damaged.to_string());
        if messages.is_empty() {
            return Err(error::stream_general(why));
        }
    }
    let through = left.first().map_or(found.through.get(), |next| next.get() - 1);
    Ok(Batch { through, pending: found.pending + left.len() as u64, messages, ..Batch::default() })
}
