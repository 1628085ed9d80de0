//! Who waits for the ack of a publish, and what has become of its earlier attempts.

use std::sync::Arc;
use std::time::Instant;

use headwater_broker::ConnHandle;
use headwater_protocol::api::error;
use headwater_replica::ports::Connection;

/// A publish is passed on again because its leader has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retry {
    pub(crate) first_sent: Instant,
    /// Only its message id keeps it from being stored twice.
    pub(crate) may_be_stored: bool,
}

/// The sender of a publish.
#[derive(Clone, Copy)]
pub(crate) struct Publisher<'a> {
    /// `None` if the node itself has published it.
    pub(crate) conn: Option<&'a ConnHandle>,
    pub(crate) retry: Option<Retry>,
}

impl Publisher<'_> {
    pub(crate) fn may_be_stored(self) -> bool {
        self.retry.is_some_and(|retry| retry.may_be_stored)
    }

    /// What a replica hands back with the ack.
    pub(crate) fn connection(self) -> Option<Connection> {
        if self.may_be_stored() { Some(Arc::new(MayBeStored)) } else { self.conn.map(ConnHandle::erase) }
    }
}

/// Stands in for the connection of a publish that an earlier attempt may have stored.
pub(super) struct MayBeStored;

impl MayBeStored {
    /// The ack to send in place of a rejection, which would tell the publisher that nothing was stored.
    pub(super) fn soften(ack: &[u8]) -> Option<Vec<u8>> {
        let mut ack: serde_json::Value = serde_json::from_slice(ack).ok()?;
        *ack.get_mut("error")? = serde_json::to_value(error::outcome_unknown()).ok()?;
        serde_json::to_vec(&ack).ok()
    }
}
