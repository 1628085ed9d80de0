//! Which of our kinds the API server serves, and which of those the operator may list.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use kube_client::api::ListParams;
use kube_client::{Api, Client, CustomResourceExt as _, Resource};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use headwater_crds::{
    Account, Backup, Consumer, GROUP, KeyValue, ObjectStore, Restore, Stream, StreamCluster, User, VERSION,
};
use headwater_plan::failure::RESTORE_CRDS;

use crate::kubernetes::writes::{code, error_message};

/// Pause between two checks.
pub(crate) const POLL: Duration = Duration::from_secs(10);
/// The same while the operator is not ready.
const UNREADY_POLL: Duration = Duration::from_secs(2);
/// How often the controllers check whether they may start.
const STARTUP_POLL: Duration = Duration::from_millis(50);
/// Pause between two log lines about the same missing CRDs.
const REMINDER: Duration = Duration::from_secs(300);

static KINDS: Mutex<Kinds> = Mutex::new(Kinds { missing: None, unlisted: BTreeMap::new() });

/// Kinds by the name of their CRD.
struct Kinds {
    /// Those that discovery lacks; `None` until it has answered.
    missing: Option<Vec<String>>,
    /// Those whose controller waits to start, with the status that listing them got.
    unlisted: BTreeMap<String, u16>,
}

fn crd_name<K: Resource<DynamicType = ()>>() -> String {
    format!("{}.{GROUP}", K::plural(&()))
}

/// The names of all our CRDs.
pub(crate) fn all() -> [&'static str; 9] {
    [
        StreamCluster::crd_name(),
        Stream::crd_name(),
        Consumer::crd_name(),
        KeyValue::crd_name(),
        ObjectStore::crd_name(),
        Account::crd_name(),
        User::crd_name(),
        Backup::crd_name(),
        Restore::crd_name(),
    ]
}

/// The CRDs that are not installed.
pub(crate) fn missing() -> Vec<String> {
    KINDS.lock().missing.clone().unwrap_or_default()
}

/// The missing CRDs that every release has had. The operator is not ready without them.
pub(crate) fn missing_essentials() -> Vec<String> {
    let essential = [StreamCluster::crd_name(), Stream::crd_name()];
    missing().into_iter().filter(|name| essential.contains(&name.as_str())).collect()
}

/// The installed CRDs whose objects the operator may not list.
pub(crate) fn forbidden() -> Vec<String> {
    let missing = missing();
    let is_forbidden = |(name, status): &(&String, &u16)| **status == 403 && !missing.contains(name);
    KINDS.lock().unlisted.iter().filter(is_forbidden).map(|(name, _)| name.clone()).collect()
}

/// Whether both discovery and a listing say that the kind does not exist, so that it certainly has no objects.
pub(crate) fn is_absent<K: Resource<DynamicType = ()>>() -> bool {
    let name = crd_name::<K>();
    missing().contains(&name) && KINDS.lock().unlisted.get(&name) == Some(&404)
}

/// Follows discovery, and logs what is missing. Never returns.
pub(crate) async fn follow(client: Client) {
    let mut logged = Instant::now();
    loop {
        match discover(&client).await {
            Ok(missing) => {
                let before = KINDS.lock().missing.replace(missing.clone()).unwrap_or_default();
                if !missing.is_empty() && (missing != before || logged.elapsed() >= REMINDER) {
                    warn!(missing = missing.join(", "), "CustomResourceDefinitions missing: {RESTORE_CRDS}");
                    logged = Instant::now();
                } else if missing != before {
                    info!("all CustomResourceDefinitions are installed");
                }
            }
            Err(error) => warn!(%error, "the Kubernetes API does not answer"),
        }
        let is_ready = KINDS.lock().missing.is_some() && missing_essentials().is_empty();
        sleep(if is_ready { POLL } else { UNREADY_POLL }).await;
    }
}

async fn discover(client: &Client) -> kube_client::Result<Vec<String>> {
    let served = match client.list_api_group_resources(&format!("{GROUP}/{VERSION}")).await {
        Ok(list) => list.resources.into_iter().map(|resource| format!("{}.{GROUP}", resource.name)).collect(),
        Err(error) if code(&error) == Some(404) => Vec::new(),
        Err(error) => return Err(error),
    };
    Ok(all().into_iter().map(str::to_owned).filter(|name| !served.contains(name)).collect())
}

/// Waits until [`follow`] has seen the StreamCluster CRD, without which no kind can be reconciled.
pub(crate) async fn until_clusters_are_served() {
    let is_served = |missing: &Vec<String>| !missing.contains(&crd_name::<StreamCluster>());
    while !KINDS.lock().missing.as_ref().is_some_and(is_served) {
        sleep(STARTUP_POLL).await;
    }
}

/// Waits until the kind is installed and RBAC allows listing it.
pub(crate) async fn until_listable<K>(api: Api<K>)
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    while let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await {
        // The watch retries other failures by itself.
        let Some(status @ (403 | 404)) = code(&error) else { break };
        if KINDS.lock().unlisted.insert(crd_name::<K>(), status).is_none() {
            warn!(kind = %K::kind(&()), error = error_message(&error), "this kind is ignored until its CRD and RBAC are installed");
        }
        sleep(POLL).await;
    }
    KINDS.lock().unlisted.remove(&crd_name::<K>());
}
