//! Records the API calls of a reconcile, so that its failure can name the call that failed or never returned.
//!
//! The record is a task-local, which the client fills in. No call site takes part, so an error that one of them ignores
//! is recorded too.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response};
use kube_client::client::Body;
use kube_client::core::Status;
use kube_client::{Client, Error};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::timeout;

use headwater_plan::failure::{Call, Failure};

use crate::kubernetes::writes::code;

tokio::task_local! {
    static TRACE: Trace;
}

type Trace = Arc<Mutex<Calls>>;

/// Both lists have the oldest first.
#[derive(Default)]
struct Calls {
    in_flight: Vec<Call>,
    failed: Vec<Failure>,
}

impl Calls {
    fn outage_since(&self, start: usize) -> Option<Failure> {
        self.failed.iter().skip(start).find(|failure| failure.is_outage()).cloned()
    }

    /// The error, with the last call that ended like it.
    fn explain(&self, error: &Error) -> Failure {
        if let Error::Service(inner) = error
            && let Some(explained) = inner.downcast_ref::<Failure>()
        {
            return explained.clone();
        }
        let is_same = |failure: &&Failure| matches!(failure, Failure::Api { code: its, .. } if *its == code(error));
        self.failed.iter().rfind(is_same).cloned().unwrap_or_else(|| failure(None, error))
    }
}

/// A client whose calls are recorded while [`trace`] runs.
pub(crate) fn traced(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    Client::new(tower::service_fn(move |request| send(client.clone(), request)), namespace)
}

/// Runs `work` for at most `limit`. There is both a result and a failure if it has ignored an outage of the API server.
pub(crate) async fn trace<T>(
    limit: Duration,
    work: impl Future<Output = kube_client::Result<T>>,
) -> (Option<T>, Option<Failure>) {
    let trace = Trace::default();
    let ended = TRACE.scope(Arc::clone(&trace), timeout(limit, work)).await;
    let calls = trace.lock();
    match ended {
        Ok(Ok(result)) => (Some(result), calls.outage_since(0)),
        Ok(Err(error)) => (None, Some(calls.explain(&error))),
        Err(_) => (None, Some(Failure::Timeout { call: calls.in_flight.first().cloned(), limit })),
    }
}

/// Runs `work`, and also returns the first outage of the API server that it met.
pub(crate) async fn with_outage<T>(work: impl Future<Output = T>) -> (T, Option<Failure>) {
    let trace = TRACE.try_with(Trace::clone).unwrap_or_default();
    let start = trace.lock().failed.len();
    let result = TRACE.scope(Arc::clone(&trace), work).await;
    let outage = trace.lock().outage_since(start);
    (result, outage)
}

/// The client's worker only creates this future. The caller polls it, so it sees the caller's task-local.
async fn send(client: Client, request: Request<Body>) -> kube_client::Result<Response<Body>> {
    let Ok(trace) = TRACE.try_with(Trace::clone) else { return client.send(request).await };
    let posted = request.body().try_clone().filter(|_| request.method() == Method::POST);
    let posted = posted.unwrap_or_else(Body::empty).collect_bytes().await?;
    let posted: Value = serde_json::from_slice(&posted).unwrap_or_default();
    let call = Call::new(
        request.method().as_str(),
        request.uri().path(),
        request.uri().query().unwrap_or_default(),
        posted["metadata"]["name"].as_str(),
    );
    trace.lock().in_flight.push(call.clone());
    // A reconcile opens no watch, so every body ends.
    let answer = async {
        let (head, body) = client.send(request).await?.into_parts();
        Ok::<_, Error>(Response::from_parts(head, body.collect_bytes().await?))
    }
    .await;
    let mut calls = trace.lock();
    if let Some(at) = calls.in_flight.iter().position(|other| *other == call) {
        calls.in_flight.remove(at);
    }
    match &answer {
        Ok(response) if response.status().is_success() => {}
        Ok(response) => {
            let message = serde_json::from_slice::<Status>(response.body())
                .map_or_else(|_| String::from_utf8_lossy(response.body()).trim().to_owned(), |status| status.message);
            calls.failed.push(Failure::Api { call: Some(call), code: Some(response.status().as_u16()), message });
        }
        Err(error) => calls.failed.push(failure(Some(call), error)),
    }
    answer.map(|response| response.map(Body::from))
}

fn failure(call: Option<Call>, error: &Error) -> Failure {
    let message = match error {
        Error::Api(status) => status.message.clone(),
        // The outer errors say only which layer has failed.
        other => std::iter::successors(other.source(), |cause| (*cause).source())
            .last()
            .map_or_else(|| other.to_string(), ToString::to_string),
    };
    Failure::Api { call, code: code(error), message }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;
    use kube_client::Api;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    /// Secrets whose name is the status of the answer. Any other never gets one.
    fn secrets() -> Api<Secret> {
        let server = tower::service_fn(|request: Request<Body>| {
            let status = request.uri().path().rsplit('/').next().unwrap().parse::<u16>();
            async move {
                let Ok(status) = status else { return std::future::pending().await };
                Response::builder().status(status).body(Body::from(b"why".to_vec()))
            }
        });
        Api::default_namespaced(traced(Client::new(server, "shop")))
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_names_the_call_that_failed_or_hung() {
        let api = secrets();
        for (name, text) in [("403", "get Secret 403 failed with status 403: why"), ("x", "get Secret x timed out")] {
            let work = async {
                assert!(api.get("404").await.is_err());
                api.get(name).await
            };
            let (result, failure) = trace(LIMIT, Box::pin(work)).await;
            assert!(result.is_none() && failure.as_ref().unwrap().to_string().starts_with(text), "{failure:?}");
        }
    }

    #[tokio::test]
    async fn an_ignored_outage_is_a_failure_but_an_ignored_verdict_is_not() {
        let api = secrets();
        for (name, is_failure) in [("500", true), ("403", false), ("404", false)] {
            let (result, failure) = trace(LIMIT, Box::pin(async { Ok(api.get(name).await.is_ok()) })).await;
            assert_eq!((result, failure.is_some()), (Some(false), is_failure), "{name}");
        }
    }
}
