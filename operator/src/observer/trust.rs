//! Reads and caches the CA bundle of a cluster whose pods serve HTTPS.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube_client::Api;
use tokio::time::Instant;

use headwater_admin_client::{AdminClient, ServerIdentity};
use headwater_plan::cluster::names::admin_tls_name;
use headwater_plan::cluster::rotation::Port;

use super::{ClusterCache, ClusterKey, NoUrl, Observer};
use crate::certificates::{self, BUNDLE};

/// How long a bundle is used before the Secret is read again.
const BUNDLE_MAX_AGE: Duration = Duration::from_secs(10);

/// A client, kept with its connections while the bundle stays the same.
#[derive(Debug)]
pub(super) struct Trust {
    read_at: Instant,
    bundle: String,
    client: AdminClient,
}

impl Observer {
    /// A client that trusts this cluster's nodes only. If the Secret cannot be read, the previous one stays in use.
    pub(super) async fn https_client(&self, key: &ClusterKey, memory: &mut ClusterCache) -> Result<AdminClient, NoUrl> {
        if let Some(trust) = memory.trust.as_ref().filter(|trust| trust.read_at.elapsed() < BUNDLE_MAX_AGE) {
            return Ok(trust.client.clone());
        }
        let name = certificates::secret_name(&key.name);
        match self.read_trust(key, &name, memory.trust.as_ref()).await {
            Ok(trust) => Ok(memory.trust.insert(trust).client.clone()),
            Err(why) => {
                let previous = memory.trust.as_ref().map(|trust| trust.client.clone());
                previous.ok_or_else(|| NoUrl::NoCa { secret: name, why: why.to_string() })
            }
        }
    }

    async fn read_trust(
        &self,
        key: &ClusterKey,
        secret: &str,
        previous: Option<&Trust>,
    ) -> Result<Trust, Box<dyn std::error::Error + Send + Sync>> {
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), &key.namespace);
        let data = secrets.get(secret).await?.data.unwrap_or_default();
        let bundle = certificates::text(&data, &certificates::key(Port::Admin, BUNDLE));
        let client = match previous.filter(|previous| previous.bundle == bundle) {
            Some(previous) => previous.client.clone(),
            None => AdminClient::verifying(ServerIdentity::new(&bundle, &admin_tls_name(&key.namespace, &key.name))?)?,
        };
        Ok(Trust { read_at: Instant::now(), bundle, client })
    }
}
