//! Consumers as their streams' leaders report them. Settled objects share one listing per node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use headwater_admin_client::ClientError;
use headwater_plan::consumer::wire::ConsumerReport;
use headwater_plan::consumer::{DesiredConsumer, ObservedConsumer};
use headwater_plan::{Step, StreamView};

use super::{Freshness, Observation, Observer, note_refusal};
use crate::clock::now;
use crate::telemetry::metrics::NodeCall;

const LISTING_MAX_AGE: Duration = Duration::from_secs(10);

/// The last listing of each node, by URL.
pub(super) type Listings = HashMap<String, Arc<Mutex<Listing>>>;

#[derive(Debug, Default)]
pub(super) struct Listing {
    at: Option<Instant>,
    /// By account, stream and name.
    consumers: HashMap<(String, String, String), ConsumerReport>,
}

fn key(desired: &DesiredConsumer) -> (String, String, String) {
    (desired.object.account.clone(), desired.stream.clone(), desired.object.name.clone())
}

impl Observer {
    /// Observes a consumer. One that the listing lacks is requested by name.
    pub(crate) async fn consumer(
        &self,
        observation: &Observation,
        desired: &DesiredConsumer,
        freshness: Freshness,
    ) -> ObservedConsumer {
        let url = match desired.locate(&observation.answers, now()) {
            Ok(url) => url,
            Err((reason, why)) => return ObservedConsumer::unknown(reason, why),
        };
        if freshness == Freshness::Cached
            && let Some(report) = self.listed_consumer(observation, url, &key(desired), ConsumerReport::clone).await
        {
            return ObservedConsumer::present(url, report);
        }
        let observed = observation.nodes.observe_consumer(url, desired).await;
        self.metrics.node_called(NodeCall::GetConsumer, !matches!(observed.entry, StreamView::Unknown { .. }));
        observed
    }

    async fn listing(&self, observation: &Observation, url: &str) -> Arc<Mutex<Listing>> {
        let memory = self.memory(&observation.key);
        let mut memory = memory.lock().await;
        memory.consumers.retain(|url, _| observation.answers.iter().any(|answer| answer.url == *url));
        Arc::clone(memory.consumers.entry(url.to_owned()).or_default())
    }

    pub(super) async fn listed_consumer<R>(
        &self,
        observation: &Observation,
        url: &str,
        key: &(String, String, String),
        read: impl FnOnce(&ConsumerReport) -> R,
    ) -> Option<R> {
        let listing = self.listing(observation, url).await;
        // Held during the request, so that concurrent reconciles share it.
        let mut listing = listing.lock().await;
        if listing.at.is_none_or(|at| at.elapsed() >= LISTING_MAX_AGE) {
            listing.consumers.clear();
            let listed = observation.nodes.consumers(url).await;
            self.metrics.node_called(NodeCall::ListConsumers, listed.is_ok());
            for report in listed.unwrap_or_default() {
                listing.consumers.insert((report.account.clone(), report.stream.clone(), report.name.clone()), report);
            }
            listing.at = Some(Instant::now());
        }
        listing.consumers.get(key).map(read)
    }

    /// Takes a step of a consumer's plan.
    ///
    /// # Errors
    /// The node's refusal, or why it did not answer.
    pub(crate) async fn change_consumer(
        &self,
        observation: &Observation,
        step: &Step,
        desired: &DesiredConsumer,
        observed: &ObservedConsumer,
        fence: u64,
    ) -> Result<(), ClientError> {
        let result = observation.nodes.change_consumer(step, desired, observed, fence).await;
        self.metrics.node_called(NodeCall::ChangeConsumer, result.is_ok());
        self.listing(observation, &observed.url).await.lock().await.consumers.remove(&key(desired));
        if let Err(error) = &result {
            note_refusal(&mut *self.memory(&observation.key).lock().await, error);
        }
        result
    }
}
