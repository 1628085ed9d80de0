//! The admin API's backup routes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use headwater_admin_client::AdminClient;
use headwater_core::ids::StreamSeq;
use headwater_protocol::api::backup::{
    Inventory, LinkedInventory, PinnedStream, RestoreOptions, RestoreStatus, Transfer,
};
use headwater_protocol::api::stream_config::StreamConfig;
use reqwest::Method;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::{Reason, Result, StreamName};

const CALL_TIMEOUT: Duration = Duration::from_secs(150);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE: Duration = Duration::from_secs(20);

pub struct Cluster {
    client: AdminClient,
    url: String,
    call_timeout: Duration,
    /// Whether a node answers at the URL that it advertises. Through a port forward, it does not.
    is_direct: RefCell<BTreeMap<String, bool>>,
    /// The transfers that have not been closed.
    open: RefCell<BTreeSet<String>>,
}

/// One stream's backup or restore.
pub(crate) struct Session<'a> {
    client: &'a AdminClient,
    url: &'a str,
    id: &'a str,
    call_timeout: Duration,
}

impl Cluster {
    /// `url` is the admin URL of any node.
    pub fn new(client: AdminClient, url: String) -> Self {
        Self { client, url, call_timeout: CALL_TIMEOUT, is_direct: RefCell::default(), open: RefCell::default() }
    }

    /// Shortens the timeout of a request, for tests.
    #[doc(hidden)]
    pub fn with_request_timeout(self, timeout: Option<Duration>) -> Self {
        Self { call_timeout: timeout.unwrap_or(CALL_TIMEOUT), ..self }
    }

    pub(crate) async fn inventory(&self) -> Result<Inventory> {
        Ok(self.linked_inventory().await?.inventory)
    }

    pub(crate) async fn linked_inventory(&self) -> Result<LinkedInventory> {
        self.json(Method::GET, &["v1", "inventory"], Vec::new()).await
    }

    pub(crate) async fn config(&self, stream: &StreamName) -> Result<StreamConfig> {
        #[derive(serde::Deserialize)]
        struct Report {
            config: StreamConfig,
        }
        let report: Report =
            self.json(Method::GET, &["v1", "streams", &stream.account, &stream.name], Vec::new()).await?;
        Ok(report.config)
    }

    pub(crate) async fn pin(&self, stream: &StreamName) -> Result<PinnedStream> {
        self.json(Method::POST, &path(stream, "backup"), Vec::new()).await
    }

    pub(crate) async fn begin_restore(&self, stream: &StreamName, options: &RestoreOptions) -> Result<Transfer> {
        self.json(Method::POST, &path(stream, "restore"), serde_json::to_vec(options).expect("plain data")).await
    }

    pub(crate) async fn restore_status(&self, stream: &StreamName) -> Result<RestoreStatus> {
        self.json(Method::GET, &path(stream, "restore"), Vec::new()).await
    }

    async fn json<T: DeserializeOwned>(&self, method: Method, path: &[&str], body: Vec<u8>) -> Result<T> {
        let answer = self.client.send_bytes(&self.url, method, path, body, self.call_timeout).await?;
        serde_json::from_slice(&answer)
            .map_err(|error| Reason::Rejected.error(format_args!("this build cannot read the node's answer: {error}")))
    }

    /// Sends keepalives for a transfer while `work` runs, and then closes the transfer.
    pub(crate) async fn with_transfer<T>(
        &self,
        transfer: &Transfer,
        work: impl AsyncFnOnce(&Session<'_>) -> Result<T>,
    ) -> Result<T> {
        self.open.borrow_mut().insert(transfer.id.clone());
        let mut session = self.session(transfer.url.as_ref().unwrap_or(&self.url), &transfer.id);
        if !self.is_direct(&session).await {
            session.url = &self.url;
        }
        let keeping_alive = async {
            loop {
                sleep(KEEP_ALIVE).await;
                session.signal(Method::GET).await;
            }
        };
        let result = tokio::select! {
            result = Box::pin(work(&session)) => result,
            never = keeping_alive => never,
        };
        session.signal(Method::DELETE).await;
        self.open.borrow_mut().remove(&transfer.id);
        result
    }

    fn session<'a>(&'a self, url: &'a str, id: &'a str) -> Session<'a> {
        Session { client: &self.client, url, id, call_timeout: self.call_timeout }
    }

    async fn is_direct(&self, session: &Session<'_>) -> bool {
        // Behind a proxy that terminates TLS, a direct request would send the token in the clear.
        if self.url.starts_with("https:") && !session.url.starts_with("https:") {
            return false;
        }
        if let Some(known) = self.is_direct.borrow().get(session.url) {
            return *known;
        }
        let answers = session.signal(Method::GET).await;
        self.is_direct.borrow_mut().insert(session.url.to_owned(), answers);
        answers
    }

    /// Closes the transfers whose work was cancelled.
    pub(crate) async fn close_all(&self) {
        let close = async |id: String| self.session(&self.url, &id).signal(Method::DELETE).await;
        join_all(self.open.take().into_iter().map(close)).await;
    }
}

fn path<'a>(stream: &'a StreamName, verb: &'a str) -> [&'a str; 5] {
    ["v1", "streams", &stream.account, &stream.name, verb]
}

impl Session<'_> {
    pub(crate) async fn image(&self, offset: usize) -> Result<Bytes> {
        self.call(Method::GET, &["image", &offset.to_string()], Bytes::new()).await
    }

    pub(crate) async fn messages(&self, from: StreamSeq, through: StreamSeq) -> Result<Bytes> {
        self.call(Method::GET, &["messages", &from.to_string(), &through.to_string()], Bytes::new()).await
    }

    pub(crate) async fn write(&self, offset: usize, bytes: Bytes) -> Result<()> {
        self.call(Method::PUT, &["archive", &offset.to_string()], bytes).await.map(drop)
    }

    pub(crate) async fn commit(&self) -> Result<()> {
        self.call(Method::POST, &["commit"], Bytes::new()).await.map(drop)
    }

    async fn call(&self, method: Method, step: &[&str], body: Bytes) -> Result<Bytes> {
        let path = [&["v1", "transfers", self.id], step].concat();
        Ok(self.client.send_bytes(self.url, method, &path, body, self.call_timeout).await?.into())
    }

    async fn signal(&self, method: Method) -> bool {
        self.client.send_bytes(self.url, method, &["v1", "transfers", self.id], "", PROBE_TIMEOUT).await.is_ok()
    }
}
