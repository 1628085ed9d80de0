//! The decision of a quarantined replica while the members of its group change.
//!
//! The catalog then does not tell whose votes a quorum needs. A replica that counted its peers and gave up its Raft id
//! could leave the group without a quorum for good, so it waits for a leader to prove that it can be spared.

use std::collections::BTreeMap;
use std::time::Duration;

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide};
use headwater_raft::QUORUM_SILENT_MS;

/// After this long, a leader that still has a quorum has it without the quarantined replica.
const MISSED: Duration = Duration::from_millis(QUORUM_SILENT_MS + 1_000);

/// Whether a member is leaving, or one other than `own` has no vote yet.
pub(crate) fn members_change(entry: &StreamEntry, own: RaftNodeId) -> bool {
    !entry.leaving.is_empty() || entry.members().any(|member| member.raft_id != own && !entry.votes(member.raft_id))
}

/// Replaces [`Next::Rejoin`] for a voter that had been out of its group for `absent` when it asked the `others`.
pub(crate) fn decide_by_leader(
    own: RaftNodeId,
    standing: Standing,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
    absent: Duration,
) -> Next {
    if absent < MISSED {
        return Next::Wait { silent: others.keys().copied().collect() };
    }
    if others.values().any(|other| matches!(other, Some(Standing::Sound { leads: true, .. }))) {
        return Next::Rejoin;
    }
    // Their logs still count, but not their votes.
    let without_votes = others.iter().map(|(id, other)| match *other {
        Some(Standing::Sound { last, .. }) => (*id, Some(Standing::MayHaveLost { last })),
        other => (*id, other),
    });
    decide(own, standing, true, &without_votes.collect())
}
