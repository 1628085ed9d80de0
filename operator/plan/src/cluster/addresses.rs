//! The addresses that a cluster's nodes advertise to clients.

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, StreamCluster, StreamClusterSpec, StreamClusterStatus};

use crate::Now;
use crate::conditions::raised_on;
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

/// Addresses that lead straight to a port with TLS, so that its certificate must cover them.
#[non_exhaustive]
pub struct Advertised<'a> {
    /// The field of the spec that has them.
    field: &'static str,
    template: &'a str,
    /// The Secret with the certificate.
    pub secret_name: String,
}

/// Those of a cluster. Without `podServices`, a WebSocket address leads to a proxy, which has its own certificate.
pub fn advertised_with_tls(spec: &StreamClusterSpec) -> Vec<Advertised<'_>> {
    let Some(services) = spec.enabled_pod_services() else { return Vec::new() };
    let websocket = spec.enabled_websocket().and_then(|websocket| websocket.pod_address());
    let ports = [
        ("podServices.advertise", services.advertise.as_deref(), spec.tls.clone()),
        ("websocket.advertise", websocket, spec.websocket_tls()),
    ];
    ports
        .into_iter()
        .filter_map(|(field, template, tls)| {
            Some(Advertised { field, template: template?, secret_name: tls?.secret_name })
        })
        .collect()
}

/// The warning for the advertised hosts that their certificate is not valid for.
pub fn certificate_warning(
    cluster: &StreamCluster,
    advertised: &Advertised<'_>,
    is_valid_for: impl Fn(&str) -> bool,
    now: Now,
) -> Option<Condition> {
    let (spec, name) = (&cluster.spec, cluster.metadata.name.as_deref()?);
    let (template, _port) = advertised.template.rsplit_once(':')?;
    let host = |ordinal: i32| expand(template, &format!("{name}-{ordinal}"), &ordinal.to_string());
    let mut missing: Vec<String> = (0..spec.replicas()).map(host).filter(|host| !is_valid_for(host)).collect();
    missing.dedup();
    let message = format!(
        "the certificate in Secret {} is not valid for {}, so clients cannot reconnect there; add every host of {} to it",
        advertised.secret_name,
        missing.join(", "),
        advertised.field
    );
    (!missing.is_empty()).then(|| raised_on(cluster, Warning::AddressNotInCertificate, "HostMissing", message, now))
}
