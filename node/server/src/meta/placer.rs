//! Feeds the cluster's current conditions to the placement policy.

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_core::catalog::moves::{Move, next_move};
use headwater_core::catalog::placement::{NoSuitableNodes, PlacementRequest, place, resized};
use headwater_core::catalog::{Catalog, NodeName, Replica, StreamEntry, StreamKey};
use headwater_core::cluster::placement::{Conditions, replicas_on};
use headwater_core::memory::{Growth, NO_MEMORY_FOR_STREAM};
use headwater_protocol::api::error::ApiError;

use super::Meta;
use super::nodes::Nodes;
use crate::runtime::random_id;
use crate::store::memory::Memory;
use crate::store::space::Space;

/// Chooses the nodes of a stream.
pub(crate) struct Placer {
    space: Arc<Space>,
    memory: Arc<Memory>,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
}

impl Placer {
    pub(crate) fn new(space: &Arc<Space>, memory: &Arc<Memory>, meta: &Arc<Meta>, nodes: &Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self {
            space: Arc::clone(space),
            memory: Arc::clone(memory),
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
        })
    }

    pub(crate) fn new_stream(
        &self,
        key: &StreamKey,
        replicas: usize,
        tags: &BTreeSet<String>,
    ) -> Result<Vec<Replica>, ApiError> {
        self.choose(replicas, |catalog, avoid| {
            place(catalog, key, &PlacementRequest { replicas, avoid, tags: tags.clone(), ..Default::default() })
        })
    }

    /// Checks that there are enough suitable nodes for a new replica count. The stream's leader chooses the nodes
    /// later.
    pub(crate) fn check_resize(&self, stream: &StreamEntry, replicas: usize) -> Result<(), ApiError> {
        self.choose(replicas, |catalog, avoid| resized(catalog, stream, replicas, avoid, None)).map(drop)
    }

    /// The node that would get an additional replica of a stream.
    pub(crate) fn spare_node(&self, stream: &StreamEntry) -> Option<NodeName> {
        let count = stream.replicas.len() + 1;
        let chosen = self.choose(count, |catalog, avoid| resized(catalog, stream, count, avoid, None)).ok()?;
        let unreachable = self.nodes.unreachable();
        chosen.into_iter().find(|node| stream.replicas.iter().all(|r| r.node != *node) && !unreachable.contains(node))
    }

    /// The next replicas of a stream that this node leads. `None` if they are as wanted, or a move is in progress.
    pub(crate) fn next_replicas(&self, stream: &StreamEntry) -> Result<Option<Vec<Replica>>, ApiError> {
        let leader = NodeName::new(self.nodes.own_name());
        let next =
            self.choose(stream.wanted_replicas(), |catalog, avoid| next_move(catalog, stream, avoid, Some(&leader)))?;
        Ok(match next {
            Move::Settled | Move::UnderWay => None,
            Move::To(nodes) => Some(replicas_on(stream, nodes, random_id)),
        })
    }

    fn choose<T>(
        &self,
        replicas: usize,
        choose: impl Fn(&Catalog, BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
    ) -> Result<T, ApiError> {
        let unreachable = self.nodes.unreachable();
        self.meta.read(|catalog| {
            let low = catalog.nodes().filter(|node| self.space.is_low_at(node.id()));
            let low_on_space = low.map(|node| node.name.clone()).collect();
            let conditions = Conditions { unreachable, low_on_space, seed_count: self.nodes.seed_count() };
            let full = catalog.nodes().filter(|node| !self.memory.pressure_at(node.id()).admits(Growth::Stream));
            let full: BTreeSet<NodeName> = full.map(|node| node.name.clone()).collect();
            conditions.place(catalog, replicas, |avoid| choose(catalog, &avoid | &full)).or_else(|_| {
                // Memory is the cause only if placement succeeds without regard to it.
                conditions.place(catalog, replicas, |avoid| choose(catalog, avoid))?;
                self.memory.budget().count_rejection(Growth::Stream);
                Err(NO_MEMORY_FOR_STREAM)
            })
        })
    }
}
