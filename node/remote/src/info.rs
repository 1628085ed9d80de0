//! Stream and account info, read leniently: the other cluster can be of any version.

use std::collections::BTreeMap;

use headwater_protocol::rfc3339::ApiTime;
use serde::Deserialize;
use serde_json::Value;

use crate::{Connection, Error};

/// The response to `STREAM.INFO`.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Response")]
pub struct StreamInfo {
    pub config: Value,
    pub state: StreamState,
    /// The state of each of the stream's own sources.
    pub sources: Vec<Value>,
    pub mirror: Option<Value>,
    created: ApiTime,
    cluster: Option<Cluster>,
    /// When the last message was stored, even if it is removed.
    pub(crate) last_ts: ApiTime,
}

#[derive(Deserialize)]
struct Response {
    config: Value,
    state: ResponseState,
    #[serde(default)]
    sources: Vec<Value>,
    mirror: Option<Value>,
    created: ApiTime,
    cluster: Option<Cluster>,
}

#[derive(Deserialize)]
struct ResponseState {
    #[serde(flatten)]
    state: StreamState,
    #[serde(default)]
    last_ts: ApiTime,
}

impl From<Response> for StreamInfo {
    fn from(response: Response) -> Self {
        let Response { config, state: ResponseState { state, last_ts }, sources, mirror, created, cluster } = response;
        Self { config, state, sources, mirror, created, cluster, last_ts }
    }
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
    #[serde(default)]
    pub consumer_count: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct Cluster {
    #[serde(default)]
    leader: String,
}

impl StreamInfo {
    /// Differs for an earlier or later stream of the same name. Some versions of nats-server also change it for the
    /// same stream.
    pub fn incarnation(&self) -> u64 {
        self.created.ns().unwrap_or(0)
    }

    /// When the last message was stored, in ns since the epoch.
    #[doc(hidden)]
    pub fn last_stored_at(&self) -> Option<u64> {
        self.last_ts.ns()
    }

    pub(crate) fn leader(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.leader.as_str())
    }
}

/// The response to `INFO`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AccountInfo {
    pub streams: u64,
    limits: Value,
    /// nats-server can have limits for each replica count.
    tiers: BTreeMap<String, AccountInfo>,
}

impl AccountInfo {
    /// The limit for each stream.
    pub fn max_consumers(&self) -> Option<u64> {
        self.limit("max_consumers")
    }

    pub fn max_streams(&self) -> Option<u64> {
        self.limit("max_streams")
    }

    fn limit(&self, name: &str) -> Option<u64> {
        self.tiers.values().chain([self]).filter_map(|tier| tier.limits[name].as_u64()).filter(|max| *max > 0).min()
    }
}

impl Connection {
    /// Describes the user's account.
    pub async fn account_info(&self) -> Result<AccountInfo, Error> {
        self.request("INFO", "").await
    }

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
