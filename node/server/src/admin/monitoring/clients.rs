//! `/connz`, `/subsz`, `/accountz` and `/accstatz`: this node's clients.

use std::fmt::Debug;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::Response;
use headwater_broker::Broker;
use headwater_broker::stats::{BrokerStats, ConnOrder, ConnSelection, ConnState, Paging};
use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::subject;
use serde::Deserialize;
use serde_json::{Value, json};

use super::monitor::{now, respond, server_id};
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::meta::accounts::Accounts;
use crate::meta::nodes::Nodes;

const SORT_ORDERS: &str = "cid, start, subs, pending, msgs_to, msgs_from, bytes_to, bytes_from, last, idle, uptime \
                           or rtt; with state=closed also stop or reason";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConnzQuery {
    acc: String,
    auth: String,
    cid: String,
    limit: String,
    mqtt_client: String,
    offset: String,
    sort: String,
    state: String,
    subs: String,
    user: String,
}

pub(crate) async fn connz(State(broker): State<Broker>, Query(q): Query<ConnzQuery>) -> Result<Response, Refusal> {
    let state = match q.state.to_ascii_lowercase().as_str() {
        "" | "open" => ConnState::Open,
        "closed" => ConnState::Closed,
        "any" | "all" => ConnState::Any,
        _ => return Err(query::invalid("state", &q.state, "open, closed or any")),
    };
    let order = |name| ConnOrder::named(name, state).ok_or_else(|| query::invalid("sort", name, SORT_ORDERS));
    let cid = Some(query::number::<u64>("cid", &q.cid)?).filter(|cid| *cid > 0);
    let mut paging = query::paging(&q.offset, &q.limit)?;
    if q.limit.is_empty() {
        // Programs written for release 0.1.0 (level 2) do not page.
        paging.limit = paging.limit.max(broker.stats().connections);
    }
    let selection = ConnSelection {
        state,
        cid,
        user: query::text(&q.user).map(str::to_owned),
        account: query::account(&q.acc),
        mqtt_only: !q.mqtt_client.is_empty(),
        order: query::text(&q.sort).map(order).transpose()?,
        paging: if cid.is_some() { Paging { limit: 1, ..paging } } else { paging },
        subs: query::subs(&q.subs)?,
        show_user: query::flag("auth", &q.auth)?,
    };
    let page = respond(move || {
        let mut out = broker.list_connections(&selection);
        out["now"] = now();
        out
    });
    Ok(page.await)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SubszQuery {
    acc: String,
    limit: String,
    offset: String,
    subs: String,
    test: String,
}

pub(crate) async fn subsz(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    Query(q): Query<SubszQuery>,
) -> Result<Response, Refusal> {
    let paging = query::paging(&q.offset, &q.limit)?;
    let (account, listed) = (query::account(&q.acc), query::flag("subs", &q.subs)?);
    if !q.test.is_empty() && !subject::is_valid_literal(q.test.as_bytes()) {
        return Err(query::invalid("test", &q.test, "a subject without wildcards"));
    }
    let stats = account.as_ref().map_or_else(|| broker.stats(), |account| stats_of(&broker, account));
    let page = respond(move || {
        let (total, list) = if listed {
            broker.list_subscriptions(account.as_ref(), query::text(&q.test), paging)
        } else {
            (0, Vec::new())
        };
        let mut out = json!({
            "server_id": server_id(&nodes),
            "now": now(),
            "num_subscriptions": stats.subscriptions,
            "num_inserts": stats.total_subscriptions,
            "num_removes": stats.total_subscriptions.saturating_sub(stats.subscriptions as u64),
            "total": total,
            "offset": paging.offset,
            "limit": paging.limit,
        });
        if !list.is_empty() {
            let with_account = list.iter().map(|(account, detail)| {
                let mut detail = json!(detail);
                detail["account"] = account.as_str().into();
                detail["account_tag"] = account.as_str().into();
                detail
            });
            out["subscriptions_list"] = with_account.collect();
        }
        out
    });
    Ok(page.await)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccountzQuery {
    acc: String,
}

pub(crate) async fn accountz(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    State(accounts): State<Arc<Accounts>>,
    Query(q): Query<AccountzQuery>,
) -> Result<Json<Value>, Refusal> {
    let (mut out, names) = (json!({"server_id": server_id(&nodes), "now": now()}), accounts.names());
    if names.contains(SYSTEM_ACCOUNT) {
        out["system_account"] = SYSTEM_ACCOUNT.into();
    }
    match q.acc.as_str() {
        "" => out["accounts"] = json!(names),
        name if names.contains(name) => {
            let stats = stats_of(&broker, &Account::new(name));
            out["account_detail"] = json!({
                "account_name": name,
                "name_tag": name,
                "expired": false,
                "complete": true,
                "jetstream_enabled": accounts.limits(name).is_none_or(|limits| !limits.lacks_jetstream),
                "client_connections": stats.connections,
                "subscriptions": stats.subscriptions,
            });
            if name == SYSTEM_ACCOUNT {
                out["account_detail"]["is_system"] = true.into();
            }
        }
        other => return Err(query::invalid("acc", other, "an account that /accountz lists")),
    }
    Ok(Json(out))
}

fn stats_of(broker: &Broker, account: &Account) -> BrokerStats {
    broker.stats_by_account().remove(account).unwrap_or_default()
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccstatzQuery {
    /// Names, separated by commas.
    acc: String,
    unused: String,
}

pub(crate) async fn accstatz(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    State(accounts): State<Arc<Accounts>>,
    Query(q): Query<AccstatzQuery>,
) -> Result<Json<Value>, Refusal> {
    let (all, with_unused) = (broker.stats_by_account(), query::flag("unused", &q.unused)?);
    let describe = |name: String| {
        let stats = all.get(&Account::new(&name)).copied().unwrap_or_default();
        let is_asked = q.acc.is_empty() || q.acc.split(',').any(|asked| asked == name);
        (is_asked && (with_unused || stats.connections > 0)).then(|| {
            json!({
                "acc": name,
                "name": name,
                "conns": stats.connections,
                "total_conns": stats.connections,
                "num_subscriptions": stats.subscriptions,
                "sent": {"msgs": stats.out_msgs, "bytes": stats.out_bytes},
                "received": {"msgs": stats.in_msgs, "bytes": stats.in_bytes},
                "slow_consumers": stats.slow_consumers,
            })
        })
    };
    let listed: Vec<Value> = accounts.names().into_iter().filter_map(describe).collect();
    Ok(Json(json!({"server_id": server_id(&nodes), "now": now(), "account_statz": listed})))
}
