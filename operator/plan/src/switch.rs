//! Describes one replica's switch to another durability, for status messages and events.
//!
//! [`Step::GrantDurability`] names only a node and a generation. The settings and the progress come from the
//! observation that the step was planned from.

use crate::observed::{Observed, StreamView};
use crate::rollout;
use crate::safety::{self, Progress};
use crate::step::Step;
use crate::wire::Durability;
use crate::wording;

pub(crate) struct Switch<'a> {
    node: &'a str,
    from: Durability,
    to: Durability,
    /// This replica's position in the rollout, counted from 1.
    position: usize,
    voters: usize,
}

impl<'a> Switch<'a> {
    /// `None` for any step other than a grant.
    pub(crate) fn of(step: &'a Step, observed: &Observed) -> Option<Self> {
        let Step::GrantDurability { node, .. } = step else { return None };
        let StreamView::Present(server) = &observed.stream else { return None };
        let group = observed.group.as_ref()?;
        let acting = rollout::acting(server);
        let begun = observed.voters().filter(|voter| safety::progress(voter, group, acting) != Progress::Pending);
        Some(Self {
            node,
            from: observed.replica(node)?.recorded?.effective.acting(acting.storage, acting.replicas),
            to: group.desired.acting(acting.storage, acting.replicas),
            position: begun.count() + 1,
            voters: observed.voters().count(),
        })
    }

    /// The message before the step is taken, such as "switch n2 to sync flush (1 of 3)".
    pub(crate) fn planned(&self) -> String {
        format!("switch {} to {}", self.node, self.target())
    }

    /// The message after the step. A weaker durability takes effect at once, and a stricter one only after a flush.
    pub(crate) fn taken(&self) -> String {
        let verb = if self.from.tightens_to(self.to) { "is switching to" } else { "now uses" };
        format!("{} {verb} {}", self.node, self.target())
    }

    /// The settings that change, and the replica's position.
    fn target(&self) -> String {
        format!("{} ({} of {})", wording::durability(self.to, Some(self.from)), self.position, self.voters)
    }
}
