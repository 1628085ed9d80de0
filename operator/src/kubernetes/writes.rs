//! Writes to our own kinds: status by server-side apply, finalizers by guarded patch.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube_client::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube_client::core::Resource;
use kube_client::{Api, Client, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use headwater_crds::{Condition, STREAM_FINALIZER};

use crate::kubernetes::definitions::storable_json;

/// Field manager of every server-side apply but [`write_failure`].
pub(crate) const FIELD_MANAGER: &str = "headwater-operator";
/// Field manager of the condition `ReconcileFailed`.
const FAILURE_MANAGER: &str = "headwater-operator-failures";

/// A kind whose objects live in a namespace, and can be read and patched.
pub(crate) trait Namespaced:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + DeserializeOwned + Clone + Debug
{
}

impl<K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + DeserializeOwned + Clone + Debug> Namespaced
    for K
{
}

/// Applies the whole status that this operator owns. Fields that it no longer contains are removed.
///
/// The UID is a precondition, so that a recreated object does not get its predecessor's status.
///
/// # Errors
/// The API server's.
pub(crate) async fn write_status(
    client: &Client,
    object: &impl Namespaced,
    status: &impl Serialize,
) -> kube_client::Result<()> {
    patch_status(client, object, status, json!({"uid": object.uid()})).await
}

/// Like [`write_status`], unless the object changed since it was read.
///
/// # Errors
/// The API server's; 409 when the object changed.
pub(crate) async fn write_status_at(
    client: &Client,
    object: &impl Namespaced,
    status: &impl Serialize,
) -> kube_client::Result<()> {
    let exactly = json!({"uid": object.uid(), "resourceVersion": object.resource_version()});
    patch_status(client, object, status, exactly).await
}

async fn patch_status<K: Namespaced>(
    client: &Client,
    object: &K,
    status: &impl Serialize,
    metadata: Value,
) -> kube_client::Result<()> {
    let api: Api<K> = Api::namespaced(client.clone(), &object.namespace().unwrap_or_default());
    let patch = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": metadata,
        "status": storable_json(&K::kind(&()), status),
    });
    let params = PatchParams::apply(FIELD_MANAGER).force();
    api.patch_status(&object.name_any(), &params, &Patch::Apply(&patch)).await?;
    Ok(())
}

/// One object of any of our kinds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DynamicRef {
    resource: ApiResource,
    namespace: String,
    name: String,
    uid: Option<String>,
}

impl DynamicRef {
    pub(crate) fn of<K: Resource<DynamicType = ()>>(object: &K) -> Self {
        let (namespace, name) = (object.namespace().unwrap_or_default(), object.name_any());
        Self { resource: ApiResource::erase::<K>(&()), namespace, name, uid: object.uid() }
    }
}

/// Sets or removes the condition `ReconcileFailed`, and leaves the rest of the status as it is.
///
/// # Errors
/// The API server's.
pub(crate) async fn write_failure(
    client: &Client,
    object: &DynamicRef,
    failure: Option<&Condition>,
) -> kube_client::Result<()> {
    let DynamicRef { resource, namespace, name, uid } = object;
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, resource);
    let mut patch = json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"uid": uid}});
    if let Some(condition) = failure {
        patch["status"] = json!({"conditions": [condition]});
    }
    api.patch_status(name, &PatchParams::apply(FAILURE_MANAGER).force(), &Patch::Apply(&patch)).await?;
    Ok(())
}

/// Adds or removes our finalizer, unless the object changed since it was read.
///
/// # Errors
/// The API server's; 409 when the object changed, 404 when it is gone.
pub(crate) async fn set_finalizer<K: Namespaced>(client: &Client, object: &K, wanted: bool) -> kube_client::Result<()> {
    let api: Api<K> = Api::namespaced(client.clone(), &object.namespace().unwrap_or_default());
    let mut finalizers: Vec<&str> =
        object.finalizers().iter().map(String::as_str).filter(|name| *name != STREAM_FINALIZER).collect();
    if wanted {
        finalizers.push(STREAM_FINALIZER);
    }
    let patch = json!({"metadata": {
        "uid": object.uid(),
        "resourceVersion": object.resource_version(),
        "finalizers": finalizers,
    }});
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    api.patch(&object.name_any(), &params, &Patch::Merge(&patch)).await?;
    Ok(())
}

/// HTTP status of an API server's refusal.
pub(crate) fn code(error: &kube_client::Error) -> Option<u16> {
    match error {
        kube_client::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

/// Whether the API server rejected the object itself, so that a retry cannot help.
pub(crate) fn is_refusal(error: &kube_client::Error) -> bool {
    // The API server reports an unknown field and a duplicate key with status 500.
    matches!(code(error), Some(400 | 403 | 413 | 422)) || error_message(error).contains("typed patch object")
}

/// The API server's message, without the rest of its response.
pub(crate) fn error_message(error: &kube_client::Error) -> String {
    match error {
        kube_client::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}
