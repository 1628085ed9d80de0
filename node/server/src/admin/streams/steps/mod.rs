//! The fenced steps of a rollout, whether the operator or the built-in planner asks for them.

pub(crate) mod durability;
pub(crate) mod leadership;

use std::sync::Arc;

use crate::admin::cluster::fence::Fences;
use crate::cluster::balance::Balancer;
use crate::cluster::balance::holds::Holds;
use crate::meta::nodes::Nodes;
use crate::shard::LocalStreams;

/// Takes a step on this node, or names the node that must.
pub(crate) struct Steps {
    nodes: Arc<Nodes>,
    holds: Arc<Holds>,
    streams: Arc<LocalStreams>,
    balancer: Arc<Balancer>,
    fences: Arc<Fences>,
}

impl Steps {
    pub(crate) fn new(
        nodes: &Arc<Nodes>,
        holds: &Arc<Holds>,
        streams: &Arc<LocalStreams>,
        balancer: &Arc<Balancer>,
        fences: &Arc<Fences>,
    ) -> Arc<Self> {
        Arc::new(Self {
            nodes: Arc::clone(nodes),
            holds: Arc::clone(holds),
            streams: Arc::clone(streams),
            balancer: Arc::clone(balancer),
            fences: Arc::clone(fences),
        })
    }
}
