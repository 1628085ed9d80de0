//! Plans the next safe step for one stream.
//!
//! The checks run in this order, and the first that needs action decides the step: whether the Kubernetes object is
//! being deleted or is paused, whether the stream exists, whether this object owns it, whether its configuration
//! matches the spec, whether its Raft log has the desired durability settings, and whether every voter uses them.
//! [`headwater_admin::rollout`] plans the last two, one replica at a time and the leader last.
//!
//! To *adopt* a stream is to make this object the owner of one that already exists. Restarts of pods are planned in
//! [`crate::roll`].

pub(crate) use headwater_admin::rollout::acting;
use headwater_admin::rollout::durability;
use headwater_crds::jetstream::{FieldChange, META_DECLARED, differences, is_bookkeeping};
use headwater_crds::{DeletionPolicy, UpdatePolicy};
use serde_json::Value;

use crate::desired::Desired;
use crate::floor;
use crate::observed::{Observed, ServerStream, StreamView};
use crate::policy::{self, Allowed};
use crate::safety::{self, Progress};
use crate::step::{Plan, Step, WaitingOn};
use crate::time::Now;

/// Plans the next step from `observed` towards `desired`.
///
/// The age of the reports in `observed` is checked again against `now`, so a stale observation results in a wait.
pub fn plan(desired: &Desired, observed: &Observed, now: Now) -> Plan {
    if desired.deleting {
        return deletion(desired, &observed.stream);
    }
    if desired.paused {
        return Plan::wait(vec![WaitingOn::Paused]);
    }
    let planned = match &observed.stream {
        StreamView::Unknown { why } => Plan::wait(vec![WaitingOn::StreamUnknown { why: why.clone() }]),
        StreamView::Absent => creation(desired, observed),
        StreamView::Present(server) => existing(desired, observed, server, now),
    };
    let why = planned
        .step
        .as_ref()
        .and_then(|step| floor::forbids(desired, observed, step).or_else(|| unconfirmed(desired, step)));
    why.map_or(planned, |why| withheld(desired, observed, why, now))
}

/// Why the step waits for a confirmation, if it does.
pub(crate) fn unconfirmed(desired: &Desired, step: &Step) -> Option<String> {
    desired.withheld().filter(|_| matches!(step, Step::UpdateStream { .. } | Step::Adopt { .. })).map(str::to_owned)
}

/// The plan in place of a step that the cluster's policy forbids. A change that the nodes accepted earlier is completed
/// first, so that the replicas do not stay in different modes.
fn withheld(desired: &Desired, observed: &Observed, why: String, now: Now) -> Plan {
    let earlier = match &observed.stream {
        StreamView::Present(server) if desired.manages(server) => durability(observed, server, now),
        _ => Plan::default(),
    };
    if earlier.is_done() { Plan::wait(vec![WaitingOn::Refused { why }]) } else { earlier }
}

pub(crate) fn deletion(desired: &Desired, entry: &StreamView) -> Plan {
    if desired.deletion == DeletionPolicy::Retain || !desired.is_managed() {
        return Plan::default();
    }
    match entry {
        StreamView::Unknown { why } => Plan::wait(vec![WaitingOn::StreamUnknown { why: why.clone() }]),
        // The stream is gone or has another owner, so there is nothing to delete.
        StreamView::Absent => Plan::default(),
        StreamView::Present(server) if !desired.manages(server) => Plan::default(),
        StreamView::Present(_) if desired.paused => Plan::wait(vec![WaitingOn::Paused]),
        StreamView::Present(server) => Plan::step(Step::DeleteStream { generation: server.generation }),
    }
}

fn creation(desired: &Desired, observed: &Observed) -> Plan {
    let Some(config) = desired.new_config() else {
        return Plan::default();
    };
    if desired.update == UpdatePolicy::ObserveOnly {
        return Plan::wait(vec![WaitingOn::StreamMissing]);
    }
    let (have, need) = (observed.nodes.len(), desired.replicas());
    if have < need {
        return Plan::wait(vec![WaitingOn::TooFewNodes { have, need }]);
    }
    Plan::step(Step::CreateStream { config: config.clone() })
}

fn existing(desired: &Desired, observed: &Observed, server: &ServerStream, now: Now) -> Plan {
    let mut waiting = Vec::new();
    if desired.is_managed() {
        match configuration(desired, observed, server) {
            Decision::Settled(notes) => waiting = notes,
            Decision::Act(plan) => return plan,
        }
    }
    let mut plan = durability(observed, server, now);
    // List what the rollout waits for first, then the notes about the configuration.
    plan.waiting.append(&mut waiting);
    plan
}

enum Decision {
    /// The configuration needs no step now. The notes, such as ignored drift, are still reported.
    Settled(Vec<WaitingOn>),
    /// This plan takes precedence over the durability rollout.
    Act(Plan),
}

fn configuration(desired: &Desired, observed: &Observed, server: &ServerStream) -> Decision {
    let mut config = desired.config_for(server, policy::is_adopted(desired, server));
    let mut changes = differences(&server.config, &config);
    let generation = server.generation;
    Decision::Act(match (policy::allowed(desired, server), immutable(&changes, &config)) {
        (Allowed::Report, _) => return Decision::Settled(drift(&changes)),
        (Allowed::Nothing { owner }, _) => Plan::wait(vec![WaitingOn::AdoptionRefused { owner }]),
        (Allowed::Adopt { previous, unchanged: true }, _) => {
            // Under `CreateOnly`, adopt the stream with the configuration that it has, not with the spec's.
            let mut stored = server.config.clone();
            if config["metadata"][META_DECLARED].is_null()
                && let Some(Value::Object(metadata)) = stored.get_mut("metadata")
            {
                metadata.remove(META_DECLARED);
            }
            Plan::step(Step::Adopt { config: stored, changes: Vec::new(), generation, previous })
        }
        (_, Some(fixed)) => Plan::wait(vec![fixed]),
        (Allowed::Adopt { previous, .. }, None) => {
            // Leave out a change of replica count that has to wait. It is reported and applied after the adoption.
            hold_size(observed, server, &mut config, &mut changes);
            Plan::step(Step::Adopt { config, changes, generation, previous })
        }
        (Allowed::Update, None) if changes.is_empty() => return Decision::Settled(Vec::new()),
        (Allowed::Update, None) => return update(observed, server, config, changes),
    })
}

pub(crate) fn drift(changes: &[FieldChange]) -> Vec<WaitingOn> {
    let is_setting = |field: &String| !is_bookkeeping(field);
    let fields: Vec<String> = changes.iter().map(|change| change.field.clone()).filter(is_setting).collect();
    if fields.is_empty() {
        return Vec::new();
    }
    vec![WaitingOn::DriftIgnored { fields }]
}

/// The first change that the server cannot make to an existing stream.
pub(crate) fn immutable(changes: &[FieldChange], wanted: &Value) -> Option<WaitingOn> {
    changes.iter().find(|change| change.is_impossible(wanted)).map(cannot_change)
}

pub(crate) fn cannot_change(fixed: &FieldChange) -> WaitingOn {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    WaitingOn::ImmutableField { field: fixed.field.clone(), server: text(&fixed.from), wanted: text(&fixed.to) }
}

/// Updates the configuration. A change of replica count is left out while it has to wait.
fn update(observed: &Observed, server: &ServerStream, mut wanted: Value, mut changes: Vec<FieldChange>) -> Decision {
    match hold_size(observed, server, &mut wanted, &mut changes) {
        Some(why) if changes.is_empty() => Decision::Settled(vec![why]),
        _ => Decision::Act(Plan::step(Step::UpdateStream { config: wanted, changes, generation: server.generation })),
    }
}

/// Removes a change of replica count from `wanted` and `changes` if it has to wait, and returns the reason.
fn hold_size(
    observed: &Observed,
    server: &ServerStream,
    wanted: &mut Value,
    changes: &mut Vec<FieldChange>,
) -> Option<WaitingOn> {
    let resize = changes.iter().find(|change| change.field == "num_replicas")?;
    let why = resize_waits(observed, server, resize)?;
    changes.retain(|change| change.field != "num_replicas");
    if let Some(config) = wanted.as_object_mut() {
        config.insert("num_replicas".into(), server.replicas().into());
    }
    Some(why)
}

/// What a change of the number of replicas waits for.
fn resize_waits(observed: &Observed, server: &ServerStream, resize: &FieldChange) -> Option<WaitingOn> {
    let (have, need) = (observed.nodes.len(), resize.to.as_u64().and_then(|n| usize::try_from(n).ok()).unwrap_or(1));
    if have < need {
        return Some(WaitingOn::TooFewNodes { have, need });
    }
    (!may_resize(observed, server)).then_some(WaitingOn::ReplicasChange)
}

/// Whether the replica count may change: every voter is reachable, none is switching durability, and no pod is being
/// restarted.
///
/// A durability change that some voters still lack finishes first. The exception is a membership change that is already
/// under way: it blocks the durability change, and correcting the replica count may be the only way to end it.
pub(crate) fn may_resize(observed: &Observed, server: &ServerStream) -> bool {
    let Some(group) = &observed.group else {
        return false;
    };
    let acting = acting(server);
    let resizing = safety::membership(observed, server.replicas()).is_some();
    observed.restarting.is_none()
        && safety::missing(observed).is_empty()
        && observed.voters().all(|voter| match safety::progress(voter, group, acting) {
            Progress::Done => true,
            Progress::Pending => resizing,
            Progress::Moving | Progress::Settling => false,
        })
}
