//! The state of a roll that is stored in `status.operation`.

use crate::time::Now;

/// The current stage of a roll, and the pod that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The revision that the pods are being updated to.
    pub revision: String,
    /// The pod being restarted; `None` while none is chosen.
    pub pod: Option<PodRef>,
    /// The current stage.
    pub stage: Stage,
    /// When this stage began.
    pub started_at: Now,
    /// When this stage becomes overdue.
    pub deadline: Now,
}

/// The pod that is being restarted, as it was before the restart.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodRef {
    /// Its name.
    pub name: String,
    /// Its UID before the restart.
    pub uid: String,
    /// Its node's boot ID before the restart, if known. The ID changes with each start of the process, so it tells
    /// reports from before and after the restart apart.
    pub boot_id: Option<String>,
}

/// Stages, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Stage {
    /// Waiting until a pod may be restarted.
    Choose,
    /// The pod transfers its leaderships.
    TransferLeaders,
    /// The pod leads no group and is being evicted.
    Evict,
    /// The pod serves nothing and is being deleted.
    DeleteBroken,
    /// Waiting for the replacement pod to become ready.
    WaitReady,
    /// The replacement pod is ready; waiting for all its replicas to recover.
    WaitRecovered,
}

impl Stage {
    /// The spelling in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Choose => "Choose",
            Self::TransferLeaders => "TransferLeaders",
            Self::Evict => "Evict",
            Self::DeleteBroken => "DeleteBroken",
            Self::WaitReady => "WaitReady",
            Self::WaitRecovered => "WaitRecovered",
        }
    }
}
