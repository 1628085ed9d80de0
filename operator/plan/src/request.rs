//! Converts a step into the admin API request that executes it.

pub use headwater_admin::request::Request;
use headwater_admin::request::rollout_request;

use crate::desired::Desired;
use crate::observed::{Observed, StreamView};
use crate::step::Step;
use crate::wire::{Owner, StreamDelete, StreamPut};

/// The request that executes `step` with this fencing token. It is idempotent.
pub fn request(step: &Step, desired: &Desired, observed: &Observed, fence: u64) -> Request {
    match step {
        Step::CreateStream { config } => {
            Request::Put(StreamPut { config: config.clone(), owner: Some(desired.owner.clone()), generation: 0, fence })
        }
        Step::UpdateStream { config, generation, .. } => Request::Put(StreamPut {
            config: config.clone(),
            owner: Some(Owner { adopted: is_adopted(observed), ..desired.owner.clone() }),
            generation: *generation,
            fence,
        }),
        Step::Adopt { config, generation, .. } => Request::Put(StreamPut {
            config: config.clone(),
            owner: Some(Owner { adopted: true, ..desired.owner.clone() }),
            generation: *generation,
            fence,
        }),
        Step::DeleteStream { generation } => {
            Request::Delete(StreamDelete { owner: Some(desired.owner.clone()), generation: *generation, fence })
        }
        Step::ProposeDurability { .. } | Step::GrantDurability { .. } | Step::TransferLeadership { .. } => {
            rollout_request(step, &desired.account, &desired.name, fence).expect("these are the steps of a rollout")
        }
    }
}

/// Whether the owner adopted the stream. An update must preserve that flag.
fn is_adopted(observed: &Observed) -> bool {
    match &observed.stream {
        StreamView::Present(server) => server.owner.as_ref().is_some_and(|owner| owner.adopted),
        StreamView::Absent | StreamView::Unknown { .. } => false,
    }
}
