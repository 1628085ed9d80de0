//! Asks the API server what it would store for a manifest. Every request that could write is a dry run.

use anyhow::Context as _;
use kube_client::api::{DeleteParams, GetParams, Patch, PatchParams, PostParams};
use kube_client::core::{Request, Status};
use kube_client::{Client, Error};
use serde_json::Value;

use super::Mode;
use super::fields::{LAST_APPLIED, client_side_patch};
use super::input::Manifest;

/// The responses that `kubectl apply` would get too. Any other says nothing about the manifest.
const REFUSALS: [u16; 6] = [400, 403, 404, 409, 413, 422];

/// An object before and after its manifest is applied.
pub(super) struct Edit<'a> {
    pub(super) manifest: &'a Manifest,
    pub(super) stored: Option<Value>,
    /// Or why the API server refuses it.
    pub(super) result: Result<Value, String>,
    /// False if the namespace has yet to be created, so that the result is the manifest as it was written.
    pub(super) is_validated: bool,
}

/// # Errors
/// If the API server gives no verdict.
pub(super) async fn run<'a>(
    client: &Client,
    manifest: &'a Manifest,
    mode: &Mode,
    is_namespace_new: bool,
) -> anyhow::Result<Edit<'a>> {
    let (id, mut edit) =
        (&manifest.id, Edit { manifest, stored: None, result: Err(String::new()), is_validated: true });
    let requests = Request::new(id.kind.path(Some(&id.namespace)));
    let result = match client.request::<Value>(requests.get(&id.name, &GetParams::default())?).await {
        Ok(stored) if mode.delete => {
            let request = requests.delete(&id.name, &DeleteParams::default().dry_run())?;
            let mut deleting = edit.stored.insert(stored).clone();
            deleting["metadata"]["deletionTimestamp"] = crate::roll::now().to_string().into();
            client.request::<Value>(request).await.map(|_| deleting)
        }
        Ok(stored) => Box::pin(apply(client, &requests, manifest, Some(&*edit.stored.insert(stored)), mode)).await?,
        Err(Error::Api(status)) if status.code == 404 && !mode.delete => {
            Box::pin(apply(client, &requests, manifest, None, mode)).await?
        }
        Err(error) => Err(error),
    };
    edit.result = match result {
        Ok(mut object) => {
            if let Some(stored) = edit.stored.as_ref().filter(|_| mode.field_manager == "helm") {
                keep_helms_marks(stored, &mut object);
            }
            Ok(object)
        }
        Err(Error::Api(status)) if is_namespace_new && lacks_namespace(&status) => {
            edit.is_validated = false;
            Ok(manifest.object.clone())
        }
        // Server-side apply reports a field that the schema lacks as an internal error.
        Err(Error::Api(status)) if REFUSALS.contains(&status.code) || status.message.contains("typed patch object") => {
            // The refusal of a patch with an unknown field first quotes the whole object.
            Err(status.message.rsplit("strict decoding error: ").next().unwrap_or_default().to_owned())
        }
        Err(error) => return Err(error).with_context(|| format!("{} {} cannot be planned", id.kind, id.name)),
    };
    Ok(edit)
}

/// Helm adds these to every object that it applies, but not to the output of `helm template`.
fn keep_helms_marks(stored: &Value, result: &mut Value) {
    for (part, key) in [
        ("annotations", "meta.helm.sh/release-name"),
        ("annotations", "meta.helm.sh/release-namespace"),
        ("labels", "app.kubernetes.io/managed-by"),
    ] {
        if let Some(value) = stored["metadata"][part].get(key) {
            result["metadata"][part][key] = value.clone();
        }
    }
}

fn lacks_namespace(status: &Status) -> bool {
    status.code == 404 && status.details.as_ref().is_some_and(|details| details.kind == "namespaces")
}

/// The outer error is that of a request that cannot be built.
async fn apply(
    client: &Client,
    requests: &Request,
    manifest: &Manifest,
    stored: Option<&Value>,
    mode: &Mode,
) -> anyhow::Result<kube_client::Result<Value>> {
    let (name, object) = (&manifest.id.name, &manifest.object);
    if mode.server_side {
        let mut params = PatchParams::apply(&mode.field_manager).dry_run().validation_strict();
        params.force = mode.force_conflicts;
        let applied = client.request(requests.patch(name, &params, &Patch::Apply(object))?).await;
        // kubectl then takes over the fields of an earlier client-side apply, and removes those that the manifest lacks.
        if applied.is_err() || !stored.is_some_and(was_applied_client_side) {
            return Ok(applied);
        }
    }
    let request = match stored {
        Some(stored) => {
            let params = PatchParams::default().dry_run().validation_strict();
            requests.patch(name, &params, &Patch::Merge(client_side_patch(stored, object)))?
        }
        None => {
            let params = PostParams { dry_run: true, ..PostParams::default() };
            let mut request = requests.create(&params, object.to_string().into_bytes())?;
            *request.uri_mut() = format!("{}&fieldValidation=Strict", request.uri()).parse()?;
            request
        }
    };
    Ok(client.request(request).await)
}

fn was_applied_client_side(stored: &Value) -> bool {
    let mut entries = stored["metadata"]["managedFields"].as_array().into_iter().flatten();
    let annotation = format!("f:{LAST_APPLIED}");
    entries.any(|entry| {
        entry["operation"] == "Update" && entry["fieldsV1"]["f:metadata"]["f:annotations"].get(&annotation).is_some()
    })
}
