//! `StreamCluster.spec.security` and `status.security`: TLS between nodes, and protection of the admin port.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;

const DEFAULT_DURATION_MS: i64 = 90 * 86_400_000;

/// TLS between nodes, and protection of the admin port. Nodes of release 0.1.0 (level 2) support none of it.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SecuritySettings {
    /// Mutual TLS between nodes. Turning it on or off takes two rolling restarts. Default: on for a new cluster.
    #[serde(rename = "peerTLS", default, skip_serializing_if = "Option::is_none")]
    pub peer_tls: Option<PortTls>,
    /// HTTPS on the admin port, which also serves the metrics. Default: off.
    #[serde(rename = "adminTLS", default, skip_serializing_if = "Option::is_none")]
    pub admin_tls: Option<PortTls>,
    /// Require the admin token for metrics and all other reads, except the probes. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_for_reads: Option<bool>,
    /// Lifetime of the certificates that the operator issues, in hours or days. They are renewed after two thirds of
    /// it. Default: 90d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([1-9][0-9]{0,3}h|[1-9][0-9]{0,2}d)$')").message("certificateDuration must be from 1h to 9999h or from 1d to 999d"))]
    pub certificate_duration: Option<String>,
}

impl SecuritySettings {
    /// Whether the admin port is to serve HTTPS.
    pub fn serves_https(&self) -> bool {
        self.admin_tls.as_ref().and_then(PortTls::requested).unwrap_or(false)
    }

    /// Lifetime of an issued certificate (ms).
    pub fn certificate_duration_ms(&self) -> i64 {
        let given = self.certificate_duration.as_deref().and_then(|text| text.parse::<GoDuration>().ok());
        given.map_or(DEFAULT_DURATION_MS, |duration| duration.as_nanos() / 1_000_000)
    }
}

/// TLS on one port.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("!has(self.secretName) || !has(self.enabled) || self.enabled").message("secretName cannot be set when enabled is false"))]
#[serde(rename_all = "camelCase")]
pub struct PortTls {
    /// Turns TLS on or off. Setting `secretName` also turns it on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. A change restarts no pod. Default: the
    /// operator issues the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub secret_name: Option<String>,
}

impl PortTls {
    /// Whether TLS is to be on; `None` leaves it to the default.
    pub fn requested(&self) -> Option<bool> {
        self.enabled.or(self.secret_name.as_ref().map(|_| true))
    }
}

/// The weakest mode of TLS between nodes among the pods. `Optional` is the step between the other two.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerTlsMode {
    /// No TLS.
    #[default]
    Disabled,
    /// TLS with the nodes that have it.
    Optional,
    /// TLS only.
    Required,
}

/// The state of TLS and its certificates.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityStatus {
    /// The weakest mode of TLS between nodes among the pods. `Optional` is the step between the other two.
    #[serde(rename = "peerTLS", default, skip_serializing_if = "Option::is_none")]
    pub peer_tls: Option<PeerTlsMode>,
    /// The certificates in the Secrets that the pods mount.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub certificates: Vec<CertificateStatus>,
}

/// One certificate or CA bundle.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CertificateStatus {
    /// `peer`, `peer-ca`, `admin`, `admin-ca`, `client` or `websocket`.
    pub name: String,
    /// When it expires. A chain expires with its first certificate, and a CA bundle with its last.
    #[schemars(extend("format" = "date-time"))]
    pub not_after: String,
    /// What a change of the CA is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<String>,
}
