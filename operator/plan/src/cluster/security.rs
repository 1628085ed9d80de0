//! Which TLS settings a cluster's pods have, and which the next revision may have.
//!
//! A node that requires TLS cannot talk to one without it. So neither mode is rolled out while the other is in any pod,
//! or in a template that a pod could be recreated from or rolled back to. All of that is read from Kubernetes objects.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize as _;

use headwater_crds::StreamCluster;
use headwater_crds::cluster::{PeerTlsMode, PortTls, SecuritySettings};

use crate::roll::container;
use crate::roll::revisions::Revisions;

/// On a template and its pods: the node's `cluster-tls-mode`. Absent without TLS.
pub const PEER_TLS_LABEL: &str = "headwater.dev/peer-tls";
/// On a template and its pods: `https`, `token` or `https-token`. Absent if the admin port is open to plain reads.
pub const ADMIN_ACCESS_LABEL: &str = "headwater.dev/admin-access";
/// On the StatefulSet of a cluster that has TLS between nodes unless its spec says otherwise.
pub const PEER_TLS_DEFAULT_ANNOTATION: &str = "headwater.dev/peer-tls-by-default";

fn label<'a>(metadata: &'a ObjectMeta, key: &str) -> &'a str {
    metadata.labels.as_ref().and_then(|labels| labels.get(key)).map_or("", String::as_str)
}

/// The mode of a pod or template.
pub fn peer_mode(metadata: &ObjectMeta) -> PeerTlsMode {
    match label(metadata, PEER_TLS_LABEL) {
        "required" => PeerTlsMode::Required,
        "optional" => PeerTlsMode::Optional,
        _ => PeerTlsMode::Disabled,
    }
}

/// What a caller of a node's admin port needs. It differs between pods during a rollout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdminAccess {
    pub is_https: bool,
    pub reads_need_token: bool,
}

impl AdminAccess {
    /// As the spec asks.
    pub fn wanted(settings: &SecuritySettings) -> Self {
        Self { is_https: settings.serves_https(), reads_need_token: settings.token_for_reads == Some(true) }
    }

    /// Of a pod or template.
    pub fn of(metadata: &ObjectMeta) -> Self {
        let value = label(metadata, ADMIN_ACCESS_LABEL);
        Self { is_https: value.starts_with("https"), reads_need_token: value.ends_with("token") }
    }

    /// The value of [`ADMIN_ACCESS_LABEL`].
    pub fn label(self) -> Option<&'static str> {
        match (self.is_https, self.reads_need_token) {
            (false, false) => None,
            (false, true) => Some("token"),
            (true, false) => Some("https"),
            (true, true) => Some("https-token"),
        }
    }

    /// The scheme of admin URLs.
    pub fn scheme(self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

/// What a cluster's objects are generated from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SecurityPlan {
    /// The mode of the revision to roll out now. After `Optional`, another follows.
    pub peer_mode: PeerTlsMode,
    /// Whether the StatefulSet gets [`PEER_TLS_DEFAULT_ANNOTATION`].
    pub is_on_by_default: bool,
    /// A pod mounts the certificate for peers, or may come to.
    pub needs_peer_certificate: bool,
    /// The same for the admin port.
    pub needs_admin_certificate: bool,
}

impl SecurityPlan {
    /// The value of [`PEER_TLS_LABEL`] and of the node's setting.
    pub fn peer_setting(self) -> Option<&'static str> {
        match self.peer_mode {
            PeerTlsMode::Disabled => None,
            PeerTlsMode::Optional => Some("optional"),
            PeerTlsMode::Required => Some("required"),
        }
    }
}

/// What exists of a cluster besides its pods.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// Nothing.
    New,
    /// The PVCs of a deleted cluster.
    Retained { had_peer_tls: bool },
    /// Its StatefulSet.
    Running(&'a StatefulSet),
}

/// Decides the next revision's mode, and which certificates must exist.
pub fn plan(cluster: &StreamCluster, origin: Origin<'_>, pods: &[Pod]) -> SecurityPlan {
    let mut present: Vec<ObjectMeta> = pods.iter().map(|pod| pod.metadata.clone()).collect();
    let mut has_peers = cluster.spec.replicas() > 1 || pods.len() > 1;
    let is_on_by_default = match origin {
        Origin::New => true,
        Origin::Retained { had_peer_tls } => had_peer_tls,
        Origin::Running(set) => {
            let good = Revisions::of(set, 1).good;
            present.extend(set.spec.as_ref().and_then(|spec| spec.template.metadata.clone()));
            present.extend(good.as_ref().and_then(|good| ObjectMeta::deserialize(&good.template["metadata"]).ok()));
            has_peers |= super::stop::size(set) > Some(1);
            let has_served =
                good.is_some() || cluster.status.as_ref().is_some_and(|status| status.cluster_id.is_some());
            set.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(PEER_TLS_DEFAULT_ANNOTATION))
                && (has_served || !pods.iter().any(predates_peer_tls))
        }
    };
    let settings = cluster.spec.security();
    let (target, opposite) = match settings.peer_tls.as_ref().and_then(PortTls::requested).unwrap_or(is_on_by_default) {
        true => (PeerTlsMode::Required, PeerTlsMode::Disabled),
        false => (PeerTlsMode::Disabled, PeerTlsMode::Required),
    };
    let modes: Vec<PeerTlsMode> = present.iter().map(peer_mode).collect();
    SecurityPlan {
        peer_mode: if has_peers && modes.contains(&opposite) { PeerTlsMode::Optional } else { target },
        is_on_by_default,
        needs_peer_certificate: modes.iter().chain([&target]).any(|mode| *mode != PeerTlsMode::Disabled),
        needs_admin_certificate: settings.serves_https() || present.iter().any(|each| AdminAccess::of(each).is_https),
    }
}

/// Whether the node exited as release 0.1.0 (level 2) does on these settings. An image's tag does not tell its release.
fn predates_peer_tls(pod: &Pod) -> bool {
    let exit = container::last_exit(pod).unwrap_or_default();
    exit.split_once(": unknown key").is_some_and(|(before, _)| before.contains(": cluster-tls-"))
}
