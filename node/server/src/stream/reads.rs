//! Keeps a follower's [`ReadLease`]: records the writes that this node passes on, and asks the leader for read indexes.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, StreamId, StreamSeq};
use headwater_core::read_lease::{LEASE, ReadFrom, ReadIndex, ReadLease};
use headwater_transport::Kind;

use super::forward::Fate;
use super::{Owner, StreamReplica};
use crate::node::Context;

/// The pause after a failed renewal.
const RETRY: Duration = Duration::from_millis(20);
/// How old a heartbeat is assumed to be on arrival.
const HEARTBEAT_AGE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct FollowerReads {
    lease: ReadLease,
    is_renewing: bool,
}

/// A client of this node may learn of a change to the stream. Its next read must reflect that.
pub(crate) fn note_change(context: &Context, stream: StreamId) {
    context.streams.with_reads(stream, |reads| reads.lease.changed(context.started.elapsed()));
}

/// As [`note_change`], for publish acks from the leader.
pub(crate) fn note_acks<'a>(context: &Context, stream: StreamId, fates: impl Iterator<Item = &'a Fate>) {
    context.streams.with_reads(stream, |reads| {
        for fate in fates {
            match fate {
                Fate::Stored { seq }
                | Fate::Duplicate { seq }
                | Fate::Batch { seq, .. }
                | Fate::Counted { seq, .. } => {
                    reads.lease.acknowledged(StreamSeq::new(*seq));
                }
                Fate::Unknown | Fate::Kept => {}
                // After a failed compare-and-set, the client reads the value that won.
                Fate::Refused(_) => reads.lease.changed(context.started.elapsed()),
            }
        }
    });
}

/// Answers [`Kind::ReadIndex`].
pub(crate) fn serve_read_index(context: &Context, mut body: Bytes) -> Result<Vec<Bytes>, String> {
    let stream = body.try_get_u64_le().map_err(|_| "not a stream id")?;
    let replica =
        context.streams.local(StreamId::new(stream)).filter(|replica| replica.leads_alone()).ok_or("not led here")?;
    let inner = replica.lock();
    // Messages in flight count, because the follower does not see the acks of fast-ingest batches.
    let seq = inner.leading.as_ref().ok_or("not led here")?.admission.last_seq();
    Ok(vec![[inner.state.applied().index.get(), seq.get()].map(u64::to_le_bytes).concat().into()])
}

impl StreamReplica {
    /// Who answers a read that reached this follower. Renews the lease when that is due.
    pub(crate) fn read_from(self: &Arc<Self>) -> ReadFrom {
        let now = self.context.started.elapsed();
        let applied = {
            let state = &self.lock().state;
            ReadIndex { index: state.applied().index, seq: state.last_seq() }
        };
        let decided = self.context.streams.with_reads(self.spec.stream, |reads| {
            if reads.lease.needs_renewal(now) && !std::mem::replace(&mut reads.is_renewing, true) {
                tokio::spawn(Arc::clone(self).renew_read_lease());
            }
            reads.lease.read_from(now, applied)
        });
        decided.unwrap_or(ReadFrom::Leader)
    }

    async fn renew_read_lease(self: Arc<Self>) {
        let (streams, id) = (&self.context.streams, self.spec.stream);
        let asks = self.context.format_level.allows(FormatLevel::STREAM_FEATURES);
        let confirmed = if asks { self.ask_read_index().await } else { self.last_heartbeat() };
        if let Some((at, index)) = confirmed {
            streams.with_reads(id, |reads| reads.lease.renew(at, index));
            streams.signal_progress(id);
        }
        if confirmed.is_none() || !asks {
            tokio::time::sleep(RETRY).await;
        }
        streams.with_reads(id, |reads| reads.is_renewing = false);
    }

    async fn ask_read_index(&self) -> Option<(Duration, ReadIndex)> {
        let (context, id) = (&self.context, self.spec.stream);
        let Owner::Node(leader) = context.streams.owner(id) else { return None };
        let (asked_at, request) = (context.started.elapsed(), Bytes::copy_from_slice(&id.get().to_le_bytes()));
        let mut body = context.transport.request(leader, Kind::ReadIndex, &[request], LEASE / 2).await.ok()?;
        let (index, seq) = (body.try_get_u64_le().ok()?, body.try_get_u64_le().ok()?);
        Some((asked_at, ReadIndex { index: LogIndex::new(index), seq: StreamSeq::new(seq) }))
    }

    /// Stands in for a read index while the leader may be a build that gives none.
    fn last_heartbeat(&self) -> Option<(Duration, ReadIndex)> {
        let raft = self.raft()?;
        let sent_at = self.context.started.elapsed().saturating_sub(raft.leader_heard()? + HEARTBEAT_AGE);
        Some((sent_at, ReadIndex { index: raft.state().committed, seq: StreamSeq::ZERO }))
    }
}
