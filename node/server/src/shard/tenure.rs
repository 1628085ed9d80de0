//! The leader that a request was passed to, and whether it can still answer.

use headwater_core::ids::NodeId;
use headwater_replica::forward::TermFence;

use crate::peer::messages::LeaderAnnouncement;

/// One node's time as a stream's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub(crate) node: NodeId,
    /// `None` for an R1 stream, and below format level 5. No later leader can then be asked what this one did.
    pub(crate) fence: Option<TermFence>,
}

impl Tenure {
    /// Whether a newer leader has announced itself, which may be the same node in a later term.
    pub(super) fn has_ended_by(self, announcement: LeaderAnnouncement) -> bool {
        self.fence
            .zip(announcement.group)
            .is_some_and(|(own, group)| own < TermFence { group, term: announcement.term })
    }
}
