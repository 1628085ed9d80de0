//! Stream info, read leniently: the other cluster can be of any version.

use headwater_protocol::rfc3339::ApiTime;
use serde::Deserialize;
use serde_json::Value;

use crate::{Connection, Error};

/// The response to `STREAM.INFO`.
#[derive(Clone, Debug, Deserialize)]
pub struct StreamInfo {
    pub config: Value,
    pub state: StreamState,
    /// The state of each of the stream's own sources.
    #[serde(default)]
    pub sources: Vec<Value>,
    pub mirror: Option<Value>,
    created: ApiTime,
    cluster: Option<Cluster>,
}

/// What a stream holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct StreamState {
    pub messages: u64,
    pub bytes: u64,
    pub first_seq: u64,
    #[serde(default)]
    pub first_ts: ApiTime,
    pub last_seq: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct Cluster {
    #[serde(default)]
    leader: String,
}

impl StreamInfo {
    /// Distinguishes the stream from an earlier or later one of the same name.
    pub fn incarnation(&self) -> u64 {
        self.created.ns().unwrap_or(0)
    }

    pub(crate) fn leader(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.leader.as_str())
    }
}

impl Connection {
    /// Describes a stream as its leader sees it.
    pub async fn stream_info(&self, stream: &str) -> Result<StreamInfo, Error> {
        let info: StreamInfo = self.request(&format!("STREAM.INFO.{stream}"), "").await?;
        // Without a leader, any replica of nats-server answers, however far behind it is.
        if info.leader() == Some("") {
            return Err(Error::Unavailable(format!("stream {stream} has no leader")));
        }
        Ok(info)
    }
}
