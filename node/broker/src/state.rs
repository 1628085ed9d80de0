//! The records that the layers above work on. Nothing here routes a message or decides who subscribes to what.
//!
//! The modules are layers, and each uses only those listed before it. `tests/tidy/tests/cycles.rs` enforces that.
//!
//! | Layer | Holds |
//! |---|---|
//! | `labels`, `port` | The names of this node, and the settings of a listening port |
//! | `subscription`, `interest` | A subscription and an account's tables of them, generic over the connection |
//! | `closed` | What monitoring keeps of closed connections |
//! | `conn` | A client connection and its handle |
//! | `handlers` | The traits by which the broker reaches streams and system requests |
//! | `node` | What all accounts share, including the list of connections |
//! | `router` | One account's interest and counters |
//! | `eviction` | Closing the clients that hold memory which others need |
//!
//! The one exception is that `conn` uses `router`, and through it calls `node` and `eviction`. A reply reaches its
//! account's interest from a bare `ConnHandle`, and a write that exceeds the node's share of output starts an eviction
//! among all connections. Without the pointer, both would need a lookup or a dynamic call on the path of a message.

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

pub(crate) type Subscription = subscription::Subscription<conn::Conn>;
pub(crate) type Interest = interest::Interest<conn::Conn>;
pub(crate) type Group = interest::index::Group<conn::Conn>;
pub(crate) type Subscribers = interest::index::Subscribers<conn::Conn>;
pub(crate) type Cursor = interest::backlog::Cursor<conn::Conn>;
pub(crate) type Queued = interest::backlog::Queued<conn::Conn>;
