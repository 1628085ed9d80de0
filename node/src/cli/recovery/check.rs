//! The verdict of `headwater recovery --check`.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_admin_client::{AdminClient, FailureClass};
use headwater_crds::ReplicaPhase;
use headwater_plan::wire::GroupReport;

use super::{Seen, stream_name};

const REQUESTS_IN_FLIGHT: usize = 8;
const NEXT_STEP: &str = "follow it with `headwater recovery --watch`";

/// Fails with the first reason why the cluster has not recovered.
pub(super) async fn check(client: &AdminClient, seen: &[Seen]) -> anyhow::Result<()> {
    let mut streams = BTreeMap::new();
    for Seen { name, url, report } in seen {
        let Ok(report) = report else { bail!("{name} sent no report; check that it is running") };
        for group in &report.groups {
            let phase = group.phase.as_str();
            ensure!(group.phase == ReplicaPhase::Recovered, "{} is {phase} on {name}; {NEXT_STEP}", stream_name(group));
            let has_fewer_voters = |(_, other): &(_, &GroupReport)| group.voters.len() < other.voters.len();
            if !group.stream.is_empty() && streams.get(&group.group).is_none_or(has_fewer_voters) {
                streams.insert(group.group, (url, group));
            }
        }
    }
    ensure!(groups(seen).next().is_some(), "no node has opened a replica yet; {NEXT_STEP}");
    if let Some((node, group)) = unreported_voters(seen).first() {
        bail!("{node} has not opened its replica of {} yet; {NEXT_STEP}", stream_name(group));
    }
    let checks = streams.into_values().map(|(url, group)| check_voters(client, url, group));
    stream::iter(checks).buffered(REQUESTS_IN_FLIGHT).try_collect().await
}

/// Each replica in the reports, with its node.
fn groups(seen: &[Seen]) -> impl Iterator<Item = (&str, &GroupReport)> {
    let reports = seen.iter().filter_map(|node| node.report.as_ref().ok());
    reports.flat_map(|report| report.groups.iter().map(|group| (report.node.as_str(), group)))
}

/// The voters whose node has answered without their replica, as a node does while it starts.
pub(super) fn unreported_voters(seen: &[Seen]) -> Vec<(&str, &GroupReport)> {
    let has_answered = |name: &str| seen.iter().any(|node| node.report.as_ref().is_ok_and(|it| it.node == name));
    let mut listed: HashSet<_> = groups(seen).map(|(node, group)| (node, group.group)).collect();
    let voters = groups(seen).flat_map(|(_, group)| group.voters.iter().map(move |voter| (voter.node.as_str(), group)));
    voters.filter(|(node, group)| has_answered(node) && listed.insert((*node, group.group))).collect()
}

/// A replica that has not been created yet is in no report. Only the catalog knows that it is missing.
async fn check_voters(client: &AdminClient, url: &str, group: &GroupReport) -> anyhow::Result<()> {
    let name = stream_name(group);
    let entry = match client.stream(url, &group.account, &group.stream).await {
        Err(deleted) if deleted.class() == FailureClass::NotFound => return Ok(()),
        entry => entry.with_context(|| format!("cannot read the replica count of {name}"))?,
    };
    let (voters, wanted) = (group.voters.len() as u64, entry.config["num_replicas"].as_u64().unwrap_or(1));
    ensure!(voters >= wanted, "{name} has {voters} of {wanted} voting replicas; {NEXT_STEP}");
    Ok(())
}
