//! Forbidden dependency edges (I-1): pure crates know no runtime, file system or Kubernetes client.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// Every package that `root` links in a normal build, by name, with its enabled features.
fn linked(metadata: &Value, root: &str) -> BTreeMap<String, BTreeSet<String>> {
    let nodes = metadata["resolve"]["nodes"].as_array().expect("resolve graph");
    let name_of: BTreeMap<&str, &str> = metadata["packages"]
        .as_array()
        .expect("packages")
        .iter()
        .map(|p| (p["id"].as_str().expect("id"), p["name"].as_str().expect("name")))
        .collect();
    let by_id: BTreeMap<&str, &Value> = nodes.iter().map(|n| (n["id"].as_str().expect("id"), n)).collect();
    let start = name_of.iter().find(|(_, n)| **n == root).unwrap_or_else(|| panic!("no package {root}")).0;
    let (mut queue, mut seen) = (vec![*start], BTreeMap::new());
    while let Some(id) = queue.pop() {
        let node = by_id[id];
        let features = node["features"].as_array().expect("features").iter();
        let features: BTreeSet<String> = features.map(|f| f.as_str().expect("feature").to_owned()).collect();
        if seen.insert(name_of[id].to_owned(), features).is_some() {
            continue;
        }
        for dep in node["deps"].as_array().expect("deps") {
            let normal = dep["dep_kinds"].as_array().expect("kinds").iter().any(|k| k["kind"].is_null());
            if normal {
                queue.push(dep["pkg"].as_str().expect("pkg"));
            }
        }
    }
    seen
}

fn metadata() -> Value {
    // Crates for browsers bring runtimes that no build of Headwater links.
    let out = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked", "--filter-platform", "host-tuple"])
        .output()
        .expect("cargo metadata");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    serde_json::from_slice(&out.stdout).expect("metadata is JSON")
}

/// The fuzzers are a workspace of their own, with a lock file that nothing else brings up to date.
#[test]
fn the_fuzzers_lock_file_fits() {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/libfuzzer/Cargo.toml");
    let mut metadata = Command::new(env!("CARGO"));
    metadata.args(["metadata", "--format-version", "1", "--locked", "--manifest-path", manifest]);
    let out = metadata.output().expect("cargo metadata");
    let why = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "`cargo metadata --manifest-path fuzz/libfuzzer/Cargo.toml` mends it: {why}");
}

#[test]
fn forbidden_edges_are_absent() {
    let metadata = metadata();
    let pure = ["headwater-protocol", "headwater-core", "headwater-admin", "headwater-crds", "headwater-plan"];
    let runtimes = [
        "tokio",
        "async-std",
        "smol",
        "mio",
        "rustix",
        "openraft",
        "hyper",
        "reqwest",
        "axum",
        "rand",
        "kube-client",
        "kube-runtime",
    ];
    let mut found = Vec::new();
    for crate_name in pure {
        let links = linked(&metadata, crate_name);
        found.extend(runtimes.iter().filter(|r| links.contains_key(**r)).map(|r| format!("{crate_name} links {r}")));
    }
    let storage = linked(&metadata, "headwater-storage");
    for banned in ["tokio", "openraft", "hyper", "reqwest", "axum"] {
        if storage.contains_key(banned) {
            found.push(format!("headwater-storage links {banned}"));
        }
    }
    let node = linked(&metadata, "headwater");
    for banned in ["kube-client", "kube-runtime"] {
        if node.contains_key(banned) {
            found.push(format!("headwater links {banned}: the node must not know Kubernetes"));
        }
    }
    assert!(found.is_empty(), "forbidden edges:\n{}", found.join("\n"));
}

/// The crates of the server, and which of the workspace's crates each may depend on directly.
const ALLOWED: [(&str, &str); 16] = [
    ("protocol", ""),
    ("credentials", "protocol"),
    ("nats-config", "credentials protocol"),
    ("remote", "credentials protocol"),
    ("platform", ""),
    ("runtime", ""),
    ("nats-archive", ""),
    ("core", "nats-archive protocol"),
    ("admin", "protocol"),
    ("storage", "core platform"),
    ("host", "admin core credentials platform runtime storage"),
    ("transport", "core credentials platform runtime"),
    ("raft", "core platform runtime storage transport"),
    ("broker", "core credentials host platform protocol runtime transport"),
    ("replica", "admin core protocol raft runtime storage"),
    (
        "server",
        "admin broker core credentials host nats-archive nats-config platform protocol raft remote replica runtime \
         storage transport",
    ),
];

/// Every dependency that a workspace crate declares for its normal build, as (crate, dependency).
fn declared(metadata: &Value) -> Vec<(&str, &str)> {
    let mut edges = Vec::new();
    for package in metadata["packages"].as_array().expect("packages").iter().filter(|p| p["source"].is_null()) {
        for dep in package["dependencies"].as_array().expect("dependencies").iter().filter(|d| d["kind"].is_null()) {
            edges.push((package["name"].as_str().expect("name"), dep["name"].as_str().expect("name")));
        }
    }
    edges
}

#[test]
fn the_servers_crates_use_only_the_allowed_ones() {
    let metadata = metadata();
    let (edges, server) = (declared(&metadata), linked(&metadata, "headwater-server"));
    for name in server.keys().filter_map(|name| name.strip_prefix("headwater-")) {
        let (_, allowed) =
            ALLOWED.iter().find(|(n, _)| *n == name).unwrap_or_else(|| panic!("the server links {name}"));
        let own = edges.iter().filter(|(from, _)| from.strip_prefix("headwater-") == Some(name));
        for used in own.filter_map(|(_, to)| to.strip_prefix("headwater-")) {
            assert!(allowed.split(' ').any(|a| a == used), "{name} may not depend on {used}");
        }
    }
}

#[test]
fn the_server_builds_no_kubernetes_crate() {
    let links = linked(&metadata(), "headwater-server");
    let found: Vec<_> = links.keys().filter(|name| name.starts_with("kube") || name.starts_with("k8s")).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn only_the_raft_crate_uses_openraft() {
    let metadata = metadata();
    let users: BTreeSet<_> =
        declared(&metadata).into_iter().filter(|(_, to)| to.starts_with("openraft")).map(|(from, _)| from).collect();
    assert_eq!(users, ["headwater-raft"].into());
}

#[test]
fn the_walk_sees_what_is_linked() {
    let links = linked(&metadata(), "headwater");
    for expected in ["tokio", "openraft", "headwater-core", "headwater-storage"] {
        assert!(links.contains_key(expected), "headwater links {expected}, so the edge check would miss others");
    }
}
