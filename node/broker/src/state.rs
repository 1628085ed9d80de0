//! The records that the layers above work on.
//!
//! They are one layer because they point to each other, which saves lookups on the path of a message:
//!
//! ```text
//!  Node ──▶ Conn ──▶ Router ──▶ Interest ──▶ Subscription ──▶ Conn
//!                      └──▶ Node
//! ```
//!
//! Nothing here routes a message or decides who subscribes to what.

pub(crate) mod closed;
pub(crate) mod conn;
pub(crate) mod eviction;
pub(crate) mod handlers;
pub(crate) mod interest;
pub(crate) mod labels;
pub(crate) mod node;
pub(crate) mod port;
pub(crate) mod router;
pub(crate) mod subscription;
