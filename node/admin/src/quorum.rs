//! Facts about Raft groups, from the reports of their replicas. Each check decides for itself what it requires of a
//! leader or a voter. The planners' lints do not use this module, so that they catch a mistake in it.

use std::collections::BTreeMap;

use crate::wire::GroupReport;

/// A leader that no quorum has answered for this long (ms) has lost it.
pub const QUORUM_SILENT_MS: u64 = 3_000;

/// The number of voters that form a quorum.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Collects reports by group id. Each is paired with its sender.
pub fn by_group<'a, S>(all: impl Iterator<Item = (S, &'a GroupReport)>) -> BTreeMap<u64, Vec<(S, &'a GroupReport)>> {
    let mut groups: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for (sender, group) in all {
        groups.entry(group.group).or_default().push((sender, group));
    }
    groups
}

/// The replicas in the highest term that any of them reports. A leader among the others has been deposed.
pub fn in_newest_term<T>(all: impl Iterator<Item = T> + Clone, term: impl Fn(&T) -> u64) -> impl Iterator<Item = T> {
    let newest = all.clone().map(|replica| term(&replica)).max();
    all.filter(move |replica| Some(term(replica)) == newest)
}

/// Whether this incarnation votes. A node that came back empty does not hold the vote of its old store.
pub(crate) fn is_voter(group: &GroupReport, node_id: u64) -> bool {
    group.voters.iter().any(|voter| voter.node_id == node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_are_no_quorum() {
        assert_eq!([0, 1, 2, 3, 4, 5].map(majority), [1, 1, 2, 2, 3, 3]);
    }

    #[test]
    fn replicas_of_older_terms_are_left_out() {
        let replicas = [("n1", 4), ("n2", 5), ("n3", 3), ("n4", 5)];
        let newest: Vec<_> = in_newest_term(replicas.into_iter(), |(_, term)| *term).collect();
        assert_eq!(newest, [("n2", 5), ("n4", 5)]);
    }
}
