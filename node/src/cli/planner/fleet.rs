//! A client of all the nodes of a cluster. It polls them concurrently, and makes its changes under a fence: a lease
//! whose number lets the cluster reject the requests of a planner that has been superseded.

use std::time::{Duration, Instant};

use futures::future::join_all;
use headwater_admin_client::{AdminClient, ClientError, FailureClass, Member};
use headwater_plan::consumer::{DesiredConsumer, ObservedConsumer};
use headwater_plan::wire::FenceRequest;
use headwater_plan::{NodeAnswer, Request, Step, StreamView};

use super::now;

/// How long a fence lasts unless it is renewed.
const FENCE_TTL: Duration = Duration::from_secs(15);

/// The nodes, and the fence that this process holds.
pub(crate) struct Fleet {
    client: AdminClient,
    members: Vec<Member>,
    holder: String,
    fence: Option<(Instant, u64)>,
}

impl Fleet {
    /// `holder` is the name under which this process asks for fences.
    pub(crate) fn new(client: AdminClient, members: Vec<Member>, holder: String) -> Self {
        Self { client, members, holder, fence: None }
    }

    /// Fetches every node's recovery report concurrently.
    pub(crate) async fn poll(&self) -> Vec<NodeAnswer> {
        join_all(self.members.iter().map(|member| async {
            let report = self.client.recovery(&member.url).await;
            NodeAnswer {
                name: member.name.clone(),
                url: member.url.clone(),
                pod: None,
                at: now(),
                report: report.map_err(|e| e.to_string()),
            }
        }))
        .await
    }

    /// The catalog's entry for a stream, from the first node that answers.
    pub(crate) async fn entry(&self, answers: &[NodeAnswer], account: &str, name: &str) -> StreamView {
        let mut why = Vec::new();
        for answer in answers {
            if let Err(error) = &answer.report {
                why.push(format!("{}: {error}", answer.name));
                continue;
            }
            match self.client.stream(&answer.url, account, name).await {
                Ok(report) => return StreamView::Present(report.into()),
                Err(error) if error.class() == FailureClass::NotFound => return StreamView::Absent,
                Err(error) => why.push(format!("{}: {error}", answer.name)),
            }
        }
        StreamView::Unknown { why: why.join("; ") }
    }

    /// A consumer, from the leader of its stream.
    pub(crate) async fn consumer(&self, answers: &[NodeAnswer], desired: &DesiredConsumer) -> ObservedConsumer {
        match desired.locate(answers, now()) {
            Ok(url) => self.client.observe_consumer(url, desired).await,
            Err((reason, why)) => ObservedConsumer::unknown(reason, why),
        }
    }

    /// Takes a step of a consumer's plan.
    pub(crate) async fn change_consumer(
        &mut self,
        answers: &[NodeAnswer],
        step: &Step,
        desired: &DesiredConsumer,
        observed: &ObservedConsumer,
    ) -> Result<(), ClientError> {
        let fence = self.fence(answers).await?;
        let result = self.client.change_consumer(step, desired, observed, fence).await;
        if result.as_ref().is_err_and(|error| error.class() == FailureClass::Overtaken) {
            self.fence = None;
        }
        result
    }

    /// This process's fencing number. The fence is acquired on first use, and renewed after half of its lifetime.
    pub(crate) async fn fence(&mut self, answers: &[NodeAnswer]) -> Result<u64, ClientError> {
        if let Some((since, number)) = self.fence
            && since.elapsed() < FENCE_TTL / 2
        {
            return Ok(number);
        }
        let ttl_ms = u64::try_from(FENCE_TTL.as_millis()).unwrap_or(u64::MAX);
        let ask = FenceRequest { holder: self.holder.clone(), ttl_ms };
        let started = Instant::now();
        let mut last = ClientError::nobody(self.members.len());
        for answer in answering(answers, None) {
            match self.client.fence(&answer.url, &ask).await {
                Ok(fence) => {
                    self.fence = Some((started, fence.number));
                    return Ok(fence.number);
                }
                Err(error) if error.class() == FailureClass::Transient => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Releases the fence, so that another planner need not wait for it to expire.
    pub(crate) async fn release(&mut self) {
        if self.fence.take().is_none() {
            return;
        }
        let ask = FenceRequest { holder: self.holder.clone(), ttl_ms: 0 };
        for member in &self.members {
            if self.client.fence(&member.url, &ask).await.is_ok() {
                return;
            }
        }
    }

    /// Sends a change to one node after another, starting with `first`, until one accepts or permanently refuses it.
    pub(crate) async fn send(
        &mut self,
        answers: &[NodeAnswer],
        first: Option<&str>,
        (account, name): (&str, &str),
        request: &Request,
    ) -> Result<(), ClientError> {
        let mut result = Err(ClientError::nobody(self.members.len()));
        for answer in answering(answers, first) {
            result = self.client.send(&answer.url, account, name, request).await;
            match &result {
                Err(error) if error.class() == FailureClass::Transient => {}
                _ => break,
            }
        }
        if result.as_ref().is_err_and(|error| error.class() == FailureClass::Overtaken) {
            self.fence = None;
        }
        result
    }
}

/// The nodes that answered, starting with `first`.
fn answering<'a>(answers: &'a [NodeAnswer], first: Option<&str>) -> Vec<&'a NodeAnswer> {
    let mut nodes: Vec<&NodeAnswer> = answers.iter().filter(|a| a.report.is_ok()).collect();
    nodes.sort_by_key(|answer| first != Some(answer.name.as_str()));
    nodes
}
