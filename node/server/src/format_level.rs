//! The cluster's format level: what may be written here, and how it rises.
//!
//! The leader of the catalogue's group lets it rise once every node uses a newer one and has recovered. First all disks say
//! that they may hold the newer formats, so that no older build opens them; then the catalogue says that they are used.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use headwater_core::catalog::{CatalogCommand, CatalogResponse};
use headwater_core::format_level::{FormatLevel, next_level};
use headwater_core::ids::RaftNodeId;

use crate::node::Context;
use headwater_transport::{Kind, NodeId};

const CALL_PATIENCE: Duration = Duration::from_secs(5);

/// The level that the catalogue has for the cluster, once this node's disk says that it may hold it. Cheap to ask at every
/// message; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterLevel(Arc<AtomicU16>);

impl Default for ClusterLevel {
    fn default() -> Self {
        Self(Arc::new(AtomicU16::new(FormatLevel::ONE.get())))
    }
}

impl ClusterLevel {
    pub(crate) fn get(&self) -> FormatLevel {
        FormatLevel::new(self.0.load(Ordering::Acquire))
    }

    /// Whether formats of `level` may be written.
    pub(crate) fn allows(&self, level: FormatLevel) -> bool {
        self.get() >= level
    }

    /// Whether that is news. It never goes down.
    fn raise(&self, to: FormatLevel) -> bool {
        self.0.fetch_max(to.get(), Ordering::AcqRel) < to.get()
    }
}

/// What is asked of a node before the level rises.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Nothing changes yet.
    Ask = 0,
    /// The node's disk may hold the newer formats from now on.
    Allow = 1,
}

/// Follows the catalogue: its level takes effect here. Called whenever that changes, and before a replica is opened.
pub(crate) async fn follow(context: &Arc<Context>) -> Result<(), String> {
    let level = context.meta.read(|c| c.format_level());
    if context.format_level.allows(level) {
        return Ok(());
    }
    if level > context.config.format_level {
        let why = below(&context.config.name, context.config.format_level, level);
        context.meta.replica.fail(why.clone());
        return Err(why);
    }
    // A member's disk says so already; that of a node that was just taken in does not.
    allow_here(context, level).await?;
    if context.format_level.raise(level) {
        tracing::info!(%level, "newer formats are used from now on: no older build can be started here any more");
        // A restart then finds the level without waiting for a catalog leader.
        context.meta.replica.checkpoint();
    }
    // Links from before the level rose.
    for peer in context.transport.callers().into_iter().filter(|peer| peer.format_level < level) {
        context.transport.hang_up(peer.node_id);
    }
    Ok(())
}

/// Checks that the cluster may use `feature`, which needs `level`. A cluster that is about to raise its level, as a new
/// one is, gets a moment to do so.
pub(crate) async fn require(context: &Context, level: FormatLevel, feature: &str) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(3);
    while !context.format_level.allows(level) {
        let may_rise = context.config.format_level >= level
            && context.transport.peers().iter().all(|peer| peer.format_level >= level);
        if !may_rise || tokio::time::Instant::now() >= deadline {
            return Err(format!(
                "{feature} needs format level {level}, and the cluster is at level {}: upgrade and start every node, \
                 without a lower --format-level",
                context.format_level.get()
            ));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Why a node that uses nothing above `uses` cannot be part of a cluster at `level`.
pub(crate) fn below(node: &str, uses: FormatLevel, level: FormatLevel) -> String {
    format!(
        "the cluster uses format level {level}, and node {node} none above {uses}: start that node with a newer \
         headwater, and without a lower --format-level"
    )
}

async fn allow_here(context: &Arc<Context>, level: FormatLevel) -> Result<(), String> {
    context.aside(move |context| context.identity.allow_formats(level)).await.map_err(|e| format!("{e:#}"))
}

/// Has the level rise once every node is ready for it. Looked at once a second where the catalogue is led.
pub(crate) async fn keep(context: &Arc<Context>) {
    if context.meta.leads() {
        raise(context, &[Step::Ask, Step::Allow]).await;
    }
}

/// Raises the level of a cluster that this node has just bootstrapped. It has no data to roll back to, so nothing waits
/// for recovery. If this fails, [`keep`] raises the level later.
pub(crate) async fn raise_at_bootstrap(context: &Arc<Context>) {
    // A seed beyond the catalog's voters is no member yet, and must not be locked out before it can join.
    if context.transport.peers().iter().all(|peer| peer.format_level >= context.config.format_level) {
        raise(context, &[Step::Allow]).await;
    }
}

async fn raise(context: &Arc<Context>, steps: &[Step]) {
    let Some(state) = context.meta.state() else { return };
    let mut members = context.meta.current_nodes();
    members.extend(&state.members.nodes);
    let mut uses: HashMap<NodeId, FormatLevel> =
        context.transport.peers().into_iter().map(|peer| (peer.node_id, peer.format_level)).collect();
    uses.insert(context.node_id, context.config.format_level);
    let current = context.meta.read(|c| c.format_level());
    let Some(next) = next_level(current, members.iter().map(|node| uses.get(node).copied())) else { return };
    for &step in steps {
        // A node that goes down between the steps leaves the other disks marked, and the level as it is until it is back.
        if let Err(why) = try_join_all(members.iter().map(|node| ready(context, *node, next, step))).await {
            tracing::debug!(why, level = %next, "the format level does not rise yet");
            return;
        }
    }
    let ready: BTreeSet<RaftNodeId> = members.into_iter().collect();
    match context.meta.write(None, CatalogCommand::RaiseFormatLevel { to: next, ready }).await {
        Ok(CatalogResponse::Refused(why)) => tracing::info!(%why, "the format level does not rise yet"),
        Ok(_) => tracing::info!(level = %next, "every node is ready: the cluster's format level has risen"),
        // Tried again in a second.
        Err(error) => tracing::info!(%error, "the format level does not rise yet"),
    }
}

async fn ready(context: &Arc<Context>, node: NodeId, level: FormatLevel, step: Step) -> Result<(), String> {
    if node == context.node_id {
        return take_step(context, level, step).await;
    }
    let [low, high] = level.get().to_le_bytes();
    let body = Bytes::copy_from_slice(&[low, high, step as u8]);
    let answer = context.transport.request(node, Kind::FormatLevel, &[body], CALL_PATIENCE).await;
    answer.map(|_| ()).map_err(|e| format!("{node}: {e}"))
}

/// A request of the catalogue's leader.
pub(crate) async fn serve(context: &Arc<Context>, body: Bytes) -> Result<Vec<Bytes>, String> {
    let (level, step) = match body[..] {
        [low, high, step @ 0..=1] => {
            let level = FormatLevel::new(u16::from_le_bytes([low, high]));
            (level, if step == 0 { Step::Ask } else { Step::Allow })
        }
        _ => return Err("not a format level".to_owned()),
    };
    take_step(context, level, step).await.map(|()| Vec::new())
}

async fn take_step(context: &Arc<Context>, level: FormatLevel, step: Step) -> Result<(), String> {
    if level > context.config.format_level {
        return Err(below(&context.config.name, context.config.format_level, level));
    }
    match step {
        Step::Ask => recovered(context),
        Step::Allow => allow_here(context, level).await,
    }
}

/// Whether everything here works with this build: until then a person may want the former one back.
fn recovered(context: &Context) -> Result<(), String> {
    if !context.meta.replica.with(|inner| inner.phase.is_recovered()) {
        return Err("the catalogue has not recovered".to_owned());
    }
    if let Some((stream, _)) =
        context.streams.unopened().iter().find(|(id, _)| context.streams.lost_since(*id).is_none())
    {
        return Err(format!("the replica of stream {stream} is not open"));
    }
    let replicas = context.streams.all_local();
    match replicas.iter().find(|replica| !replica.lock().phase.is_recovered()) {
        Some(replica) => Err(format!("the replica of {} has not recovered", replica.spec.name)),
        None => Ok(()),
    }
}
