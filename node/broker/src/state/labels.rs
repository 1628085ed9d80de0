//! The names by which clients and monitoring know this node and its system account.
//!
//! The system account is `$SYS` in the store, between nodes and everywhere else in the code. A nats-server
//! configuration may give it another name, which is translated where a name enters or leaves.

use std::collections::BTreeMap;

/// See [`crate::Broker::set_labels`].
#[derive(Debug)]
pub struct Labels {
    /// The server id that released builds give this node.
    pub former_id: String,
    /// The configured name of the system account, unless that is `$SYS`.
    pub system_account: Option<String>,
    pub metadata: BTreeMap<String, String>,
}
