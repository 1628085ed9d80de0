//! The decision of a quarantined replica while other members are leaving its group.
//!
//! The catalog lists those members until after they have lost their vote. A replica that counted on them and gave up
//! its Raft id could leave the group without a quorum for good.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide};
use headwater_raft::QUORUM_SILENT_MS;

/// After this long, a leader that still has a quorum has it without the quarantined replica.
const MISSED: Duration = Duration::from_millis(QUORUM_SILENT_MS + 1_000);

type Standings = BTreeMap<RaftNodeId, Option<Standing>>;

/// Whether the members that stay have a healthy majority without `own`.
pub(crate) fn is_spare(own: RaftNodeId, others: &Standings, leaving: &BTreeSet<RaftNodeId>) -> bool {
    let staying = others.iter().filter(|(id, _)| !leaving.contains(id)).map(|(id, other)| (*id, *other));
    leaving.contains(&own) || decide(own, Standing::Damaged, true, &staying.collect()) == Next::Rejoin
}

/// Replaces [`Next::Rejoin`] for a voter that is not [spare](is_spare), and had been out of its group for `absent` when
/// it asked the `others`.
pub(crate) fn decide_if_needed(
    own: RaftNodeId,
    standing: Standing,
    others: &Standings,
    leaving: &BTreeSet<RaftNodeId>,
    absent: Duration,
) -> Next {
    if absent < MISSED {
        return Next::Wait { silent: others.keys().copied().collect() };
    }
    if others.values().any(|other| matches!(other, Some(Standing::Sound { leads: true, .. }))) {
        return Next::Rejoin;
    }
    // The logs of those that leave still count, but not their votes.
    let without_votes = others.iter().map(|(id, other)| match *other {
        Some(Standing::Sound { last, .. }) if leaving.contains(id) => (*id, Some(Standing::MayHaveLost { last })),
        other => (*id, other),
    });
    decide(own, standing, true, &without_votes.collect())
}
