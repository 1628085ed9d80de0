//! The catalog of nodes and streams, replicated by the meta group, and what follows from it directly.

pub(crate) mod accounts;
pub(crate) mod formats;
pub(crate) mod nodes;

pub(crate) mod placer;
pub(crate) mod replica;
mod service;

use headwater_core::ids::GroupId;

pub(crate) use self::service::{Meta, MetaError};

/// The meta group's id.
pub(crate) const GROUP: GroupId = GroupId::new(headwater_core::catalog::META_GROUP);
