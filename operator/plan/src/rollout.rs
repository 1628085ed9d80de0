//! The next safe step.
//!
//! Order of concern: is deletion wanted; does the stream exist; is it ours; is its configuration as
//! wanted; does the group's log want the same durability; does every voter have it. The first that
//! is not so decides. [`headwater_admin::rollout`] plans the last two.

pub(crate) use headwater_admin::rollout::acting;
use headwater_admin::rollout::durability;
use headwater_crds::jetstream::{FieldChange, META_DECLARED, differences};
use headwater_crds::{DeletionPolicy, UpdatePolicy};
use serde_json::Value;

use crate::desired::Desired;
use crate::observed::{Observed, ServerStream, StreamView};
use crate::policy::{self, Allowed};
use crate::safety::{self, Progress};
use crate::step::{Plan, Step, WaitingOn};
use crate::time::Now;

/// Plans the next step towards `desired` from what was seen.
///
/// `now` ages the answers in `observed` once more, so that a plan from an old observation is a wait.
pub fn plan(desired: &Desired, observed: &Observed, now: Now) -> Plan {
    if desired.deleting {
        return deletion(desired, &observed.stream);
    }
    if desired.paused {
        return Plan::wait(vec![WaitingOn::Paused]);
    }
    match &observed.stream {
        StreamView::Unknown { why } => Plan::wait(vec![WaitingOn::StreamUnknown { why: why.clone() }]),
        StreamView::Absent => creation(desired, observed),
        StreamView::Present(server) => existing(desired, observed, server, now),
    }
}

pub(crate) fn deletion(desired: &Desired, entry: &StreamView) -> Plan {
    if desired.deletion == DeletionPolicy::Retain || !desired.is_managed() {
        return Plan::default();
    }
    match entry {
        StreamView::Unknown { why } => Plan::wait(vec![WaitingOn::StreamUnknown { why: why.clone() }]),
        // Gone, or somebody else's: nothing here is ours to delete.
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
    // What is being waited for comes first; standing remarks about drift follow.
    plan.waiting.append(&mut waiting);
    plan
}

enum Decision {
    /// The configuration needs nothing; remarks that stand nevertheless.
    Settled(Vec<WaitingOn>),
    /// This comes first.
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
            // A resize that has to wait is reported, and made, once the object owns the stream.
            hold_size(observed, server, &mut config, &mut changes);
            Plan::step(Step::Adopt { config, changes, generation, previous })
        }
        (Allowed::Update, None) if changes.is_empty() => return Decision::Settled(Vec::new()),
        (Allowed::Update, None) => return update(observed, server, config, changes),
    })
}

pub(crate) fn drift(changes: &[FieldChange]) -> Vec<WaitingOn> {
    let is_setting = |field: &String| field.strip_prefix("metadata.") != Some(META_DECLARED);
    let fields: Vec<String> = changes.iter().map(|change| change.field.clone()).filter(is_setting).collect();
    if fields.is_empty() {
        return Vec::new();
    }
    vec![WaitingOn::DriftIgnored { fields }]
}

/// The first change that no server makes.
pub(crate) fn immutable(changes: &[FieldChange], wanted: &Value) -> Option<WaitingOn> {
    changes.iter().find(|change| change.is_impossible(wanted)).map(cannot_change)
}

pub(crate) fn cannot_change(fixed: &FieldChange) -> WaitingOn {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    WaitingOn::ImmutableField { field: fixed.field.clone(), server: text(&fixed.from), wanted: text(&fixed.to) }
}

/// Changes the configuration; a change of size waits until nothing else moves.
fn update(observed: &Observed, server: &ServerStream, mut wanted: Value, mut changes: Vec<FieldChange>) -> Decision {
    match hold_size(observed, server, &mut wanted, &mut changes) {
        Some(why) if changes.is_empty() => Decision::Settled(vec![why]),
        _ => Decision::Act(Plan::step(Step::UpdateStream { config: wanted, changes, generation: server.generation })),
    }
}

/// Leaves the number of replicas as it is if it has to wait, and says for what.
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

/// Whether every voter is in view, and none is on its way to another durability or being restarted.
///
/// A change that has yet to reach some voters goes first, unless replicas are changing already: then
/// that is what holds the durability change up, and a corrected number is the way out.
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
