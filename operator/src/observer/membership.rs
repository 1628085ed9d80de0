//! Reads and changes a cluster's list of nodes.

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::qualified_name;
use headwater_plan::wire::NodesReport;
use headwater_plan::{StreamView, scale};

use super::{MembershipChange, Observation, Observer, answering};
use crate::telemetry::metrics::NodeCall;

impl Observer {
    /// The cluster's nodes, from the first node whose catalog is current.
    ///
    /// # Errors
    /// The last node's failure.
    pub(crate) async fn members(&self, observation: &Observation) -> Result<NodesReport, ClientError> {
        let mut last = ClientError::nobody(observation.answers.len());
        for answer in answering(observation) {
            let members = observation.nodes.nodes(&answer.url).await;
            self.metrics.node_called(NodeCall::Observe, members.is_ok());
            match members {
                // A stale catalog may lack nodes and their replicas.
                Ok(members) if members.current => return Ok(members),
                Ok(_) => {}
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Checks that no stream has more replicas than `nodes`. A request to leave is checked only against the next
    /// smaller size, so without this some nodes could leave before the scale-in turns out to be impossible.
    ///
    /// # Errors
    /// A refusal in the form that nodes use, or that no node could answer.
    pub(crate) async fn may_shrink_to(&self, observation: &Observation, nodes: usize) -> Result<(), ClientError> {
        let reports = observation.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let mut short = Vec::new();
        for (account, name) in scale::larger_than(nodes, reports) {
            // Only the first few streams are named, so skip the lookup for what may be thousands of others.
            if short.len() >= scale::NAMED_MAX {
                short.push((qualified_name(account, name), nodes + 1));
                continue;
            }
            match self.entry(observation, account, name).await {
                StreamView::Present(stream) if stream.replicas() > nodes => {
                    short.push((qualified_name(account, name), stream.replicas()))
                }
                StreamView::Present(_) | StreamView::Absent => {}
                StreamView::Unknown { .. } => return Err(ClientError::nobody(observation.answers.len())),
            }
        }
        let short: Vec<_> = short.iter().map(|(name, replicas)| (name.as_str(), *replicas)).collect();
        match scale::too_few(nodes, &short) {
            Some(message) => Err(ClientError::Refused { status: 409, code: "too_few_nodes".to_owned(), message }),
            None => Ok(()),
        }
    }

    /// Asks the cluster to drain a node, to keep it, or to remove it permanently.
    ///
    /// # Errors
    /// The refusal, or the last node's failure.
    pub(crate) async fn order(
        &self,
        observation: &Observation,
        order: MembershipChange<'_>,
    ) -> Result<(), ClientError> {
        let fence = self.fence(observation).await?;
        let mut last = Err(ClientError::nobody(observation.answers.len()));
        for answer in answering(observation) {
            let (nodes, via) = (&observation.nodes, &answer.url);
            last = match order {
                MembershipChange::Leave(node) => nodes.leave(via, node, fence).await.map(|_| ()),
                MembershipChange::Stay(node) => nodes.stay(via, node, fence).await.map(|_| ()),
                MembershipChange::Forget(node) => nodes.forget(via, node, fence).await,
            };
            self.metrics.node_called(NodeCall::Membership, last.is_ok());
            if last.as_ref().err().is_none_or(|error| error.class() != FailureClass::Transient) {
                break;
            }
        }
        last
    }
}
