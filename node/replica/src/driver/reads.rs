//! Renews a follower's read lease, under which it answers reads itself instead of forwarding them to the leader.
//!
//! The follower asks its leader for a *read index*: the leader's applied index and last sequence. It may answer once it
//! has applied that much, until [`LEASE`] after it asked. So its answers are out of date by at most that time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, StreamSeq};
use headwater_core::read_lease::{LEASE, ReadFrom, ReadIndex};
use headwater_raft::uptime;

use super::Driver;
use crate::env::{decode_numbers, encode_numbers};
use crate::ports::PeerRequest;

/// The pause after a failed renewal.
pub(super) const RETRY: Duration = Duration::from_millis(20);
/// How old a heartbeat is assumed to be on arrival.
const HEARTBEAT_AGE: Duration = Duration::from_millis(250);

impl Driver {
    pub(crate) fn read_from(self: &Arc<Self>) -> ReadFrom {
        let now = uptime();
        self.turn(|machine, _| {
            let applied = ReadIndex { index: machine.applied(), seq: machine.state().last_seq() };
            let reads = &mut machine.reads;
            if reads.lease.needs_renewal(now) && !std::mem::replace(&mut reads.is_renewing, true) {
                self.spawn(Arc::clone(self).renew_read_lease());
            }
            reads.lease.read_from(now, applied)
        })
    }

    async fn renew_read_lease(self: Arc<Self>) {
        let asks = self.env.catalog.format_level() >= FormatLevel::STREAM_FEATURES;
        let renewal = if asks { self.ask_read_index().await } else { self.last_heartbeat() };
        if let Some((at, index)) = renewal {
            debug_assert!(at <= uptime(), "a read lease counts from a time in the past");
            self.turn(|machine, _| {
                debug_assert!(machine.reads.is_renewing, "one renewal of a read lease runs at a time");
                machine.reads.lease.renew(at, index);
            });
            self.env.routing.progressed(self.spec.stream);
        }
        if renewal.is_none() || !asks {
            tokio::time::sleep(RETRY).await;
        }
        self.turn(|machine, _| machine.reads.is_renewing = false);
    }

    async fn ask_read_index(&self) -> Option<(Duration, ReadIndex)> {
        let asked_at = uptime();
        let answer = self.ask_leader_for_position().await?;
        let [index, seq] = decode_numbers(&answer)?;
        Some((asked_at, ReadIndex { index: LogIndex::new(index), seq: StreamSeq::new(seq) }))
    }

    /// The answer to a [`PeerRequest::ReadIndex`].
    pub(super) async fn ask_leader_for_position(&self) -> Option<Bytes> {
        let (leader, request) = (self.env.remote_leader(self.spec.stream)?, encode_numbers([self.spec.stream.get()]));
        self.env.request(leader, PeerRequest::ReadIndex, request, LEASE / 2).await.ok()
    }

    /// Estimates a read index from the last heartbeat, at format levels where the leader's build may be too old to give
    /// one. A heartbeat has no sequence, so zero leaves the decision to the index.
    fn last_heartbeat(&self) -> Option<(Duration, ReadIndex)> {
        let group = self.log.group()?;
        let sent_at = uptime().saturating_sub(group.leader_heard()? + HEARTBEAT_AGE);
        Some((sent_at, ReadIndex { index: group.state().committed, seq: StreamSeq::ZERO }))
    }
}
