//! `$SYS.REQ`: monitoring through a client connection. The client's node fetches each node's page and answers for it.

mod envelope;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_broker::{Broker, ConnHandle, Inbound, SystemRequests};
use headwater_core::catalog::{NodeEntry, NodeState};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Account, GLOBAL_ACCOUNT};
use headwater_credentials::auth_file::{Lists, SYSTEM_ACCOUNT};
use headwater_transport::NodeTransport;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use self::envelope::{envelope, failure};
pub use self::request::decode_any;
use self::request::{Options, Page, Target, host_of};
use super::server_id;
use crate::admin::http::relay;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::{AdminCall, AdminReply};
use crate::runtime::blocking;
use crate::shard::Handles;
use crate::shard::held::OwnedMessage;

const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests that one account may have in progress.
const IN_PROGRESS_MAX: usize = 16;
/// Requests that are served at a time, for `$SYS` and for all other accounts together. Each may hold a page of every
/// node.
const FETCHING_MAX: usize = 2;

/// Serves the system requests. Clones share their state.
#[derive(Clone)]
pub(crate) struct SystemApi(Arc<Inner>);

struct Inner {
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    formats: Arc<Formats>,
    routes: axum::Router,
    /// Pages are built on the thread that serves the admin API.
    runtime: tokio::runtime::Handle,
    permits: Mutex<BTreeMap<Account, Arc<Semaphore>>>,
    fetching: Semaphore,
    /// Separate, so that tenants cannot delay monitoring.
    system_fetching: Semaphore,
}

impl SystemApi {
    pub(crate) fn new(handles: &Handles, routes: &axum::Router) -> Self {
        let Handles { transport, broker, meta, nodes, formats, .. } = handles.clone();
        Self(Arc::new(Inner {
            transport,
            broker,
            meta,
            nodes,
            formats,
            routes: routes.clone(),
            runtime: tokio::runtime::Handle::current(),
            permits: Mutex::default(),
            fetching: Semaphore::new(FETCHING_MAX),
            system_fetching: Semaphore::new(FETCHING_MAX),
        }))
    }
}

impl SystemRequests for SystemApi {
    fn serve(&self, from: &ConnHandle, msg: &Inbound<'_>) -> bool {
        let (this, account) = (&self.0, from.account().as_str());
        let (Ok(subject), Some(reply)) = (str::from_utf8(msg.subject), msg.reply) else { return false };
        if subject == "$SYS.REQ.USER.INFO" {
            let mut answer = json!({"server": this.broker.describe_server(), "data": user_info(&this.broker, from)});
            // `ver` is the nats-server version that SDKs need. `headwater check` shows this one.
            answer["server"]["metadata"]["headwater.version"] = env!("CARGO_PKG_VERSION").into();
            this.reply(from, reply, answer.to_string().as_bytes());
            return true;
        }
        let Some(target) = Target::parse(account, subject) else { return false };
        if target.server.is_some_and(|id| this.members().iter().all(|node| !server_id::addresses(id, node.id()))) {
            return false;
        }
        let new = || Arc::new(Semaphore::new(IN_PROGRESS_MAX));
        let permits = Arc::clone(this.permits.lock().entry(from.account().clone()).or_insert_with(new));
        match permits.try_acquire_owned() {
            Ok(permit) => {
                let (inner, from, msg) = (Arc::clone(this), from.clone(), OwnedMessage::new(msg));
                this.runtime.spawn(async move {
                    inner.answer(&from, &msg.get()).await;
                    drop(permit);
                });
            }
            Err(_) => this.fail(from, reply, 429, "too many system requests are in progress"),
        }
        true
    }
}

impl Inner {
    /// The nodes that can answer.
    fn members(&self) -> Vec<NodeEntry> {
        let mut nodes: Vec<_> =
            self.meta.read(|c| c.nodes().filter(|n| n.state != NodeState::Removed).cloned().collect());
        nodes.retain(|node| self.nodes.is_up(node.id()));
        nodes
    }

    fn reply(&self, to: &ConnHandle, reply: &[u8], payload: &[u8]) {
        self.broker.router(to.account()).publish(&Inbound { subject: reply, reply: None, headers: &[], payload });
    }

    fn fail(&self, to: &ConnHandle, reply: &[u8], code: u16, why: &str) {
        let answer = failure(&self.broker.describe_server(), code, why);
        self.reply(to, reply, answer.to_string().as_bytes());
    }

    async fn answer(&self, from: &ConnHandle, msg: &Inbound<'_>) {
        let subject = String::from_utf8_lossy(msg.subject);
        let (Some(target), Some(reply)) = (Target::parse(from.account().as_str(), &subject), msg.reply) else { return };
        // Peers of a released build know the system account only as `$SYS`.
        let is_system = from.account().as_str() == SYSTEM_ACCOUNT;
        let named = |name| if is_system { self.broker.account_named(name) } else { Account::new(name) };
        let account = target.account.map(named);
        let target = Target { account: account.as_ref().map(Account::as_str), ..target };
        let options = match Options::parse(msg.payload) {
            Err(_) if matches!(target.page, Page::Unsupported(_)) => Ok(Options::default()),
            parsed => parsed,
        };
        let (path, options) = match options.and_then(|options| Ok((options.path(&target)?, options))) {
            Ok(parsed) => parsed,
            Err(why) => return self.fail(from, reply, 400, &why.to_string()),
        };
        // A tenant's name may be that of the system account on a node with another configuration.
        let path = if is_system { path } else { format!("{path}&exact_acc=true") };
        if target.page.is_action() {
            let (account, user, remote) = (from.account(), from.user(), from.remote().map(tracing::field::display));
            tracing::info!(target: "audit", %account, ?user, remote, ?subject, %path, audit = true, "change requested through the system account");
        }
        let mut nodes = self.members();
        // Release 0.1.0 (level 2) ignores the account in a query, and would answer with the connections of `$G`.
        if target.account.is_some_and(|account| account != GLOBAL_ACCOUNT)
            && !self.formats.allows(FormatLevel::STREAM_FEATURES)
        {
            nodes.retain(|node| node.id() == self.nodes.own_id());
        }
        nodes.retain(|node| {
            let cluster = if self.nodes.is_clustered() { self.nodes.cluster_name() } else { "" };
            target.server.is_none_or(|id| server_id::addresses(id, node.id())) && options.selects(node, cluster)
        });
        let answer_for = async |node: &NodeEntry| {
            let (page, is_scoped) = (target.page, target.account.is_some());
            let Some(described) = self.fetch(node, "GET", "/v1/server").await else { return };
            let server = self.describe(node, described.as_ref().ok());
            if !options.selects_described(&server) {
                return;
            }
            if let Page::Unsupported(why) = page {
                let answer = failure(&server, 501, &format!("Headwater does not support {subject}: {why}"));
                return self.reply(from, reply, answer.to_string().as_bytes());
            }
            let fetched = match described {
                Ok(_) => self.fetch(node, if page.is_action() { "POST" } else { "GET" }, &path).await,
                failed => Some(failed),
            };
            let Some(fetched) = fetched else { return };
            if let Some(answer) = blocking(move || Some(envelope(server, page, is_scoped, fetched)?.to_string())).await
            {
                self.reply(from, reply, answer.as_bytes());
            }
        };
        let fetching = if from.account().as_str() == SYSTEM_ACCOUNT { &self.system_fetching } else { &self.fetching };
        let _permit = fetching.acquire().await;
        join_all(nodes.iter().map(answer_for)).await;
    }

    /// `None` if the node does not answer.
    async fn fetch(&self, node: &NodeEntry, method: &str, path: &str) -> Option<Result<AdminReply, FetchError>> {
        let call = AdminCall { method: method.to_owned(), path: path.to_owned(), body: String::new() };
        if node.id() == self.nodes.own_id() {
            return Some(relay::serve(self.routes.clone(), call).await.map_err(FetchError::Here));
        }
        match peer::call(&self.transport, node.id(), &call, PEER_TIMEOUT).await {
            Err(_) if !self.nodes.is_up(node.id()) => None,
            fetched => Some(fetched.map_err(FetchError::There)),
        }
    }

    /// The `server` of a node's response. It comes from the catalog if the node has not described itself.
    fn describe(&self, node: &NodeEntry, reply: Option<&AdminReply>) -> Value {
        let own = reply.filter(|reply| reply.status == 200);
        let own = own.and_then(|reply| serde_json::from_slice::<Value>(&reply.body).ok()).filter(Value::is_object);
        let mut server = own.unwrap_or_else(|| {
            // A node that answers but lacks the route runs a released build.
            let id = if reply.is_some() { server_id::former(node.id()) } else { server_id::of(node.id()) };
            let mut server = self.broker.describe_server();
            server["name"] = node.name.as_str().into();
            server["id"] = id.into();
            server["host"] = host_of(node).into();
            if let Value::Object(fields) = &mut server {
                fields.remove("metadata");
            }
            server
        });
        if !node.tags.is_empty() {
            server["tags"] = json!(node.tags);
        }
        server
    }
}

/// Why a node's page could not be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Here(relay::BadCall),
    #[error(transparent)]
    There(peer::CallError),
}

fn user_info(broker: &Broker, conn: &ConnHandle) -> Value {
    let account = broker.account_name(conn.account().as_str());
    let mut info = json!({"user": conn.user(), "account": account, "account_name": account});
    if let Some(permissions) = conn.identity().and_then(|identity| identity.listed.clone()) {
        let lists = |Lists { allow, deny }: Lists| json!({"allow": allow, "deny": deny});
        info["permissions"] = json!({"publish": lists(permissions.publish), "subscribe": lists(permissions.subscribe)});
        if let Some(responses) = permissions.responses {
            let (max, ttl) = (i64::try_from(responses.max).unwrap_or(-1), responses.expires.as_nanos());
            info["permissions"]["responses"] = json!({"max": max, "ttl": ttl});
        }
    }
    info
}
