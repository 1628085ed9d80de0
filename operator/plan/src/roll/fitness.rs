//! What speaks against taking a pod away now.

use std::collections::BTreeMap;

use headwater_crds::{ReplicaPhase, ReplicaRole};

use super::step::RollWait;
use super::view::{ClusterView, PodState, PodView};
use crate::observed::failed;
use crate::time::Now;
use crate::wire::{GroupReport, RecoveryReport, Voter};

/// One replica's word about its group.
type Claim<'a> = (&'a PodView, &'a GroupReport);

/// Everything but `except` that is not at its post: pods first, then replicas, then groups.
///
/// Without `except`, this is what keeps the whole cluster from being well.
pub(super) fn objections(view: &ClusterView, except: Option<&str>, now: Now) -> Vec<RollWait> {
    let mut found = Vec::new();
    if view.pods.len() != view.replicas {
        found.push(RollWait::PodCount { have: view.pods.len(), want: view.replicas });
    }
    found.extend(view.pods.iter().filter(|pod| Some(pod.name.as_str()) != except).filter_map(|pod| unfit(pod, now)));
    if found.is_empty() {
        // What groups lack follows from the pods above, and would only repeat it.
        found = groups(view, except, now);
    }
    found
}

/// Why a pod does not count, if so.
pub(super) fn unfit(pod: &PodView, now: Now) -> Option<RollWait> {
    let name = pod.name.clone();
    match &pod.state {
        PodState::Terminating => return Some(RollWait::Terminating { pod: name }),
        PodState::Broken { why } => return Some(RollWait::Broken { pod: name, why: why.clone() }),
        PodState::Unready { .. } | PodState::Ready => {}
    }
    let report = match pod.report(now) {
        Ok(report) => report,
        Err(why) => return Some(RollWait::Silent { pod: name, why }),
    };
    // How far its replicas have come says more than that the pod does not serve yet.
    recovering(pod, report, |phase| !phase.serves()).or_else(|| match &pod.state {
        PodState::Unready { why } => Some(RollWait::Unready { pod: name, why: why.clone() }),
        PodState::Ready | PodState::Broken { .. } | PodState::Terminating => None,
    })
}

/// The first replica whose phase is such, and how many more there are.
pub(super) fn recovering(
    pod: &PodView,
    report: &RecoveryReport,
    is: impl Fn(ReplicaPhase) -> bool,
) -> Option<RollWait> {
    let mut such = report.live_groups().filter(|group| is(group.phase));
    let first = such.next()?;
    Some(RollWait::Recovery {
        pod: pod.name.clone(),
        stream: first.stream.clone(),
        phase: first.phase,
        why: first.phase_why.clone(),
        more: such.count(),
    })
}

/// A replica that its group counts on and that its pod does not have, or not yet: a node that has only just started does
/// not know all of them.
pub(super) fn missing(view: &ClusterView, pod: &PodView, now: Now) -> Option<RollWait> {
    claims(view, now).values().find_map(|claims| {
        let lead = leader(claims)?;
        let voter = lead.voters.iter().find(|voter| voter.node == pod.name)?;
        let why = away(view, claims, voter, now)?;
        Some(RollWait::Voter { stream: lead.stream.clone(), node: voter.node.clone(), why })
    })
}

/// What groups lack; at most one objection each.
fn groups(view: &ClusterView, except: Option<&str>, now: Now) -> Vec<RollWait> {
    claims(view, now).values().filter_map(|claims| lacks(view, claims, except, now)).collect()
}

/// What is said of each group, by its id.
fn claims(view: &ClusterView, now: Now) -> BTreeMap<u64, Vec<Claim<'_>>> {
    let mut claims: BTreeMap<u64, Vec<Claim<'_>>> = BTreeMap::new();
    for pod in &view.pods {
        for group in pod.report(now).into_iter().flat_map(RecoveryReport::live_groups) {
            claims.entry(group.group).or_default().push((pod, group));
        }
    }
    claims
}

/// The leader's word: only it knows who votes now. A claim to lead is void once somebody is in a later term.
fn leader<'a>(claims: &[Claim<'a>]) -> Option<&'a GroupReport> {
    let term = claims.iter().map(|(_, group)| group.term).max()?;
    let mut leaders = claims.iter().filter(|(_, group)| group.role == ReplicaRole::Leader && group.term == term);
    let (_, lead) = leaders.next()?;
    leaders.next().is_none().then_some(*lead)
}

fn lacks(view: &ClusterView, claims: &[Claim<'_>], except: Option<&str>, now: Now) -> Option<RollWait> {
    let stream = claims.first().map(|(_, group)| group.stream.clone())?;
    let is_except = |node: &str| Some(node) == except;
    // A replica that has stopped for good holds up whatever its group is about, and its restart may end that.
    let stopped = claims.iter().any(|(pod, group)| is_except(&pod.name) && failed(group.phase));
    if stopped && claims.len() == 1 {
        // The only copy, and it serves nobody: nothing can be taken from it.
        return None;
    }
    let Some(lead) = leader(claims) else {
        return Some(RollWait::Leader { stream });
    };
    let counts = |node: &str| !(stopped && is_except(node));
    let learners: Vec<String> = lead.learners.iter().filter(|node| counts(node)).cloned().collect();
    if !learners.is_empty() {
        return Some(RollWait::Members { stream, learners });
    }
    if let Some(moving) = lead.voters.iter().find(|voter| voter.granted.is_some() && counts(&voter.node)) {
        return Some(RollWait::Durability { stream, node: moving.node.clone() });
    }
    lead.voters.iter().filter(|voter| !is_except(&voter.node)).find_map(|voter| {
        let why = away(view, claims, voter, now)?;
        Some(RollWait::Voter { stream: stream.clone(), node: voter.node.clone(), why })
    })
}

/// Why a voter does not count, if so.
fn away(view: &ClusterView, claims: &[Claim<'_>], voter: &Voter, now: Now) -> Option<String> {
    let Some(pod) = view.pod(&voter.node) else {
        return Some("there is no such pod".to_owned());
    };
    let report = match pod.report(now) {
        Ok(report) => report,
        Err(why) => return Some(why),
    };
    if report.node_id != voter.node_id {
        return Some("it came back with a new disk, and the vote of the old one is not replaced yet".to_owned());
    }
    match claims.iter().find(|(claiming, _)| claiming.name == pod.name) {
        None => Some("it has no replica of it".to_owned()),
        Some((_, theirs)) if !theirs.phase.serves() => Some(format!("it is {}", theirs.phase.as_str())),
        Some(_) => None,
    }
}
