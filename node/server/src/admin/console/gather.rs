//! Fetches samples from every node, over the peer links.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::wire::{NodeReport, RecoveryReport};
use headwater_core::ids::NodeId;

use super::sample::{Details, ReplicaSample, Summary, Usage};
use super::sampler::Sampler;
use super::status::Group;
use crate::admin::http::relay::{AdminRelay, PeerError};
use crate::runtime::blocking;

/// A node that takes longer is shown as unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node sent no sample.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NoSample {
    #[error("not connected")]
    NotConnected,
    /// The reason why its link was refused.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Call(Arc<PeerError>),
}

impl From<PeerError> for NoSample {
    fn from(error: PeerError) -> Self {
        Self::Call(Arc::new(error))
    }
}

/// A node's part in a survey.
pub(super) struct Surveyed {
    pub(super) node: NodeReport,
    pub(super) summary: Result<Summary, NoSample>,
    /// A release without a console can only report everything at once, so its pages are cut from that report.
    full_report: Option<(Usage, HashMap<u64, ReplicaSample>)>,
}

pub(super) struct Gatherer {
    pub(super) own: NodeId,
    pub(super) sampler: Arc<Sampler>,
    pub(super) relay: Arc<AdminRelay>,
}

impl Gatherer {
    pub(super) async fn summary(&self, node: NodeReport) -> Surveyed {
        let id = NodeId::new(node.node_id);
        let summary = if id == self.own {
            Ok(self.sampler.summary().await)
        } else if !node.up {
            Err(node.refused.clone().map_or(NoSample::NotConnected, NoSample::Refused))
        } else {
            match self.relay.get(id, "/ui/api/sample", TIMEOUT).await {
                Err(PeerError::Refused(_) | PeerError::Malformed(_)) => {
                    match self.relay.get(id, "/v1/recovery", TIMEOUT).await {
                        Ok(report) => return blocking(|| from_full_report(node, report)).await,
                        Err(error) => Err(error.into()),
                    }
                }
                answer => answer.map_err(NoSample::from),
            }
        };
        Surveyed { node, summary, full_report: None }
    }

    /// A node that missed the survey is not asked, so that it does not delay every page.
    pub(super) async fn details(&self, surveyed: &Surveyed, groups: &[Group]) -> Result<Details, NoSample> {
        surveyed.summary.as_ref().map_err(NoSample::clone)?;
        if let Some((usage, all)) = &surveyed.full_report {
            let replicas = groups.iter().filter_map(|group| all.get(&group.id)).cloned().collect();
            return Ok(Details { usage: usage.clone(), replicas });
        }
        let streams: Vec<u64> = groups.iter().filter_map(|group| Some(group.stream?.get())).collect();
        let id = NodeId::new(surveyed.node.node_id);
        if id == self.own {
            return Ok(self.sampler.details(&streams).await);
        }
        let list = streams.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        self.relay.get(id, &format!("/ui/api/sample?streams={list}"), TIMEOUT).await.map_err(NoSample::from)
    }
}

fn from_full_report(node: NodeReport, report: RecoveryReport) -> Surveyed {
    let all: HashMap<u64, ReplicaSample> = report.groups.into_iter().map(|group| (group.group, group.into())).collect();
    let summary = Summary { replicas: all.values().map(ReplicaSample::brief).collect(), ..Summary::default() };
    Surveyed { node, summary: Ok(summary), full_report: Some((Usage { space: report.space, ..Usage::default() }, all)) }
}
