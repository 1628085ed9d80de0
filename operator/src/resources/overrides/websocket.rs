//! Rejects patches that contradict `spec.websocket`, or that take its port.

use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::WebSocketSettings;
use headwater_plan::cluster::names::WEBSOCKET_PORT_NAME;

use super::{BadOverride, DIRECTIVE, check_advertised, check_fields, env_path, items, node_env};
use crate::resources::websocket::{ENV_PREFIX, LISTEN_ENV};

/// Makes the client port require certificates, where the API server's rules do not see it.
const CLIENT_CA_ENV: &str = "HEADWATER_TLS_CA_FILE";

pub(super) fn check(spec: &StreamClusterSpec) -> Result<(), BadOverride> {
    let template = json!(spec.pod_template);
    check_env(&template["spec"], spec.enabled_websocket())?;
    // Without the port, its name and number are free for a sidecar.
    let Some(settings) = spec.enabled_websocket() else { return Ok(()) };
    let port = settings.port();
    check_containers(&template["spec"], port)?;
    let of_pods = spec.enabled_pod_services().and_then(|services| services.service.as_ref());
    for (path, patch) in [("service", json!(spec.service)), ("podServices.service", json!(of_pods))] {
        let ports = items(&patch["spec"]["ports"]).iter().filter(|each| each["name"] == WEBSOCKET_PORT_NAME);
        let mut targets = ports.filter_map(|each| each.get("targetPort"));
        if targets.any(|target| *target != port && *target != WEBSOCKET_PORT_NAME) {
            return Err(BadOverride::Reserved(format!("{path}.spec.ports[{WEBSOCKET_PORT_NAME}].targetPort")));
        }
    }
    match &settings.advertise {
        Some(address) => check_advertised("websocket.advertise", address, spec.replicas()),
        None => Ok(()),
    }
}

fn check_env(pod: &Value, settings: Option<&WebSocketSettings>) -> Result<(), BadOverride> {
    let port = settings.map(|settings| format!(":{}", settings.port()));
    let own_tls = settings.filter(|settings| !settings.inherits_tls()).and_then(|settings| settings.tls.as_ref());
    for variable in node_env(pod) {
        let (name, value) = (variable["name"].as_str().unwrap_or_default(), variable["value"].as_str());
        // The host may differ, as it does for pods with IPv6.
        let keeps_port = name == LISTEN_ENV && value.zip(port.as_deref()).is_some_and(|(at, port)| at.ends_with(port));
        if name.starts_with(ENV_PREFIX) && !keeps_port {
            return Err(BadOverride::HasSetting { path: env_path(name), setting: "websocket" });
        }
        if name == CLIENT_CA_ENV && own_tls.is_some_and(|tls| tls.client_certificates.is_none()) {
            return Err(BadOverride::UncoveredPort(env_path(name)));
        }
    }
    Ok(())
}

/// The containers of a pod share their ports. An init container matters only if it keeps running.
fn check_containers(pod: &Value, port: i32) -> Result<(), BadOverride> {
    for field in ["containers", "initContainers"] {
        let running = items(&pod[field]).iter().filter(|it| field == "containers" || it["restartPolicy"] == "Always");
        for container in running {
            let container_name = container["name"].as_str().unwrap_or_default();
            for declared in items(&container["ports"]) {
                let name = declared["name"].as_str().unwrap_or_default();
                let path = format!("podTemplate.spec.{field}[{container_name}].ports[{name}]");
                let is_tcp = declared.get("protocol").is_none_or(|protocol| *protocol == "TCP");
                if container_name == "node" && name == WEBSOCKET_PORT_NAME {
                    check_fields(&path, declared, &[DIRECTIVE])?;
                    if declared.get("containerPort").is_some_and(|number| *number != port) {
                        let path = format!("{path}.containerPort");
                        return Err(BadOverride::HasSetting { path, setting: "websocket.port" });
                    }
                } else if name == WEBSOCKET_PORT_NAME || (is_tcp && declared["containerPort"] == port) {
                    return Err(BadOverride::PortClash { path, port });
                }
            }
        }
    }
    Ok(())
}
