//! Feeds the cluster's current conditions to the placement policy.

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_core::catalog::moves::{Move, next_move};
use headwater_core::catalog::placement::{NoSuitableNodes, PlacementRequest, place, resized};
use headwater_core::catalog::{Catalog, NodeName, Replica, StreamEntry, StreamKey};
use headwater_core::cluster::placement::{Conditions, no_peers, replicas_on};
use headwater_core::cluster::shortage::Shortage;
use headwater_core::ids::StreamId;
use headwater_core::memory::{Growth, NO_MEMORY_FOR_STREAM, Reading};
use headwater_core::stream::Footprint;
use headwater_protocol::api::dead_letters;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream_config::{Storage, StreamConfig};
use parking_lot::Mutex;

use super::Meta;
use super::moves::relocation;
use super::nodes::Nodes;
use crate::runtime::{random_id, shared};
use crate::store::limits::{Need, NodeLimits};
use crate::store::memory::Memory;
use crate::store::space::Space;

/// Chooses the nodes of a stream.
pub(crate) struct Placer {
    space: Arc<Space>,
    memory: Arc<Memory>,
    limits: Arc<NodeLimits>,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    /// The streams whose wait for memory has been logged.
    short_of_memory: Mutex<BTreeSet<StreamId>>,
}

impl Placer {
    pub(crate) fn new(
        space: &Arc<Space>,
        memory: &Arc<Memory>,
        limits: &Arc<NodeLimits>,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
    ) -> Arc<Self> {
        shared!(Self { space, memory, limits, meta, nodes, short_of_memory: Mutex::default() })
    }

    /// A stream that `is_reserved` goes to nodes that are short of memory if there are too few others.
    pub(crate) fn new_stream(
        &self,
        key: &StreamKey,
        replicas: usize,
        tags: &BTreeSet<String>,
        need: Need,
        is_reserved: bool,
    ) -> Result<Vec<Replica>, ApiError> {
        self.choose(replicas, need, is_reserved, |catalog, avoid| {
            place(catalog, key, &PlacementRequest { replicas, avoid, tags: tags.clone(), ..Default::default() })
        })
    }

    /// Whether every connected node has memory in reserve for one more target of dead letters.
    pub(crate) fn has_reserve_for_target(&self, groups: usize) -> bool {
        self.meta.read(|catalog| {
            let mut readings = catalog.nodes().filter_map(|node| self.memory.reading_of(node.id()));
            readings.all(|reading| reading.has_reserve_for_target(groups))
        })
    }

    /// Checks that each node of a stream allows a larger `max_bytes`.
    pub(crate) fn check_growth(&self, stream: &StreamEntry, next: &StreamConfig) -> Result<(), ApiError> {
        let need = Need::of(next);
        if self.smallest_limit(stream, need.storage) < need.bytes { Err(need.exceeded()) } else { Ok(()) }
    }

    /// Checks that there are enough suitable nodes for a new replica count. The stream's leader chooses the nodes
    /// later.
    pub(crate) fn check_resize(&self, stream: &StreamEntry, next: &StreamConfig) -> Result<(), ApiError> {
        let replicas = usize::try_from(next.num_replicas).unwrap_or(1);
        let need = Need::of(next).at_most(self.smallest_limit(stream, next.storage));
        self.choose(replicas, need, false, |catalog, avoid| resized(catalog, stream, replicas, avoid, None)).map(drop)
    }

    /// The node that would get an additional replica of a stream.
    pub(crate) fn spare_node(&self, stream: &StreamEntry, footprint: Footprint) -> Option<NodeName> {
        let count = stream.replicas.len() + 1;
        let choose = |catalog: &Catalog, avoid| resized(catalog, stream, count, avoid, None);
        let chosen = self.choose_with_memory(stream, count, footprint, choose).ok()?;
        let unreachable = self.nodes.unreachable();
        chosen.into_iter().find(|node| stream.replicas.iter().all(|r| r.node != *node) && !unreachable.contains(node))
    }

    /// Whether `node` would still accept writes with one more replica. True if its memory is unknown.
    pub(crate) fn has_memory_for(&self, node: &NodeName, footprint: Footprint) -> bool {
        self.shortage(footprint, |name| name == node).unavoidable(1, 1).is_none()
    }

    /// A node that a new stream would need for one of its `followers`, and that would then reject writes.
    pub(crate) fn short_follower(
        &self,
        followers: usize,
        tags: &BTreeSet<String>,
        footprint: Footprint,
    ) -> Option<(NodeName, Reading)> {
        let unreachable = self.nodes.unreachable();
        let others: BTreeSet<NodeName> = self.meta.read(|catalog| {
            let others = catalog.active_nodes().filter(|node| node.id() != self.nodes.own_id());
            let names = others.map(|node| &node.name).filter(|name| !unreachable.contains(*name));
            names.filter(|name| catalog.node_matches(name, tags)).cloned().collect()
        });
        self.shortage(footprint, |name| others.contains(name)).unavoidable(others.len(), followers)
    }

    /// Whether `node` has turned off the kind of storage that a stream's present nodes give it.
    pub(crate) fn lacks_storage(&self, node: &NodeName, stream: StreamId) -> bool {
        let entry = self.meta.read(|c| c.stream(stream).cloned());
        entry.zip(self.nodes.id_of(node)).is_some_and(|(entry, node)| {
            let need = self.need_of(&entry);
            need.bytes > 0 && self.limits.at(node, need.storage) == 0
        })
    }

    /// The next replicas of a stream that this node leads. `None` if they are as wanted, or a move is in progress.
    pub(crate) fn next_replicas(
        &self,
        stream: &StreamEntry,
        footprint: Footprint,
    ) -> Result<Option<Vec<Replica>>, ApiError> {
        // If the new node is lost, the usual plan returns to one replica, on the leader's node.
        if let Some((_, new)) = relocation(stream)
            && !self.nodes.unreachable().contains(&new.node)
            && !self.meta.read(|c| c.must_move(stream, new))
        {
            return Ok(stream.votes(new.raft_id).then(|| vec![new.clone()]));
        }
        let leader = NodeName::new(self.nodes.own_name());
        let next = self.choose_with_memory(stream, stream.wanted_replicas(), footprint, |catalog, avoid| {
            next_move(catalog, stream, avoid, Some(&leader))
        });
        if !next.as_ref().is_err_and(|why| *why == NO_MEMORY_FOR_STREAM) {
            self.short_of_memory.lock().remove(&stream.id);
        } else if self.short_of_memory.lock().insert(stream.id) {
            let (stream, bytes) = (&stream.key.name, footprint.used);
            tracing::warn!(stream, bytes, "no node has memory for another replica: raise a limit or free memory");
        }
        Ok(match next? {
            Move::Settled | Move::UnderWay => None,
            Move::To(nodes) => Some(replicas_on(stream, nodes, random_id)),
        })
    }

    fn smallest_limit(&self, stream: &StreamEntry, storage: Storage) -> u64 {
        stream.members().map(|member| self.limits.at(stream.node_of(member), storage)).min().unwrap_or(u64::MAX)
    }

    /// An existing stream needs no more of a new node than its present ones give it.
    fn need_of(&self, stream: &StreamEntry) -> Need {
        let Ok(config) = self.meta.config_in(stream) else { return Need { storage: Storage::File, bytes: 0 } };
        Need::of(&config.api).at_most(self.smallest_limit(stream, config.api.storage))
    }

    fn shortage(&self, footprint: Footprint, is_candidate: impl Fn(&NodeName) -> bool) -> Shortage {
        self.meta.read(|catalog| {
            let readings = catalog.nodes().filter(|node| is_candidate(&node.name)).filter_map(|node| {
                Some((node.name.clone(), self.memory.reading_of(node.id())?, self.memory.headroom_of(node.id())))
            });
            Shortage::of(footprint, readings)
        })
    }

    fn choose_with_memory<T>(
        &self,
        stream: &StreamEntry,
        replicas: usize,
        footprint: Footprint,
        choose: impl Fn(&Catalog, BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
    ) -> Result<T, ApiError> {
        let shortage = self.shortage(footprint, |name| stream.replica_on(name.as_str()).is_none());
        shortage.place(&self.nodes.unreachable(), self.memory.budget(), |excluded| {
            self.choose_for(stream, replicas, |catalog, avoid| choose(catalog, &avoid | excluded))
        })
    }

    /// For an existing stream, `max_bytes` is only a preference, so that it never keeps a node from leaving.
    fn choose_for<T>(
        &self,
        stream: &StreamEntry,
        replicas: usize,
        choose: impl Fn(&Catalog, BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
    ) -> Result<T, ApiError> {
        let need = self.need_of(stream);
        // A restored target of dead letters starts with one replica, and needs the reserve of memory for the others too.
        let is_reserved = stream.replicas.len() < stream.wanted_replicas()
            && self.meta.config_in(stream).is_ok_and(|config| dead_letters::sources(&config.api).next().is_some())
            && self.has_reserve_for_target(0);
        match self.choose(replicas, need, is_reserved, &choose) {
            Err(why) if need.bytes > 1 && why != NO_MEMORY_FOR_STREAM => {
                self.choose(replicas, need.at_most(1), is_reserved, choose)
            }
            chosen => chosen,
        }
    }

    fn choose<T>(
        &self,
        replicas: usize,
        need: Need,
        is_reserved: bool,
        choose: impl Fn(&Catalog, BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
    ) -> Result<T, ApiError> {
        let unreachable = self.nodes.unreachable();
        self.meta.read(|catalog| {
            let low = catalog.nodes().filter(|node| self.space.is_low_at(node.id()));
            let low_on_space = low.map(|node| node.name.clone()).collect();
            let conditions = Conditions { unreachable, low_on_space, seed_count: self.nodes.seed_count() };
            let full = catalog.nodes().filter(|node| !self.memory.pressure_at(node.id()).admits(Growth::Stream));
            let full: BTreeSet<NodeName> = full.map(|node| node.name.clone()).collect();
            let small = catalog.nodes().filter(|node| self.limits.at(node.id(), need.storage) < need.bytes);
            let small: BTreeSet<NodeName> = small.map(|node| node.name.clone()).collect();
            let without = |excluded: &BTreeSet<NodeName>| {
                conditions.place(catalog, replicas, |avoid| choose(catalog, &avoid | excluded))
            };
            without(&(&full | &small)).or_else(|_| {
                // The cause is the first condition that makes placement fail.
                without(&BTreeSet::new())?;
                let chosen = without(&small).map_err(|_| self.too_small(need))?;
                if is_reserved {
                    return Ok(chosen);
                }
                self.memory.budget().count_rejection(Growth::Stream);
                Err(NO_MEMORY_FOR_STREAM)
            })
        })
    }

    /// A cluster of nats-server reports a `max_bytes` that too few nodes allow as a failure of placement.
    fn too_small(&self, need: Need) -> ApiError {
        if self.nodes.is_clustered() && need.bytes > 1 { no_peers(", insufficient storage") } else { need.exceeded() }
    }
}
