//! `spec.podTemplate` and the Services' patches: how they merge into the generated objects, and what they may not change.

#[cfg(test)]
mod tests;
mod websocket;

use std::path::{Component, Path};

use serde_json::{Map, Value, json};
use thiserror::Error;

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::{ObjectOverride, WAL_VOLUME};

use super::pod_services::ADVERTISE_ENV;
use super::pods::{EXISTING_WAL_ENV, STORE, WAL_DIR, has_wal_volume};
use super::{CLIENT_PORT, config, labels};

const DIRECTIVE: &str = "$patch";
/// Variables that would change a node's identity, data or membership.
const RESERVED_ENV: [&str; 6] = [
    "HEADWATER_NAME",
    "HEADWATER_STORE_DIR",
    "HEADWATER_WAL_DIR",
    EXISTING_WAL_ENV,
    "HEADWATER_PEERS",
    "HEADWATER_CLUSTER_ADVERTISE",
];
/// Prefixes of the variables that would contradict `spec.security`.
const SECURITY_ENV: [&str; 3] = ["HEADWATER_CLUSTER_TLS_", "HEADWATER_HTTP_TLS_", "HEADWATER_ADMIN_TOKEN_FOR_READS"];

/// Merges `patch` into an object that has `metadata` and `spec`.
pub(super) fn overridden(mut object: Value, patch: Option<&ObjectOverride>) -> Value {
    if let Some(patch) = patch {
        merge(&mut object, &json!(patch), None);
    }
    object
}

/// The key that identifies the items of a list. Lists without one are replaced.
fn merge_key(field: &str) -> Option<&'static str> {
    match field {
        "containers" | "initContainers" | "env" | "volumes" | "imagePullSecrets" | "ports" => Some("name"),
        "volumeMounts" => Some("mountPath"),
        _ => None,
    }
}

fn merge(target: &mut Value, patch: &Value, key: Option<&str>) {
    match (patch, key) {
        (Value::Object(_), _) if patch[DIRECTIVE] == "delete" => *target = Value::Null,
        (Value::Object(fields), _) => {
            let replaces = patch[DIRECTIVE] == "replace";
            if replaces || !target.is_object() {
                *target = Value::Object(Map::new());
            }
            // An unknown directive stays, so that the API server rejects it with its path.
            for (field, value) in fields.iter().filter(|(field, _)| !replaces || field.as_str() != DIRECTIVE) {
                merge(&mut target[field.as_str()], value, merge_key(field));
            }
        }
        (Value::Array(patches), Some(key)) => {
            let mut merged = items(target).to_vec();
            for patch in patches {
                let found = merged.iter().position(|item| !patch[key].is_null() && item[key] == patch[key]);
                // A variable has `value` or `valueFrom`, and can refer only to those before it.
                let is_variable = patch.get("value").or(patch.get("valueFrom")).is_some();
                match found {
                    Some(index) if !is_variable => merge(&mut merged[index], patch, None),
                    _ => {
                        if let Some(index) = found {
                            merged.remove(index);
                        }
                        let mut item = Value::Null;
                        merge(&mut item, patch, None);
                        merged.push(item);
                    }
                }
            }
            merged.retain(|item| !item.is_null());
            *target = Value::Array(merged);
        }
        _ => *target = patch.clone(),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// An override that is rejected, with the path of its field.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum BadOverride {
    #[error("{0} cannot be overridden: the operator depends on it")]
    Reserved(String),
    #[error("{path} cannot be overridden: set spec.{setting}")]
    HasSetting { path: String, setting: &'static str },
    #[error("{0}.image is required; the Headwater container is named node")]
    NoImage(String),
    #[error("{0}: the path must not contain ..")]
    ParentDirectory(String),
    #[error("{0} must be a list")]
    NotList(String),
    #[error("{path}: every item needs a {key}")]
    NoKey { path: String, key: &'static str },
    #[error("{field}: the port of {address} must be from 1 to 65535")]
    BadPort { field: &'static str, address: String },
    #[error("{path} clashes with the WebSocket port, which is named websocket and has websocket.port {port}")]
    PortClash { path: String, port: i32 },
    #[error("{0} does not cover a WebSocket port with other TLS settings: set spec.websocket.tls.clientCertificates")]
    UncoveredPort(String),
}

/// Rejects overrides of what the operator depends on. The API server validates the rest.
///
/// # Errors
/// The first offending field.
pub(crate) fn check_overrides(spec: &StreamClusterSpec) -> Result<(), BadOverride> {
    check_metadata("podTemplate", spec.pod_template.as_ref())?;
    check_metadata("service", spec.service.as_ref())?;
    check_pod(&json!(spec.pod_template)["spec"], has_wal_volume(spec))?;
    check_service("service.spec", &json!(spec.service)["spec"])?;
    check_pod_services(spec)?;
    websocket::check(spec)
}

fn check_pod_services(spec: &StreamClusterSpec) -> Result<(), BadOverride> {
    let Some(settings) = spec.enabled_pod_services() else { return Ok(()) };
    check_metadata("podServices.service", settings.service.as_ref())?;
    check_service("podServices.service.spec", &json!(settings.service)["spec"])?;
    let Some(template) = &settings.advertise else { return Ok(()) };
    let pod = json!(spec.pod_template);
    if node_env(&pod["spec"]).any(|variable| variable["name"] == ADVERTISE_ENV) {
        return Err(BadOverride::HasSetting { path: env_path(ADVERTISE_ENV), setting: "podServices.advertise" });
    }
    check_advertised("podServices.advertise", template, spec.replicas())
}

/// The variables that a pod's patch gives the node.
fn node_env(pod: &Value) -> impl Iterator<Item = &Value> {
    let nodes = items(&pod["containers"]).iter().filter(|container| container["name"] == "node");
    nodes.flat_map(|node| items(&node["env"]))
}

fn env_path(name: &str) -> String {
    format!("podTemplate.spec.containers[node].env[{name}]")
}

fn check_advertised(field: &'static str, template: &str, replicas: i32) -> Result<(), BadOverride> {
    for address in (0..replicas).map(|ordinal| template.replace("{ordinal}", &ordinal.to_string())) {
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.unwrap_or(0) == 0 {
            return Err(BadOverride::BadPort { field, address });
        }
    }
    Ok(())
}

fn check_metadata(path: &str, patch: Option<&ObjectOverride>) -> Result<(), BadOverride> {
    let Some(metadata) = patch.and_then(|patch| patch.metadata.as_ref()) else { return Ok(()) };
    let ours = labels("");
    for (field, map) in [("labels", &metadata.labels), ("annotations", &metadata.annotations)] {
        for key in map.keys() {
            if key.starts_with("headwater.dev/") || key == DIRECTIVE || ours.contains_key(key) {
                return Err(BadOverride::Reserved(format!("{path}.metadata.{field}[{key}]")));
            }
        }
    }
    Ok(())
}

fn check_pod(pod: &Value, has_wal_volume: bool) -> Result<(), BadOverride> {
    let path = "podTemplate.spec";
    check_fields(path, pod, &[DIRECTIVE, "hostname", "subdomain"])?;
    check_list(path, pod, "volumes", &["data", "settings"])?;
    check_list(path, pod, "volumes", has_wal_volume.then_some(WAL_VOLUME).as_slice())?;
    check_list(path, pod, "initContainers", &["node"])?;
    check_list(path, pod, "containers", &[])?;
    for field in ["containers", "initContainers"] {
        for container in items(&pod[field]) {
            let name = container["name"].as_str().unwrap_or_default();
            let path = format!("{path}.{field}[{name}]");
            if name == "node" {
                check_node(&path, container, has_wal_volume)?;
            } else if !container["image"].is_string() {
                return Err(BadOverride::NoImage(path));
            }
        }
    }
    Ok(())
}

fn check_node(path: &str, node: &Value, has_wal_volume: bool) -> Result<(), BadOverride> {
    if node.get("image").is_some() {
        return Err(BadOverride::HasSetting { path: format!("{path}.image"), setting: "image" });
    }
    check_fields(path, node, &[DIRECTIVE, "command", "args"])?;
    check_list(path, node, "env", &RESERVED_ENV)?;
    let mut variables = items(&node["env"]).iter().filter_map(|variable| variable["name"].as_str());
    if let Some(name) = variables.find(|name| SECURITY_ENV.iter().any(|prefix| name.starts_with(prefix))) {
        return Err(BadOverride::HasSetting { path: format!("{path}.env[{name}]"), setting: "security" });
    }
    check_mounts(path, node, has_wal_volume)?;
    check_list(path, node, "ports", &["cluster", "http"])?;
    check_client_port(path, node, "containerPort")
}

/// A mount at or beneath the store, the WAL or the settings would hide their files.
fn check_mounts(path: &str, node: &Value, has_wal_volume: bool) -> Result<(), BadOverride> {
    check_list(path, node, "volumeMounts", &[])?;
    for written in items(&node["volumeMounts"]).iter().filter_map(|mount| mount["mountPath"].as_str()) {
        let path = format!("{path}.volumeMounts[{written}]");
        // The kubelet resolves a relative path from the root.
        let target = Path::new("/").join(written);
        if target.components().any(|part| part == Component::ParentDir) {
            return Err(BadOverride::ParentDirectory(path));
        }
        if target.starts_with(STORE)
            || target.starts_with(config::CONFIG_DIR)
            || (has_wal_volume && target.starts_with(WAL_DIR))
        {
            return Err(BadOverride::Reserved(path));
        }
    }
    Ok(())
}

fn check_service(path: &str, service: &Value) -> Result<(), BadOverride> {
    check_fields(path, service, &[DIRECTIVE, "selector", "externalName"])?;
    check_list(path, service, "ports", &[])?;
    check_client_port(path, service, "targetPort")
}

/// The client port may be published differently, but its `target` must remain where the node listens.
fn check_client_port(path: &str, object: &Value, target: &str) -> Result<(), BadOverride> {
    for port in items(&object["ports"]).iter().filter(|port| port["name"] == "client") {
        let path = format!("{path}.ports[client]");
        check_fields(&path, port, &[DIRECTIVE])?;
        if port.get(target).is_some_and(|value| *value != CLIENT_PORT && *value != "client") {
            return Err(BadOverride::Reserved(format!("{path}.{target}")));
        }
    }
    Ok(())
}

fn check_fields(path: &str, object: &Value, forbidden: &[&str]) -> Result<(), BadOverride> {
    match forbidden.iter().find(|field| object.get(**field).is_some()) {
        Some(field) => Err(BadOverride::Reserved(format!("{path}.{field}"))),
        None => Ok(()),
    }
}

fn check_list(path: &str, object: &Value, field: &str, forbidden: &[&str]) -> Result<(), BadOverride> {
    let (Some(list), Some(key)) = (object.get(field), merge_key(field)) else { return Ok(()) };
    for item in list.as_array().ok_or_else(|| BadOverride::NotList(format!("{path}.{field}")))? {
        let name = item[key].as_str().ok_or_else(|| BadOverride::NoKey { path: format!("{path}.{field}"), key })?;
        if forbidden.contains(&name) {
            return Err(BadOverride::Reserved(format!("{path}.{field}[{name}]")));
        }
    }
    Ok(())
}
