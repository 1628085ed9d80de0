//! The handles that most components above the shards need.

use std::sync::Arc;

use headwater_broker::Broker;
use headwater_core::memory::MemoryBudget;
use headwater_transport::NodeTransport;

use super::LocalStreams;
use super::advisories::Advisories;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::runtime::Shutdown;
use crate::store::Store;
use crate::store::memory::Memory;
use crate::store::space::Space;

/// An argument for constructors. A component keeps only what it uses, so its fields show its dependencies.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) shutdown: Shutdown,
    pub(crate) transport: NodeTransport,
    pub(crate) broker: Broker,
    pub(crate) store: Arc<Store>,
    pub(crate) space: Arc<Space>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) advisories: Arc<Advisories>,
    pub(crate) streams: Arc<LocalStreams>,
}
