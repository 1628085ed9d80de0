//! The status of an Account or a User, from its entry and the revisions that the nodes have loaded.

use headwater_crds::access::EntryStatus;
use headwater_crds::conditions::{AccessReason, find};
use headwater_crds::{AccessStatus, Condition, ConditionStatus, ConditionType, Reason};

use super::{Obstacle, Verdict};
use crate::Now;

/// A reachable node and the revision of its auth file: 0 if that has none.
pub type NodeRevision = (String, i64);

/// Which revisions of the auth file are stored and loaded.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The revision in its Secret.
    pub revision: i64,
    /// What the nodes have loaded.
    pub nodes: Vec<NodeRevision>,
}

/// The state of one Account or User.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Its entry in the file.
    pub entry: Option<EntryStatus>,
    /// Whether the nodes have loaded that entry, so that its credentials can be written to the User's Secret.
    pub is_loaded: bool,
    /// Why it is not ready.
    pub obstacle: Option<Obstacle>,
}

impl Report {
    /// An unchanged entry keeps its revision, so that a change to one object leaves the others ready.
    pub fn new(verdict: &Verdict, previous: &AccessStatus, progress: &Progress) -> Self {
        let admitted = match verdict {
            Ok(admitted) => admitted,
            Err(obstacle) => {
                // If the file cannot be written, it still has the object's previous entry.
                let entry = previous.entry.clone().filter(|_| obstacle.reason == AccessReason::AuthFileUnavailable);
                return Self { entry, is_loaded: false, obstacle: Some(obstacle.clone()) };
            }
        };
        let unchanged = previous.entry.as_ref().filter(|entry| entry.hash == admitted.hash);
        let revision = unchanged.map_or(progress.revision, |entry| entry.revision.min(progress.revision));
        let is_loaded = if progress.nodes.is_empty() {
            // The StreamCluster reports the outage, and its nodes load the file when they start.
            let ready = find(&previous.conditions, ConditionType::Ready);
            unchanged.is_some() && ready.is_some_and(|ready| ready.status == ConditionStatus::True)
        } else {
            progress.lagging(revision).is_none()
        };
        let waiting = (!is_loaded).then(|| {
            let why = match progress.lagging(revision) {
                None => "waiting for a node to answer".to_owned(),
                Some((node, 0)) => format!("{node} does not use the generated auth file yet; see the StreamCluster"),
                Some((node, _)) => format!("waiting for {node} to load the auth file; this can take two minutes"),
            };
            Obstacle::new(AccessReason::Propagating, why)
        });
        let entry = Some(EntryStatus { hash: admitted.hash.clone(), revision });
        Self { entry, is_loaded, obstacle: admitted.unresolved.clone().or(waiting) }
    }
}

impl Progress {
    /// The first node without this revision or a later one. A number above ours comes from another file.
    pub fn lagging(&self, revision: i64) -> Option<&NodeRevision> {
        self.nodes.iter().find(|(_, loaded)| !(revision..=self.revision).contains(loaded))
    }
}

/// `Ready`, `Reconciling` and `Stalled` for an object with this obstacle.
pub fn conditions(obstacle: Option<&Obstacle>, generation: i64, previous: &[Condition], now: Now) -> Vec<Condition> {
    let now = now.to_string();
    let waiting = obstacle.filter(|obstacle| !obstacle.needs_administrator());
    let stalled = obstacle.filter(|obstacle| obstacle.needs_administrator());
    [
        (ConditionType::Ready, obstacle.is_none(), obstacle, Reason::Available),
        (ConditionType::Reconciling, waiting.is_some(), obstacle, Reason::Converged),
        (ConditionType::Stalled, stalled.is_some(), stalled, Reason::NotStalled),
    ]
    .map(|(kind, holds, cause, otherwise)| {
        let (reason, why) = cause.map_or((otherwise.as_str(), ""), |cause| (cause.reason.as_str(), &cause.why));
        Condition::new(kind, ConditionStatus::from_bool(holds), reason, why, generation, previous, &now)
    })
    .into()
}
