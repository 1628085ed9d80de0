//! The leader that a request was passed to, and whether it can still answer.

use std::time::{Duration, Instant};

use headwater_core::ids::NodeId;
use headwater_replica::forward::TermFence;
use headwater_transport::NodeTransport;

use crate::peer::messages::LeaderAnnouncement;

/// One node's time as a stream's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub(crate) node: NodeId,
    /// `None` for an R1 stream, and below format level 5. No later leader can then be asked what this one did.
    pub(crate) fence: Option<TermFence>,
}

/// Longer than a relay takes to replace a link, and than a leader holds a batch for which it has none.
pub(super) const UNLINKED_AFTER: Duration = Duration::from_millis(2500);

impl Tenure {
    /// Whether a request from `sent` is overdue, and the leader has no link on which it could answer.
    pub(crate) fn cannot_answer(self, transport: &NodeTransport, sent: Instant) -> bool {
        sent.elapsed() > UNLINKED_AFTER && !transport.is_called_by(self.node.untyped())
    }

    /// Whether the leader can be reached, but has no link on which it could answer.
    pub(super) fn is_linked_one_way(self, transport: &NodeTransport) -> bool {
        !transport.is_called_by(self.node.untyped()) && transport.is_up(self.node)
    }

    /// Whether a newer leader has announced itself, which may be the same node in a later term.
    pub(super) fn has_ended_by(self, announcement: LeaderAnnouncement) -> bool {
        self.fence
            .zip(announcement.group)
            .is_some_and(|(own, group)| own < TermFence { group, term: announcement.term })
    }
}
