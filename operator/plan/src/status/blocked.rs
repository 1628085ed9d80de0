//! The status of objects that cannot be planned at all: what is wrong, and how to fix it.

use headwater_crds::conditions::{AccessReason, RunReason, find};
use headwater_crds::{Condition, ConditionStatus, ConditionType, Reason, StreamStatus};

use super::keep_data_lost;
use crate::access::Obstacle;
use crate::conditions::holding;
use crate::desired::Problems;
use crate::step::WaitingOn;
use crate::tenancy::missing_cluster;
use crate::time::Now;

/// The status of an object whose spec cannot be used.
pub fn invalid(generation: i64, problems: &Problems, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    let text = problems.to_string();
    blocked(
        generation,
        (ConditionStatus::False, Reason::InvalidSpec.as_str(), &text),
        Some((Reason::InvalidSpec, &text)),
        previous,
        now,
    )
}

/// The status of an object whose cluster does not exist. It clears when the cluster appears.
pub fn cluster_not_found(
    generation: i64,
    cluster: &str,
    namespace: &str,
    previous: Option<&StreamStatus>,
    now: Now,
) -> StreamStatus {
    let text = missing_cluster(cluster, namespace);
    blocked(generation, (ConditionStatus::False, Reason::ClusterNotFound.as_str(), &text), None, previous, now)
}

/// The status of an object that cannot use a cluster in another namespace.
pub fn obstructed(generation: i64, obstacle: &Obstacle, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    let (reason, text) = (obstacle.reason.as_str(), obstacle.why.as_str());
    let stalled = obstacle.needs_administrator().then_some((Reason::Refused, text));
    let mut status = blocked(generation, (ConditionStatus::False, reason, text), stalled, previous, now);
    for condition in status.conditions.iter_mut().filter(|condition| condition.reason == Reason::Refused.as_str()) {
        reason.clone_into(&mut condition.reason);
    }
    status
}

/// The status of an object whose account the nodes do not have yet.
pub fn account_not_found(generation: i64, account: &str, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    let text =
        format!("spec.account: the nodes have no account {account} yet; an Account or their auth file must define it");
    blocked(generation, (ConditionStatus::False, AccessReason::AccountNotFound.as_str(), &text), None, previous, now)
}

/// The status of an object whose stream is not created, because a Restore may bring it back.
pub fn awaiting_restore(generation: i64, restore: &str, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    let text = format!("waiting for Restore {restore} to succeed; delete it to start with an empty stream");
    blocked(generation, (ConditionStatus::False, RunReason::AwaitingRestore.as_str(), &text), None, previous, now)
}

/// The status of an object whose stream is not created, because its cluster awaits a Restore that does not exist.
#[doc(hidden)]
pub fn restore_not_found(generation: i64, restore: &str, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    let text = format!(
        "the StreamCluster's spec.awaitRestore names Restore {restore}, which does not exist for that cluster; \
         apply it, or remove that field to start with an empty stream"
    );
    blocked(generation, (ConditionStatus::False, RunReason::AwaitingRestore.as_str(), &text), None, previous, now)
}

/// The StreamCluster's own explanation of its outage. It is copied into the status of its unreachable streams, so that
/// an administrator need not look at both objects.
pub fn cluster_trouble(cluster: &str, conditions: &[Condition]) -> Option<String> {
    let ready = find(conditions, ConditionType::Ready).filter(|ready| ready.status == ConditionStatus::False)?;
    let stalled = holding(conditions, ConditionType::Stalled);
    let Condition { reason, message, .. } = stalled.unwrap_or(ready);
    Some(format!("StreamCluster {cluster} is unavailable: {reason}: {message}"))
}

/// The status when the cluster could not be reached at all.
pub fn unreachable(generation: i64, why: &str, previous: Option<&StreamStatus>, now: Now) -> StreamStatus {
    blocked(generation, (ConditionStatus::Unknown, Reason::ClusterUnreachable.as_str(), why), None, previous, now)
}

/// Sets `Stalled` after the server has refused a step for a reason that a retry cannot fix.
pub fn refused(status: &mut StreamStatus, generation: i64, why: &str, now: Now) {
    let now = now.to_string();
    let old = status.conditions.clone();
    status.conditions.retain(|c| c.r#type != ConditionType::Stalled.as_str());
    status.conditions.push(Condition::new(
        ConditionType::Stalled,
        ConditionStatus::True,
        Reason::Refused.as_str(),
        WaitingOn::Refused { why: why.to_owned() }.to_string(),
        generation,
        &old,
        &now,
    ));
}

/// What to write, in this order, after the API server has rejected `computed`: its conditions without the details,
/// and then conditions that claim nothing.
pub fn fallbacks(computed: &StreamStatus, previous: &StreamStatus, now: Now) -> [StreamStatus; 2] {
    let generation = computed.observed_generation.unwrap_or(0);
    let ready = (ConditionStatus::Unknown, Reason::Unknown.as_str(), super::REJECTED);
    let unknown = blocked(generation, ready, None, Some(previous), now);
    let brief = StreamStatus {
        leader: computed.leader.clone(),
        promise: computed.promise.clone(),
        ready_replicas: computed.ready_replicas.clone(),
        conditions: computed.conditions.clone(),
        ..unknown.clone()
    };
    [brief, StreamStatus { replicas: Vec::new(), ..unknown }]
}

fn blocked(
    generation: i64,
    (ready, reason, text): (ConditionStatus, &str, &str),
    stalled: Option<(Reason, &str)>,
    previous: Option<&StreamStatus>,
    now: Now,
) -> StreamStatus {
    let old = previous.map(|p| p.conditions.as_slice()).unwrap_or_default();
    let now = now.to_string();
    let make =
        |kind, status, reason: &str, text: &str| Condition::new(kind, status, reason, text, generation, old, &now);
    let (no, unknown) = (ConditionStatus::False, ConditionStatus::Unknown);
    let (stall, why, stall_text) = match stalled {
        Some((reason, text)) => (ConditionStatus::True, reason, text),
        None => (no, Reason::NotStalled, ""),
    };
    let reconciling = ConditionStatus::from_bool(stalled.is_none());
    let mut conditions = vec![
        make(ConditionType::Ready, ready, reason, text),
        make(ConditionType::Reconciling, reconciling, reason, text),
        make(ConditionType::Stalled, stall, why.as_str(), stall_text),
    ];
    // An invalid spec is certainly not applied. With an unreachable cluster, that is unknown.
    let synced = if stalled.is_some() { no } else { unknown };
    conditions.push(make(ConditionType::ConfigSynced, synced, reason, text));
    for kind in [ConditionType::Recovered, ConditionType::DurabilityInSync] {
        conditions.push(make(kind, unknown, reason, text));
    }
    keep_data_lost(&mut conditions, old);
    let mut status = StreamStatus {
        subjects: previous.map(|previous| previous.subjects.clone()).unwrap_or_default(),
        observed_generation: Some(generation),
        name: previous.and_then(|p| p.name.clone()),
        account: previous.and_then(|p| p.account.clone()),
        last_applied: previous.and_then(|p| p.last_applied.clone()),
        conditions,
        ..StreamStatus::default()
    };
    super::details::keep_recoveries(&mut status, previous);
    status
}
