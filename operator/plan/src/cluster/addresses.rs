//! The addresses that a cluster's nodes advertise to clients.

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, StreamCluster, StreamClusterStatus};

use crate::Now;
use crate::status::raised;
use crate::wire::NodesReport;

/// Replaces the placeholders of `spec.podServices`.
pub fn expand(template: &str, pod: &str, ordinal: &str) -> String {
    template.replace("{pod}", pod).replace("{ordinal}", ordinal)
}

/// Adds to each pod the address that its node has in the catalog. While that has no leader, the published one stays.
pub fn report(status: &mut StreamClusterStatus, cluster: &StreamCluster, members: Option<&NodesReport>) {
    for pod in &mut status.pods {
        pod.advertised_address = match members {
            Some(members) => members.nodes.iter().find(|node| node.name == pod.name).map(|node| node.client.clone()),
            None => {
                let mut published = cluster.status.iter().flat_map(|status| &status.pods);
                published.find(|old| old.name == pod.name).and_then(|old| old.advertised_address.clone())
            }
        };
    }
}

/// The warning for the hosts in `podServices.advertise` that the certificate for clients is not valid for.
pub fn certificate_warning(
    cluster: &StreamCluster,
    is_valid_for: impl Fn(&str) -> bool,
    now: Now,
) -> Option<Condition> {
    let (spec, name) = (&cluster.spec, cluster.metadata.name.as_deref()?);
    let (template, _port) = spec.enabled_pod_services()?.advertise.as_deref()?.rsplit_once(':')?;
    let host = |ordinal: i32| expand(template, &format!("{name}-{ordinal}"), &ordinal.to_string());
    let mut missing: Vec<String> = (0..spec.replicas()).map(host).filter(|host| !is_valid_for(host)).collect();
    missing.dedup();
    let message = format!(
        "the certificate in Secret {} (tls.secretName) is not valid for {}, so clients cannot reconnect there; add \
         every host of podServices.advertise to it",
        spec.tls.as_ref()?.secret_name,
        missing.join(", ")
    );
    let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let generation = cluster.metadata.generation.unwrap_or(0);
    (!missing.is_empty())
        .then(|| raised(Warning::AddressNotInCertificate, "HostMissing", message, generation, previous, now))
}
