//! Finds the Restore that a stream's creation or a schedule waits for.

use kube_client::api::ListParams;
use kube_client::{Api, Client, ResourceExt as _};

use headwater_crds::Restore;

use crate::kubernetes::watches::Guarded;
use crate::kubernetes::writes::code;

/// The Restore's name. Asks the API server, because a watch may not show one that was applied with the Stream.
///
/// # Errors
/// The API server's. Without the CRD or the RBAC for it, no Restore runs.
pub(crate) async fn awaited_restore(
    client: &Client,
    namespace: &str,
    holds: impl Fn(&Restore) -> bool,
) -> kube_client::Result<Option<String>> {
    let api: Api<Guarded<Restore>> = Api::namespaced(client.clone(), namespace);
    let restores = match api.list(&ListParams::default()).await {
        Err(error) if matches!(code(&error), Some(403 | 404)) => return Ok(None),
        other => other?,
    };
    let mut readable = restores.iter().filter_map(|restore| restore.0.as_ref().ok());
    Ok(readable.find(|restore| holds(restore)).map(Restore::name_any))
}
