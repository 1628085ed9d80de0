//! `GET /ui/api/connections`: the same page of every node's `/connz`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures::future::join_all;
use headwater_admin::wire::NodeReport;
use headwater_broker::Broker;
use headwater_broker::stats::{ConnOrder, ConnSelection, ConnState, Paging};
use headwater_core::ids::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::gather::NoSample;
use super::leaders::Asked;
use super::selection::PAGE_SIZE;
use super::{respond, text};
use crate::admin::cluster::nodes::NodeAdmin;
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::admin::http::relay::AdminRelay;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;

const TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_MAX: usize = 1_000_000;
const FIELDS: &str = "cid type ip port name lang version account authorized_user uptime idle rtt subscriptions \
    pending_bytes in_msgs out_msgs";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ConnectionsQuery {
    account: String,
    /// An order of `/connz`.
    sort: String,
    page: usize,
}

#[derive(Serialize)]
struct Page {
    page: usize,
    /// Of the node with the most connections.
    pages: usize,
    nodes: Vec<NodeConnections>,
}

#[derive(Serialize)]
struct NodeConnections {
    name: String,
    error: Option<String>,
    total: usize,
    connections: Vec<Map<String, Value>>,
}

pub(crate) async fn get(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    State(node_admin): State<Arc<NodeAdmin>>,
    State(relay): State<Arc<AdminRelay>>,
    asked: Asked<ConnectionsQuery>,
) -> Result<Response, Refusal> {
    let ConnectionsQuery { account, sort, page } = asked.query;
    let (sort, page) = (query::text(&sort).unwrap_or("cid"), page.clamp(1, PAGE_MAX));
    let order = ConnOrder::named(sort, ConnState::Open);
    let order = order.ok_or_else(|| query::invalid("sort", sort, "an order of /connz, such as cid or pending"))?;
    let offset = (page - 1) * PAGE_SIZE;
    let path = format!("http://node/connz?auth=true&sort={sort}&offset={offset}&limit={PAGE_SIZE}");
    let url = reqwest::Url::parse_with_params(&path, [("acc", account.as_str())]).expect("a plain address");
    let path = format!("/connz?{}", url.query().unwrap_or_default());

    let mut answers = Vec::new();
    for node in node_admin.reports().await {
        let own = (NodeId::new(node.node_id) == nodes.own_id()).then(|| ConnSelection {
            account: query::account(&broker, &account),
            order: Some(order),
            paging: Paging { offset, limit: PAGE_SIZE },
            show_user: true,
            ..ConnSelection::default()
        });
        answers.push(ask(broker.clone(), &relay, node, own, &path));
    }
    let nodes = join_all(answers).await;
    let pages = nodes.iter().map(|node| node.total.div_ceil(PAGE_SIZE)).max().unwrap_or(0).max(1);
    Ok(respond(&Page { page, pages, nodes }))
}

/// `own` is the selection if `node` is this node.
async fn ask(
    broker: Broker,
    relay: &AdminRelay,
    node: NodeReport,
    own: Option<ConnSelection>,
    path: &str,
) -> NodeConnections {
    let answer: Result<Value, NoSample> = match own {
        Some(selection) => Ok(blocking(move || broker.list_connections(&selection)).await),
        None if node.up => relay.get(NodeId::new(node.node_id), path, TIMEOUT).await.map_err(NoSample::from),
        None => Err(NoSample::NotConnected),
    };
    let error = answer.as_ref().err().map(NoSample::to_string);
    let connz = answer.unwrap_or_default();
    NodeConnections {
        name: node.name,
        error,
        total: connz["total"].as_u64().and_then(|total| usize::try_from(total).ok()).unwrap_or(0),
        connections: connz["connections"].as_array().into_iter().flatten().take(PAGE_SIZE).map(shown).collect(),
    }
}

fn shown(connection: &Value) -> Map<String, Value> {
    let fields = FIELDS.split(' ').filter_map(|name| {
        let value = connection.get(name)?;
        Some((name.to_owned(), value.as_str().map_or_else(|| value.clone(), |given| Value::from(text::line(given)))))
    });
    fields.collect()
}
