//! The admin API's routes for consumers.

use headwater_plan::Step;
use headwater_plan::consumer::wire::{ConsumerChange, ConsumerPage, ConsumerReport};
use headwater_plan::consumer::{self, DesiredConsumer, ObservedConsumer};
use reqwest::Method;
use serde::de::IgnoredAny;

use super::{AdminClient, joined};
use crate::error::{ClientError, FailureClass};

fn path(desired: &DesiredConsumer) -> [&str; 6] {
    ["v1", "streams", &desired.object.account, &desired.stream, "consumers", &desired.object.name]
}

impl AdminClient {
    /// Every page of `GET /v1/consumers`: the durable consumers of the streams that `node` leads.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn consumers(&self, node: &str) -> Result<Vec<ConsumerReport>, ClientError> {
        let (mut url, mut all) = (joined(node, &[])?, Vec::new());
        loop {
            let page: ConsumerPage = self.read(url.as_str(), &["v1", "consumers"]).await?;
            all.extend(page.consumers);
            let Some(next) = page.next else { return Ok(all) };
            url.query_pairs_mut().clear().append_pair("after", &next);
        }
    }

    /// Asks `node` about one consumer. A failure is part of the observation.
    pub async fn observe_consumer(&self, node: &str, desired: &DesiredConsumer) -> ObservedConsumer {
        match self.read::<ConsumerReport>(node, &path(desired)).await {
            Ok(report) => ObservedConsumer::present(node, report),
            Err(error) if error.class() == FailureClass::NotFound => ObservedConsumer::absent(node),
            Err(ClientError::Refused { code, .. }) if code == "no_such_path" => ObservedConsumer::unsupported(),
            Err(error) => ObservedConsumer::unreachable(error.to_string()),
        }
    }

    /// Takes a step of a consumer's plan, at the node that the observation came from.
    ///
    /// # Errors
    /// `Overtaken` among others, if the fence is stale or the consumer has changed since it was observed.
    pub async fn change_consumer(
        &self,
        step: &Step,
        desired: &DesiredConsumer,
        observed: &ObservedConsumer,
        fence: u64,
    ) -> Result<(), ClientError> {
        let (node, path) = (&observed.url, path(desired));
        let IgnoredAny = match consumer::request(step, desired, observed, fence) {
            Some(ConsumerChange::Put(body)) => self.change(node, Method::PUT, &path, &body).await?,
            Some(ConsumerChange::Delete(body)) => self.change(node, Method::DELETE, &path, &body).await?,
            None => {
                let message = format!("{} does not apply to a consumer", step.kind());
                return Err(ClientError::Refused { status: 400, code: String::new(), message });
            }
        };
        Ok(())
    }
}
