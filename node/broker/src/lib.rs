//! Message routing: finds a subject's subscribers, on this node and on others, and the stream that stores it.
//!
//! One index holds clients, peers and streams, so a publish costs one look-up. Messages for clients are appended to the
//! connection's output buffer at once; a writer task per connection sends them in batches. Locks are taken in the order
//! interest, then output, and never across an await.
//!
//! The modules are layers, and each uses only those listed before it. `tests/tidy/tests/cycles.rs` enforces that.
//!
//! | Layer | Holds |
//! |---|---|
//! | `observed` | A socket that reports when it is full |
//! | `credentials`, `tls`, `settings` | Who may connect, how, and within which limits |
//! | `message`, `peer_wire`, `decode_any` | A message, and the encoding of messages and interest between nodes |
//! | `memory` | The broker's shares of the memory budget |
//! | `payloads`, `reply_cache`, `outbox`, `emitted` | Output that waits for a client, and messages that wait for a stream |
//! | `offer` | How much more output a node takes |
//! | `state` | The node, its routers, connections and subscriptions, in layers of their own |
//! | `subscribe` | Changes to interest, by clients, streams and peers |
//! | `reply` | Direct replies to one connection |
//! | `capacity` | Memory for the messages of senders that can wait |
//! | `fanout`, `backlog` | Delivery to the subscribers of a message, at once or in slices |
//! | [`route`] | Publishing: the lookup, and the hand-over to subscribers and streams |
//! | `broker` | The handle: connections, logins and the routers of all accounts |
//! | `peers`, `emit`, `system`, [`stats`] | Link events, the hand-over to streams, system events and monitoring |
//! | [`client`] | Listeners and sessions |

mod backlog;
mod broker;
mod capacity;
pub mod client;
mod credentials;
mod decode_any;
mod emit;
mod emitted;
mod fanout;
mod memory;
mod message;
mod observed;
mod offer;
mod outbox;
mod payloads;
mod peer_wire;
mod peers;
mod reply;
mod reply_cache;
pub mod route;
mod settings;
mod state;
pub mod stats;
mod subscribe;
mod system;
#[cfg(test)]
#[path = "../../transport/src/test_support.rs"]
mod test_support;
#[cfg(test)]
mod tests;
mod tls;

pub use broker::Broker;
pub use decode_any::decode_any;
pub use message::Inbound;
pub use settings::{ClientLimits, ServerInfo, WebSocketSettings};
pub use state::conn::ConnHandle;
pub use state::handlers::{Bottleneck, JetStream, SystemRequests, Turn};
#[doc(hidden)]
pub use state::labels::Labels;
pub use state::router::Router;
