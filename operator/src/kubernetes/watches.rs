//! Watches that notice a dead connection.
//!
//! An idle watch looks like one whose packets are dropped. The API server is therefore asked to end each watch early,
//! and longer silence is an error. A watch resumes from its last resource version, without listing again.

use std::fmt::Debug;
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use kube_client::core::DeserializeGuard;
use kube_client::{Api, Resource};
use kube_runtime::{WatchStreamExt as _, watcher};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use tracing::warn;

use crate::kubernetes::served;
use crate::kubernetes::writes::code;

/// A watched object; one that cannot be read does not end the watch.
pub(crate) type Guarded<K> = DeserializeGuard<K>;

const WATCH_SECONDS: u32 = 20;
/// Read timeout of the client. It expires before kube-runtime's idle timeout, 5 s after the watch's end, which
/// reconnects without a log line. Twice this is under a minute: the first retry may draw a dead pooled connection.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(24);

/// A watcher with backoff that logs its errors and yields none.
///
/// A controller pauses all its watches after an error in any, for twice as long each time. Eight that fail together
/// would stop it for minutes.
pub(crate) fn watch<K>(
    api: Api<K>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<watcher::Event<K>>> + Send + 'static
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let resource = api.resource_url().to_owned();
    watcher(api, config.timeout(WATCH_SECONDS))
        .filter(|event| {
            // `served` reports a missing CRD. It must not grow the backoff, which would delay the recovery.
            let is_missing = event.as_ref().is_err_and(says_kind_is_missing);
            async move {
                if is_missing {
                    sleep(served::POLL).await;
                }
                !is_missing
            }
        })
        .inspect_err(move |error| warn!(%resource, %error, "watch failed; reconnecting"))
        .default_backoff()
        .filter(|event| std::future::ready(event.is_ok()))
}

fn says_kind_is_missing(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, WatchStartFailed};
    matches!(error, InitialListFailed(error) | WatchStartFailed(error) if code(error) == Some(404))
}
