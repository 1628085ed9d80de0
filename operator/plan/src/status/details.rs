//! Recovery records, replay estimates, subjects, message counts and origins in `Stream.status`.

use headwater_crds::{OriginStatus, ReplicaPhase, ReplicaRole, ReplicaStatus, StreamStatus};

use super::index;
use crate::StreamView;
use crate::wire::replay::ReplayDetails;
use crate::wire::{OriginReport, ReplicaDetails};

/// The CRD's bound on `status.subjects`.
const SUBJECTS_MAX: usize = 256;
/// The same for `status.sources`.
const SOURCES_MAX: usize = 256;
/// An error can quote a remote server, and must not make the object too large to store.
const ERROR_CHARS_MAX: usize = 512;

/// Adds the subjects that Users' grants follow. The last known ones stay during an outage, so that it revokes nothing.
pub fn add_subjects(status: &mut StreamStatus, stream: &StreamView, previous: Option<&StreamStatus>) {
    status.subjects = match stream {
        StreamView::Present(server) => {
            let subjects = server.config["subjects"].as_array().filter(|subjects| subjects.len() <= SUBJECTS_MAX);
            subjects.into_iter().flatten().filter_map(|subject| Some(subject.as_str()?.to_owned())).collect()
        }
        StreamView::Unknown { .. } => previous.map(|previous| previous.subjects.clone()).unwrap_or_default(),
        StreamView::Absent => Vec::new(),
    };
}

/// Adds each replica's last recovery and the leader's counts and origins.
/// `details` looks up the stream's replica on a node.
pub fn add_details(status: &mut StreamStatus, details: impl Fn(&str) -> Option<ReplicaDetails>) {
    for replica in &status.replicas {
        if let Some(record) = details(&replica.node).and_then(|details| details.last_recovery) {
            status.last_recoveries.insert(replica.node.clone(), record.into());
        }
    }
    let Some(leader) = status.leader.as_deref().and_then(details) else { return };
    status.mirror = leader.mirror.map(origin);
    status.sources = leader.sources.into_iter().take(SOURCES_MAX).map(origin).collect();
    if let Some(contents) = leader.contents {
        status.messages = Some(index(contents.messages));
        status.bytes = Some(index(contents.bytes));
        status.consumers = Some(index(contents.consumers));
    }
}

/// Adds each replica's replay estimate and progress. `details` looks up the stream's replica on a node.
pub fn add_replays(status: &mut StreamStatus, details: impl Fn(&str) -> Option<ReplayDetails>) {
    for ReplicaStatus { node, .. } in &status.replicas {
        let Some(ReplayDetails { replay, progress, .. }) = details(node) else { continue };
        status.replays.extend(replay.map(|replay| (node.clone(), replay.into())));
        status.progress.extend(progress.map(|progress| (node.clone(), progress.into())));
    }
}

/// Keeps the last recovery of a replica that its leader does not list, but that its node still `has`, as during a
/// rejoin. The operator emits Kubernetes events for the recoveries after that one, so without it they could repeat.
pub fn keep_rejoining(status: &mut StreamStatus, previous: Option<&StreamStatus>, has: impl Fn(&str) -> bool) {
    for (node, record) in previous.into_iter().flat_map(|previous| &previous.last_recoveries) {
        if let Err(at) = status.replicas.binary_search_by(|replica| replica.node.cmp(node))
            && has(node)
        {
            status.replicas.insert(at, unobserved(node));
            status.last_recoveries.insert(node.clone(), record.clone());
        }
    }
}

fn origin(OriginReport { name, remote, lag, error }: OriginReport) -> OriginStatus {
    let error = error.map(|error| error.chars().take(ERROR_CHARS_MAX).collect());
    OriginStatus { name, remote, lag: lag.map(index), error }
}

/// Carries recovery records over from the previous status. Only a leader can tell that a replica has left, so without
/// one every replica that has a record stays listed.
pub(super) fn keep_recoveries(status: &mut StreamStatus, previous: Option<&StreamStatus>) {
    for (node, record) in previous.into_iter().flat_map(|previous| &previous.last_recoveries) {
        if status.replicas.iter().all(|replica| replica.node != *node) {
            if status.leader.is_some() {
                continue;
            }
            status.replicas.push(unobserved(node));
        }
        status.last_recoveries.insert(node.clone(), record.clone());
    }
    status.replicas.sort_by(|a, b| a.node.cmp(&b.node));
}

fn unobserved(node: &str) -> ReplicaStatus {
    ReplicaStatus {
        node: node.to_owned(),
        pod: None,
        role: ReplicaRole::Unknown,
        applied_index: None,
        persisted_index: None,
        synced_index: None,
        snapshot: None,
        phase: ReplicaPhase::Unknown,
        message: None,
        desired: None,
        effective: None,
        boot_id: None,
        observed_at: None,
    }
}
