//! Watches that notice a dead connection.
//!
//! An idle watch looks like one whose packets are dropped. The API server is therefore asked to end each watch early,
//! and longer silence is an error. A watch resumes from its last resource version, without listing again.

use std::fmt::Debug;
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kube_client::core::DeserializeGuard;
use kube_client::{Api, Resource};
use kube_runtime::reflector::Store;
use kube_runtime::watcher::Event;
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
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send + 'static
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

/// The objects that are added or changed, from events that have passed through the writer of `store`.
///
/// A list reaches the store only after its last page, and a controller reconciles what is in the store. So listed
/// objects are held back until then.
pub(crate) fn stored_objects<K>(
    events: impl Stream<Item = watcher::Result<Event<K>>>,
    store: Store<K>,
) -> impl Stream<Item = watcher::Result<K>>
where
    K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
{
    events.flat_map(move |event| match event {
        Ok(Event::Apply(object)) => stream::iter([Ok(object)]).boxed(),
        Ok(Event::InitDone) => stream::iter(store.state()).map(|object| Ok(K::clone(&object))).boxed(),
        Ok(Event::Init | Event::InitApply(_) | Event::Delete(_)) => stream::empty().boxed(),
        Err(error) => stream::iter([Err(error)]).boxed(),
    })
}

fn says_kind_is_missing(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, WatchStartFailed};
    matches!(error, InitialListFailed(error) | WatchStartFailed(error) if code(error) == Some(404))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube_client::ResourceExt as _;
    use kube_runtime::reflector::{self, ObjectRef};

    use super::*;

    #[tokio::test]
    async fn a_listed_object_triggers_only_once_the_store_has_it() {
        let object = |name: &str, version: &str| -> ConfigMap {
            serde_json::from_value(serde_json::json!({"metadata": {"name": name, "resourceVersion": version}})).unwrap()
        };
        let first = [Event::Init, Event::InitApply(object("edited", "1")), Event::InitDone];
        let again = [object("edited", "2"), object("new", "3")].map(Event::InitApply);
        let last = [Event::InitDone, Event::Apply(object("new", "4")), Event::Delete(object("new", "5"))];
        let events = first.into_iter().chain([Event::Init]).chain(again).chain(last);
        let (reader, writer) = reflector::store();
        let triggers = stored_objects(stream::iter(events).map(Ok).reflect(writer), reader.clone()).map(|object| {
            let object = object.unwrap();
            assert_eq!(reader.get(&ObjectRef::from_obj(&object)).as_deref(), Some(&object));
            object.resource_version().unwrap()
        });
        let mut versions: Vec<_> = triggers.collect().await;
        versions.sort();
        assert_eq!(versions, ["1", "2", "3", "4"]);
    }
}
