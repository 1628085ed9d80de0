//! The node's side of [`headwater_replica::ports`].

pub(crate) mod catalog;
pub(crate) mod clients;
pub(crate) mod host;
pub(crate) mod peers;
pub(crate) mod routing;
