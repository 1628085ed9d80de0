//! Metrics of the node as a member of its cluster.

use std::sync::Arc;

use headwater_core::memory::MemoryBudget;
use headwater_transport::NodeTransport;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::gauge;
use crate::admin::node::maintenance::MaintenanceMode;
use crate::admin::node::repairs::Repairs;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;

/// Reads the values at each scrape.
pub(crate) struct NodeMetrics {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) maintenance: Arc<MaintenanceMode>,
    pub(crate) repairs: Arc<Repairs>,
}

impl NodeMetrics {
    pub(super) fn budget(&self) -> &MemoryBudget {
        &self.config.budget
    }

    pub(super) fn node(&self, registry: &mut Registry) {
        let help = "Credential and certificate files whose changed content was rejected";
        gauge(registry, "config_reload_errors", help, crate::admin::node::config::reload_errors(&self.config));
        let expiries = Family::<CertificateFile, Gauge>::default();
        for (flag, at_s) in crate::config::warnings::expiries(&self.config) {
            let file = flag.trim_start_matches('-').to_owned();
            expiries.get_or_create(&CertificateFile { file }).set(super::whole(at_s));
        }
        registry.register(
            "certificate_expiry_time_seconds",
            "Unix time at which a certificate file in use expires",
            expiries,
        );
        let build = Family::<Build, Gauge>::default();
        build.get_or_create(&Build { version: env!("CARGO_PKG_VERSION") }).set(1);
        registry.register("build_info", "Always 1; the label holds the version", build);
        gauge(registry, "uptime_seconds", "Seconds since the node started", self.nodes.uptime().as_secs());
        let meta = self.meta.state();
        gauge(registry, "meta_leader", "1 while this node leads the catalog", i64::from(self.meta.leads()));
        let known = meta.as_ref().is_some_and(|m| m.has_leader());
        gauge(registry, "meta_leader_known", "1 while the catalog has a leader with a quorum", i64::from(known));
        let members = self.meta.current_nodes().len();
        gauge(registry, "members", "Nodes that belong to the cluster, this one included", members);
        let peers = self.transport.peers();
        let relayed = peers.iter().filter(|peer| self.nodes.relay_of(peer.node()).is_some()).count();
        gauge(registry, "peers_up", "Peers this node is connected to directly", peers.len() - relayed);
        gauge(registry, "peers_relayed", "Peers this node reaches only through a third node", relayed);
        let is_unfit = i64::from(self.nodes.is_unfit(self.nodes.own_id()));
        gauge(registry, "unfit_to_lead", "1 while a slow disk or a lost link makes this node unfit to lead", is_unfit);
        gauge(registry, "peers_corrupt", "Peers that are down with a corrupt store", self.repairs.corrupt_peers());
        let set_aside = self.repairs.set_aside_bytes();
        gauge(registry, "store_set_aside_bytes", "Size of the corrupt stores that were set aside", set_aside);
        gauge(registry, "format_level", "Highest format level this node writes", self.formats.get().get());
        let maintenance = self.maintenance.remaining().map_or(0, |left| left.as_secs().max(1));
        gauge(registry, "maintenance_seconds", "Seconds of maintenance mode (no leadership) remaining", maintenance);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CertificateFile {
    file: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Build {
    version: &'static str,
}
