//! The fuzz targets' entry points to the decoders of peer messages and WebSocket frames. Each takes any bytes, must not panic, and checks
//! that a decoded value survives a round trip. The code is beside each decoder, and this module only re-exports it.

pub use headwater_broker::client::websocket::decode_any as websocket;
pub use headwater_broker::decode_any as broker;
pub use headwater_raft::decode_any as raft;
pub use headwater_replica::decode_any as stream;
pub use headwater_server::decode_system_request as system;
pub use headwater_server::jetstream::decode_any as jetstream;
pub use headwater_transport::decode_any as transport;
