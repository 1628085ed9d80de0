//! The admin calls that carry out a plan.

use crate::step::Step;
use crate::wire::{DurabilityStep, DurabilityStepKind, LeadershipTransfer, StreamDelete, StreamPut};

/// One admin call.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// `PUT /v1/streams/{account}/{name}`
    Put(StreamPut),
    /// `DELETE /v1/streams/{account}/{name}`
    Delete(StreamDelete),
    /// `POST /v1/streams/{account}/{name}/durability/step`
    Durability(DurabilityStep),
    /// `POST /v1/leadership/transfer`
    Transfer(LeadershipTransfer),
}

/// The call that takes a step of a durability change; `None` for a step that needs a manifest.
pub fn rollout_request(step: &Step, account: &str, stream: &str, fence: u64) -> Option<Request> {
    Some(match step {
        Step::CreateStream { .. } | Step::UpdateStream { .. } | Step::Adopt { .. } | Step::DeleteStream { .. } => {
            return None;
        }
        Step::ProposeDurability { generation, durability } => Request::Durability(DurabilityStep {
            generation: *generation,
            node: None,
            kind: DurabilityStepKind::Propose,
            desired: Some(*durability),
            fence,
        }),
        Step::GrantDurability { node, generation } => Request::Durability(DurabilityStep {
            generation: *generation,
            node: Some(node.clone()),
            kind: DurabilityStepKind::Grant,
            desired: None,
            fence,
        }),
        Step::TransferLeadership { from, to } => Request::Transfer(LeadershipTransfer {
            account: account.to_owned(),
            stream: Some(stream.to_owned()),
            from: from.clone(),
            to: Some(to.clone()),
            fence,
        }),
    })
}
