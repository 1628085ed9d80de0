//! `$SYS.REQ`: monitoring through a client connection. The client's node fetches each node's page and answers for it.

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

pub use self::request::decode_any;
use self::request::{Options, Page, Target, host_of};
use crate::admin::http::relay;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::{AdminCall, AdminReply};
use crate::runtime::blocking;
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
    pub(crate) fn new(
        transport: &NodeTransport,
        broker: &Broker,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        formats: &Arc<Formats>,
        routes: &axum::Router,
    ) -> Self {
        Self(Arc::new(Inner {
            transport: transport.clone(),
            broker: broker.clone(),
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            formats: Arc::clone(formats),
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
            let mut answer = json!({"server": this.broker.describe_server(), "data": user_info(from)});
            // `ver` is the nats-server version that SDKs need. `headwater check` shows this one.
            answer["server"]["metadata"] = json!({"headwater.version": env!("CARGO_PKG_VERSION")});
            this.reply(from, reply, answer.to_string().as_bytes());
            return true;
        }
        let Some(target) = Target::parse(account, subject) else { return false };
        if target.server.is_some_and(|id| this.members().iter().all(|node| server_id(node) != id)) {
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
        let answer = json!({"server": self.broker.describe_server(), "error": {"code": code, "description": why}});
        self.reply(to, reply, answer.to_string().as_bytes());
    }

    async fn answer(&self, from: &ConnHandle, msg: &Inbound<'_>) {
        let subject = String::from_utf8_lossy(msg.subject);
        let (Some(target), Some(reply)) = (Target::parse(from.account().as_str(), &subject), msg.reply) else { return };
        let (path, options) =
            match Options::parse(msg.payload).and_then(|options| Ok((options.path(&target)?, options))) {
                Ok(parsed) => parsed,
                Err(why) => return self.fail(from, reply, 400, &why.to_string()),
            };
        let mut nodes = self.members();
        // Release 0.1.0 (level 2) ignores the account in a query, and would answer with the connections of `$G`.
        if target.account.is_some_and(|account| account != GLOBAL_ACCOUNT)
            && !self.formats.allows(FormatLevel::STREAM_FEATURES)
        {
            nodes.retain(|node| node.id() == self.nodes.own_id());
        }
        nodes.retain(|node| {
            let cluster = if self.nodes.is_clustered() { self.nodes.cluster_name() } else { "" };
            target.server.is_none_or(|id| server_id(node) == id) && options.selects(node, cluster)
        });
        let answer_for = async |node: &NodeEntry| {
            let (server, page, is_scoped) = (self.describe(node), target.page, target.account.is_some());
            let Some(fetched) = self.fetch(node, &path).await else { return };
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
    async fn fetch(&self, node: &NodeEntry, path: &str) -> Option<Result<AdminReply, FetchError>> {
        let call = AdminCall { method: "GET".to_owned(), path: path.to_owned(), body: String::new() };
        if node.id() == self.nodes.own_id() {
            return Some(relay::serve(self.routes.clone(), call).await.map_err(FetchError::Here));
        }
        match peer::call(&self.transport, node.id(), &call, PEER_TIMEOUT).await {
            Err(_) if !self.nodes.is_up(node.id()) => None,
            fetched => Some(fetched.map_err(FetchError::There)),
        }
    }

    fn describe(&self, node: &NodeEntry) -> Value {
        let mut server = self.broker.describe_server();
        server["name"] = node.name.as_str().into();
        server["id"] = server_id(node).into();
        server["host"] = host_of(node).into();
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

fn server_id(node: &NodeEntry) -> String {
    format!("HW{:X}", node.id())
}

/// Wraps one node's page as nats-server would. `None` if no reply is to be sent for that node.
fn envelope(server: Value, page: Page, is_scoped: bool, fetched: Result<AdminReply, FetchError>) -> Option<Value> {
    let failure = |code: u16, why: &Value| Some(json!({"server": server, "error": {"code": code, "description": why}}));
    let (status, mut data) = match fetched {
        Ok(AdminReply { status, body }) => {
            (status, serde_json::from_slice::<Value>(&body).ok().filter(Value::is_object)?)
        }
        Err(why) => return failure(500, &why.to_string().into()),
    };
    match page {
        Page::Healthz if data["status"].is_string() => data["status_code"] = status.into(),
        _ if status != 200 => return failure(status, &data["message"]),
        Page::Idz => return Some(json!({"name": server["name"], "host": server["host"], "id": server["id"]})),
        Page::Statsz => return Some(json!({"server": server, "statsz": statsz(&data)})),
        // `leader_only` was set.
        Page::Jsz if data["config"].is_null() => return None,
        Page::Accountz if is_scoped => data = data["account_detail"].take(),
        _ => {}
    }
    Some(json!({"server": server, "data": data}))
}

fn statsz(varz: &Value) -> Value {
    let routes = varz["cluster"]["urls"].as_array().map_or(&[][..], Vec::as_slice);
    let mut stats = json!({
        "active_accounts": varz["jetstream"]["stats"]["accounts"],
        "active_servers": routes.len() + 1,
        "sent": {"msgs": varz["out_msgs"], "bytes": varz["out_bytes"]},
        "received": {"msgs": varz["in_msgs"], "bytes": varz["in_bytes"]},
        "routes": (1..).zip(routes).map(|(rid, url): (u64, _)| json!({"rid": rid, "name": url})).collect::<Value>(),
    });
    for key in "start mem cores cpu connections total_connections subscriptions slow_consumers jetstream".split(' ') {
        stats[key] = varz[key].clone();
    }
    stats
}

fn user_info(conn: &ConnHandle) -> Value {
    let account = conn.account().as_str();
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
