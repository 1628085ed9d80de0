//! Limits the votes of a member that may have lost acknowledged entries to a corrupt WAL tail (ADR 46, I-8).
//!
//! Only a later record proves that a WAL record was fsynced. If an invalid record has that proof, or no crash can
//! explain it, the WAL refuses to open. The last records before a crash have no proof, so the WAL is truncated at the
//! first invalid one. If that record was once complete, and not just an interrupted write, the removed entries and
//! votes may have been acknowledged, and the WAL durably records their groups as *in doubt*. (Entries that a weak sync
//! mode acknowledged without an fsync are handled elsewhere: see `headwater_core::recovery`.)
//!
//! A member in doubt that voted as usual could vote twice in one term, or help elect a leader that lacks committed
//! entries. So it follows these rules:
//!
//! - Before it starts, it skips 1000 terms, to get past the votes that it may have forgotten.
//! - It grants and requests votes only for a log that reaches its *floor*. That is the last entry that it may have lost
//!   or the start of the new term, whichever is lower. If only a vote was lost, the floor is zero.
//! - It polls the other voters for the ends of their logs. Whenever all answer, the floor becomes the lower of its
//!   first value and the most up-to-date of those logs. `doubt_poll` does that.
//!
//! The doubt ends when the member's own log has reached the floor and is fsynced.
//!
//! The skip starts from the last vote that survives. That is far enough, because `log_store` saves no vote that is as
//! many terms ahead of the one before it, and each vote is fsynced before the next is written.
//!
//! There is one exception. If the corrupt record is the WAL's copy of a vote whose original segment was retired a moment
//! before, no vote survives, and the skip starts from the term of the last entry. That is too low if a peer has skipped
//! terms and no leader has reached this member since. The member can then vote twice in one term.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, RaftNodeId};
use headwater_storage::wal::{Done, Doubt, Wal};
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::codec;
use super::log_store::SKIPPED_TERMS;
use super::timing::Timing;
use super::types::*;

/// The position that a candidate's log must reach for this member to vote for it, or to be that candidate.
#[derive(Default)]
pub(super) struct Floor {
    /// `None` unless the member is in doubt.
    pub(super) least: Mutex<Option<LogPos>>,
    /// The member takes part in no election until then. It may have promised its last leader not to vote for an
    /// election timeout, and that leader's lease relies on it. openraft forgets the promise when the member skips
    /// terms.
    leased_until: OnceLock<Instant>,
}

impl Floor {
    /// Whether this member may grant or send `request`.
    pub(super) fn admits(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let last = request.last_log_id.as_ref().map(from_log_id).unwrap_or_default();
        self.leased_until.get().is_none_or(|until| Instant::now() >= *until)
            && self.least.lock().is_none_or(|least| last >= least)
    }

    /// Turns a request that is not admitted into one that openraft answers with a rejection.
    pub(super) fn screen(&self, request: VoteRequest<TypeConfig>) -> VoteRequest<TypeConfig> {
        if self.admits(&request) { request } else { inquiry() }
    }

    /// If the group is in doubt, skips terms and sets the floor. Must be called before its member starts.
    ///
    /// openraft stores a term only as part of a vote, so the member fsyncs a vote for itself in the new term. The
    /// higher term also deposes a leader that still counts the truncated entries as replicated here. After a crash the
    /// group is still in doubt, and the next start skips again.
    pub(super) async fn raise(&self, wal: &Wal, kind: GroupKind, group: GroupId, own: RaftNodeId) -> io::Result<()> {
        let Some(doubt) = wal.doubt(group) else { return Ok(()) };
        self.leased_until.get_or_init(|| Instant::now() + Duration::from_millis(Timing::of(kind).election_max));
        let log = wal.group(group);
        let vote = log.as_ref().and_then(|log| log.vote.clone());
        let vote = vote.map(|vote| codec::read_vote(&mut SharedReader::new(vote))).transpose();
        let voted = vote.map_err(io::Error::other)?.map_or(0, |vote| vote.leader_id().term);
        let term = voted.max(last_of(wal, group).term.get()) + SKIPPED_TERMS;
        synced(|done| wal.vote(group, codec::vote_bytes(&Vote::new(term, own.get())), done)).await?;
        // A leader of `term` or later is elected either with a vote that this member has yet to give, which the floor
        // guards, or by a quorum of other voters, as in ordinary Raft. So that leader has every entry that was committed
        // in earlier terms, and so does any log that holds one of its entries. Index 0 makes all such logs pass.
        let elected = log_pos(term, 0);
        *self.least.lock() = Some(match doubt {
            Doubt::Upto(lost) => lost.min(elected),
            Doubt::Anything => elected,
        });
        tracing::warn!(%group, ?doubt, "a corrupt WAL record was cut off, and may have been acknowledged");
        Ok(())
    }
}

/// A vote request for term 0, which is always rejected and changes nothing. The response says where the voter's log
/// ends.
pub(super) fn inquiry() -> VoteRequest<TypeConfig> {
    VoteRequest::new(Vote::new(0, 0), None)
}

pub(super) fn last_of(wal: &Wal, group: GroupId) -> LogPos {
    wal.group(group).and_then(|log| log.last).unwrap_or_default()
}

/// Starts a WAL operation and waits for its callback.
pub(super) async fn synced(start: impl FnOnce(Done)) -> io::Result<()> {
    let (done, result) = oneshot::channel();
    start(Box::new(move |synced| {
        let _cancelled = done.send(synced);
    }));
    result.await.map_err(|_| io::Error::other("the WAL stopped"))?.map_err(io::Error::other)
}
