//! `StreamCluster.spec.websocket`: a port for NATS clients that connect over WebSocket.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::TlsSource;

const DEFAULT_PORT: i32 = 8080;
const ORIGIN: &str = r"^https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:[1-9][0-9]{0,4})?$";

/// A port for WebSocket clients, such as browsers. A change triggers a rolling restart. Nodes of release 0.1.0 do not
/// start with it. Default: none.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WebSocketSettings {
    /// With false, the port is closed and the other fields have no effect. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Port of the pods and of the client Service, where it is named `websocket`. Default: 8080.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    #[x_kube(validation = Rule::new("!(self in [4222, 6222, 8222])").message("websocket.port cannot be 4222, 6222 or 8222: those are the client, cluster and admin ports"))]
    pub port: Option<i32>,
    /// TLS on the WebSocket port. Default: as on the client port, including its client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<WebSocketTls>,
    /// `HOST:PORT` that each node advertises to WebSocket clients, with `{pod}` for its pod's name or `{ordinal}` for the
    /// number in it. Default: none, so clients reconnect to the address that they were given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 260))]
    #[x_kube(validation = Rule::new("self.matches('^([A-Za-z0-9.-]|[{]pod[}]|[{]ordinal[}])+:([0-9]|[{]ordinal[}])+$')").message("websocket.advertise must be HOST:PORT, and its only placeholders are {pod} and {ordinal}"))]
    pub advertise: Option<String>,
    /// Origins of the web pages that may connect, like `https://app.example.com`, without a path. Default: any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 270), regex(pattern = ORIGIN)))]
    pub allowed_origins: Vec<String>,
    /// Admit a web page only if its origin is the address that it connects to. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_origin: Option<bool>,
    /// Compress messages for clients that ask for it. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<bool>,
    /// The login that WebSocket clients without credentials become: a User's `status.name`, or a user in the file of
    /// `auth`. They are refused while it does not exist. Default: as on the client port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub no_auth_user: Option<String>,
}

/// TLS on the WebSocket port. Default: as on the client port, including its client certificates.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("!has(self.enabled) || self.enabled || !(has(self.secretName) || (has(self.clientCertificates) && self.clientCertificates))").message("websocket.tls can have neither secretName nor clientCertificates: true when enabled is false"))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WebSocketTls {
    /// With false, the port has no TLS, for use behind an Ingress that terminates it. Default: true if there is a
    /// certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Secret with `tls.crt` and `tls.key`. Reloaded on change. Default: `spec.tls.secretName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub secret_name: Option<String>,
    /// Require client certificates signed by that Secret's `ca.crt`. If the client port requires them, this must be given
    /// with `secretName` or `enabled: false`. Default: `spec.tls.clientCertificates`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificates: Option<bool>,
}

impl WebSocketSettings {
    /// The port that the nodes listen on.
    pub fn port(&self) -> i32 {
        self.port.unwrap_or(DEFAULT_PORT)
    }

    /// Whether the spec leaves TLS as it is on the client port.
    #[doc(hidden)]
    pub fn inherits_tls(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| {
            tls.enabled != Some(false) && tls.secret_name.is_none() && tls.client_certificates.is_none()
        })
    }

    /// The port's TLS, given that of the client port. `None` if it has none.
    #[doc(hidden)]
    pub fn tls_source(&self, client: Option<&TlsSource>) -> Option<TlsSource> {
        let own = self.tls.clone().unwrap_or_default();
        if own.enabled == Some(false) {
            return None;
        }
        let secret_name = own.secret_name.or_else(|| client.map(|tls| tls.secret_name.clone()))?;
        let required = own.client_certificates.or(client.and_then(|tls| tls.client_certificates));
        Some(TlsSource { secret_name, client_certificates: Some(required == Some(true)) })
    }

    /// The value of `advertise`, if it gives each node an address of its own.
    #[doc(hidden)]
    pub fn pod_address(&self) -> Option<&str> {
        self.advertise.as_deref().filter(|address| address.contains("{pod}") || address.contains("{ordinal}"))
    }
}
