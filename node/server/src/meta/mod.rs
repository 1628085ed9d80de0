//! The catalog of nodes and streams, and the state that is derived directly from it.
//!
//! The catalog is replicated by a Raft group of its own. Identifiers call that group `meta`, as nats-server does.

pub(crate) mod accounts;
pub(crate) mod formats;
pub(crate) mod moves;
pub(crate) mod nodes;
pub(crate) mod placer;
pub(crate) mod replica;
mod service;

use headwater_core::ids::GroupId;

pub(crate) use self::service::{Meta, MetaError};

/// The id of the catalog's Raft group.
pub(crate) const GROUP: GroupId = GroupId::new(headwater_core::catalog::META_GROUP);
