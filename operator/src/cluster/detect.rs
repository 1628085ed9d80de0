//! Detects the [`Platform`] that the operator runs on.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use kube_client::Client;
use tracing::{info, warn};

use crate::resources::Platform;

const RETRY: Duration = Duration::from_secs(2);

/// Retries until the API server answers: a wrong guess would restart every pod.
pub(crate) async fn platform(client: &Client) -> Platform {
    loop {
        match client.list_api_groups().await {
            Ok(served) => {
                let openshift = served.groups.iter().any(|group| group.name == "security.openshift.io");
                let ipv6 = has_ipv6();
                info!(ipv6, openshift, "platform detected");
                return Platform { ipv6, openshift };
            }
            Err(error) => warn!(%error, "cannot list the API groups"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// In a pod with an IPv6 address, `0.0.0.0` stands for every address of both families.
pub(crate) fn listen_address(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() && has_ipv6() {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    address
}

/// The chart sets `POD_IPS` from the downward API, and the kubelet sets the other.
fn has_ipv6() -> bool {
    let mut lists = ["POD_IPS", "KUBERNETES_SERVICE_HOST"].into_iter().filter_map(|name| std::env::var(name).ok());
    lists.any(|list| list.split(',').any(|address| address.parse::<Ipv6Addr>().is_ok()))
}
