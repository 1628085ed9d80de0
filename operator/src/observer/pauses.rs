//! Reads and sets the pauses that the nodes keep (ADR 85).

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_admin_client::ClientError;
use headwater_crds::ReplicaRole;
use headwater_plan::NodeAnswer;
use headwater_plan::wire::pause::{PausedStream, StreamPause};
use headwater_plan::wire::{GroupReport, Owner};

use super::{Observation, Observer};
use crate::telemetry::metrics::NodeCall;

/// The owners of paused streams, by account and name.
pub(crate) type Pauses = BTreeMap<(String, String), Owner>;

/// A node, its replica of the catalog, and the pauses in that.
type Catalog<'a> = (&'a NodeAnswer, &'a GroupReport, Option<&'a Pauses>);

fn recency((_, catalog, _): &Catalog<'_>) -> (u64, bool, u64) {
    (catalog.term, catalog.role == ReplicaRole::Leader, catalog.watermarks.applied)
}

pub(super) fn by_name(streams: Vec<PausedStream>) -> Pauses {
    streams.into_iter().map(|stream| ((stream.account, stream.name), stream.owner)).collect()
}

impl Observation {
    /// From the catalog's leader, or else its most recent copy. `None` if that node's release keeps no pauses.
    pub(crate) fn pauses(&self) -> Option<&Pauses> {
        self.catalogs().max_by_key(recency)?.2
    }

    /// The nodes with a copy of the catalog, beginning with its leader, or else the most recent copy.
    pub(super) fn by_catalog_recency(&self) -> Vec<&NodeAnswer> {
        let mut catalogs: Vec<_> = self.catalogs().collect();
        catalogs.sort_by_key(recency);
        catalogs.into_iter().rev().map(|(answer, ..)| answer).collect()
    }

    /// Whether a node would ignore a pause if it led the catalog.
    pub(crate) fn has_node_without_pauses(&self) -> bool {
        self.catalogs().any(|(.., pauses)| pauses.is_none())
    }

    fn catalogs(&self) -> impl Iterator<Item = Catalog<'_>> {
        self.answers.iter().zip(&self.details).filter_map(|(answer, details)| {
            let catalog = answer.report.as_ref().ok()?.groups.iter().find(|group| group.stream.is_empty())?;
            Some((answer, catalog, details.paused.as_ref()))
        })
    }
}

impl Observer {
    /// The last poll of each cluster that has a paused stream.
    pub(crate) async fn polls_with_pauses(&self) -> Vec<Arc<Observation>> {
        let mut polls = Vec::new();
        for memory in self.memories() {
            let last = memory.lock().await.round.as_ref().map(|(_, round)| Arc::clone(round));
            polls.extend(last.filter(|poll| poll.pauses().is_some_and(|pauses| !pauses.is_empty())));
        }
        polls
    }

    /// # Errors
    /// The refusal of the fence or of the change, or the last node's failure.
    pub(crate) async fn set_pause(
        &self,
        observation: &Observation,
        (account, name): (&str, &str),
        owner: &Owner,
        paused: bool,
    ) -> Result<(), ClientError> {
        let pause = &StreamPause { paused, owner: owner.clone(), fence: self.fence(observation).await? };
        let send = |url| observation.nodes.pause(url, account, name, pause);
        self.change_stream(observation, None, (account, name), NodeCall::PauseStream, send).await
    }
}
