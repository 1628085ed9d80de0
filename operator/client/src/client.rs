//! The admin API client. Every call has a deadline and a response size limit, and the token is never logged.

mod consumers;
mod recoveries;
mod removals;

use std::time::Duration;

use headwater_plan::Request;
use headwater_plan::backup::StoredStream;
use headwater_plan::redundancy::ReplaceCheck;
use headwater_plan::topology::{BalancePause, NodeTopology, TopologyReport};
use headwater_plan::wire::pause::StreamPause;
use headwater_plan::wire::streams::StreamList;
use headwater_plan::wire::{
    DetailedReport, Fence, FenceRequest, GroupRecover, GroupRecovered, Maintenance, MemoryReport, NodeChange,
    NodeReport, NodesReport, RecoveryReport, RestartCheck, StreamReport,
};
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::credential_file;
use crate::error::ClientError;
use crate::loaded_config::LoadedConfig;
use crate::without_login;

/// Longest wait for a read.
const READ_DEADLINE: Duration = Duration::from_secs(3);
/// Longest wait for a read for which the node asks its peers.
const GATHER_DEADLINE: Duration = Duration::from_secs(7);
/// The longest wait for a change, which goes through a Raft log and may wait for an election first. Two reads and two
/// changes that all time out take 22 s, which fits into one reconcile of the operator.
const CHANGE_DEADLINE: Duration = Duration::from_secs(8);
/// The longest wait for a connection. A powered-off host does not even refuse one.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// Largest answer that is read (bytes). A report is about 1 300 bytes a group, so this is some 25 000 groups.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// A read of messages can end with a frame of 128 MiB.
const RAW_ANSWER_BYTES_MAX: usize = 160 << 20;

/// The bearer token of the admin API. It never appears in logs.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("AdminToken(..)")]
pub struct AdminToken(String);

impl AdminToken {
    /// Surrounding white space is trimmed.
    pub fn new(text: &str) -> Self {
        Self(text.trim().to_owned())
    }

    /// Unlike `bearer_auth`, this takes a token that is not ASCII.
    fn authorize(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        let Ok(mut value) = HeaderValue::from_bytes(format!("Bearer {}", self.0).as_bytes()) else {
            // The request then fails, and says why.
            return request.bearer_auth(&self.0);
        };
        value.set_sensitive(true);
        request.header(AUTHORIZATION, value)
    }

    /// The first token in a token file, or in the Secret that is mounted as one.
    ///
    /// # Errors
    /// If there is none, or it cannot be sent.
    pub fn from_file(bytes: &[u8]) -> Result<Self, credential_file::Error> {
        let text = credential_file::decode(bytes)?;
        let (line, token) = credential_file::credentials(&text)?[0];
        if token.contains(char::is_control) {
            return Err(credential_file::Error::ControlCharacter(line));
        }
        Ok(Self::new(token))
    }

    /// Like [`Self::from_file`], with the [warnings](credential_file::warnings) about the file's stray lines.
    ///
    /// # Errors
    /// As [`Self::from_file`], with those lines named.
    pub fn with_warnings(bytes: &[u8]) -> Result<(Self, Vec<String>), InvalidTokenFile> {
        let text = credential_file::decode(bytes).map_err(|why| InvalidTokenFile(why.to_string()))?;
        let token = Self::from_file(bytes).map_err(|why| InvalidTokenFile(credential_file::explain(why, &text)))?;
        Ok((token, credential_file::warnings(&text)))
    }
}

/// Why a file holds no usable token. It names lines, and never quotes them.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct InvalidTokenFile(String);

/// One node and where its admin API is.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Base address of its admin API.
    pub url: String,
}

/// One HTTP client for all nodes of a cluster; connections are pooled per address.
#[derive(Clone, Debug)]
pub struct AdminClient {
    http: reqwest::Client,
    token: Option<AdminToken>,
}

impl AdminClient {
    /// `token` is sent with every call, because a node or a proxy in front of it may require it for reads too.
    ///
    /// # Errors
    /// If the HTTP client cannot be built.
    pub fn new(token: Option<AdminToken>) -> Result<Self, reqwest::Error> {
        Self::build(reqwest::Client::builder(), token)
    }

    /// A client without a token, which checks `https` nodes against `identity` and not against the system's CAs.
    ///
    /// # Errors
    /// If the HTTP client cannot be built.
    #[cfg(feature = "tls")]
    pub fn verifying(identity: crate::ServerIdentity) -> Result<Self, reqwest::Error> {
        Self::build(reqwest::Client::builder().use_preconfigured_tls(identity.into_config()), None)
    }

    fn build(builder: reqwest::ClientBuilder, token: Option<AdminToken>) -> Result<Self, reqwest::Error> {
        let http = builder
            .connect_timeout(CONNECT_DEADLINE)
            .pool_idle_timeout(Duration::from_secs(60))
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("headwater-admin-client/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .build()?;
        Ok(Self { http, token })
    }

    /// The same client, connections included, with another token.
    #[must_use]
    pub fn with_token(&self, token: Option<AdminToken>) -> Self {
        Self { http: self.http.clone(), token }
    }

    /// Whether the node accepts clients, and reaches the leader of the catalog or of a stream.
    pub async fn is_ready(&self, node: &str) -> bool {
        self.read::<IgnoredAny>(node, &["readyz"]).await.is_ok()
    }

    /// `GET /v1/recovery`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn recovery(&self, node: &str) -> Result<RecoveryReport, ClientError> {
        self.read(node, &["v1", "recovery"]).await
    }

    /// `GET /v1/config`.
    ///
    /// # Errors
    /// See [`ClientError`]. Release 0.1.0 (level 2) does not have this route.
    pub async fn config(&self, node: &str) -> Result<LoadedConfig, ClientError> {
        self.read(node, &["v1", "config"]).await
    }

    /// `GET /v1/memory`.
    ///
    /// # Errors
    /// See [`ClientError`]. Release 0.1.0 (level 2) does not have this route.
    pub async fn memory(&self, node: &str) -> Result<MemoryReport, ClientError> {
        self.read(node, &["v1", "memory"]).await
    }

    /// `GET /v1/recovery`, with each replica's last recovery and counts.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn detailed_recovery(&self, node: &str) -> Result<DetailedReport, ClientError> {
        self.read(node, &["v1", "recovery"]).await
    }

    /// `GET /v1/restart-check`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn restart_check(&self, node: &str) -> Result<RestartCheck, ClientError> {
        self.read(node, &["v1", "restart-check"]).await
    }

    /// `GET /v1/nodes/{name}/replace-check`, asked through `node`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn replace_check(&self, node: &str, name: &str) -> Result<ReplaceCheck, ClientError> {
        // It waits for two rounds of reports from all nodes.
        self.call(node, Method::GET, &["v1", "nodes", name, "replace-check"], None::<&()>, CHANGE_DEADLINE).await
    }

    /// `POST /v1/maintenance`: the node transfers all its leaderships, and leads no group for the given time.
    ///
    /// # Errors
    /// `Overtaken` among others, if the fencing token is stale.
    pub async fn maintenance(&self, node: &str, order: &Maintenance) -> Result<(), ClientError> {
        let IgnoredAny = self.change(node, Method::POST, &["v1", "maintenance"], order).await?;
        Ok(())
    }

    /// `GET /v1/streams/{account}/{name}`.
    ///
    /// # Errors
    /// `NotFound` among others, if there is none.
    pub async fn stream(&self, node: &str, account: &str, name: &str) -> Result<StreamReport, ClientError> {
        self.read(node, &["v1", "streams", account, name]).await
    }

    /// `GET /v1/streams`. The streams are left out if the catalog's index is still `unless_index`.
    ///
    /// # Errors
    /// See [`ClientError`]. Release 0.2.0 does not have this route.
    #[doc(hidden)]
    pub async fn streams(&self, node: &str, unless_index: Option<u64>) -> Result<StreamList, ClientError> {
        let mut url = joined(node, &[])?;
        url.set_query(unless_index.map(|index| format!("unless_index={index}")).as_deref());
        self.read(url.as_str(), &["v1", "streams"]).await
    }

    /// The streams of `GET /v1/inventory`.
    ///
    /// # Errors
    /// See [`ClientError`].
    #[doc(hidden)]
    pub async fn inventory(&self, node: &str) -> Result<Vec<StoredStream>, ClientError> {
        #[derive(Deserialize)]
        struct Inventory {
            streams: Vec<StoredStream>,
        }
        Ok(self.read::<Inventory>(node, &["v1", "inventory"]).await?.streams)
    }

    /// Every node of the cluster, as `node` knows it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn members(&self, node: &str) -> Result<Vec<Member>, ClientError> {
        #[derive(Deserialize)]
        struct Varz {
            headwater: Nodes,
        }
        #[derive(Deserialize)]
        struct Nodes {
            nodes: Vec<Member>,
        }
        let varz: Varz = self.read(node, &["varz"]).await?;
        Ok(varz.headwater.nodes)
    }

    /// `POST /v1/fence`.
    ///
    /// # Errors
    /// `Transient` among others, while another holder has the fence.
    pub async fn fence(&self, node: &str, ask: &FenceRequest) -> Result<Fence, ClientError> {
        self.change(node, Method::POST, &["v1", "fence"], ask).await
    }

    /// `GET /v1/topology`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn topology(&self, node: &str) -> Result<TopologyReport, ClientError> {
        self.read(node, &["v1", "topology"]).await
    }

    /// `PUT /v1/nodes/{name}/topology`, through any `node`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn assign_topology(&self, node: &str, name: &str, topology: &NodeTopology) -> Result<(), ClientError> {
        let path = ["v1", "nodes", name, "topology"];
        // The short deadline: callers repeat this, and must not be held up by a catalog without a quorum.
        let IgnoredAny = self.call(node, Method::PUT, &path, Some(topology), READ_DEADLINE).await?;
        Ok(())
    }

    /// `POST /v1/balance/pause`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn pause_balancing(&self, node: &str, pause: &BalancePause) -> Result<(), ClientError> {
        let IgnoredAny = self.call(node, Method::POST, &["v1", "balance", "pause"], Some(pause), READ_DEADLINE).await?;
        Ok(())
    }

    /// `GET /v1/nodes`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn nodes(&self, node: &str) -> Result<NodesReport, ClientError> {
        self.read(node, &["v1", "nodes"]).await
    }

    /// `POST /v1/nodes/{name}/leave`: moves all replicas off the node `name`. The request may go through any `node`.
    ///
    /// # Errors
    /// `Terminal` among others, if too few nodes would remain for a stream; the message names it.
    pub async fn leave(&self, node: &str, name: &str, fence: u64) -> Result<NodeReport, ClientError> {
        self.change(node, Method::POST, &["v1", "nodes", name, "leave"], &NodeChange { fence }).await
    }

    /// `POST /v1/nodes/{name}/stay`: cancels [`Self::leave`].
    ///
    /// # Errors
    /// `NotFound` among others, if it was forgotten.
    pub async fn stay(&self, node: &str, name: &str, fence: u64) -> Result<NodeReport, ClientError> {
        self.change(node, Method::POST, &["v1", "nodes", name, "stay"], &NodeChange { fence }).await
    }

    /// `DELETE /v1/nodes/{name}`: forgets a node that has left.
    ///
    /// # Errors
    /// `Terminal` among others, while something still needs it.
    pub async fn forget(&self, node: &str, name: &str, fence: u64) -> Result<(), ClientError> {
        let IgnoredAny = self.change(node, Method::DELETE, &["v1", "nodes", name], &NodeChange { fence }).await?;
        Ok(())
    }

    /// `POST /v1/groups/{id}/recover`.
    ///
    /// # Errors
    /// `Terminal` among others, if the group needs no forced recovery, or cannot be recovered from the named nodes.
    pub async fn recover_group(
        &self,
        node: &str,
        group: u64,
        order: &GroupRecover,
    ) -> Result<GroupRecovered, ClientError> {
        self.change(node, Method::POST, &["v1", "groups", &group.to_string(), "recover"], order).await
    }

    /// Sends a change that the planner requested. The response is ignored, because the next observation shows the
    /// result.
    ///
    /// # Errors
    /// `Overtaken` among others, if the fencing token or the generation is stale.
    pub async fn send(&self, node: &str, account: &str, name: &str, request: &Request) -> Result<(), ClientError> {
        let stream = ["v1", "streams", account, name];
        let IgnoredAny = match request {
            Request::Put(body) => self.change(node, Method::PUT, &stream, body).await?,
            Request::Delete(body) => self.change(node, Method::DELETE, &stream, body).await?,
            Request::Durability(body) => {
                let path = ["v1", "streams", account, name, "durability", "step"];
                self.change(node, Method::POST, &path, body).await?
            }
            Request::Transfer(body) => self.change(node, Method::POST, &["v1", "leadership", "transfer"], body).await?,
        };
        Ok(())
    }

    async fn read<A: DeserializeOwned>(&self, node: &str, path: &[&str]) -> Result<A, ClientError> {
        self.call(node, Method::GET, path, None::<&()>, READ_DEADLINE).await
    }

    /// `PUT /v1/streams/{account}/{name}/pause`.
    ///
    /// # Errors
    /// See [`ClientError`]. Release 0.2.0 does not have this route.
    #[doc(hidden)]
    pub async fn pause(&self, node: &str, account: &str, name: &str, pause: &StreamPause) -> Result<(), ClientError> {
        let IgnoredAny = self.change(node, Method::PUT, &["v1", "streams", account, name, "pause"], pause).await?;
        Ok(())
    }

    /// Accepts the unsynced losses that this node noticed up to `until`.
    ///
    /// # Errors
    /// See [`ClientError`]. Release 0.2.0 does not have this route.
    #[doc(hidden)]
    pub async fn accept_unsynced(&self, node: &str, account: &str, name: &str, until: &str) -> Result<(), ClientError> {
        #[derive(Serialize)]
        struct Acceptance<'a> {
            until: &'a str,
        }
        let path = ["v1", "streams", account, name, "losses", "unsynced"];
        let IgnoredAny = self.change(node, Method::DELETE, &path, &Acceptance { until }).await?;
        Ok(())
    }

    async fn change<A: DeserializeOwned>(
        &self,
        node: &str,
        method: Method,
        path: &[&str],
        body: &(impl Serialize + Sync),
    ) -> Result<A, ClientError> {
        self.call(node, method, path, Some(body), CHANGE_DEADLINE).await
    }

    async fn call<A: DeserializeOwned>(
        &self,
        node: &str,
        method: Method,
        path: &[&str],
        body: Option<&(impl Serialize + Sync)>,
        limit: Duration,
    ) -> Result<A, ClientError> {
        let mut request = self.http.request(method, joined(node, path)?);
        if let Some(body) = body {
            request = request.json(body);
        }
        let bytes = self.exchange(node, request, limit, ANSWER_BYTES_MAX).await?;
        // An empty answer stands for JSON null, which is what `()` and `Option` read.
        let text: &[u8] = if bytes.is_empty() { b"null" } else { &bytes };
        serde_json::from_slice(text)
            .map_err(|e| ClientError::Malformed { url: without_login(node), why: e.to_string() })
    }

    /// A call whose body and answer need not be JSON, as those of a backup.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn send_bytes(
        &self,
        node: &str,
        method: Method,
        path: &[&str],
        body: impl Into<reqwest::Body>,
        limit: Duration,
    ) -> Result<Vec<u8>, ClientError> {
        self.exchange(node, self.http.request(method, joined(node, path)?).body(body), limit, RAW_ANSWER_BYTES_MAX)
            .await
    }

    /// A `GET` whose response is returned whatever its status, for relaying the console.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`].
    pub async fn get_raw(
        &self,
        node: &str,
        path: &[&str],
        query: Option<&str>,
    ) -> Result<reqwest::Response, ClientError> {
        let mut url = joined(node, path)?;
        url.set_query(query);
        let mut request = self.http.get(url).timeout(GATHER_DEADLINE);
        if let Some(token) = &self.token {
            request = token.authorize(request);
        }
        let unreachable = |e| ClientError::Unreachable { url: without_login(node), why: cause(&e, GATHER_DEADLINE) };
        request.send().await.map_err(unreachable)
    }

    async fn exchange(
        &self,
        node: &str,
        request: reqwest::RequestBuilder,
        limit: Duration,
        bytes_max: usize,
    ) -> Result<Vec<u8>, ClientError> {
        let unreachable =
            |e: reqwest::Error| ClientError::Unreachable { url: without_login(node), why: cause(&e, limit) };
        let malformed = |why: String| ClientError::Malformed { url: without_login(node), why };
        let mut request = request.timeout(limit);
        if let Some(token) = &self.token {
            request = token.authorize(request);
        }
        let mut answer = request.send().await.map_err(unreachable)?;
        let status = answer.status();
        let mut bytes = Vec::with_capacity(answer.content_length().map_or(0, |len| bytes_max.min(len as usize)));
        while let Some(chunk) = answer.chunk().await.map_err(unreachable)? {
            if bytes.len() + chunk.len() > bytes_max {
                return Err(malformed(format!("longer than {bytes_max} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        if !status.is_success() {
            return Err(ClientError::refused(status, &bytes));
        }
        Ok(bytes)
    }
}

/// The innermost cause, such as "connection refused". reqwest's own message only repeats the URL.
fn cause(error: &reqwest::Error, limit: Duration) -> String {
    if error.is_timeout() && !error.is_connect() {
        return format!("no answer within {} s", limit.as_secs());
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

/// `base` + `path`, each part one segment whatever characters it has.
fn joined(base: &str, path: &[&str]) -> Result<Url, ClientError> {
    let bad = || ClientError::Unreachable { url: without_login(base), why: "not an http address".to_owned() };
    let mut url = Url::parse(base).map_err(|_| bad())?;
    match url.path_segments_mut() {
        Ok(mut segments) => {
            segments.pop_if_empty().extend(path);
        }
        Err(()) => return Err(bad()),
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_a_path_are_one_segment_each() {
        let url = joined("http://127.0.0.1:8222/prefix/", &["v1", "streams", "$G", "a/b c%"]).unwrap();
        assert_eq!(url.as_str(), "http://127.0.0.1:8222/prefix/v1/streams/$G/a%2Fb%20c%25");
        for bad in ["8222", "mailto:x", ""] {
            assert_eq!(joined(bad, &["v1"]).unwrap_err().to_string(), format!("{bad}: not an http address"));
        }
    }

    #[test]
    fn callers_send_the_first_token_of_a_file() {
        let file = "\u{feff}# tokens\r\nnew\r\nold\r\n";
        assert_eq!(AdminToken::from_file(file.as_bytes()), Ok(AdminToken::new("new")));
        assert_eq!(AdminToken::from_file(b"\na\x1bb"), Err(credential_file::Error::ControlCharacter(2)));
    }

    #[test]
    fn a_token_need_not_be_ascii() {
        let request = AdminClient::new(None).unwrap().http.get("http://127.0.0.1:8222");
        let request = AdminToken::new("tökén").authorize(request).build().unwrap();
        assert_eq!(request.headers()[AUTHORIZATION].as_bytes(), "Bearer tökén".as_bytes());
    }

    #[test]
    fn a_token_does_not_show_in_logs() {
        let client = AdminClient::new(Some(AdminToken::new("secret\n"))).unwrap();
        assert!(!format!("{client:?}").contains("secret"));
        assert_eq!(client.token, Some(AdminToken::new("secret")));
    }
}
