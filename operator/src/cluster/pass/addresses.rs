//! Removes the Services of pods that are gone, and checks the certificates for clients against the advertised addresses.

use k8s_openapi::api::core::v1::{Secret, Service};
use kube_client::api::ListParams;
use kube_client::{Api, ResourceExt as _};
use tracing::info;

use headwater_crds::Condition;
use headwater_plan::cluster::addresses::{advertised_with_tls, certificate_warning};

use super::Pass;
use crate::certificates;
use crate::clock::now;
use crate::cluster::apply::{self, named_secret};
use crate::observer::ordinal;
use crate::ownership::is_numbered;
use crate::resources::{self, POD_LABEL};

impl Pass<'_> {
    /// Deletes the pods' Services, except those of the first `replicas` pods if the spec asks for them.
    pub(super) async fn remove_pod_services(&self, replicas: i32) -> kube_client::Result<()> {
        let kept = self.cluster.spec.enabled_pod_services().map_or(0, |_| replicas);
        let api: Api<Service> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let of_pods = ListParams::default().labels(&format!("{},{POD_LABEL}", resources::selector(&self.name)));
        for service in api.list_metadata(&of_pods).await? {
            let name = service.name_any();
            // A load balancer's finalizer can keep a deleted Service for minutes.
            let is_deleted = service.metadata.deletion_timestamp.is_some();
            if !is_deleted && is_numbered(&name, &self.name) && ordinal(&name) >= Some(kept) {
                apply::remove(&api, &self.name, &name).await?;
                info!(cluster = %self.name, service = name, "the pod's Service is no longer wanted");
            }
        }
        Ok(())
    }

    /// The warning for advertised hosts that a certificate for clients lacks. The operator does not issue those.
    pub(super) async fn address_warning(&self) -> kube_client::Result<Option<Condition>> {
        let api: Api<Secret> = Api::namespaced(self.context.client.clone(), &self.namespace);
        for advertised in advertised_with_tls(&self.cluster.spec) {
            // A Secret that cannot be read makes the cluster `Stalled`.
            let Ok(data) = named_secret(&api, "tls", &advertised.secret_name).await? else { continue };
            let chain = certificates::text(&data, "tls.crt");
            let warning =
                certificate_warning(self.cluster, &advertised, |host| certificates::is_valid_for(&chain, host), now());
            if warning.is_some() {
                return Ok(warning);
            }
        }
        Ok(None)
    }
}
