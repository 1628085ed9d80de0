//! Ends a member's doubt (see `doubt`), by polling the other voters for the ends of their logs.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use headwater_core::ids::{GroupId, RaftNodeId};
use headwater_storage::wal::Wal;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::doubt::{inquiry, last_of, synced};
use super::member::Member;
use super::types::*;

const POLL: Duration = Duration::from_millis(200);

/// Ends the doubt once the member's own log has reached its floor. Returns early if the member stops.
///
/// The truncated entries may exist nowhere else, and then no candidate could reach the floor. So each poll that all
/// other voters answer recomputes it, never above its first value. That is safe because a committed entry that survives
/// on any voter is in one of those logs or in this member's own, which openraft compares as usual. A log that is at
/// least as up to date as all of them holds that entry too. A silent voter might hold the only surviving copy, so a
/// majority of answers is not enough.
pub(super) async fn resolve(member: Member, wal: Wal, group: GroupId) {
    let floor = &member.shared.floor.least;
    let Some(raised) = *floor.lock() else { return };
    let (mut needed, mut logged) = (raised, BTreeSet::new());
    while last_of(&wal, group) < needed {
        tokio::time::sleep(POLL).await;
        let voters: Vec<u64> =
            member.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect();
        let others = voters.iter().copied().filter(|id| *id != member.id.get()).map(RaftNodeId::new);
        let ends = join_all(others.map(|id| ask(&member, group, id))).await;
        if member.shared.is_removed() {
            return;
        }
        let silent: BTreeSet<RaftNodeId> = ends.iter().filter_map(|end| end.err()).collect();
        if silent.is_empty() && !voters.is_empty() {
            needed = raised.min(ends.into_iter().flatten().max().unwrap_or_default());
            *floor.lock() = Some(needed);
        } else if silent != logged {
            tracing::warn!(%group, ?silent, "waiting for a leader that has the truncated entries, or for all voters");
            logged = silent;
        }
    }
    // The fsync comes first, so that no crash can lose the entries after the doubt is cleared.
    if synced(|done| wal.sync_all(done)).await.is_err() || member.shared.is_removed() {
        return;
    }
    *floor.lock() = None;
    let settled = tokio::task::spawn_blocking(move || wal.settle_doubt(group)).await;
    match settled.map_err(io::Error::other).flatten() {
        Ok(()) => tracing::info!(%group, "the Raft log again has everything that its group may have acknowledged"),
        Err(error) => tracing::warn!(%group, %error, "cannot record that the Raft log is complete again"),
    }
}

/// Where the log of `voter` ends, or its id if it does not answer or returns an error.
async fn ask(member: &Member, group: GroupId, voter: RaftNodeId) -> Result<LogPos, RaftNodeId> {
    let response = member.ask_pre_vote(group, voter, &inquiry()).await.ok_or(voter)?;
    Ok(response.last_log_id.as_ref().map(from_log_id).unwrap_or_default())
}
