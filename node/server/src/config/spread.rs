//! The node's settings for placement and balancing.

use headwater_core::balance::Mode;
use headwater_core::catalog::Topology;

use crate::config::NodeArgs;

#[derive(Clone, Debug)]
pub(crate) struct SpreadSettings {
    pub(crate) topology: Topology,
    pub(crate) mode: Mode,
}

impl SpreadSettings {
    /// Adds what is invalid to `problems`.
    pub(crate) fn parse(args: &NodeArgs, problems: &mut Vec<String>) -> Self {
        let tags = args.tags.as_deref().unwrap_or_default().split(',').map(str::trim).filter(|tag| !tag.is_empty());
        let topology = Topology {
            host: args.topology_host.clone(),
            zone: args.topology_zone.clone(),
            tags: tags.map(str::to_owned).collect(),
        };
        for (field, why) in topology.problems() {
            let prefix = if field == "tags" { "" } else { "topology-" };
            problems.push(format!("--{prefix}{field} {why}"));
        }
        let mode = match args.balance.as_deref() {
            None | Some("all") => Mode::All,
            Some("leaders") => Mode::Leaders,
            Some("none") => Mode::Off,
            Some(other) => {
                problems.push(format!("--balance {other:?}: use all, leaders or none"));
                Mode::Off
            }
        };
        Self { topology, mode }
    }
}
