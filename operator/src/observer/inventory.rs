//! What a cluster holds, for the decisions about Restores.

use headwater_plan::backup::StoredStream;

use super::{Observation, Observer, answering};
use crate::telemetry::metrics::NodeCall;

impl Observer {
    /// Every stream in the catalog, from the first node that can answer.
    pub(crate) async fn inventory(&self, observation: &Observation) -> Option<Vec<StoredStream>> {
        for answer in answering(observation) {
            let streams = observation.nodes.inventory(&answer.url).await;
            self.metrics.node_called(NodeCall::Observe, streams.is_ok());
            if let Ok(streams) = streams {
                return Some(streams);
            }
        }
        None
    }
}

impl Observation {
    /// Whether a node reports a replica of a stream.
    pub(crate) fn has_streams(&self) -> bool {
        let reports = self.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        reports.flat_map(|report| &report.groups).any(|group| !group.stream.is_empty())
    }

    /// Whether a node reports a replica with a message.
    pub(crate) fn has_messages(&self) -> bool {
        let replicas = self.details.iter().flat_map(|details| details.replicas.values());
        replicas.filter_map(|replica| replica.contents.as_ref()).any(|contents| contents.messages > 0)
    }
}
