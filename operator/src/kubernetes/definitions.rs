//! The state of our CRDs on the API server: older than this operator, or being deleted.

use std::time::Duration;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube_client::api::GetParams;
use kube_client::core::Request;
use kube_client::{Api, Client, Resource};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use headwater_crds::crd::unknown_fields;
use headwater_crds::{GROUP, VERSION};

use crate::kubernetes::writes::code;

/// Pause between checks for an outdated CRD.
const POLL: Duration = Duration::from_secs(10);
/// Time for discovery to reflect that a CRD is terminating.
const DISCOVERY_LAG: Duration = Duration::from_secs(3);

/// Paths such as `Stream.status.messages` that the installed CRDs lack.
static UNKNOWN_FIELDS: RwLock<Vec<String>> = RwLock::new(Vec::new());

/// Whether the kind's CRD is being deleted, which deletes its objects without passing admission.
///
/// # Errors
/// The API server's. No data may be deleted then.
pub(crate) async fn is_terminating<K: Resource<DynamicType = ()>>(
    client: &Client,
    deletion_seen: Instant,
) -> kube_client::Result<bool> {
    let plural = K::plural(&()).into_owned();
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    match definitions.get_metadata(&format!("{plural}.{GROUP}")).await {
        Ok(definition) => return Ok(definition.metadata.deletion_timestamp.is_some()),
        Err(error) if code(&error) != Some(403) => return Err(error),
        Err(_) => {}
    }
    // An operator with a namespaced Role cannot read CRDs, but discovery drops `create` from a terminating kind.
    sleep_until(deletion_seen + DISCOVERY_LAG).await;
    let served = client.list_api_group_resources(&format!("{GROUP}/{VERSION}")).await?;
    Ok(!served.resources.iter().any(|kind| kind.name == plural && kind.verbs.iter().any(|verb| verb == "create")))
}

/// Finds the fields that the installed CRDs lack, and keeps checking in the background until there are none.
pub(crate) async fn follow(client: Client) {
    let mut is_current = compare(&client).await;
    tokio::spawn(async move {
        while !is_current {
            sleep(POLL).await;
            is_current = compare(&client).await;
        }
    });
}

async fn find_unknown_fields(client: &Client) -> anyhow::Result<Vec<String>> {
    let request = Request::new(format!("/openapi/v3/apis/{GROUP}")).get(VERSION, &GetParams::default())?;
    let served = client.request_text(request).await?;
    // With little CPU this takes seconds, and the runtime's only thread has the Lease to renew.
    spawn_blocking(move || Ok(unknown_fields(&serde_json::from_str(&served)?))).await?
}

async fn compare(client: &Client) -> bool {
    let unknown = match find_unknown_fields(client).await {
        Ok(unknown) => unknown,
        Err(error) => {
            warn!(%error, "cannot tell whether the installed CRDs are those of this operator");
            return false;
        }
    };
    let mut recorded = UNKNOWN_FIELDS.write();
    if !unknown.is_empty() && *recorded != unknown {
        let missing = unknown.join(", ");
        warn!(missing, "the installed CRDs are older than this operator: upgrade the headwater-crds chart");
    }
    *recorded = unknown;
    recorded.is_empty()
}

/// The status without the fields that the installed CRD lacks: server-side apply would reject all of it.
pub(crate) fn storable_json(kind: &str, status: &impl Serialize) -> Value {
    let (mut status, prefix) = (json!(status), format!("{kind}.status."));
    let unknown = UNKNOWN_FIELDS.read();
    for path in unknown.iter().filter_map(|path| path.strip_prefix(&prefix)) {
        remove(&mut status, path);
    }
    status
}

/// The status as it would be read back, for comparison with the published one.
pub(crate) fn storable<S: Serialize + DeserializeOwned>(kind: &str, status: S) -> S {
    if UNKNOWN_FIELDS.read().is_empty() {
        return status;
    }
    serde_json::from_value(storable_json(kind, &status)).unwrap_or(status)
}

fn remove(value: &mut Value, path: &str) {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| remove(item, path)),
        (Value::Object(fields), None) => drop(fields.remove(path)),
        (Value::Object(fields), Some((field, rest))) => {
            if let Some(inner) = fields.get_mut(field) {
                remove(inner, rest);
            }
        }
        _ => {}
    }
}
