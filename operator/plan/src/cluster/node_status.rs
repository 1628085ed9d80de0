//! Computes the status of an external StreamCluster from its nodes' reports. Some helpers also serve managed clusters.

use headwater_crds::conditions::Warning;
use headwater_crds::{
    ClusterReason, Condition, ConditionStatus, ConditionType, NodeStatus, Reason, ReplicaPhase, ReplicaRole,
    StreamClusterStatus,
};

use crate::cluster::TokenProblem;
use crate::wording::{cluster_message, wording};
use crate::{NodeAnswer, Now};

/// The status, reason and message of the three conditions.
struct Verdict {
    ready: (ConditionStatus, &'static str, String),
    /// What the cluster is waiting for.
    reconciling: Option<(&'static str, String)>,
    /// Why an administrator must act.
    stalled: Option<(&'static str, String)>,
}

/// The status of an external cluster.
pub fn report(
    generation: i64,
    answers: &[NodeAnswer],
    token: Result<(), &TokenProblem>,
    published: Option<&StreamClusterStatus>,
    now: Now,
) -> StreamClusterStatus {
    let verdict = judge(answers, token);
    let old = published.map(|published| published.conditions.as_slice()).unwrap_or_default();
    let at = now.to_string();
    let make =
        |kind, status, reason: &str, text: String| Condition::new(kind, status, reason, text, generation, old, &at);
    let (ready, reason, text) = verdict.ready;
    let true_if_some = |found: Option<(&'static str, String)>, otherwise: ClusterReason| match found {
        Some((reason, text)) => (ConditionStatus::True, reason, cluster_message(reason, &text)),
        None => (ConditionStatus::False, otherwise.as_str(), String::new()),
    };
    let (reconciling, why, awaited) = true_if_some(verdict.reconciling, ClusterReason::Converged);
    let (stalled, stall, settle) = true_if_some(verdict.stalled, ClusterReason::NotStalled);
    let answering = answers.iter().filter(|answer| answer.report.is_ok()).count();
    StreamClusterStatus {
        observed_generation: Some(generation),
        operator: published.and_then(|published| published.operator.clone()),
        cluster_id: cluster_ids(answers)
            .first()
            .map(|id| (*id).to_owned())
            .or_else(|| published.and_then(|published| published.cluster_id.clone())),
        format_level: format_level(answers).or_else(|| published.and_then(|published| published.format_level)),
        nodes_ready: Some(format!("{answering}/{}", answers.len())),
        nodes: answers.iter().map(|answer| node(answer, published)).collect(),
        conditions: vec![
            make(ConditionType::Ready, ready, reason, text),
            make(ConditionType::Reconciling, reconciling, why, awaited),
            make(ConditionType::Stalled, stalled, stall, settle),
        ],
        ..StreamClusterStatus::default()
    }
}

/// The highest format level that any node reports. A cluster's level never falls.
pub fn format_level(answers: &[NodeAnswer]) -> Option<i32> {
    let members = answers.iter().filter_map(|answer| answer.report.as_ref().ok()).filter(|r| !r.cluster_id.is_empty());
    members.map(|report| i32::from(report.format_level)).max()
}

/// Whether a new status differs in more than its messages. A reworded `Stalled` message does count, because it tells an
/// administrator what to do. So does any change to the `BelowFloor` message, which counts and names streams.
pub fn differs(old: &StreamClusterStatus, new: &StreamClusterStatus) -> bool {
    let without_messages = |status: &StreamClusterStatus| {
        let mut status = status.clone();
        for node in &mut status.nodes {
            node.message = None;
        }
        for condition in status.conditions.iter_mut().filter(|it| it.r#type != Warning::BelowFloor.as_str()) {
            let is_urgent = condition.r#type == ConditionType::Stalled.as_str();
            condition.message = if is_urgent { wording(&condition.message) } else { String::new() };
        }
        status
    };
    without_messages(old) != without_messages(new)
}

/// What to write, in this order, after the API server has rejected `computed`: its conditions and counts without the
/// pods and nodes, and then conditions that claim nothing. What the operator resumes from stays as it was `published`.
#[doc(hidden)]
pub fn fallbacks(
    computed: &StreamClusterStatus,
    published: &StreamClusterStatus,
    now: Now,
) -> [StreamClusterStatus; 2] {
    let brief = StreamClusterStatus {
        operation: published.operation.clone(),
        rollout: published.rollout.clone(),
        security: published.security.clone(),
        pods: Vec::new(),
        nodes: Vec::new(),
        ..computed.clone()
    };
    let (generation, now) = (computed.observed_generation.unwrap_or(0), now.to_string());
    let conditions =
        [(ConditionType::Ready, ConditionStatus::Unknown), (ConditionType::Reconciling, ConditionStatus::True)].map(
            |(kind, status)| {
                let reason = Reason::Unknown.as_str();
                Condition::new(kind, status, reason, crate::status::REJECTED, generation, &published.conditions, &now)
            },
        );
    let unknown = StreamClusterStatus {
        observed_generation: computed.observed_generation,
        nodes_ready: None,
        ready_replicas: None,
        recovered_replicas: None,
        updated_replicas: None,
        quorum: None,
        pods: Vec::new(),
        nodes: Vec::new(),
        conditions: conditions.into(),
        ..published.clone()
    };
    [brief, unknown]
}

fn judge(answers: &[NodeAnswer], token: Result<(), &TokenProblem>) -> Verdict {
    let stalled = |reason: ClusterReason, text: String| Verdict {
        ready: (ConditionStatus::False, reason.as_str(), text.clone()),
        reconciling: None,
        stalled: Some((reason.as_str(), text)),
    };
    match token {
        Err(TokenProblem::NotFound(why)) => {
            return stalled(ClusterReason::TokenNotFound, format!("adminTokenSecretRef: {why}"));
        }
        Err(TokenProblem::Refused(why)) => {
            return stalled(
                ClusterReason::TokenRefused,
                format!(
                    "the admin token was refused: {why}; put the nodes' token in the Secret of adminTokenSecretRef"
                ),
            );
        }
        Ok(()) => {}
    }
    let ids = cluster_ids(answers);
    if let [first, second, ..] = ids.as_slice() {
        let text = format!("the nodes belong to different clusters: {first} and {second}");
        return stalled(ClusterReason::MixedClusters, text);
    }
    if let Some((url, other, name)) = same_node(answers) {
        let text = format!("adminURLs: {url} and {other} are the same node, {name}");
        return stalled(ClusterReason::InvalidSpec, text);
    }
    let silent: Vec<String> = answers
        .iter()
        .filter_map(|answer| Some(format!("{}: {}", answer.name, answer.report.as_ref().err()?)))
        .collect();
    let answering = answers.len() - silent.len();
    let has_majority = answering * 2 > answers.len();
    if !has_majority || !silent.is_empty() {
        let text = format!("{answering} of {} nodes answer; {}", answers.len(), silent.join("; "));
        let reason = if has_majority { ClusterReason::NodesMissing } else { ClusterReason::Unreachable }.as_str();
        return Verdict {
            ready: (ConditionStatus::from_bool(has_majority), reason, text.clone()),
            reconciling: Some((reason, text)),
            stalled: None,
        };
    }
    let full = full(answers);
    if !full.is_empty() {
        let reason = ClusterReason::VolumeProblem.as_str();
        let serves = (answers.len() - full.len()) * 2 > answers.len();
        let text = full.join("; ");
        return Verdict {
            ready: (ConditionStatus::from_bool(serves), reason, text.clone()),
            reconciling: None,
            stalled: Some((reason, text)),
        };
    }
    let recovering: Vec<String> = answers.iter().filter_map(recovering).collect();
    let reconciling = (!recovering.is_empty()).then(|| (Reason::ReplicaRecovering.as_str(), recovering.join("; ")));
    Verdict {
        ready: (
            ConditionStatus::True,
            ClusterReason::Available.as_str(),
            format!("{} of {0} nodes answer", answers.len()),
        ),
        reconciling,
        stalled: None,
    }
}

/// Distinct cluster ids, in the order of the nodes. A node that has not joined yet has none.
pub fn cluster_ids(answers: &[NodeAnswer]) -> Vec<&str> {
    let mut ids: Vec<&str> = Vec::new();
    for report in answers.iter().filter_map(|answer| answer.report.as_ref().ok()) {
        if !report.cluster_id.is_empty() && !ids.contains(&report.cluster_id.as_str()) {
            ids.push(&report.cluster_id);
        }
    }
    ids
}

/// A message for each node that has too little free space to accept new messages.
pub fn full<'a>(answers: impl IntoIterator<Item = &'a NodeAnswer>) -> Vec<String> {
    let describe = |answer: &NodeAnswer| {
        let space = answer.report.as_ref().ok()?.space.filter(|space| space.is_low)?;
        let (free, least) = (space.free_bytes >> 20, space.min_free_bytes >> 20);
        let name = &answer.name;
        // The volume counts as full until free space is an eighth above the minimum. With more free space than that,
        // the cause must be `maxStoreSize`.
        if space.free_bytes > space.min_free_bytes.saturating_add(space.min_free_bytes / 8) {
            return Some(format!("the store of {name} is full: raise config.maxStoreSize, or remove messages"));
        }
        Some(format!(
            "the volume of {name} is full: {free} MiB are free, {least} MiB are required for new messages; enlarge it, or remove messages"
        ))
    };
    answers.into_iter().filter_map(describe).collect()
}

/// Two URLs that lead to the same node, and that node's name.
fn same_node(answers: &[NodeAnswer]) -> Option<(&str, &str, &str)> {
    answers.iter().enumerate().find_map(|(at, answer)| {
        let report = answer.report.as_ref().ok()?;
        let earlier = answers.iter().take(at).find(|earlier| {
            let other = earlier.report.as_ref();
            other.is_ok_and(|other| other.node == report.node || other.node_id == report.node_id)
        })?;
        Some((earlier.url.as_str(), answer.url.as_str(), report.node.as_str()))
    })
}

fn recovering(answer: &NodeAnswer) -> Option<String> {
    let groups: Vec<_> = answer.report.as_ref().ok()?.live_groups().collect();
    let done = groups.iter().filter(|group| group.phase == ReplicaPhase::Recovered).count();
    (done < groups.len()).then(|| format!("{}: {done} of {} groups recovered", answer.name, groups.len()))
}

fn node(answer: &NodeAnswer, published: Option<&StreamClusterStatus>) -> NodeStatus {
    match &answer.report {
        Ok(report) => {
            let groups = &report.groups;
            let count = |n: usize| i32::try_from(n).ok();
            NodeStatus {
                url: answer.url.clone(),
                name: Some(report.node.clone()),
                reachable: true,
                node_id: Some(report.node_id.to_string()),
                boot_id: Some(report.boot_id.clone()),
                leader_of: count(groups.iter().filter(|group| group.role == ReplicaRole::Leader).count()),
                groups: count(groups.len()),
                groups_recovered: count(groups.iter().filter(|group| group.phase == ReplicaPhase::Recovered).count()),
                message: None,
            }
        }
        Err(why) => {
            let known = published.and_then(|published| published.nodes.iter().find(|node| node.url == answer.url));
            NodeStatus {
                url: answer.url.clone(),
                // Keep the last known name and ID of an unreachable node, but not its stale state.
                name: known.and_then(|known| known.name.clone()),
                reachable: false,
                node_id: known.and_then(|known| known.node_id.clone()),
                boot_id: None,
                leader_of: None,
                groups: None,
                groups_recovered: None,
                message: Some(why.clone()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::wire::RecoveryReport;

    use super::*;

    fn answer(n: u64, cluster: Result<&str, &str>) -> NodeAnswer {
        NodeAnswer {
            name: format!("n{n}"),
            url: format!("http://n{n}"),
            pod: None,
            at: Now::from_unix_ms(0),
            report: cluster.map_err(str::to_owned).map(|id| RecoveryReport {
                cluster_id: id.to_owned(),
                node: format!("n{n}"),
                node_id: n,
                boot_id: "b".to_owned(),
                groups: Vec::new(),
                space: None,
                format_level: 1,
            }),
        }
    }

    fn judged(answers: &[NodeAnswer], token: Result<(), &TokenProblem>) -> Vec<(String, &'static str, String)> {
        let status = report(1, answers, token, None, Now::from_unix_ms(0));
        let condition = |c: Condition| (c.r#type, c.status.as_str(), c.reason);
        status.conditions.into_iter().map(condition).collect()
    }

    #[test]
    fn each_fault_has_its_reason() {
        let missing = TokenProblem::NotFound("Secret a/b: does not exist".to_owned());
        let refused = TokenProblem::Refused("401".to_owned());
        let (up, down) = (Ok("c"), Err("connection refused"));
        let table = [
            ([up, up, up], Ok(()), "True", "Available", "False", "False"),
            ([up, up, down], Ok(()), "True", "NodesMissing", "True", "False"),
            ([up, down, down], Ok(()), "False", "Unreachable", "True", "False"),
            ([up, up, Ok("other")], Ok(()), "False", "MixedClusters", "False", "True"),
            ([up, up, Ok("")], Ok(()), "True", "Available", "False", "False"),
            ([up, up, up], Err(&missing), "False", "TokenNotFound", "False", "True"),
            ([up, up, up], Err(&refused), "False", "TokenRefused", "False", "True"),
        ];
        for (nodes, token, ready, reason, reconciling, stalled) in table {
            let answers: Vec<_> = (1..).zip(nodes).map(|(n, node)| answer(n, node)).collect();
            let found = judged(&answers, token);
            let answers: Vec<_> = found.iter().map(|(_, status, _)| *status).collect();
            assert_eq!(answers, [ready, reconciling, stalled], "{nodes:?} {token:?}: {found:?}");
            assert_eq!(found[0].2, reason, "{nodes:?} {token:?}");
        }
    }

    #[test]
    fn full_volumes_are_reported_and_a_majority_of_them_ends_readiness() {
        let mut answers = [answer(1, Ok("c")), answer(2, Ok("c")), answer(3, Ok("c"))];
        for (node, ready) in [(0, "True"), (1, "False")] {
            let space = crate::wire::StoreSpace { free_bytes: 1 << 20, min_free_bytes: 9 << 20, is_low: true };
            answers[node].report.as_mut().unwrap().space = Some(space);
            let found = judged(&answers, Ok(()));
            assert_eq!((found[0].1, found[0].2.as_str()), (ready, "VolumeProblem"));
            assert_eq!(found[2], ("Stalled".to_owned(), "True", "VolumeProblem".to_owned()));
        }
        assert!(full(&answers)[0].starts_with("the volume of n1 is full: 1 MiB are free, 9 MiB are required"));
    }

    #[test]
    fn another_full_volume_changes_the_status_and_a_change_of_free_space_does_not() {
        let status = |node: usize, free_bytes| {
            let mut answers = [answer(1, Ok("c")), answer(2, Ok("c")), answer(3, Ok("c"))];
            let space = crate::wire::StoreSpace { free_bytes, min_free_bytes: 99 << 20, is_low: true };
            answers[node].report.as_mut().unwrap().space = Some(space);
            report(1, &answers, Ok(()), None, Now::from_unix_ms(0))
        };
        assert!(!differs(&status(0, 9 << 20), &status(0, 12 << 20)));
        assert!(differs(&status(0, 9 << 20), &status(1, 9 << 20)));
    }

    #[test]
    fn another_stream_below_the_floor_changes_the_status() {
        let status = |message: &str| {
            let mut status = report(1, &[answer(1, Ok("c"))], Ok(()), None, Now::from_unix_ms(0));
            let (r#type, message) = (Warning::BelowFloor.as_str().to_owned(), message.to_owned());
            status.conditions.push(Condition { r#type, message, ..status.conditions[0].clone() });
            status
        };
        assert!(differs(&status("2 streams are weaker: a, b"), &status("2 streams are weaker: a, c")));
        assert!(differs(&status("6 streams are weaker: a and others"), &status("7 streams are weaker: a and others")));
    }

    #[test]
    fn one_node_under_two_urls_is_an_invalid_spec() {
        let mut twin = answer(1, Ok("c"));
        twin.url = "http://other".to_owned();
        assert_eq!(judged(&[answer(1, Ok("c")), twin], Ok(()))[0].2, "InvalidSpec");
    }

    #[test]
    fn an_unreachable_node_keeps_its_name() {
        let before = report(1, &[answer(1, Ok("c"))], Ok(()), None, Now::from_unix_ms(0));
        let after = report(1, &[answer(1, Err("gone"))], Ok(()), Some(&before), Now::from_unix_ms(0));
        assert_eq!(after.nodes[0].name.as_deref(), Some("n1"));
        assert_eq!(after.cluster_id.as_deref(), Some("c"));
        assert_eq!(after.nodes_ready.as_deref(), Some("0/1"));
        assert!(differs(&before, &after));
    }
}
