//! Failure domains: the admin API's JSON for them, and which of them hold a majority of a Raft group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Streams that a [`Concentration`] names.
const NAMED_MAX: usize = 5;

/// Where a node runs. `PUT /v1/nodes/{name}/topology` assigns it, replacing the previous assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTopology {
    /// The machine or Kubernetes node.
    #[serde(default)]
    pub host: Option<String>,
    /// The availability zone.
    #[serde(default)]
    pub zone: Option<String>,
    /// Tags that a stream's placement can require.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// `GET /v1/topology`: how streams are spread over nodes and failure domains, as the answering node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyReport {
    /// The nodes, by name.
    pub nodes: Vec<NodeSpread>,
    /// The failure domains that hold a majority of some group, hosts first.
    pub concentrations: Vec<Concentration>,
}

/// One node of a [`TopologyReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpread {
    /// Its name.
    pub name: String,
    /// Its flags combined with `assigned`.
    pub effective: NodeTopology,
    /// What was assigned through the admin API.
    pub assigned: NodeTopology,
    /// Streams with a replica on it.
    pub replicas: u64,
    /// Replicated streams that it leads.
    pub leaders: u64,
}

/// `POST /v1/balance/pause`: the balancer moves nothing to or from the node. The pause ends at a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancePause {
    /// For at least how long, up to a day; 0 ends the pause.
    pub ttl_ms: u64,
}

/// Kinds of failure domains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DomainKind {
    /// A machine or Kubernetes node.
    Host,
    /// An availability zone.
    Zone,
}

/// A failure domain that holds a majority of the voters of at least one replicated group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Concentration {
    /// The kind of domain.
    pub kind: DomainKind,
    /// Its name.
    pub name: String,
    /// Whether the catalog is affected.
    pub catalog: bool,
    /// The number of affected streams.
    pub streams: u64,
    /// The first of them.
    pub examples: Vec<String>,
}

impl std::fmt::Display for Concentration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.kind == DomainKind::Host { "host" } else { "zone" };
        let catalog = self.catalog.then(|| "the catalog".to_owned());
        let groups: Vec<String> = catalog.into_iter().chain(self.examples.iter().cloned()).collect();
        write!(f, "{kind} {} holds a majority of the replicas of {}", self.name, groups.join(", "))?;
        // Without the number, so that creating a stream does not rewrite a condition.
        f.write_str(if self.streams > self.examples.len() as u64 { " and other streams" } else { "" })
    }
}

/// The domains that hold a majority, hosts first. `groups` has the nodes of each stream's voters, and those of the
/// catalog under the empty name. A group of one is not reported.
pub fn concentrations(
    nodes: &BTreeMap<String, NodeTopology>,
    groups: &BTreeMap<&str, BTreeSet<&str>>,
) -> Vec<Concentration> {
    let mut found: BTreeMap<(DomainKind, &str), Vec<&str>> = BTreeMap::new();
    for (group, voters) in groups.iter().filter(|(_, voters)| voters.len() > 1) {
        let mut held: BTreeMap<(DomainKind, &str), usize> = BTreeMap::new();
        for node in voters.iter().filter_map(|voter| nodes.get(*voter)) {
            for (kind, name) in [(DomainKind::Host, &node.host), (DomainKind::Zone, &node.zone)] {
                if let Some(name) = name {
                    *held.entry((kind, name.as_str())).or_default() += 1;
                }
            }
        }
        for (domain, _) in held.into_iter().filter(|(_, count)| count * 2 > voters.len()) {
            found.entry(domain).or_default().push(*group);
        }
    }
    let describe = |((kind, name), groups): ((DomainKind, &str), Vec<&str>)| {
        let streams = groups.iter().filter(|group| !group.is_empty());
        Concentration {
            kind,
            name: name.to_owned(),
            catalog: groups.contains(&""),
            streams: streams.clone().count() as u64,
            examples: streams.take(NAMED_MAX).map(|stream| (*stream).to_owned()).collect(),
        }
    };
    found.into_iter().map(describe).collect()
}
