//! Formats the objects' status as text.

pub(crate) mod access;
pub(crate) mod consumers;
pub(crate) mod json;
#[cfg(test)]
mod tests;

use std::collections::hash_map::{Entry, HashMap};

use headwater_admin::table::Table;
use headwater_crds::conditions::{Condition, ConditionStatus, ConditionType, Warning, find};
use headwater_crds::{GoDuration, ReplicaPhase, ReplicaStatus, Stream, StreamCluster, SyncMode};
use headwater_plan::ACCOUNT;
use headwater_plan::conditions::holding;
use headwater_plan::roll::deferral::OUTSIDE_WINDOW;

use crate::objects::account;

/// How many objects with the same problem are listed by name.
const NAMED_MAX: usize = 5;

/// Clusters and streams that were read, and how to name them.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    pub(crate) clusters: Vec<StreamCluster>,
    pub(crate) streams: Vec<Stream>,
    /// All namespaces were read, so each name includes its namespace.
    pub(crate) everywhere: bool,
    /// The namespace that was read, unless `everywhere` is set.
    pub(crate) namespace: String,
}

impl Objects {
    /// A message if there are no objects to show.
    pub(crate) fn nothing(&self) -> Option<String> {
        let found = !self.clusters.is_empty() || !self.streams.is_empty();
        let place = match self.everywhere {
            true => "any namespace".to_owned(),
            false => format!("namespace {}; use -A for all namespaces", self.namespace),
        };
        (!found).then(|| format!("there is no StreamCluster and no Stream in {place}\n"))
    }

    fn name(&self, metadata: &kube_client::core::ObjectMeta) -> String {
        let name = metadata.name.clone().unwrap_or_default();
        match &metadata.namespace {
            Some(namespace) if self.everywhere || *namespace != self.namespace => format!("{namespace}/{name}"),
            _ => name,
        }
    }
}

/// A stream's cluster, with its namespace if that is not the stream's.
fn cluster_name(stream: &Stream) -> String {
    let reference = &stream.spec.cluster_ref;
    match &reference.namespace {
        Some(namespace) if reference.namespace != stream.metadata.namespace => {
            format!("{namespace}/{}", reference.name)
        }
        _ => reference.name.clone(),
    }
}

/// The first few names, and how many more there are.
pub(crate) fn some_of(names: &[String]) -> String {
    let (named, more) = names.split_at(names.len().min(NAMED_MAX));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    format!("{}{more}", named.join(", "))
}

fn cluster_conditions(cluster: &StreamCluster) -> &[Condition] {
    cluster.status.as_ref().map_or(&[], |status| &status.conditions)
}

fn stream_conditions(stream: &Stream) -> &[Condition] {
    stream.status.as_ref().map_or(&[], |status| &status.conditions)
}

fn ready(conditions: &[Condition]) -> [String; 2] {
    let ready = find(conditions, ConditionType::Ready);
    [
        ready.map_or("Unknown", |ready| ready.status.as_str()).to_owned(),
        ready.map(|ready| ready.reason.clone()).unwrap_or_default(),
    ]
}

/// The AWAITS column: what an administrator must do, or else what the object is waiting for.
fn awaits(conditions: &[Condition]) -> String {
    let holds = |kind| holding(conditions, kind);
    match (holds(ConditionType::Stalled), holds(ConditionType::Reconciling)) {
        (Some(stalled), _) => format!("you: {}", stalled.message),
        (None, Some(reconciling)) => reconciling.message.clone(),
        (None, None) => {
            let lost = holds(ConditionType::DataLost).map(|lost| format!("data was lost: {}", lost.message));
            let deferred = conditions.iter().find(|condition| condition.reason == OUTSIDE_WINDOW);
            let warning = conditions.iter().find(|condition| is_shown_warning(condition));
            lost.or(deferred.or(warning).map(|condition| condition.message.clone())).unwrap_or_default()
        }
    }
}

/// Tables of clusters and streams, with what each is waiting for.
pub(crate) fn status(objects: &Objects) -> String {
    let mut clusters = Table::kubectl(&["CLUSTER", "READY", "STATUS", "NODES", "AWAITS"]);
    for cluster in &objects.clusters {
        let conditions = cluster_conditions(cluster);
        let nodes = cluster.status.as_ref().and_then(|status| status.nodes_ready.clone());
        let [is_ready, reason] = ready(conditions);
        clusters.row(vec![
            objects.name(&cluster.metadata),
            is_ready,
            reason,
            nodes.unwrap_or_default(),
            awaits(conditions),
        ]);
    }
    let has_accounts = objects.streams.iter().any(|stream| stream.spec.account.is_some() || account(stream) != ACCOUNT);
    let mut titles = vec!["STREAM", "CLUSTER", "READY", "STATUS", "LEADER", "RECOVERED", "PROMISE"];
    titles.extend(has_accounts.then_some("ACCOUNT"));
    titles.push("AWAITS");
    let mut streams = Table::kubectl(&titles);
    for stream in &objects.streams {
        let status = stream.status.as_ref();
        let conditions = stream_conditions(stream);
        let [is_ready, reason] = ready(conditions);
        let replicas = status.map_or(&[][..], |status| &status.replicas);
        let recovered = replicas.iter().filter(|replica| replica.phase.serves()).count();
        let mut row = vec![
            objects.name(&stream.metadata),
            cluster_name(stream),
            is_ready,
            reason,
            status.and_then(|status| status.leader.clone()).unwrap_or_default(),
            if replicas.is_empty() { String::new() } else { format!("{recovered}/{}", replicas.len()) },
            status.and_then(promise).unwrap_or_default(),
        ];
        row.extend(has_accounts.then(|| account(stream).to_owned()));
        row.push(awaits(conditions));
        streams.row(row);
    }
    let tables: Vec<String> = [clusters, streams].iter().filter(|table| !table.is_empty()).map(Table::render).collect();
    tables.join("\n")
}

fn promise(status: &headwater_crds::StreamStatus) -> Option<String> {
    let promise = status.promise.as_ref()?;
    let interval = promise.sync_interval.as_deref().filter(|_| promise.sync_mode == SyncMode::Interval);
    let interval = interval.and_then(|text| text.parse::<GoDuration>().ok()).map(|interval| format!("({interval})"));
    let flush = if promise.allow_async_flush { "async" } else { "sync" };
    Some(format!("{}{}+{flush}", promise.sync_mode, interval.unwrap_or_default()))
}

/// Every replica, and whether all have recovered.
pub(crate) fn recovery(objects: &Objects) -> (String, bool) {
    let mut table =
        Table::kubectl(&["STREAM", "NODE", "ROLE", "PHASE", "APPLIED", "PERSISTED", "SNAPSHOT", "SEEN", "MESSAGE"]);
    let replicas: Vec<(String, &ReplicaStatus)> = objects
        .streams
        .iter()
        .flat_map(|stream| {
            let name = objects.name(&stream.metadata);
            stream.status.iter().flat_map(|status| &status.replicas).map(move |replica| (name.clone(), replica))
        })
        .collect();
    for (stream, replica) in &replicas {
        let index = |index: Option<i64>| index.map(|index| index.to_string()).unwrap_or_default();
        let snapshot = replica.snapshot.as_ref().map(|snapshot| {
            if snapshot.r#async {
                format!("{} ({} behind)", snapshot.index, snapshot.missing)
            } else {
                snapshot.index.to_string()
            }
        });
        table.row(vec![
            stream.clone(),
            replica.node.clone(),
            format!("{:?}", replica.role),
            replica.phase.as_str().to_owned(),
            index(replica.applied_index),
            index(replica.persisted_index),
            snapshot.unwrap_or_default(),
            replica.observed_at.clone().unwrap_or_default(),
            replica.message.clone().unwrap_or_default(),
        ]);
    }
    if table.is_empty() {
        return ("no replicas are known yet\n".to_owned(), false);
    }
    let recovered = replicas.iter().filter(|(_, replica)| replica.phase == ReplicaPhase::Recovered).count();
    let all = replicas.len();
    let mut text = table.render();
    for stream in &objects.streams {
        let (name, Some(status)) = (objects.name(&stream.metadata), &stream.status) else { continue };
        for ReplicaStatus { node, .. } in &status.replicas {
            let lines = [
                status.last_recoveries.get(node).map(ToString::to_string),
                status.progress.get(node).map(ToString::to_string),
                status.replays.get(node).map(ToString::to_string),
            ];
            for line in lines.into_iter().flatten() {
                text.push_str(&format!("{name}: {node} {line}\n"));
            }
        }
    }
    (format!("{text}{recovered} of {all} replicas have recovered\n"), recovered == all)
}

/// Every abnormal condition with its reason; empty if all objects are healthy.
pub(crate) fn blocked(objects: &Objects) -> String {
    let clusters = objects
        .clusters
        .iter()
        .map(|cluster| (format!("StreamCluster {}", objects.name(&cluster.metadata)), cluster_conditions(cluster)));
    let streams = objects
        .streams
        .iter()
        .map(|stream| (format!("Stream {}", objects.name(&stream.metadata)), stream_conditions(stream)));
    causes(clusters.chain(streams))
}

fn causes<'a>(objects: impl Iterator<Item = (String, &'a [Condition])>) -> String {
    let mut text = String::new();
    for (names, wrong) in by_cause(objects) {
        text.push_str(&format!("{}\n", some_of(&names)));
        let mut printed: Vec<&str> = Vec::new();
        for condition in wrong {
            let Condition { r#type, status, reason, message, last_transition_time: since, .. } = condition;
            // Several conditions often have the same message, which is printed once.
            let message = if printed.contains(&message.as_str()) { "as above" } else { message };
            printed.push(message);
            text.push_str(&format!("  {type} is {} ({reason}) since {since}: {message}\n", status.as_str()));
        }
    }
    text
}

/// Groups the objects whose abnormal conditions read the same, such as all streams with a replica on one dead pod.
fn by_cause<'a>(objects: impl Iterator<Item = (String, &'a [Condition])>) -> Vec<(Vec<String>, Vec<&'a Condition>)> {
    let mut groups: Vec<(Vec<String>, Vec<&Condition>)> = Vec::new();
    let mut places = HashMap::new();
    for (name, conditions) in objects {
        let wrong: Vec<&Condition> = conditions.iter().filter(|condition| is_wrong(condition)).collect();
        if wrong.is_empty() {
            continue;
        }
        let cause: Vec<_> = wrong.iter().map(|&c| (&c.r#type, &c.reason, &c.message)).collect();
        match places.entry(cause) {
            Entry::Vacant(place) => {
                place.insert(groups.len());
                groups.push((vec![name], wrong));
            }
            Entry::Occupied(place) => groups[*place.get()].0.push(name),
        }
    }
    groups
}

fn is_shown_warning(condition: &Condition) -> bool {
    [Warning::DeadLettersHeld, Warning::BelowFloor].iter().any(|warning| condition.r#type == warning.as_str())
}

fn is_wrong(condition: &Condition) -> bool {
    let abnormal = [ConditionType::Reconciling, ConditionType::Stalled, ConditionType::DataLost];
    let of_operator = [headwater_plan::failure::RECONCILE_FAILED, headwater_plan::failure::KIND_UNAVAILABLE];
    let when_true = abnormal.iter().map(|kind| kind.as_str()).chain(of_operator).any(|kind| kind == condition.r#type)
        || is_shown_warning(condition);
    (condition.status == ConditionStatus::True) == when_true
}
