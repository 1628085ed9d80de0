//! The fields of `/varz` that repeat the node's listeners and labels as they were configured.

use std::net::SocketAddr;

use headwater_credentials::tls_files;
use headwater_host::watched_files::Contents;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use crate::config::{NodeConfig, WebSocketSettings};

pub(super) fn add_to_varz(varz: &mut Value, config: &NodeConfig) {
    let nats = &config.nats;
    let given = |name: &str| nats.launch.as_ref().and_then(|launch| launch.settings.text(name));
    // A monitoring port without a host of its own has that of the clients.
    let http_host = given("http-port").and(given("http-host").or(nats.host.as_deref()));
    varz["host"] = host(nats.host.as_deref(), config.listen);
    varz["http_host"] = host(http_host, config.http);
    varz["cluster"]["addr"] = host(given("cluster-port").and(given("cluster-host")), config.cluster_listen);
    varz["http_base_path"] = nats.http_base_path.as_deref().unwrap_or_default().into();
    varz["websocket"] = config.websocket.as_ref().map_or_else(|| json!({}), websocket);
    if !nats.server_metadata.is_empty() {
        varz["metadata"] = json!(nats.server_metadata);
    }
    if let Some(tls) = &config.tls {
        add_expiry(varz, &tls.contents());
    }
    if let Some(tls) = &config.peer_tls {
        add_expiry(&mut varz["cluster"], &tls.files.contents());
    }
}

fn host(configured: Option<&str>, bound: SocketAddr) -> Value {
    configured.map_or_else(|| bound.ip().to_string().into(), |host| host.trim_matches(['[', ']']).into())
}

/// As in nats-server, what is off or empty is left out.
fn websocket(settings: &WebSocketSettings) -> Value {
    let mut out = json!({
        "host": settings.listen.ip().to_string(),
        "port": settings.listen.port(),
        "advertise": settings.advertise,
        "no_auth_user": settings.no_auth_user,
        "handshake_timeout": settings.handshake_timeout.as_nanos(),
        "no_tls": settings.tls.is_none(),
        "same_origin": settings.same_origin,
        "allowed_origins": settings.allowed_origins,
        "compression": settings.compression,
    });
    if let Value::Object(fields) = &mut out {
        fields.retain(|_, value| !(value.is_null() || *value == false || value.as_array().is_some_and(Vec::is_empty)));
    }
    if let Some(tls) = &settings.tls {
        add_expiry(&mut out, &tls.contents());
    }
    out
}

/// Adds when the certificate chain in use expires, which `nats server check server` watches.
fn add_expiry(to: &mut Value, files: &Contents) {
    let chains = files.iter().filter(|(flag, _)| flag.contains("cert"));
    if let Some(at_s) = chains.flat_map(|(_, text)| tls_files::expiries(text)).min() {
        to["tls_cert_not_after"] = json!(ApiTime::from_ns(at_s.saturating_mul(1_000_000_000)));
    }
}
