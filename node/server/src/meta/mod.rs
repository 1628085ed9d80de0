//! The meta group: the catalogue of nodes and streams, replicated like any group, with one small file as its store.

pub(crate) mod bootstrap;
pub(crate) mod catch_up;
pub(crate) mod membership;
mod replica;
mod service;

pub(crate) use replica::Machine;
pub(crate) use replica::MetaReplica;
pub(crate) use service::{Meta, MetaError};

use headwater_core::ids::GroupId;

/// The meta group's id.
pub(crate) const GROUP: GroupId = GroupId::new(headwater_core::catalog::META_GROUP);
