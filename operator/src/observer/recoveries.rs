//! Replay estimates from the nodes' reports, and the recoveries that happened between two of them.

use headwater_admin_client::ClientError;
use headwater_crds::StreamStatus;
use headwater_crds::status::LastRecovery;
use headwater_plan::events::recoveries::Reported;
use headwater_plan::wire::RecoveryRecord;
use headwater_plan::{Desired, NodeAnswer, status};

use super::{Details, Observation, Observer, node_name};
use crate::telemetry::metrics::NodeCall;

/// A replica that may have recovered more than once since its record in status.
pub(crate) struct Gap<'a> {
    pub(crate) node: &'a str,
    url: &'a str,
    reported: Reported,
    last: RecoveryRecord,
}

impl Observation {
    /// Each node that has a replica of the stream, with the id of its group.
    fn replicas_of(&self, stream: &Desired) -> Vec<(&NodeAnswer, &Details, u64)> {
        let group =
            |answer: &NodeAnswer| Some(answer.report.as_ref().ok()?.stream(&stream.account, &stream.name)?.group);
        let nodes = self.answers.iter().zip(&self.details);
        nodes.filter_map(|(answer, details)| Some((answer, details, group(answer)?))).collect()
    }

    pub(super) fn add_replays(&self, computed: &mut StreamStatus, stream: &Desired, previous: Option<&StreamStatus>) {
        let replicas = self.replicas_of(stream);
        let on = |node: &str| replicas.iter().find(|(answer, ..)| node_name(answer) == node);
        status::add_replays(computed, |node| {
            on(node).and_then(|(_, details, group)| details.replays.get(group).copied())
        });
        status::keep_rejoining(computed, previous, |node| on(node).is_some());
    }

    /// When the running replicas of an in-memory stream say that it was created.
    pub(super) fn creation_times(&self, stream: &Desired) -> Vec<String> {
        let replicas = self.replicas_of(stream).into_iter();
        replicas.filter_map(|(_, details, group)| Some(details.replays.get(&group)?.created?.to_string())).collect()
    }

    /// `reported` says how much of a node's history has had its events.
    pub(crate) fn recovery_gaps(&self, stream: &Desired, reported: impl Fn(&str) -> Reported) -> Vec<Gap<'_>> {
        let gaps = self.replicas_of(stream).into_iter().filter_map(|(answer, details, group)| {
            let previous = details.replays.get(&group)?.previous_recovery_at?;
            let (node, last) = (node_name(answer), details.replicas.get(&group)?.last_recovery?);
            let gap = Gap { node, url: &answer.url, reported: reported(node), last };
            gap.reported.may_have_missed(last.started_at, previous).then_some(gap)
        });
        gaps.collect()
    }
}

impl Observer {
    /// The recoveries in a gap, oldest first, from the node's history.
    ///
    /// # Errors
    /// The node's.
    pub(crate) async fn missed_recoveries(
        &self,
        observation: &Observation,
        stream: &Desired,
        gap: &Gap<'_>,
    ) -> Result<Vec<LastRecovery>, ClientError> {
        let names = (stream.account.as_str(), stream.name.as_str());
        let report = observation.nodes.recovery_history(gap.url, Some(names)).await;
        self.metrics.node_called(NodeCall::Observe, report.is_ok());
        let history = report?.replicas.pop().map(|replica| replica.history).unwrap_or_default();
        Ok(gap.reported.missed(&gap.last, &history.recoveries))
    }
}
