//! Failure domains and tags of nodes, and the tags that a stream requires.
//!
//! A node's own flags arrive with its registration. An orchestrator assigns the rest through the admin API, and that
//! part outlives restarts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogRefusal, CatalogResponse, NodeName, NodeState, Replica, StreamEntry};

/// A registration has no field for the host, so it carries it as a tag with this prefix.
const HOST_PREFIX: &str = "host:";
/// Fits a Kubernetes label's key, a colon and its value.
const LABEL_BYTES_MAX: usize = 384;
const TAGS_MAX: usize = 64;

/// Where a node runs. A node without a host or zone shares that domain with no other.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Topology {
    /// The physical host or Kubernetes node.
    pub host: Option<String>,
    /// The availability zone.
    pub zone: Option<String>,
    /// Tags that a stream's placement can require.
    pub tags: BTreeSet<String>,
}

impl Topology {
    /// Every invalid value, with the name of its field.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let domains = self.host.iter().map(|host| ("host", host)).chain(self.zone.iter().map(|zone| ("zone", zone)));
        let mut problems = Vec::new();
        for (field, text) in domains.chain(self.tags.iter().map(|tag| ("tags", tag))) {
            let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',') && !text.starts_with('!');
            if !is_plain || !(1..=LABEL_BYTES_MAX).contains(&text.len()) {
                let rule = "ASCII characters, without spaces, commas or a leading '!'";
                problems.push((field, format!("{text:?}: use 1 to {LABEL_BYTES_MAX} {rule}")));
            } else if field == "tags" && text.starts_with(HOST_PREFIX) {
                problems.push((field, format!("{text:?}: this prefix is reserved; set the node's host instead")));
            }
        }
        if self.tags.len() > TAGS_MAX {
            problems.push(("tags", format!("has {} entries: the limit is {TAGS_MAX}", self.tags.len())));
        }
        problems
    }

    /// The tags to register a node with.
    pub fn registered_tags(&self) -> BTreeSet<String> {
        self.tags.iter().cloned().chain(self.host.iter().map(|host| format!("{HOST_PREFIX}{host}"))).collect()
    }

    /// Whether the node has `tag`, or lacks it if it starts with `!`. Case is ignored.
    pub fn satisfies(&self, tag: &str) -> bool {
        let has = |tag: &str| self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        tag.strip_prefix('!').map_or_else(|| has(tag), |excluded| !has(excluded))
    }

    /// How many of `others` share this node's host, and how many its zone. Lower is better, hosts first.
    pub fn overlap<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> (usize, usize) {
        let same = |own: &Option<String>, other: &Option<String>| usize::from(own.is_some() && own == other);
        others.into_iter().fold((0, 0), |(hosts, zones), other| {
            (hosts + same(&self.host, &other.host), zones + same(&self.zone, &other.zone))
        })
    }
}

impl StreamEntry {
    /// The tags of its configured placement.
    pub fn placement_tags(&self) -> BTreeSet<String> {
        let tags = self.config["placement"]["tags"].as_array().into_iter().flatten();
        tags.filter_map(|tag| tag.as_str().map(str::to_owned)).collect()
    }
}

impl Catalog {
    /// A node's effective topology: its flags win over what was assigned, and the tags of both add up. The domains are
    /// also the tags `host:NAME` and `zone:NAME`.
    pub fn topology(&self, name: &NodeName) -> Topology {
        let mut topology = self.assigned_topology(name);
        if let Some(node) = self.node(name) {
            let host = node.tags.iter().find_map(|tag| tag.strip_prefix(HOST_PREFIX));
            topology.host = host.map(str::to_owned).or(topology.host);
            topology.zone = node.zone.clone().or(topology.zone);
            topology.tags.extend(node.tags.iter().cloned());
        }
        topology.tags = topology.registered_tags();
        topology.tags.extend(topology.zone.iter().map(|zone| format!("zone:{zone}")));
        topology
    }

    /// What was assigned to a node through the admin API.
    pub fn assigned_topology(&self, name: &NodeName) -> Topology {
        self.topologies.get(name).cloned().unwrap_or_default()
    }

    /// Whether a node satisfies all `tags`.
    pub fn node_matches(&self, name: &NodeName, tags: &BTreeSet<String>) -> bool {
        tags.is_empty() || {
            let topology = self.topology(name);
            tags.iter().all(|tag| topology.satisfies(tag))
        }
    }

    /// Whether a replica's node is being decommissioned or does not match the stream's placement.
    pub fn must_move(&self, stream: &StreamEntry, replica: &Replica) -> bool {
        self.node(&replica.node).is_some_and(|node| {
            node.state != NodeState::Active || !self.node_matches(&node.name, &stream.placement_tags())
        })
    }

    pub(super) fn assign_topology(
        &mut self,
        name: NodeName,
        topology: Topology,
    ) -> Result<CatalogResponse, CatalogRefusal> {
        if self.node(&name).is_none_or(|node| node.state == NodeState::Removed) {
            return Err(CatalogRefusal::NodeNotFound { node: name });
        }
        self.topologies.insert(name, topology);
        Ok(CatalogResponse::Done)
    }
}
