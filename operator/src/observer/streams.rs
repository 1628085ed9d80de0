//! Reads and changes streams through the admin API.

use std::collections::BTreeMap;

use tracing::debug;

use headwater_admin_client::{ClientError, FailureClass};
use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, StreamCluster};
use headwater_plan::preview::cluster::{Stop, emptied_by, with_messages};
use headwater_plan::wire::streams::StreamList;
use headwater_plan::wire::{DetailedReport, FullReport};
use headwater_plan::{NodeAnswer, Request, StreamView, floor, status};

use super::{Details, Observation, Observer, answering, node_name, note_refusal};
use crate::clock::now;
use crate::telemetry::metrics::NodeCall;

impl Observer {
    /// A stream's catalog entry, from the first node that can answer.
    pub(crate) async fn entry(&self, observation: &Observation, account: &str, name: &str) -> StreamView {
        let mut why = Vec::new();
        for answer in answering(observation) {
            let report = observation.nodes.stream(&answer.url, account, name).await;
            self.metrics.node_called(NodeCall::Observe, report.is_ok());
            match report {
                Ok(report) => return StreamView::Present(report.into()),
                Err(error) if error.class() == FailureClass::NotFound => return StreamView::Absent,
                Err(error) => why.push(format!("{}: {error}", answer.name)),
            }
        }
        if why.is_empty() {
            why = observation
                .answers
                .iter()
                .filter_map(|answer| Some(format!("{}: {}", answer.name, answer.report.as_ref().err()?)))
                .collect();
        }
        StreamView::Unknown { why: why.join("; ") }
    }

    /// The list of streams from the node whose copy of the catalog was the most recent in this poll, or from the next
    /// if that one has stopped since.
    ///
    /// # Errors
    /// That of the last node that was asked.
    pub(crate) async fn stream_list(
        &self,
        observation: &Observation,
        unless_index: Option<u64>,
    ) -> Result<StreamList, ClientError> {
        let mut result = Err(ClientError::nobody(observation.answers.len()));
        for answer in observation.by_catalog_recency() {
            result = observation.nodes.streams(&answer.url, unless_index).await;
            let Err(error) = &result else { break };
            debug!(node = %answer.name, %error, "the streams cannot be listed");
            if error.class() != FailureClass::Transient {
                break;
            }
        }
        result
    }

    /// The in-memory streams that lose messages when `pod` restarts, or else when all pods stop.
    pub(crate) async fn emptied(&self, observation: &Observation, pod: Option<&str>) -> BTreeMap<String, Option<u64>> {
        let nodes = observation.answers.iter().zip(&observation.details);
        let stopped = nodes.filter(|(answer, _)| pod.is_none() || answer.pod.as_deref() == pod);
        let full = |(answer, details): (&NodeAnswer, &Details)| {
            let report = answer.report.clone().ok()?;
            let detailed = DetailedReport { report, details: details.replicas.clone(), resources: None };
            Some(FullReport { detailed, replays: details.replays.clone(), paused_streams: None })
        };
        let reports: Vec<FullReport> = stopped.filter_map(full).collect();
        let stop = if pod.is_some() { Stop::OneAtATime } else { Stop::Together };
        let emptied = |streams| with_messages(reports.iter().flat_map(|node| emptied_by(stop, node, streams)));
        let candidates = emptied(None);
        if stop == Stop::Together || candidates.is_empty() {
            return candidates;
        }
        let streams = self.stream_list(observation, None).await.ok().and_then(|list| list.streams);
        emptied(streams.as_deref())
    }

    /// The cluster's condition for streams below its floor. It stays as it is while the nodes cannot say.
    pub(crate) async fn floor_warning(&self, observation: &Observation, cluster: &StreamCluster) -> Option<Condition> {
        if !floor::is_set(cluster) {
            return None;
        }
        let listed = match self.stream_list(observation, None).await {
            Ok(list) => list.streams,
            // Nodes before 0.3.0.
            Err(ClientError::Refused { status: 404, .. }) => None,
            Err(_) => {
                let previous = &cluster.status.as_ref()?.conditions;
                return previous.iter().find(|it| it.r#type == Warning::BelowFloor.as_str()).cloned();
            }
        };
        status::cluster_floor_warning(cluster, listed.as_deref(), observation.replicas(), now())
    }

    /// Tells a node to accept the unsynced losses that it noticed up to `until`.
    ///
    /// # Errors
    /// The node's refusal or failure.
    pub(crate) async fn accept_unsynced(
        &self,
        observation: &Observation,
        (account, name): (&str, &str),
        node: &str,
        until: &str,
    ) -> Result<(), ClientError> {
        let answer = answering(observation).find(|answer| node_name(answer) == node);
        let url = &answer.ok_or_else(|| ClientError::nobody(1))?.url;
        let result = observation.nodes.accept_unsynced(url, account, name, until).await;
        self.metrics.node_called(NodeCall::AcceptLoss, result.is_ok());
        if result.is_ok() {
            self.memory(&observation.key).lock().await.changed.insert((account.to_owned(), name.to_owned()));
        }
        result
    }

    /// Sends a change to one node after another, starting with `first`, until one accepts it or fails with an error
    /// that is not transient.
    ///
    /// # Errors
    /// The refusal, or the last node's failure.
    pub(crate) async fn send(
        &self,
        observation: &Observation,
        first: Option<&str>,
        (account, name): (&str, &str),
        request: &Request,
    ) -> Result<(), ClientError> {
        let call = match request {
            Request::Put(_) => NodeCall::PutStream,
            Request::Delete(_) => NodeCall::DeleteStream,
            Request::Durability(_) => NodeCall::DurabilityStep,
            Request::Transfer(_) => NodeCall::Leadership,
        };
        let send = |url| observation.nodes.send(url, account, name, request);
        self.change_stream(observation, first, (account, name), call, send).await
    }

    /// Like [`Self::send`], for any request that `send` makes to a node's URL.
    pub(super) async fn change_stream<'a, F: Future<Output = Result<(), ClientError>>>(
        &self,
        observation: &'a Observation,
        first: Option<&str>,
        (account, name): (&str, &str),
        call: NodeCall,
        send: impl Fn(&'a str) -> F,
    ) -> Result<(), ClientError> {
        let mut nodes: Vec<_> = answering(observation).collect();
        nodes.sort_by_key(|answer| first != Some(node_name(answer)));
        let mut result = Err(ClientError::nobody(observation.answers.len()));
        for answer in nodes {
            result = send(&answer.url).await;
            self.metrics.node_called(call, result.is_ok());
            match &result {
                Err(error) if error.class() == FailureClass::Transient => {
                    debug!(node = %answer.name, %error, "change not accepted; trying the next node");
                }
                _ => break,
            }
        }
        let memory = self.memory(&observation.key);
        let mut memory = memory.lock().await;
        // Even a failed request may have changed the stream, so the cached poll is stale.
        memory.changed.insert((account.to_owned(), name.to_owned()));
        if let Err(error) = &result {
            note_refusal(&mut memory, error);
        }
        result
    }
}
