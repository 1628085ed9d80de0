//! Finds the Restore that a stream's creation waits for.

use kube_client::api::ListParams;
use kube_client::{Api, Client, ResourceExt as _};

use headwater_crds::Restore;
use headwater_plan::Desired;
use headwater_plan::backup::holds_creation;

use crate::kubernetes::writes::code;
use crate::reconciler::requeue::Guarded;

/// The Restore's name. Asks the API server, because a watch may not show one that was applied with the Stream.
///
/// # Errors
/// The API server's. Without the CRD or the RBAC for it, no Restore runs.
pub(crate) async fn awaited_restore(
    client: &Client,
    cluster: &str,
    stream: &Desired,
) -> kube_client::Result<Option<String>> {
    let api: Api<Guarded<Restore>> = Api::namespaced(client.clone(), &stream.owner.namespace);
    let restores = match api.list(&ListParams::default()).await {
        Err(error) if matches!(code(&error), Some(403 | 404)) => return Ok(None),
        other => other?,
    };
    let mut readable = restores.iter().filter_map(|restore| restore.0.as_ref().ok());
    Ok(readable.find(|restore| holds_creation(restore, cluster, &stream.account, &stream.name)).map(Restore::name_any))
}
