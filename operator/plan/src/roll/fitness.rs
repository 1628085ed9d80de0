//! Checks that the pods and Raft groups are healthy enough for one pod to be restarted.
//!
//! A pod is healthy if it is Ready, its node has a recent report, and all its replicas have recovered. An R1 stream
//! whose files are gone is left out (`live_groups`), because no wait brings it back. A group is healthy if it has one
//! leader, no learner that is to vote, no replica that is changing its durability settings, and every voter has
//! recovered.

use std::collections::BTreeMap;

use headwater_admin::quorum::{by_group, in_newest_term};
use headwater_crds::{ReplicaPhase, ReplicaRole};

use super::step::RollWait;
use super::view::{ClusterView, PodState, PodView};
use crate::cluster::CATALOG_VOTERS_MAX;
use crate::observed::failed;
use crate::time::Now;
use crate::wire::{GroupReport, RecoveryReport, Voter};

/// One replica's report on its group, with the pod that sent it.
type ReplicaReport<'a> = (&'a PodView, &'a GroupReport);

/// Everything unhealthy apart from the pod `except`. Pods and their replicas are checked first, then Raft groups.
///
/// Without `except`, an empty result means that the whole cluster is healthy.
pub(super) fn blockers(view: &ClusterView, except: Option<&str>, now: Now) -> Vec<RollWait> {
    let mut found = Vec::new();
    if view.pods.len() != view.replicas {
        found.push(RollWait::PodCount { have: view.pods.len(), want: view.replicas });
    }
    found.extend(view.pods.iter().filter(|pod| Some(pod.name.as_str()) != except).filter_map(|pod| unfit(pod, now)));
    if found.is_empty() {
        // Checked only if all pods are healthy, because an unhealthy pod would be reported again for each of its
        // groups.
        found = groups(view, except, now);
    }
    found
}

/// Why the pod is not healthy, if it is not.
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
    // The replicas' recovery phase is more informative than "not ready", so report it first.
    recovering(pod, report, |phase| !phase.serves()).or_else(|| match &pod.state {
        PodState::Unready { why } => Some(RollWait::Unready { pod: name, why: why.clone() }),
        PodState::Ready | PodState::Broken { .. } | PodState::Terminating => None,
    })
}

/// The pod's first replica whose phase satisfies `is`, and how many more do.
pub(super) fn recovering(
    pod: &PodView,
    report: &RecoveryReport,
    is: impl Fn(ReplicaPhase) -> bool,
) -> Option<RollWait> {
    let mut matching = report.live_groups().filter(|group| is(group.phase));
    let first = matching.next()?;
    Some(RollWait::Recovery {
        pod: pod.name.clone(),
        stream: first.stream.clone(),
        phase: first.phase,
        why: first.phase_why.clone(),
        more: matching.count(),
    })
}

/// A group whose leader lists this pod as a voter, but for which the pod has no healthy replica. The pod's own report
/// is not enough, because a node that has just started does not list all its replicas yet.
pub(super) fn missing(view: &ClusterView, pod: &PodView, now: Now) -> Option<RollWait> {
    reports(view, now).values().find_map(|reports| {
        let lead = leader(reports)?;
        let voter = lead.voters.iter().find(|voter| voter.node == pod.name)?;
        let why = why_unavailable(view, reports, voter, now)?;
        Some(RollWait::Voter { stream: lead.stream.clone(), node: voter.node.clone(), why })
    })
}

/// The first blocker of each Raft group.
fn groups(view: &ClusterView, except: Option<&str>, now: Now) -> Vec<RollWait> {
    reports(view, now).values().filter_map(|reports| group_blocker(view, reports, except, now)).collect()
}

/// Every replica's report, by group ID.
fn reports(view: &ClusterView, now: Now) -> BTreeMap<u64, Vec<ReplicaReport<'_>>> {
    let answers = view.pods.iter().filter_map(|pod| Some((pod, pod.report(now).ok()?)));
    by_group(answers.flat_map(|(pod, report)| report.live_groups().map(move |group| (pod, group))))
}

/// The report of the group's leader, which alone knows the current membership. `None` unless exactly one replica claims
/// to lead in the highest term that any reports.
fn leader<'a>(reports: &[ReplicaReport<'a>]) -> Option<&'a GroupReport> {
    let newest = in_newest_term(reports.iter().map(|(_, group)| *group), |group| group.term);
    let mut leaders = newest.filter(|group| group.role == ReplicaRole::Leader);
    leaders.next().filter(|_| leaders.next().is_none())
}

fn group_blocker(
    view: &ClusterView,
    reports: &[ReplicaReport<'_>],
    except: Option<&str>,
    now: Now,
) -> Option<RollWait> {
    let stream = reports.first().map(|(_, group)| group.stream.clone())?;
    let is_except = |node: &str| Some(node) == except;
    // A failed replica on the pod to be restarted may be what stalls a membership or durability change, and the restart
    // may fix it. So such a change does not block the restart.
    let stopped = reports.iter().any(|(pod, group)| is_except(&pod.name) && failed(group.phase));
    if stopped && reports.len() == 1 {
        // The stream's only replica has failed, so the restart costs no availability.
        return None;
    }
    let Some(lead) = leader(reports) else {
        return Some(RollWait::Leader { stream });
    };
    let counts = |node: &str| !(stopped && is_except(node));
    let learners: Vec<String> = lead.learners.iter().filter(|node| counts(node)).cloned().collect();
    // No learner is promoted once the catalog has all its voters, so waiting for that would never end.
    let is_complete = stream.is_empty() && lead.voters.len() >= CATALOG_VOTERS_MAX;
    if !learners.is_empty() && !is_complete {
        return Some(RollWait::Members { stream, learners });
    }
    if let Some(moving) = lead.voters.iter().find(|voter| voter.granted.is_some() && counts(&voter.node)) {
        return Some(RollWait::Durability { stream, node: moving.node.clone() });
    }
    lead.voters.iter().filter(|voter| !is_except(&voter.node)).find_map(|voter| {
        let why = why_unavailable(view, reports, voter, now)?;
        Some(RollWait::Voter { stream: stream.clone(), node: voter.node.clone(), why })
    })
}

/// Why a voter does not count towards the quorum, if it does not.
fn why_unavailable(view: &ClusterView, reports: &[ReplicaReport<'_>], voter: &Voter, now: Now) -> Option<String> {
    let Some(pod) = view.pod(&voter.node) else {
        return Some("there is no such pod".to_owned());
    };
    let report = match pod.report(now) {
        Ok(report) => report,
        Err(why) => return Some(why),
    };
    if report.node_id != voter.node_id {
        return Some("it has a new volume, and has not replaced its old Raft member yet".to_owned());
    }
    match reports.iter().find(|(reporter, _)| reporter.name == pod.name) {
        None => Some("it has no replica of this group".to_owned()),
        Some((_, theirs)) if !theirs.phase.serves() => Some(format!("it is {}", theirs.phase.as_str())),
        Some(_) => None,
    }
}
