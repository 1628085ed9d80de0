//! Planning for consumers. It shares the policies, steps and waits of streams: here the "stream" of a [`Step`], a
//! [`WaitingOn`] or a [`StreamView`] is the consumer.

mod config;
mod lag;
mod observed;
mod settings;
pub mod status;
pub mod text;

pub use headwater_admin::consumer as wire;
use headwater_crds::{Reason, UpdatePolicy};

pub use self::config::DesiredConsumer;
#[doc(hidden)]
pub use self::lag::is_lagging;
pub use self::observed::ObservedConsumer;
use self::wire::ConsumerChange;
use crate::policy::{self, Allowed};
use crate::wire::{Owner, StreamDelete, StreamPut};
use crate::{Now, Plan, ServerStream, Step, StreamView, WaitingOn, rollout};

/// Plans the next step towards `desired`.
pub fn plan(desired: &DesiredConsumer, observed: &ObservedConsumer, now: Now) -> Plan {
    let object = &desired.object;
    if object.deleting {
        // Nodes without the admin routes cannot have created it.
        let never_existed = observed.reason == Reason::Refused && !desired.was_seen;
        return if never_existed { Plan::default() } else { rollout::deletion(object, &observed.entry) };
    }
    match &observed.entry {
        _ if object.paused => wait(WaitingOn::Paused),
        StreamView::Unknown { why } if observed.reason == Reason::Refused => {
            wait(WaitingOn::Refused { why: why.clone() })
        }
        StreamView::Unknown { why } => wait(WaitingOn::StreamUnknown { why: why.clone() }),
        StreamView::Absent if object.update == UpdatePolicy::ObserveOnly => wait(WaitingOn::StreamMissing),
        StreamView::Absent => Plan::step(Step::CreateStream { config: desired.new_config() }),
        StreamView::Present(server) => {
            let planned = existing(desired, observed, server, now);
            let unconfirmed = planned.step.as_ref().and_then(|step| rollout::unconfirmed(object, step));
            unconfirmed.map_or(planned, |why| wait(WaitingOn::Refused { why }))
        }
    }
}

fn wait(waiting: WaitingOn) -> Plan {
    Plan::wait(vec![waiting])
}

fn existing(desired: &DesiredConsumer, observed: &ObservedConsumer, server: &ServerStream, now: Now) -> Plan {
    let generation = server.generation;
    let (config, changes) = desired.compare(server, &observed.limits, now);
    let fixed = changes.iter().find(|change| config::is_fixed(change)).map(rollout::cannot_change);
    match (policy::allowed(&desired.object, server), fixed) {
        (Allowed::Report, _) => Plan::wait(rollout::drift(&changes)),
        (Allowed::Nothing { owner }, _) => wait(WaitingOn::AdoptionRefused { owner }),
        (Allowed::Adopt { previous, unchanged: true }, _) => {
            Plan::step(Step::Adopt { config: server.config.clone(), changes: Vec::new(), generation, previous })
        }
        (_, Some(fixed)) => wait(fixed),
        (Allowed::Adopt { previous, .. }, None) => Plan::step(Step::Adopt { config, changes, generation, previous }),
        (Allowed::Update, None) if changes.is_empty() => Plan::default(),
        (Allowed::Update, None) => Plan::step(Step::UpdateStream { config, changes, generation }),
    }
}

/// The admin call that takes `step`; `None` for a step that only streams have.
pub fn request(
    step: &Step,
    desired: &DesiredConsumer,
    observed: &ObservedConsumer,
    fence: u64,
) -> Option<ConsumerChange> {
    let adopted = matches!(&observed.entry, StreamView::Present(server) if policy::is_adopted(&desired.object, server));
    let owner = Some(Owner { adopted, ..desired.object.owner.clone() });
    let generation = step.generation().unwrap_or(0);
    match step {
        Step::CreateStream { config } | Step::UpdateStream { config, .. } | Step::Adopt { config, .. } => {
            Some(ConsumerChange::Put(StreamPut { config: config.clone(), owner, generation, fence }))
        }
        Step::DeleteStream { .. } => Some(ConsumerChange::Delete(StreamDelete { owner, generation, fence })),
        _ => None,
    }
}
