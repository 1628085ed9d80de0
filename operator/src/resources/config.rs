//! Generates `headwater.toml`, the configuration that all nodes of a cluster share.

use serde_json::json;
use thiserror::Error;
use toml::{Table, Value};

use headwater_crds::cluster::{Quantity, QuantityError, StreamPolicy};
use headwater_plan::access::auth_file_secret;

use super::{Blueprint, CLIENT_PORT, CLUSTER_PORT, HTTP_PORT, remotes, secrets, security, websocket};

/// Name of the file.
pub(super) const FILE: &str = "headwater.toml";
/// The directory with the node's configuration and credential files.
pub(super) const CONFIG_DIR: &str = "/etc/headwater";
/// Pod annotation with the text of the file. As part of the pod, it cannot change under a pod that has not been rolled.
pub(super) const ANNOTATION: &str = "headwater.dev/config";

/// A setting that a node would refuse.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("config.{field}: {why}")]
pub(crate) struct ConfigProblem {
    field: &'static str,
    why: QuantityError,
}

/// The text of the file.
pub(super) fn settings(cluster: &Blueprint<'_>) -> Result<String, ConfigProblem> {
    let mut table = Table::new();
    let mut set = |key: &str, value: Value| table.insert(key.to_owned(), value);
    set("listen", format!("0.0.0.0:{CLIENT_PORT}").into());
    set("http", format!("0.0.0.0:{HTTP_PORT}").into());
    set("cluster-listen", format!("0.0.0.0:{CLUSTER_PORT}").into());
    set("store-dir", super::pods::STORE.into());
    if cluster.mounts_wal() {
        set("wal-dir", super::pods::WAL_DIR.into());
    }
    set("peers", peers(cluster).into());
    for file in files(cluster) {
        set(file.setting, format!("{CONFIG_DIR}/{}", file.path).into());
    }
    for (key, value) in security::settings(cluster) {
        set(key, value);
    }
    for (key, value) in websocket::settings(cluster.spec) {
        set(key, value.into());
    }
    if let Some(path) = remotes::path(cluster) {
        set("remotes-file", path.into());
    }
    for (key, value) in cluster.spec.stream_policy.iter().flat_map(StreamPolicy::node_settings) {
        set(key, value.into());
    }
    let config = cluster.spec.config.clone().unwrap_or_default();
    let bytes = |field, quantity: Option<Quantity>| {
        quantity.map(|quantity| quantity.bytes().map_err(|why| ConfigProblem { field, why })).transpose()
    };
    for (key, field, quantity) in [
        ("max-payload", "maxPayload", config.max_payload),
        ("min-free-space", "minFreeSpace", config.min_free_space),
        ("max-store-size", "maxStoreSize", config.max_store_size),
        ("scrub-rate", "scrubRate", config.scrub_rate),
    ] {
        if let Some(bytes) = bytes(field, quantity)? {
            // Written as a string, because TOML integers end at 2^63. The node reports a value that is too large.
            set(key, bytes.to_string().into());
        }
    }
    if let Some(time) = config.max_round_trip {
        set("max-round-trip", time.into());
    }
    if let Some(every) = config.scrub_every {
        set("scrub-every", every.into());
    }
    if let Some(level) = config.format_level {
        set("format-level", level.into());
    }
    if let Some(mode) = config.balance {
        set("balance", mode.as_setting().into());
    }
    let limits = config.limits.unwrap_or_default();
    for (key, max) in [
        ("max-streams", limits.streams),
        ("max-consumers", limits.consumers),
        ("max-message-ids", limits.message_ids),
        ("max-subscriptions", limits.subscriptions),
        ("max-connections", limits.connections),
    ] {
        if let Some(max) = max {
            set(key, max.into());
        }
    }
    Ok(table.to_string())
}

/// The bootstrap peer list. Nodes that are added later are not in it, so scaling restarts no pod.
fn peers(cluster: &Blueprint<'_>) -> String {
    let peer = |ordinal| {
        let pod = format!("{}-{ordinal}", cluster.name);
        format!("{pod}={}:{CLUSTER_PORT}", cluster.host(&pod))
    };
    (0..cluster.bootstrap_size).map(peer).collect::<Vec<_>>().join(",")
}

/// A file that is mounted from a Secret.
struct SecretFile {
    /// The setting that names the file.
    setting: &'static str,
    path: &'static str,
    secret: String,
    key: &'static str,
}

fn files(cluster: &Blueprint<'_>) -> Vec<SecretFile> {
    let file = |setting, path, secret: &str, key| SecretFile { setting, path, secret: secret.to_owned(), key };
    let mut files = vec![
        file("admin-token-file", "admin-token", &secrets::admin_secret(cluster.name), secrets::ADMIN_KEY),
        file("cluster-secret-file", "cluster-secret", &secrets::peers_secret(cluster.name), secrets::PEERS_KEY),
    ];
    if let Some(tls) = &cluster.spec.tls {
        files.push(file("tls-cert-file", "tls.crt", &tls.secret_name, "tls.crt"));
        files.push(file("tls-key-file", "tls.key", &tls.secret_name, "tls.key"));
        if tls.client_certificates == Some(true) {
            files.push(file("tls-ca-file", "ca.crt", &tls.secret_name, "ca.crt"));
        }
    }
    if let Some(tls) = websocket::own_tls(cluster.spec) {
        files.push(file("websocket-tls-cert-file", "websocket.crt", &tls.secret_name, "tls.crt"));
        files.push(file("websocket-tls-key-file", "websocket.key", &tls.secret_name, "tls.key"));
        if tls.client_certificates == Some(true) {
            files.push(file("websocket-tls-ca-file", "websocket-ca.crt", &tls.secret_name, "ca.crt"));
        }
    }
    if cluster.spec.enabled_users().is_some() {
        files.push(file("auth-file", "auth.toml", &auth_file_secret(cluster.name), "auth.toml"));
    } else if let Some(auth) = &cluster.spec.auth {
        files.push(file("auth-file", "auth.toml", &auth.secret_name, "auth.toml"));
    }
    files
}

/// The projected volume's sources: the configuration file, and the files that it names.
pub(super) fn sources(cluster: &Blueprint<'_>) -> Vec<serde_json::Value> {
    // Optional, so that a pod can start without a Secret that its node has a backup of. Without a backup, the node
    // exits.
    let secret = |file: SecretFile| json!({"secret": {"name": file.secret, "optional": true, "items": [{"key": file.key, "path": file.path}]}});
    let field = format!("metadata.annotations['{ANNOTATION}']");
    let item = json!({"path": FILE, "fieldRef": {"apiVersion": "v1", "fieldPath": field}});
    let settings = json!({"downwardAPI": {"items": [item]}});
    std::iter::once(settings).chain(files(cluster).into_iter().map(secret)).chain(security::source(cluster)).collect()
}
