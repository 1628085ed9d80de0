//! Doors to the decoders of what peers send, for the fuzz targets: each takes any bytes, must not panic, and checks
//! that what decodes encodes to what decodes alike. Beside each decoder is the code, here only the names.

pub use headwater_broker::decode_any as broker;
pub use headwater_raft::decode_any as raft;
pub use headwater_replica::decode_any as stream;
pub use headwater_server::decode_system_request as system;
pub use headwater_server::jetstream::decode_any as jetstream;
pub use headwater_transport::decode_any as transport;
