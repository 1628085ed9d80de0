//! Converts between `status.operation` and the types of the roll and scale planners.

use headwater_crds::{ClusterOperation, ClusterOperationType, ClusterStep};

use crate::Now;
use crate::roll::{Operation, PodRef, Stage};
use crate::scale::ScaleStep;

/// The roll that `status.operation` records. `None` if it records another operation or cannot be parsed; the planner
/// then decides from scratch.
pub fn recorded(written: &ClusterOperation) -> Option<Operation> {
    let stage = match (written.r#type, written.step) {
        (ClusterOperationType::Roll, ClusterStep::Choose) => Stage::Choose,
        (ClusterOperationType::Roll, ClusterStep::TransferLeaders) => Stage::TransferLeaders,
        (ClusterOperationType::Roll, ClusterStep::Evict) => Stage::Evict,
        (ClusterOperationType::Roll, ClusterStep::DeleteBroken) => Stage::DeleteBroken,
        (ClusterOperationType::Roll, ClusterStep::WaitReady) => Stage::WaitReady,
        (ClusterOperationType::Roll, ClusterStep::WaitRecovered) => Stage::WaitRecovered,
        _ => return None,
    };
    let pod = written.pod.clone().zip(written.pod_uid.clone());
    Some(Operation {
        revision: written.revision.clone().unwrap_or_default(),
        pod: pod.map(|(name, uid)| PodRef { name, uid, boot_id: written.boot_id.clone() }),
        stage,
        started_at: time(&written.started_at)?,
        deadline: time(written.deadline.as_deref()?)?,
    })
}

/// The `status.operation` for a roll.
pub fn written(operation: &Operation) -> ClusterOperation {
    let pod = operation.pod.as_ref();
    ClusterOperation {
        r#type: ClusterOperationType::Roll,
        step: match operation.stage {
            Stage::Choose => ClusterStep::Choose,
            Stage::TransferLeaders => ClusterStep::TransferLeaders,
            Stage::Evict => ClusterStep::Evict,
            Stage::DeleteBroken => ClusterStep::DeleteBroken,
            Stage::WaitReady => ClusterStep::WaitReady,
            Stage::WaitRecovered => ClusterStep::WaitRecovered,
        },
        revision: Some(operation.revision.clone()),
        pod: pod.map(|pod| pod.name.clone()),
        pod_uid: pod.map(|pod| pod.uid.clone()),
        boot_id: pod.and_then(|pod| pod.boot_id.clone()),
        fence: None,
        started_at: operation.started_at.to_string(),
        deadline: Some(operation.deadline.to_string()),
        blocked_by: None,
        plan: Vec::new(),
    }
}

/// The `status.operation` for a scaling step. `published` is the current one.
pub fn of_sizing(step: &ScaleStep, published: Option<&ClusterOperation>, now: Now) -> Option<ClusterOperation> {
    let (kind, at) = match step {
        ScaleStep::Done | ScaleStep::Wait { node: None, .. } => return None,
        ScaleStep::Grow { .. } | ScaleStep::Resume { .. } | ScaleStep::Stay { .. } => {
            (ClusterOperationType::ScaleOut, ClusterStep::Join)
        }
        ScaleStep::Leave { .. } | ScaleStep::Wait { .. } => (ClusterOperationType::ScaleIn, ClusterStep::Leave),
        ScaleStep::Shrink { .. } => (ClusterOperationType::ScaleIn, ClusterStep::Shrink),
        ScaleStep::Forget { .. } => (ClusterOperationType::ScaleIn, ClusterStep::Forget),
    };
    let node = step.node().map(str::to_owned);
    let same = published.filter(|published| published.r#type == kind && published.pod == node);
    Some(ClusterOperation {
        r#type: kind,
        step: at,
        revision: None,
        pod: node,
        pod_uid: None,
        boot_id: None,
        fence: None,
        started_at: same.map_or_else(|| now.to_string(), |same| same.started_at.clone()),
        deadline: None,
        blocked_by: Some(crate::wording::scale_step(step)),
        plan: Vec::new(),
    })
}

fn time(text: &str) -> Option<Now> {
    text.parse::<jiff::Timestamp>().ok().map(|time| Now::from_unix_ms(time.as_millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_round_trips_through_the_status() {
        let pod = PodRef { name: "hw-1".into(), uid: "u".into(), boot_id: Some("b".into()) };
        for stage in [Stage::Choose, Stage::TransferLeaders, Stage::Evict, Stage::DeleteBroken, Stage::WaitReady] {
            let operation = Operation {
                revision: "hw-5d".into(),
                pod: (stage != Stage::Choose).then(|| pod.clone()),
                stage,
                // Status has whole seconds.
                started_at: Now::from_unix_ms(1_800_000_000_000),
                deadline: Now::from_unix_ms(1_800_000_900_000),
            };
            assert_eq!(recorded(&written(&operation)), Some(operation));
        }
    }
}
