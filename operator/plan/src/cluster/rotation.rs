//! When a port's certificate and CA bundle may change.
//!
//! Kubelets update a mounted Secret at different times, so nodes run with different versions of it. A change of CA
//! therefore takes three writes, each compatible with the one before: trust both CAs, replace the certificate, drop the
//! old CA. The second and third wait until every node has loaded the previous one.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::Now;
use crate::cluster::security::{AdminAccess, peer_mode};
use crate::loaded_config::LoadedConfig;
use headwater_crds::cluster::PeerTlsMode;

/// A kubelet with default settings updates a mounted Secret within this time (ms).
const KUBELET_SYNC_MS: i64 = 90_000;
/// Time for the admin port's callers to load a new CA (ms). They cannot be asked.
const CALLERS_MS: i64 = 600_000;
/// How far a node's clock may be behind the operator's (ms).
const CLOCK_SKEW_MS: i64 = 30_000;

/// A port whose certificate the operator maintains. Each has its own CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Peer,
    Admin,
}

impl Port {
    /// Its name in status, and the prefix of its files.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Admin => "admin",
        }
    }
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Now,
    pub not_after: Now,
}

impl Validity {
    /// Its length (ms).
    pub fn lifetime_ms(self) -> i64 {
        self.not_after.since_ms(self.not_before)
    }

    /// Whether less than a third is left.
    pub fn is_due(self, now: Now) -> bool {
        self.not_after.since_ms(now) < self.lifetime_ms() / 3
    }

    fn is_about_to_end(self, now: Now) -> bool {
        self.not_after.since_ms(now) < self.lifetime_ms() / 10
    }
}

/// What is stored with a port's files, so that any operator process can continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// When the files last changed.
    pub changed_unix_ms: i64,
    /// When the certificate last changed.
    pub replaced_unix_ms: i64,
    /// The bundle has a CA that some nodes may not trust yet.
    pub is_trust_pending: bool,
}

/// How a port's stored files differ from the wanted ones.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    pub port: Port,
    pub progress: Progress,
    /// Of the certificate.
    pub validity: Validity,
    /// The bundle lacks a wanted CA.
    pub lacks_ca: bool,
    /// The bundle has a CA that is no longer wanted.
    pub has_old_ca: bool,
    /// The certificate is due for renewal, or another is wanted.
    pub is_outdated: bool,
}

/// The pods, and what the nodes that answered have loaded.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    pub pods: &'a [Pod],
    pub loaded: &'a BTreeMap<String, LoadedConfig>,
}

impl Nodes<'_> {
    /// The pods that may still use an earlier version of the files. One that is not scheduled has mounted nothing.
    fn behind(&self, port: Port, changed_unix_ms: i64) -> Vec<&str> {
        let (flag, mounts): (&str, fn(&Pod) -> bool) = match port {
            Port::Peer => ("--cluster-tls-cert-file", |pod| peer_mode(&pod.metadata) != PeerTlsMode::Disabled),
            Port::Admin => ("--http-tls-cert-file", |pod| AdminAccess::of(&pod.metadata).is_https),
        };
        let is_unscheduled = |pod: &Pod| {
            crate::roll::container::condition(pod, "PodScheduled").is_some_and(|found| found.status == "False")
        };
        let has_loaded = |pod: &str| {
            self.loaded.get(pod).into_iter().flat_map(|config| &config.files).any(|files| {
                files.flags.iter().any(|each| each == flag)
                    && files.reload_error.is_none()
                    && files.loaded_unix_ms + CLOCK_SKEW_MS >= changed_unix_ms
            })
        };
        let pods = self.pods.iter().filter(|pod| mounts(pod) && !is_unscheduled(pod));
        pods.filter_map(|pod| pod.metadata.name.as_deref()).filter(|pod| !has_loaded(pod)).collect()
    }
}

/// The next change to a port's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationStep {
    Keep,
    /// Add the wanted CAs to the bundle.
    Trust,
    /// Put the wanted certificate in place. Every node trusts its CA.
    Replace,
    /// Remove all other CAs from the bundle.
    Prune,
    /// What is awaited, for the status.
    Wait(String),
}

/// `nodes` is `None` if they were not asked.
pub fn decide(stored: &Stored, nodes: Option<Nodes<'_>>, now: Now) -> RotationStep {
    let Stored { port, progress, .. } = *stored;
    let elapsed_ms = now.since_ms(Now::from_unix_ms(progress.changed_unix_ms));
    // Nodes do not load the admin port's bundle.
    let loaded_since = if port == Port::Admin { progress.replaced_unix_ms } else { progress.changed_unix_ms };
    // A node reports when it loaded its files, not which version. The minimum wait covers a load just before the write.
    let once_loaded = |step, what: &str| match nodes.as_ref().filter(|_| elapsed_ms >= KUBELET_SYNC_MS) {
        None => RotationStep::Wait(format!("waiting for the nodes to load the new {what}")),
        Some(nodes) => match nodes.behind(port, loaded_since).as_slice() {
            [] => step,
            pods => RotationStep::Wait(format!("waiting for {} to load the new {what}", pods.join(", "))),
        },
    };
    if stored.lacks_ca {
        RotationStep::Trust
    } else if progress.is_trust_pending {
        match port {
            // Cutting off a node that lags is better than letting every node's certificate expire.
            _ if stored.validity.is_about_to_end(now)
                && (elapsed_ms >= KUBELET_SYNC_MS || now >= stored.validity.not_after) =>
            {
                RotationStep::Replace
            }
            Port::Peer => once_loaded(RotationStep::Replace, "CA"),
            Port::Admin if elapsed_ms >= CALLERS_MS => RotationStep::Replace,
            Port::Admin => RotationStep::Wait("waiting 10 minutes for callers to load the new CA".to_owned()),
        }
    } else if stored.is_outdated {
        RotationStep::Replace
    } else if stored.has_old_ca {
        once_loaded(RotationStep::Prune, "certificate")
    } else {
        RotationStep::Keep
    }
}
