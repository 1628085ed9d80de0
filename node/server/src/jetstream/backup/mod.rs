//! Backups and restores, for the JetStream API and the admin API.
//!
//! A *transfer* lives on the node that has the files: the stream's leader for a backup, and the first replica for a
//! restore. Any node takes an [`Operation`] and relays it there.

mod copies;
mod export;
mod import;
mod memory_shares;
pub(crate) mod nats;
mod relay;
mod staging;
mod sweep;
mod transfers;

use std::sync::Arc;

use bytes::Bytes;
use headwater_core::catalog::UnreadableConfig;
use headwater_core::ids::{Account, NodeId, StreamSeq};
use headwater_core::memory::MemoryBudget;
use headwater_protocol::api::backup::{
    DeadLetterRoute, Inventory, InventoryEntry, LinkedInventory, META_RESTORE, RestoreOptions,
};
use headwater_protocol::api::error::ApiError;
use headwater_transport::NodeTransport;
use serde::{Deserialize, Serialize};

pub(crate) use self::transfers::{Transfers, node_of};
use super::stream_catalog::StreamCatalog;
use super::stream_catalog::restore::StagedStream;
use super::stream_info::StreamInfos;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;
use crate::store::Store;
use crate::store::space::Space;

/// Runs on the first data thread.
pub(crate) struct Backups {
    pub(crate) store: Arc<Store>,
    pub(crate) space: Arc<Space>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) stream_catalog: Arc<StreamCatalog>,
    pub(crate) stream_infos: Arc<StreamInfos>,
    pub(crate) transfers: Transfers,
}

/// The kind of user that starts a transfer, and its account.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub(crate) account: String,
    /// Clients have tighter limits, and their archives are checked more closely.
    pub(crate) is_admin: bool,
}

impl Caller {
    fn account(&self) -> Account {
        Account::new(&self.account)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    /// Returns a [`LinkedInventory`].
    List,
    /// Starts a backup. Returns a `PinnedStream`.
    Pin { caller: Caller, stream: String, with_consumers: bool },
    /// Starts a restore. Returns a `Transfer`.
    Restore { caller: Caller, options: Box<RestoreOptions> },
    /// From the catalog's leader to the node that it chose for a restore.
    Stage { node: NodeId, caller: Caller, options: Box<RestoreOptions> },
    /// From that node to the catalog's leader.
    Create(Box<StagedStream>),
    /// Continues the transfer with this id.
    Step(String, Step),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    KeepAlive,
    ReadImage {
        offset: usize,
    },
    ReadMessages {
        from: StreamSeq,
        through: StreamSeq,
    },
    /// The next piece of the stream as nats-server's archive, or nothing after the last. There is no first piece if
    /// that format cannot hold the stream. Format level 4.
    ReadNatsArchive,
    Write {
        offset: u64,
    },
    Commit,
    Close,
}

impl Backups {
    async fn execute(self: Arc<Self>, operation: Operation, data: Bytes) -> Result<Bytes, ApiError> {
        let done = |()| Bytes::new();
        match operation {
            Operation::List => Ok(json(&self.inventory().await?)),
            Operation::Pin { caller, stream, with_consumers } => {
                Ok(json(&self.pin(&caller, &stream, with_consumers).await?))
            }
            Operation::Restore { caller, options } => self.plan(caller, options).await,
            Operation::Stage { caller, options, .. } => Ok(json(&self.stage(caller, *options).await?)),
            Operation::Create(staged) => self.stream_catalog.commit_restore(*staged).await.map(done),
            Operation::Step(id, step) => match step {
                Step::KeepAlive => self.transfers.with(&id, |_| Ok(Bytes::new())).await,
                Step::ReadImage { offset } => self.read_image(&id, offset).await,
                Step::ReadMessages { from, through } => self.read_messages(&id, from, through).await,
                Step::ReadNatsArchive => self.read_nats_archive(&id).await,
                Step::Write { offset } => self.write(&id, offset, data).await.map(done),
                Step::Commit => self.commit(&id).await.map(done),
                Step::Close => {
                    self.transfers.close(&id).await;
                    Ok(Bytes::new())
                }
            },
        }
    }

    async fn inventory(&self) -> Result<LinkedInventory, UnreadableConfig> {
        let streams = self.meta.scan_streams(|catalog, entry| {
            Some(catalog.config_in(entry).map(|config| {
                let routes = DeadLetterRoute::all_into(&entry.key.account, &entry.key.name, &config.api);
                let stream = InventoryEntry {
                    account: entry.key.account.clone(),
                    name: entry.key.name.clone(),
                    origins: config
                        .api
                        .origins()
                        .filter(|origin| origin.external.is_none())
                        .map(|origin| origin.name.clone())
                        .collect(),
                    retention: config.api.retention,
                    restore_id: config.api.metadata.get(META_RESTORE).cloned(),
                };
                (stream, routes)
            }))
        });
        // The nodes of a new cluster may not all have registered yet.
        let nodes =
            self.meta.read(|c| c.active_nodes().count() + self.nodes.seed_count().saturating_sub(c.nodes().count()));
        let cluster = self.meta.read(|c| c.cluster_id().unwrap_or_default().to_owned());
        let (streams, routes): (Vec<_>, Vec<_>) = streams.await.into_iter().collect::<Result<_, _>>()?;
        let dead_letter_routes = Some(routes.into_iter().flatten().collect());
        Ok(LinkedInventory { inventory: Inventory { cluster, nodes, streams }, dead_letter_routes })
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data").into()
}
