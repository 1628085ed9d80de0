//! The URL of a node's admin API, and paths within it.

use headwater_core::catalog::NodeEntry;

/// The URL at which other hosts reach a node's admin API.
pub(crate) fn admin_url(scheme: &str, node: &NodeEntry) -> String {
    format!("{scheme}://{}", reachable(node, &node.addresses.http))
}

/// One of a node's addresses. If it listens on every interface, the host is the one that its peers dial.
pub(crate) fn reachable(node: &NodeEntry, address: &str) -> String {
    let unspecified = |host: &str| matches!(host, "0.0.0.0" | "[::]" | "");
    match (address.rsplit_once(':'), node.addresses.cluster.rsplit_once(':')) {
        (Some((host, port)), Some((dialed, _))) if unspecified(host) && !unspecified(dialed) => {
            format!("{dialed}:{port}")
        }
        _ => address.to_owned(),
    }
}

/// Joins segments into a path, percent-encoding each so that it stays one segment.
pub(crate) fn path(segments: &[&str]) -> String {
    let mut url = reqwest::Url::parse("http://node").expect("a plain address");
    url.path_segments_mut().expect("http has a path").clear().extend(segments);
    url.path().to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use headwater_core::catalog::{Addresses, NodeName, NodeState};
    use headwater_core::ids::{RaftNodeId, Timestamp};

    use super::*;

    #[test]
    fn a_wildcard_admin_address_uses_the_host_that_peers_dial() {
        let at = |http: &str, cluster: &str| {
            admin_url(
                "http",
                &NodeEntry {
                    name: NodeName::new("n1"),
                    incarnation: RaftNodeId::new(1),
                    past: BTreeSet::new(),
                    addresses: Addresses { client: String::new(), cluster: cluster.into(), http: http.into() },
                    boot_epoch: 1,
                    tags: BTreeSet::new(),
                    zone: None,
                    state: NodeState::Active,
                    joined: Timestamp::new(0),
                },
            )
        };
        assert_eq!(at("10.0.0.1:8222", "n1.svc:6222"), "http://10.0.0.1:8222");
        assert_eq!(at("0.0.0.0:8222", "n1.svc:6222"), "http://n1.svc:8222");
        assert_eq!(at("[::]:8222", "[fd00::1]:6222"), "http://[fd00::1]:8222");
        assert_eq!(at("0.0.0.0:8222", "0.0.0.0:6222"), "http://0.0.0.0:8222");
    }

    #[test]
    fn names_in_a_path_are_one_segment_each() {
        assert_eq!(path(&["v1", "streams", "$G", "a/b c%2F"]), "/v1/streams/$G/a%2Fb%20c%252F");
    }
}
