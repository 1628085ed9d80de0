//! Reads the Restores that a stream's creation or a schedule may wait for.

use kube_client::api::ListParams;
use kube_client::{Api, Client};

use headwater_crds::Restore;

use crate::kubernetes::watches::Guarded;
use crate::kubernetes::writes::code;

/// Asks the API server, because a watch may not show a Restore that was applied with the Stream.
///
/// # Errors
/// The API server's. Without the CRD or the RBAC for it, no Restore runs.
pub(crate) async fn restores(client: &Client, namespace: &str) -> kube_client::Result<Vec<Restore>> {
    let api: Api<Guarded<Restore>> = Api::namespaced(client.clone(), namespace);
    match api.list(&ListParams::default()).await {
        Err(error) if matches!(code(&error), Some(403 | 404)) => Ok(Vec::new()),
        other => Ok(other?.into_iter().filter_map(|restore| restore.0.ok()).collect()),
    }
}
