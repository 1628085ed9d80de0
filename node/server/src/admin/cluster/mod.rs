//! Routes about the whole cluster: its nodes, its topology, the fence and forced recovery.

pub(crate) mod fence;
pub(crate) mod nodes;
pub(super) mod recover;
pub(crate) mod replace_check;
pub(super) mod topology;
