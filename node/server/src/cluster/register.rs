//! Records this boot of the node in the catalog.
//!
//! The *incarnation* identifies a store, and the *boot epoch* is a number that grows with each start on it. The catalog
//! remembers the last epoch that was registered. It rejects a store whose previous boot is older than that, because
//! such a store is a restored copy and may have forgotten votes.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{Addresses, CatalogCommand, CatalogResponse, NodeName};

use super::quarantine::Quarantine;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::runtime::Shutdown;
use crate::store::Store;

const RETRY: Duration = Duration::from_millis(200);
const RETRY_REJECTED: Duration = Duration::from_secs(5);

/// Registers the node's incarnation, addresses and topology.
pub(crate) struct Registration {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) store: Arc<Store>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) shutdown: Shutdown,
}

impl Registration {
    /// Retries until the catalog's entry for this node is current. A rejection quarantines the node.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut last_rejection = None;
        while let Some(command) = self.command() {
            match self.meta.write(None, command).await {
                Ok(CatalogResponse::Refused(rejection)) => {
                    if rejection.is_final_for_the_disk() {
                        self.quarantine.on_ban(rejection.clone().into()).await;
                    }
                    if last_rejection.as_ref() != Some(&rejection) {
                        let why = rejection.to_string();
                        tracing::error!(why, "the cluster rejected this node: it is quarantined and serves nothing");
                        self.quarantine.enter(&why).await;
                        last_rejection = Some(rejection);
                    }
                    tokio::time::sleep(RETRY_REJECTED).await;
                }
                Ok(_) => return,
                Err(_no_leader) => {}
            }
            if !self.shutdown.sleep(RETRY).await {
                return;
            }
        }
    }

    /// The command that updates this node's entry, or `None` if the entry is current.
    fn command(&self) -> Option<CatalogCommand> {
        let (config, identity) = (&self.config, self.store.identity());
        let (name, id, boot_epoch) = (NodeName::new(&*config.name), self.store.node_id(), identity.boot_epoch());
        let addresses = Addresses {
            client: config.client_advertise.clone(),
            cluster: config.cluster_advertise.clone(),
            http: config.http.to_string(),
        };
        let (tags, zone) = (config.spread.topology.registered_tags(), config.spread.topology.zone.clone());
        let is_current = self.meta.read(|c| {
            c.node(&name).is_some_and(|n| {
                n.id() == id
                    && n.addresses == addresses
                    && n.boot_epoch == boot_epoch
                    && n.tags == tags
                    && n.zone == zone
            })
        });
        let last_boot_epoch = Some(self.store.last_run().boot_epoch);
        (!is_current).then_some(CatalogCommand::RegisterNode {
            name,
            incarnation: id.untyped(),
            addresses,
            boot_epoch,
            last_boot_epoch,
            tags,
            zone,
        })
    }
}
