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
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) fences: Arc<Fences>,
}
