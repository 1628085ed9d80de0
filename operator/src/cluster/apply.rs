//! Applies a cluster's Kubernetes objects, and reports why one cannot be applied.

mod secret_content;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::events::v1::Event;
use kube_client::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube_client::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tracing::info;

use headwater_crds::{ClusterReason, StreamClusterSpec};
use headwater_plan::cluster::Problem;

use crate::certificates::Data;
use crate::kubernetes::writes::{FIELD_MANAGER, code, error_message, is_refusal};
use crate::ownership::{check_pvcs, conflict, find, gains_deleted_owner, is_ours};
use crate::resources::{self, GeneratedSecret, Manifest};

/// How often an apply is repeated because the object has changed since it was read.
const CONFLICTS_MAX: usize = 5;

/// Applies one object, overriding other field managers, unless its name is taken by an object that does not belong to
/// the cluster. An object that the cluster's deletion has orphaned is left alone.
///
/// # Errors
/// The API server's, unless it refuses the object itself, which is the inner error.
pub(crate) async fn apply(
    client: &Client,
    namespace: &str,
    manifest: &Manifest,
) -> kube_client::Result<Result<(), Problem>> {
    for _ in 0..CONFLICTS_MAX {
        match Box::pin(apply_once(client, namespace, manifest)).await {
            Err(error) if code(&error) == Some(409) => {}
            outcome => return outcome,
        }
    }
    Box::pin(apply_once(client, namespace, manifest)).await
}

async fn apply_once(client: &Client, namespace: &str, manifest: &Manifest) -> kube_client::Result<Result<(), Problem>> {
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &manifest.resource);
    let mut object = manifest.object.clone();
    let cluster = manifest.object["metadata"]["labels"][resources::CLUSTER_LABEL].as_str().unwrap_or_default();
    let existing = find(&api, &manifest.name).await?;
    // Both preconditions fail if another object takes the name in between, and the first also if this one is orphaned.
    // No object has version 1, and a create ignores it.
    match &existing {
        Some(found) if is_ours(&found.metadata, cluster) => {
            let wanted = serde_json::from_value(object["metadata"].clone()).map_err(kube_client::Error::SerdeError)?;
            if gains_deleted_owner(client, &found.metadata, &wanted).await? {
                return Ok(Ok(()));
            }
            object["metadata"]["uid"] = json!(found.metadata.uid);
            object["metadata"]["resourceVersion"] = json!(found.metadata.resource_version);
        }
        Some(_) => return Ok(Err(conflict(&manifest.resource.kind, &manifest.name))),
        None => object["metadata"]["resourceVersion"] = json!("1"),
    }
    if let Some(wanted) = manifest.object["spec"]["replicas"].as_u64() {
        let running = existing.and_then(|set| set.data["spec"]["replicas"].as_u64()).unwrap_or_default();
        let pvcs = Api::namespaced(client.clone(), namespace);
        let templates = manifest.object["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
        let volumes: Vec<&str> = templates.filter_map(|template| template["metadata"]["name"].as_str()).collect();
        if let Some(problem) = check_pvcs(&pvcs, cluster, &volumes, running..wanted).await? {
            return Ok(Err(problem));
        }
    }
    // Validate strictly: an unknown field is a mistake in the spec's raw overrides, and must not be dropped silently.
    let params = PatchParams::apply(FIELD_MANAGER).force().validation_strict();
    let mut applied = api.patch(&manifest.name, &params, &Patch::Apply(&object)).await;
    // An admission plugin looks up the owner's kind for this field, and does not know it for some seconds after the CRD
    // is installed. A later reconcile adds the field.
    if applied.as_ref().is_err_and(|error| error_message(error).contains("cannot set blockOwnerDeletion"))
        && let Some(Value::Object(owner)) = object.pointer_mut("/metadata/ownerReferences/0")
    {
        owner.remove("blockOwnerDeletion");
        applied = api.patch(&manifest.name, &params, &Patch::Apply(&object)).await;
    }
    match applied {
        Ok(_) => Ok(Ok(())),
        Err(error) if is_refusal(&error) => {
            let why = format!("{} {}: {}", manifest.resource.kind, manifest.name, error_message(&error));
            Ok(Err(Problem::new(ClusterReason::Refused, why)))
        }
        Err(error) => Err(error),
    }
}

/// Deletes an object that is no longer wanted, if it exists and is the cluster's.
///
/// # Errors
/// The API server's.
pub(crate) async fn remove<K>(api: &Api<K>, cluster: &str, name: &str) -> kube_client::Result<()>
where
    K: kube_client::Resource + Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    let Some(found) = find(api, name).await?.filter(|found| is_ours(found.meta(), cluster)) else { return Ok(()) };
    let preconditions = Some(Preconditions { uid: found.uid(), resource_version: None });
    match api.delete(name, &DeleteParams { preconditions, ..DeleteParams::default() }).await {
        Ok(_) => Ok(()),
        Err(error) if code(&error) == Some(404) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Generates a Secret unless it exists. An existing one is never changed.
///
/// # Errors
/// The API server's; a name conflict is the inner answer.
pub(crate) async fn ensure_secret(
    client: &Client,
    namespace: &str,
    cluster: &str,
    secret: &GeneratedSecret,
) -> kube_client::Result<Option<Problem>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let Some(found) = api.get_opt(&secret.name).await? else {
        api.create(&PostParams::default(), &secret.generate(namespace, cluster)).await?;
        info!(namespace, secret = secret.name, "secret generated");
        return Ok(None);
    };
    let usable = is_ours(&found.metadata, cluster) || found.data.is_some_and(|data| data.contains_key(secret.key));
    Ok((!usable).then(|| conflict("Secret", &format!("{} (without the key {})", secret.name, secret.key))))
}

/// Why the StatefulSet controller cannot create a pod or its PVC, such as a quota or a policy, if that is its latest
/// event. This is best effort, because only events report it.
pub(crate) async fn refused_pods(client: &Client, namespace: &str, cluster: &str) -> Option<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let of_set = format!("regarding.kind=StatefulSet,regarding.name={cluster}");
    let events = api.list(&ListParams::default().fields(&of_set)).await.ok()?.items;
    last_refusal(&events)
}

fn last_refusal(events: &[Event]) -> Option<String> {
    let refused = |event: &Event| event.reason.as_deref() == Some("FailedCreate");
    // Timestamps have whole seconds. A refusal wins a tie, since the success in that second may concern another object.
    let last = events.iter().max_by_key(|event| (event.deprecated_last_timestamp.clone(), refused(event)))?;
    last.note.clone().filter(|_| refused(last))
}

/// Checks that the Secrets that the spec names exist, and that a node would accept them.
///
/// # Errors
/// The API server's; what is missing is the inner error.
pub(crate) async fn check_secrets(
    client: &Client,
    namespace: &str,
    spec: &StreamClusterSpec,
) -> kube_client::Result<Result<(), Problem>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    for (field, name, keys) in named_secrets(spec) {
        let data = match named_secret(&api, field, name).await? {
            Ok(data) => data,
            Err(problem) => return Ok(Err(problem)),
        };
        if let Some(missing) = keys.iter().find(|key| !data.contains_key(**key)) {
            let why = format!("{field}.secretName: Secret {namespace}/{name} has no key {missing}");
            return Ok(Err(Problem::new(ClusterReason::SecretNotFound, why)));
        }
        if let Err(why) = secret_content::validate(field, &keys, &data) {
            let why = format!("{field}.secretName: Secret {namespace}/{name} is invalid: {why}");
            return Ok(Err(Problem::new(ClusterReason::SecretInvalid, why)));
        }
    }
    Ok(Ok(()))
}

/// The data of the Secret that `field` of the spec names.
///
/// # Errors
/// The API server's; a Secret that is missing or forbidden is the inner error.
pub(crate) async fn named_secret(
    api: &Api<Secret>,
    field: &str,
    name: &str,
) -> kube_client::Result<Result<Data, Problem>> {
    let why = match api.get_opt(name).await {
        Ok(Some(secret)) => return Ok(Ok(secret.data.unwrap_or_default())),
        Ok(None) => "does not exist",
        Err(error) if code(&error) == Some(403) => {
            "may not be read: list it in rbac.secretNames of the operator's chart"
        }
        Err(error) => return Err(error),
    };
    let why = format!("{field}.secretName: Secret {}/{name} {why}", api.namespace().unwrap_or_default());
    Ok(Err(Problem::new(ClusterReason::SecretNotFound, why)))
}

/// The spec field, name and required keys of each Secret that the spec names.
fn named_secrets(spec: &StreamClusterSpec) -> Vec<(&'static str, &str, Vec<&'static str>)> {
    let keys = |client_certificates: Option<bool>| {
        let mut keys = vec!["tls.crt", "tls.key"];
        if client_certificates == Some(true) {
            keys.push("ca.crt");
        }
        keys
    };
    let tls = spec.tls.iter().map(|tls| ("tls", tls.secret_name.as_str(), keys(tls.client_certificates)));
    let websocket = resources::websocket_own_tls(spec).and_then(|own| {
        // Without a Secret of its own, the port may still need another key of the client port's.
        let (field, name) = match spec.websocket.as_ref()?.tls.as_ref()?.secret_name.as_deref() {
            Some(name) => ("websocket.tls", name),
            None => ("tls", spec.tls.as_ref()?.secret_name.as_str()),
        };
        Some((field, name, keys(own.client_certificates)))
    });
    let auth = spec.auth.iter().map(|auth| ("auth", auth.secret_name.as_str(), vec!["auth.toml"]));
    let remotes =
        spec.remotes.iter().map(|remotes| ("remotes", remotes.secret_name.as_str(), vec![resources::REMOTES_KEY]));
    tls.chain(websocket).chain(auth).chain(remotes).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::{Method, Request, Response};
    use k8s_openapi::api::core::v1::Service;
    use kube_client::api::ApiResource;
    use kube_client::client::Body;
    use kube_client::core::Status;

    use super::*;

    /// Applies a Service whose owner has the UID `1`. The server holds `clusters`, and orphans the Service just before
    /// its request number `orphaned_at`. Returns whether the Service has an owner afterwards.
    async fn is_owned_after_apply(clusters: Value, orphaned_at: usize) -> bool {
        let owner = json!({"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster", "name": "hw", "uid": "1",
            "controller": true});
        let labels = json!({resources::CLUSTER_LABEL: "hw", resources::MANAGED_BY.0: resources::MANAGED_BY.1});
        let metadata = json!({"name": "hw", "namespace": "shop", "labels": labels, "ownerReferences": [owner]});
        let object = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata});
        let mut stored = object.clone();
        stored["metadata"]["resourceVersion"] = json!("7");
        let state = Arc::new(Mutex::new((stored, 0)));
        let shared = Arc::clone(&state);
        let server = tower::service_fn(move |request: Request<Body>| {
            let (shared, clusters) = (Arc::clone(&shared), clusters.clone());
            async move {
                let (head, body) = request.into_parts();
                let sent: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap_or_default();
                let (stored, count) = &mut *shared.lock().unwrap();
                if std::mem::replace(count, *count + 1) == orphaned_at {
                    stored["metadata"]["ownerReferences"] = Value::Null;
                    stored["metadata"]["resourceVersion"] = json!("8");
                }
                let version = &sent["metadata"]["resourceVersion"];
                let (status, answer) = if head.method == Method::GET {
                    let items = if head.uri.path().ends_with("/streamclusters") { clusters } else { json!([stored]) };
                    (200, json!({"metadata": {}, "items": items}))
                } else if version.is_null() || *version == stored["metadata"]["resourceVersion"] {
                    stored.clone_from(&sent);
                    (200, sent)
                } else {
                    (409, json!({"status": "Failure", "code": 409, "reason": "Conflict", "message": "modified"}))
                };
                Response::builder().status(status).body(Body::from(answer.to_string().into_bytes()))
            }
        });
        let manifest = Manifest { resource: ApiResource::erase::<Service>(&()), name: "hw".to_owned(), object };
        apply(&Client::new(server, "shop"), "shop", &manifest).await.unwrap().unwrap();
        state.lock().unwrap().0["metadata"]["ownerReferences"].is_array()
    }

    #[tokio::test]
    async fn an_orphan_is_adopted_only_by_a_cluster_that_is_not_being_deleted() {
        for (clusters, is_adopted) in [
            (json!([{"metadata": {"uid": "1"}}]), true),
            (json!([{"metadata": {"uid": "1", "deletionTimestamp": "2026-01-01T00:00:00Z"}}]), false),
            (json!([{"metadata": {"uid": "2"}}]), false),
            (json!([]), false),
        ] {
            for orphaned_at in [0, 1] {
                let is_owned = is_owned_after_apply(clusters.clone(), orphaned_at).await;
                assert_eq!(is_owned, is_adopted, "{clusters}, orphaned before request {orphaned_at}");
            }
        }
    }

    #[tokio::test]
    async fn an_object_blocks_its_owners_deletion_unless_the_api_server_forbids_that() {
        for is_forbidden in [false, true] {
            let stored = Arc::new(Mutex::new(Value::Null));
            let shared = Arc::clone(&stored);
            let server = tower::service_fn(move |request: Request<Body>| {
                let stored = Arc::clone(&shared);
                async move {
                    let sent = request.into_body().collect_bytes().await.unwrap();
                    let (status, answer) = match serde_json::from_slice::<Value>(&sent) {
                        Err(_) => (200, json!({"metadata": {}, "items": []})),
                        Ok(sent) if is_forbidden && sent.to_string().contains("blockOwnerDeletion") => {
                            let message = "cannot set blockOwnerDeletion in this case because cannot find RESTMapping";
                            (403, json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": message}))
                        }
                        Ok(sent) => {
                            stored.lock().unwrap().clone_from(&sent);
                            (200, sent)
                        }
                    };
                    Response::builder().status(status).body(Body::from(answer.to_string().into_bytes()))
                }
            });
            let owner = json!({"apiVersion": "v1", "kind": "K", "name": "hw", "uid": "1", "blockOwnerDeletion": true});
            let object = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"ownerReferences": [owner]}});
            let manifest = Manifest { resource: ApiResource::erase::<Service>(&()), name: "hw".to_owned(), object };
            apply(&Client::new(server, "shop"), "shop", &manifest).await.unwrap().unwrap();
            let owner = stored.lock().unwrap()["metadata"]["ownerReferences"][0].take();
            assert_eq!((owner["uid"].as_str(), owner["blockOwnerDeletion"].is_null()), (Some("1"), is_forbidden));
        }
    }

    #[test]
    fn a_refused_pod_is_reported_until_one_is_created() {
        let event = |second: u8, reason: &str| -> Event {
            let at = format!("2026-01-01T00:00:{second:02}Z");
            let event = serde_json::json!({"metadata": {}, "reason": reason, "note": "exceeded quota",
                "eventTime": null, "deprecatedLastTimestamp": at});
            serde_json::from_value(event).unwrap()
        };
        assert_eq!(last_refusal(&[]), None);
        let mut events = vec![event(2, "FailedCreate"), event(1, "SuccessfulCreate"), event(2, "SuccessfulCreate")];
        assert_eq!(last_refusal(&events).as_deref(), Some("exceeded quota"));
        events.push(event(3, "SuccessfulCreate"));
        assert_eq!(last_refusal(&events), None);
    }

    #[test]
    fn a_rejected_object_is_distinguished_from_a_server_failure() {
        let answer = |code, message: &str| {
            let status = Status { code, message: message.to_owned(), ..Status::default() };
            kube_client::Error::Api(Box::new(status))
        };
        let unknown = "failed to create typed patch object (a/b; apps/v1, Kind=StatefulSet): .spec.x: field not declared in schema";
        assert!(is_refusal(&answer(500, unknown)));
        assert!(is_refusal(&answer(422, "spec.template.spec.affinity: Invalid value")));
        assert!(!is_refusal(&answer(500, "etcdserver: request timed out")));
        assert!(!is_refusal(&answer(409, "the object has been modified")));
    }

    #[test]
    fn every_secret_of_the_spec_is_listed_with_its_keys() {
        let spec = "{tls: {secretName: t, clientCertificates: true}, auth: {secretName: a}}";
        let spec: StreamClusterSpec = serde_yaml::from_str(spec).unwrap();
        let expected = [("tls", "t", vec!["tls.crt", "tls.key", "ca.crt"]), ("auth", "a", vec!["auth.toml"])];
        assert_eq!(named_secrets(&spec), expected);
    }

    #[test]
    fn the_secret_of_the_websocket_port_is_listed_with_the_keys_that_it_needs() {
        for (websocket, expected) in [
            ("{}", None),
            ("{tls: {enabled: false}}", None),
            ("{enabled: false, tls: {secretName: w}}", None),
            ("{tls: {secretName: w}}", Some(("websocket.tls", "w", vec!["tls.crt", "tls.key"]))),
            ("{tls: {clientCertificates: true}}", Some(("tls", "t", vec!["tls.crt", "tls.key", "ca.crt"]))),
        ] {
            let spec = format!("{{tls: {{secretName: t}}, websocket: {websocket}}}");
            let spec: StreamClusterSpec = serde_yaml::from_str(&spec).unwrap();
            assert_eq!(named_secrets(&spec).get(1), expected.as_ref(), "{websocket}");
        }
    }
}
