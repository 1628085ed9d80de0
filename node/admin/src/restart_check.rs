//! Whether every group would keep a quorum of recovered voters without one node.

use std::collections::HashMap;

use crate::quorum::{is_voter, majority};
use crate::wire::{GroupReport, RecoveryReport, RestartCheck, RestartRisk, RiskKind};
use crate::{ReplicaPhase, SyncMode};

/// A voter that is this many entries behind still counts: it catches up within moments.
const RESTART_LAG_ENTRIES_MAX: u64 = 1024;

/// The caller's error from fetching a report.
pub type FetchError = Box<dyn std::error::Error + Send + Sync>;
/// The report of each other node, by name.
pub type Reports = HashMap<String, Result<RecoveryReport, FetchError>>;

/// Judges a restart of the node that made the report `own`.
pub fn check(own: &RecoveryReport, reports: &Reports) -> RestartCheck {
    let blocked: Vec<RestartRisk> = own
        .groups
        .iter()
        .filter_map(|group| {
            let (kind, why) = risk(own, group, reports)?;
            let (stream, account) = (group.stream.clone(), group.account.clone());
            Some(RestartRisk { group: group.group, stream, account, kind, why })
        })
        .collect();
    RestartCheck { safe: blocked.is_empty(), blocked }
}

/// Why the group would be without a quorum, if it would.
fn risk(own: &RecoveryReport, group: &GroupReport, reports: &Reports) -> Option<(RiskKind, String)> {
    if group.phase == ReplicaPhase::Failed {
        // This replica does not serve, so a restart takes nothing from the group, and may fix the replica.
        return None;
    }
    if group.voters.is_empty() {
        return Some((RiskKind::Unknown, "its voters are not known here".to_owned()));
    }
    if !is_voter(group, own.node_id) {
        return None;
    }
    if group.voters.len() == 1 {
        let why = "its only replica is here: it does not serve until this node is back";
        return Some((RiskKind::FewReplicas, why.to_owned()));
    }
    let quorum = majority(group.voters.len());
    let mut unfit = Vec::new();
    let mut fit = 0;
    for voter in group.voters.iter().filter(|voter| voter.node_id != own.node_id) {
        match fitness(group, voter.node_id, reports.get(&voter.node)) {
            Ok(()) => fit += 1,
            Err(why) => unfit.push(format!("{}: {why}", voter.node)),
        }
    }
    if fit >= quorum {
        return None;
    }
    if unfit.is_empty() {
        let why = "it has two replicas and needs both: it does not serve until this node is back";
        return Some((RiskKind::FewReplicas, why.to_owned()));
    }
    let why = format!("{fit} of the {quorum} voters it needs would be left: {}", unfit.join("; "));
    Some((RiskKind::OthersUnfit, why))
}

/// Whether a voter counts toward the quorum. A voter without a report does not.
fn fitness<'a>(
    group: &GroupReport,
    id: u64,
    report: Option<&'a Result<RecoveryReport, FetchError>>,
) -> Result<(), Unfit<'a>> {
    let report = match report {
        None => return Err(Unfit::Unknown),
        Some(Err(why)) => return Err(Unfit::NoReport(why)),
        Some(Ok(report)) => report,
    };
    if report.node_id != id {
        return Err(Unfit::Replaced { runs: report.node_id, votes: id });
    }
    let Some(theirs) = report.groups.iter().find(|g| g.group == group.group) else {
        return Err(Unfit::NoReplica);
    };
    if theirs.phase != ReplicaPhase::Recovered {
        return Err(Unfit::Phase(theirs.phase));
    }
    // The index up to which its Raft log is as durable as an acknowledgment promises in the group's sync mode.
    let (at, word) = match group.effective.sync_mode {
        SyncMode::Always => (theirs.watermarks.synced, "synced"),
        SyncMode::Interval => (theirs.watermarks.written, "written"),
        SyncMode::NoWait => (theirs.watermarks.accepted, "accepted"),
    };
    let committed = group.watermarks.committed;
    if at.saturating_add(RESTART_LAG_ENTRIES_MAX) < committed {
        return Err(Unfit::Lags { word, at, committed });
    }
    Ok(())
}

/// Why a voter does not count toward the quorum.
#[derive(Debug, thiserror::Error)]
enum Unfit<'a> {
    #[error("the catalog does not know it")]
    Unknown,
    #[error("no report: {0}")]
    NoReport(&'a FetchError),
    #[error("it runs as incarnation {runs}, but the voter is incarnation {votes}")]
    Replaced { runs: u64, votes: u64 },
    #[error("it has no replica of the group")]
    NoReplica,
    #[error("it is {}", .0.as_str())]
    Phase(ReplicaPhase),
    #[error("it has {word} up to index {at}, and {committed} is committed")]
    Lags { word: &'static str, at: u64, committed: u64 },
}

#[cfg(test)]
mod tests {
    use crate::wire::{Durability, Voter, Watermarks};

    use super::*;

    const ALWAYS: Durability =
        Durability { sync_mode: SyncMode::Always, sync_interval_ms: None, allow_async_flush: true };

    fn report(id: u64, voters: &[u64], phase: ReplicaPhase, at: u64) -> RecoveryReport {
        let group = GroupReport {
            group: 1,
            stream: "S".into(),
            account: "$G".into(),
            role: crate::ReplicaRole::Follower,
            leader: None,
            term: 1,
            watermarks: Watermarks { committed: at, accepted: at, synced: at, written: at, ..Watermarks::default() },
            snapshot: None,
            phase,
            phase_why: None,
            losses: Vec::new(),
            effective: ALWAYS,
            desired: ALWAYS,
            promise: ALWAYS,
            generation: 1,
            barrier: None,
            quorum_acked_ms: None,
            voters: voters
                .iter()
                .map(|id| Voter {
                    node: format!("n{id}"),
                    node_id: *id,
                    effective: ALWAYS,
                    generation: 1,
                    granted: None,
                })
                .collect(),
            learners: Vec::new(),
        };
        RecoveryReport {
            cluster_id: "c".into(),
            node: format!("n{id}"),
            node_id: id,
            boot_id: "b".into(),
            groups: vec![group],
            space: None,
            format_level: 1,
        }
    }

    fn with(others: &[(u64, ReplicaPhase, u64)]) -> RestartCheck {
        let voters = [1, 2, 3];
        let own = report(1, &voters, ReplicaPhase::Recovered, 50_000);
        let reports = others.iter().map(|(id, phase, at)| (format!("n{id}"), Ok(report(*id, &voters, *phase, *at))));
        check(&own, &reports.collect())
    }

    #[test]
    fn safe_only_if_the_others_are_a_healthy_quorum() {
        use ReplicaPhase::{CatchingUp, Recovered};
        assert!(with(&[(2, Recovered, 50_000), (3, Recovered, 49_999)]).safe);
        for others in [
            vec![(2, Recovered, 50_000)],
            vec![(2, Recovered, 50_000), (3, CatchingUp, 50_000)],
            vec![(2, Recovered, 50_000), (3, Recovered, 10)],
        ] {
            let check = with(&others);
            assert!(!check.safe && check.blocked[0].why.contains("n3"), "{check:?}");
            assert_eq!(check.blocked[0].kind, RiskKind::OthersUnfit);
        }
    }

    #[test]
    fn an_r1_stream_does_not_serve_without_its_node() {
        let own = report(1, &[1], ReplicaPhase::Recovered, 5);
        let alone = check(&own, &Reports::new());
        assert!(!alone.safe && alone.blocked[0].kind == RiskKind::FewReplicas, "{alone:?}");
        let elsewhere = report(1, &[2], ReplicaPhase::Recovered, 5);
        assert!(check(&elsewhere, &Reports::new()).safe, "a learner is not counted");
    }

    #[test]
    fn of_two_replicas_both_are_needed_whether_or_not_the_other_is_healthy() {
        let own = report(1, &[1, 2], ReplicaPhase::Recovered, 5);
        for (phase, kind) in
            [(ReplicaPhase::Recovered, RiskKind::FewReplicas), (ReplicaPhase::CatchingUp, RiskKind::OthersUnfit)]
        {
            let other = Reports::from([("n2".to_owned(), Ok(report(2, &[1, 2], phase, 5)))]);
            assert_eq!(check(&own, &other).blocked[0].kind, kind);
        }
    }

    #[test]
    fn a_replica_that_has_failed_has_nothing_to_lose() {
        let own = report(1, &[], ReplicaPhase::Failed, 0);
        assert!(check(&own, &Reports::new()).safe);
    }
}
