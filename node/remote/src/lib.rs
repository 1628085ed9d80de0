//! Reads the streams of another cluster, Headwater or nats-server, over a client connection, and publishes to them.
//!
//! Connecting reads files and decoding takes time, so none of this runs on a data thread.

mod connection;
mod endpoint;
mod error;
mod file;
mod info;
mod login;
mod publisher;
mod reader;
mod snapshot;
mod socket;

pub use connection::Connection;
pub use endpoint::{Endpoint, Settings};
pub use error::Error;
pub use file::RemotesFile;
pub use info::{AccountInfo, StreamInfo, StreamState};
#[doc(hidden)]
pub use publisher::{PubAck, Publisher};
pub use reader::{CONSUMER_PREFIX, Landmark, READ_BYTES, Reader, Selection};
