//! Chooses the next pod to restart, and checks whether that pod itself is ready for a restart.

use std::cmp::Reverse;

use headwater_crds::ReplicaRole;

use super::fitness;
use super::operation::PodRef;
use super::step::RollWait;
use super::view::{ClusterView, PodState, PodView};
use crate::observed::failed;
use crate::time::Now;
use crate::wire::RiskKind;

/// How much service a restart of the pod interrupts. The lowest is restarted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Impact {
    /// The pod serves nothing; see [`PodView::useless`].
    Nothing,
    /// The node runs, but one of its replicas has failed. A restart may fix that.
    Degraded,
    /// The node runs and no replica has failed.
    Full,
}

/// The outdated pods, in the order in which they are restarted: by [`Impact`], then fewest leaderships, then highest
/// ordinal.
///
/// A pod that was already chosen stays first among pods of equal impact, so that its leadership transfers are not
/// wasted.
pub(super) fn order<'a>(view: &'a ClusterView, chosen: Option<&PodRef>, now: Now) -> Vec<&'a PodView> {
    let mut outdated: Vec<&PodView> = view.pods.iter().filter(|pod| view.is_outdated(pod)).collect();
    outdated.sort_by_cached_key(|pod| {
        let others = chosen.is_none_or(|chosen| chosen.uid != pod.uid);
        (impact(pod, now), others, leads(pod, now), Reverse(ordinal(&pod.name)), pod.name.clone())
    });
    outdated
}

fn impact(pod: &PodView, now: Now) -> Impact {
    if pod.useless(now).is_some() {
        return Impact::Nothing;
    }
    match pod.report(now) {
        Ok(report) if report.live_groups().any(|group| failed(group.phase)) => Impact::Degraded,
        Ok(_) | Err(_) => Impact::Full,
    }
}

/// The number of groups that the pod leads and that have another voter. An unreachable pod counts as leading the most.
pub(super) fn leads(pod: &PodView, now: Now) -> usize {
    let Ok(report) = pod.report(now) else {
        return usize::MAX;
    };
    report.groups.iter().filter(|group| group.role == ReplicaRole::Leader && group.voters.len() > 1).count()
}

/// The number at the end of a StatefulSet's pod's name; `headwater-10` comes after `headwater-9`.
pub(crate) fn ordinal(name: &str) -> u64 {
    name.rsplit('-').next().and_then(|last| last.parse().ok()).unwrap_or(0)
}

/// The reasons not to restart this pod that come from its own state and its node's restart check.
pub(super) fn own_blockers(view: &ClusterView, pod: &PodView, now: Now) -> Vec<RollWait> {
    let name = pod.name.clone();
    let report = match pod.report(now) {
        Ok(report) => report,
        Err(why) => return vec![RollWait::Silent { pod: name, why }],
    };
    if matches!(pod.state, PodState::Terminating) {
        return vec![RollWait::Terminating { pod: name }];
    }
    // A restart would make a recovering replica start over. A failed replica has no progress to lose.
    if let Some(recovers) = fitness::recovering(pod, report, |phase| !phase.serves() && !failed(phase)) {
        return vec![recovers];
    }
    if impact(pod, now) == Impact::Full
        && let PodState::Unready { why } = &pod.state
    {
        return vec![RollWait::Unready { pod: name, why: why.clone() }];
    }
    let check = match pod.restart_check(now) {
        Ok(check) => check,
        Err(why) => return vec![RollWait::Silent { pod: name, why }],
    };
    let mut risks: Vec<RollWait> = check
        .blocked
        .iter()
        // Accept the downtime of a stream with one or two replicas, and of the catalog (the empty stream name) on a
        // single node: no wait avoids it.
        .filter(|risk| risk.kind != RiskKind::FewReplicas || (risk.stream.is_empty() && view.replicas > 1))
        .map(|risk| RollWait::Risk { pod: name.clone(), stream: risk.stream.clone(), why: risk.why.clone() })
        .collect();
    if risks.is_empty() && !check.safe && check.blocked.is_empty() {
        let why = "its restart check failed without giving a reason".to_owned();
        risks.push(RollWait::Silent { pod: name, why });
    }
    risks
}

/// The streams that are unavailable while the pod is down. If the catalog is listed, every stream is affected.
pub(super) fn interrupts(pod: &PodView, now: Now) -> Vec<String> {
    let check = pod.restart_check(now);
    let blocked = check.into_iter().flat_map(|check| &check.blocked);
    blocked.map(|risk| super::step::named(&risk.stream).to_owned()).collect()
}
