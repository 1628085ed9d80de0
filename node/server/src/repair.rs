//! Self-repair: a node with a corrupt WAL or catalog checkpoint sets its store aside and rejoins empty, once the cluster
//! has confirmed that everything in the store has a healthy quorum elsewhere. See ADR 20.

mod cleanup;
mod detect;
mod permission;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, bail};
use headwater_core::space::FLOOR_BYTES;
use headwater_storage::disk::real_disk;
use headwater_storage::hard_state::{HardState, lock_store};
use headwater_storage::set_aside::set_aside;
use parking_lot::Mutex;

pub(crate) use self::cleanup::delete_when_due;
pub(crate) use self::detect::{Corruption, check_store, is_corruption};
pub(crate) use self::permission::{REQUEST, serve};
use crate::config::NodeConfig;
use crate::node::Context;
use headwater_transport::NodeId;

/// What a running node knows about repairs.
#[derive(Default)]
pub(crate) struct Repair {
    store_set_aside: bool,
    set_aside_bytes: AtomicU64,
    /// Incarnations that have asked to repair themselves.
    corrupt_peers: Mutex<BTreeSet<NodeId>>,
}

impl Repair {
    /// Whether this process found its store corrupt and started empty.
    pub(crate) fn has_set_store_aside(&self) -> bool {
        self.store_set_aside
    }

    pub(crate) fn set_aside_bytes(&self) -> u64 {
        self.set_aside_bytes.load(Ordering::Relaxed)
    }
}

/// How many members are down with a corrupt store. They serve no metrics, so their peers report them.
pub(crate) fn corrupt_peers(context: &Context) -> usize {
    let is_current = |id: NodeId| context.meta.read(|c| c.node_by_incarnation(id).is_some());
    let mut peers = context.repair.corrupt_peers.lock();
    peers.retain(|id| is_current(*id) && context.is_member(*id) && !context.transport.is_up(*id));
    peers.len()
}

/// Empties the store that failed to open with `corruption`, or returns an error that states the remedy.
pub(crate) async fn run(config: &NodeConfig, corruption: &anyhow::Error) -> anyhow::Result<Repair> {
    let (disk, store) = (real_disk(), &config.store_dir);
    let _lock = lock_store(&*disk, store)?;
    let state = HardState::load(&*disk, store)?.context("the hard state has disappeared")?;
    if detect::may_be_partial_copy(&*disk, store, corruption)? {
        bail!(
            "{corruption:#}. If the store is being copied, let that finish. Otherwise start the node again, and it \
             tries to repair itself"
        );
    }
    tracing::error!(error = format!("{corruption:#}"), "the store is corrupt: checking that its data exists elsewhere");
    if let Err(why) = permission::obtain(config, &state, detect::stream_ids(&*disk, store)?).await {
        bail!(
            "{corruption:#}. The node cannot repair itself: {why}. Its data is kept, and it checks again at every start. \
             Start any nodes that are down, or restore the damaged file. To give up this node's data instead, run \
             `kubectl headwater replace {} --accept-loss`, or outside Kubernetes move {} away",
            config.name,
            store.display()
        );
    }
    let reserve = config.min_free_space.unwrap_or(FLOOR_BYTES);
    let deleted = set_aside(&*disk, store, state.node_incarnation, reserve)
        .with_context(|| format!("--store-dir {}: the corrupt store cannot be set aside", store.display()))?;
    if !deleted.is_empty() {
        tracing::warn!(?deleted, "the volume cannot hold two copies: parts of the corrupt store were deleted");
    }
    tracing::warn!(old_node_id = state.node_incarnation, "the corrupt store was set aside: rejoining empty");
    Ok(Repair { store_set_aside: true, ..Repair::default() })
}
