use headwater_plan::cluster::names::client_port;

use super::*;

fn spec(yaml: &str) -> StreamClusterSpec {
    serde_yaml::from_str(yaml).unwrap()
}

#[test]
fn maps_and_keyed_lists_merge_and_everything_else_is_replaced() {
    let yaml = |text: &str| serde_yaml::from_str::<Value>(text).unwrap();
    for (base, patch, expected) in [
        ("{a: {b: 1, c: 2}}", "{a: {c: 3, d: 4}}", "{a: {b: 1, c: 3, d: 4}}"),
        ("{a: {b: 1}}", "{a: {$patch: replace, c: 3}}", "{a: {c: 3}}"),
        ("{a: {b: 1}}", "{a: {$patch: delete}}", "{a: null}"),
        ("{a: {b: 1}}", "{a: {$patch: typo}}", "{a: {b: 1, $patch: typo}}"),
        ("{drop: [a]}", "{drop: [b]}", "{drop: [b]}"),
        (
            "{ports: [{name: a, x: 1}]}",
            "{ports: [{name: b}, {name: a, z: 2}]}",
            "{ports: [{name: a, x: 1, z: 2}, {name: b}]}",
        ),
        ("{}", "{ports: [{port: 1}, {port: 2}]}", "{ports: [{port: 1}, {port: 2}]}"),
        ("{env: [{name: a}, {name: b}]}", "{env: [{name: a, $patch: delete}]}", "{env: [{name: b}]}"),
        (
            "{env: [{name: a, valueFrom: {}}]}",
            "{env: [{name: b, value: x}, {name: a, value: $(b)}]}",
            "{env: [{name: b, value: x}, {name: a, value: $(b)}]}",
        ),
    ] {
        let mut merged = yaml(base);
        merge(&mut merged, &yaml(patch), None);
        assert_eq!(merged, yaml(expected), "{patch}");
    }
}

#[test]
fn overrides_that_would_break_the_cluster_are_rejected_by_path() {
    let pod = |text: &str| format!("podTemplate: {{spec: {{{text}}}}}");
    let node = |text: &str| pod(&format!("containers: [{{name: node, {text}}}]"));
    for (yaml, expected) in [
        (pod("$patch: replace"), "podTemplate.spec.$patch cannot"),
        (pod("volumes: [{name: data, emptyDir: {}}]"), "volumes[data] cannot"),
        (pod("containers: null"), "containers must be a list"),
        (pod("containers: [{name: nats}]"), "containers[nats].image is required"),
        (node("image: other"), "set spec.image"),
        (node("$patch: delete"), "containers[node].$patch cannot"),
        (node("env: [{name: HEADWATER_STORE_DIR, value: /tmp}]"), "env[HEADWATER_STORE_DIR] cannot"),
        (node("volumeMounts: [{name: x, mountPath: /data/}]"), "volumeMounts[/data/] cannot"),
        (node("volumeMounts: [{name: x, mountPath: /data/wal}]"), "volumeMounts[/data/wal] cannot"),
        (node("volumeMounts: [{name: x, mountPath: ./etc//headwater/a}]"), "headwater/a] cannot"),
        (node("volumeMounts: [{name: x, mountPath: /tmp/../data}]"), "must not contain .."),
        (node("ports: [{name: client, containerPort: 1}]"), "ports[client].containerPort cannot"),
        ("podTemplate: {metadata: {labels: {headwater.dev/cluster: x}}}".to_owned(), "labels[headwater.dev/cluster]"),
        ("service: {metadata: {labels: {app.kubernetes.io/managed-by: x}}}".to_owned(), "service.metadata.labels["),
        ("service: {spec: {selector: {a: b}}}".to_owned(), "service.spec.selector cannot"),
        ("service: {spec: {ports: [{port: 1}]}}".to_owned(), "service.spec.ports: every item needs a name"),
    ] {
        let error = check_overrides(&spec(&yaml)).unwrap_err().to_string();
        assert!(error.contains(expected), "{yaml}: {error}");
    }
    assert_eq!(check_overrides(&spec(&node("volumeMounts: [{name: x, mountPath: /database}]"))), Ok(()));
    assert_eq!(check_overrides(&spec(&node("ports: [{name: client, containerPort: 4222, hostPort: 4222}]"))), Ok(()));
}

#[test]
fn the_client_port_follows_the_service() {
    assert_eq!(client_port(&spec("service: {spec: {ports: [{name: other, port: 1}]}}")), 4222);
    assert_eq!(client_port(&spec("service: {spec: {ports: [{name: client, port: 443}]}}")), 443);
}
