//! A Restore needs the accounts of its streams, whose objects may be applied before it, with it or after it.

use headwater_crds::conditions::RunReason;
use headwater_crds::{Account, Condition, ConditionType};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;

use super::runs::Run;
use super::{Obstacle, Task};
use crate::conditions;

fn holding(account: &Account, kind: ConditionType) -> Option<&Condition> {
    conditions::holding(&account.status.as_ref()?.conditions, kind)
}

/// The wait for one of the cluster's Accounts that is on its way to the nodes. A stalled one holds nothing back.
#[doc(hidden)]
pub fn awaited_account(accounts: &[Account]) -> Option<Obstacle> {
    let is_on_its_way = |account: &&Account| {
        holding(account, ConditionType::Ready).is_none() && holding(account, ConditionType::Stalled).is_none()
    };
    let name = accounts.iter().filter(is_on_its_way).filter_map(|account| account.metadata.name.as_ref()).min()?;
    Some((RunReason::ClusterNotReady, format!("waiting for the nodes to load Account {name}; see its status")))
}

/// Whether the Job failed for want of an account that the nodes have loaded since it was created.
#[doc(hidden)]
pub fn ran_before_its_account(task: &Task<'_>, job: &Job, pods: &[Pod], accounts: &[Account]) -> bool {
    let (Run::Failed(failure), Some(created)) = (Run::of(task, job, pods), &job.metadata.creation_timestamp) else {
        return false;
    };
    accounts.iter().any(|account| {
        let loaded =
            holding(account, ConditionType::Ready).map(|ready| ready.last_transition_time.parse::<Timestamp>());
        failure.message.contains(&format!("account {} does not exist", account.account_name()))
            && loaded.is_some_and(|loaded| loaded.is_ok_and(|loaded| loaded >= created.0))
    })
}
