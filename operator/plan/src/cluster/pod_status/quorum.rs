//! Counts the nodes that decide whether a cluster has a quorum.

use headwater_crds::cluster::QuorumStatus;

use super::{Findings, has_recovered};
use crate::NodeAnswer;
use crate::cluster::CATALOG_VOTERS_MAX;
use crate::cluster::node_status::full;
use crate::roll::PodState;

/// The catalog's voters, and how many of them are in each state.
#[derive(Clone, Copy)]
pub(super) struct Quorum {
    voters: usize,
    pub(super) ready: usize,
    /// Ready, and not out of disk space.
    pub(super) writable: usize,
    recovered: usize,
}

impl Quorum {
    /// In a cluster of `nodes` nodes. Up to [`CATALOG_VOTERS_MAX`] all of them count, even before they have joined.
    pub(super) fn of(found: Findings<'_>, nodes: usize) -> Self {
        let named = (nodes > CATALOG_VOTERS_MAX).then(|| catalog_voters(found.answers));
        let votes = |name: &str| named.as_ref().is_none_or(|voters| voters.contains(&name));
        let answers = || found.answers.iter().filter(|answer| votes(&answer.name));
        let is_ready = |name: &str| found.view.pod(name).is_some_and(|pod| pod.state == PodState::Ready);
        let ready = found.view.pods.iter().filter(|pod| votes(&pod.name) && pod.state == PodState::Ready).count();
        Self {
            voters: named.as_ref().map_or(nodes, Vec::len),
            ready,
            writable: ready.saturating_sub(full(answers().filter(|answer| is_ready(&answer.name))).len()),
            recovered: answers().filter(|answer| answer.report.as_ref().is_ok_and(has_recovered)).count(),
        }
    }

    pub(super) fn majority(self) -> usize {
        self.voters / 2 + 1
    }

    pub(super) fn status(self) -> Option<QuorumStatus> {
        let count = |n: usize| i32::try_from(n).ok();
        let healthy = count(self.recovered)?;
        Some(QuorumStatus { voters: count(self.voters)?, healthy, margin: healthy - count(self.majority())? })
    }
}

/// The voters according to the node with the newest log. If no node knows any, those that bootstrap a cluster.
fn catalog_voters(answers: &[NodeAnswer]) -> Vec<&str> {
    let groups = answers.iter().filter_map(|answer| answer.report.as_ref().ok()).flat_map(|report| &report.groups);
    let catalogs = groups.filter(|group| group.stream.is_empty() && !group.voters.is_empty());
    match catalogs.max_by_key(|group| (group.watermarks.committed, group.term)) {
        Some(catalog) => catalog.voters.iter().map(|voter| voter.node.as_str()).collect(),
        None => answers.iter().take(CATALOG_VOTERS_MAX).map(|answer| answer.name.as_str()).collect(),
    }
}
