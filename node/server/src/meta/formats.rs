//! The format level in effect on this node, which says which disk and wire formats may be written.
//!
//! The catalog's level takes effect only after the hard state (the node's identity file) records it, so that an older
//! build never opens a store with formats that it cannot read.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use headwater_core::cluster::admission::LevelTooLow;
use headwater_core::format_level::FormatLevel;
use headwater_storage::identity::IdentityError;
use headwater_transport::NodeTransport;

use super::Meta;
use crate::config::NodeConfig;
use crate::store::Store;

/// How long a request waits for a level that is about to rise, as in a new cluster.
const RISE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(5);

/// The current level. Reading it is cheap enough to do for every message.
pub(crate) struct Formats {
    store: Arc<Store>,
    transport: NodeTransport,
    meta: Arc<Meta>,
    level: AtomicU16,
    supported: FormatLevel,
    node_name: String,
}

/// Why a level cannot take effect here.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LevelError {
    #[error(transparent)]
    Unsupported(#[from] LevelTooLow),
    #[error(transparent)]
    NotSaved(#[from] IdentityError),
}

/// A feature needs a level that the cluster does not have.
#[derive(Debug, thiserror::Error)]
#[error(
    "{feature} needs format level {needed}, and the cluster is at level {current}: upgrade and start every node, \
     without a lower --format-level"
)]
pub(crate) struct LevelRequired {
    feature: String,
    needed: FormatLevel,
    current: FormatLevel,
}

impl Formats {
    pub(crate) fn new(
        config: &NodeConfig,
        store: &Arc<Store>,
        transport: &NodeTransport,
        meta: &Arc<Meta>,
    ) -> Arc<Self> {
        Arc::new(Self {
            store: Arc::clone(store),
            transport: transport.clone(),
            meta: Arc::clone(meta),
            level: AtomicU16::new(FormatLevel::ONE.get()),
            supported: config.format_level,
            node_name: config.name.clone(),
        })
    }

    pub(crate) fn get(&self) -> FormatLevel {
        FormatLevel::new(self.level.load(Ordering::Acquire))
    }

    /// The highest level that this node's build and settings permit.
    pub(crate) fn supported(&self) -> FormatLevel {
        self.supported
    }

    /// Whether formats of `level` may be written.
    pub(crate) fn allows(&self, level: FormatLevel) -> bool {
        self.get() >= level
    }

    /// Puts the catalog's level into effect. Called whenever the catalog changes, and before a replica is opened. A
    /// level that this node does not support stops its replica of the catalog.
    pub(crate) async fn follow(&self) -> Result<(), LevelError> {
        let level = self.meta.read(|c| c.format_level());
        if self.allows(level) {
            return Ok(());
        }
        self.check_supported(level).inspect_err(|why| self.meta.replica().fail(why.to_string()))?;
        // Existing members recorded the level in their hard state before it rose, but a node that joined later did not.
        self.mark_store(level).await?;
        self.store.wal().allow_formats(level);
        if self.level.fetch_max(level.get(), Ordering::AcqRel) < level.get() {
            tracing::info!(%level, "this node now writes newer formats: older builds can no longer open its store");
            // A restart then finds the level without waiting for a catalog leader.
            self.meta.replica().checkpoint();
        }
        // Close the links that older builds opened before the level rose.
        for peer in self.transport.callers().into_iter().filter(|peer| peer.format_level < level) {
            self.transport.hang_up(peer.node());
        }
        Ok(())
    }

    /// Checks that the cluster may use `feature`.
    pub(crate) async fn require(&self, needed: FormatLevel, feature: &str) -> Result<(), LevelRequired> {
        let deadline = Instant::now() + RISE_TIMEOUT;
        while !self.allows(needed) {
            if !self.all_support(needed) || Instant::now() >= deadline {
                return Err(LevelRequired { feature: feature.to_owned(), needed, current: self.get() });
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Whether this node and every connected peer support `level`.
    pub(crate) fn all_support(&self, level: FormatLevel) -> bool {
        self.supported >= level && self.transport.peers().iter().all(|peer| peer.format_level >= level)
    }

    pub(crate) fn check_supported(&self, level: FormatLevel) -> Result<(), LevelError> {
        if level > self.supported {
            return Err(LevelTooLow { node: self.node_name.clone(), supported: self.supported, level }.into());
        }
        Ok(())
    }

    /// Records `level` in the hard state. After that, a build that supports only lower levels cannot open the store.
    pub(crate) async fn mark_store(&self, level: FormatLevel) -> Result<(), LevelError> {
        Ok(self.store.update_identity(move |identity| identity.allow_formats(level)).await?)
    }
}
