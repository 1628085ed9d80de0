//! `/connz`, `/subsz`, `/accountz` and `/accstatz`: this node's clients.

use std::collections::BTreeSet;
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
use headwater_transport::Tally;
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
    /// `acc` is never the configured name of the system account.
    exact_acc: bool,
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
        account: if q.exact_acc { Some(Account::new(&q.acc)) } else { query::account(&broker, &q.acc) },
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
    let (account, listed) = (query::account(&broker, &q.acc), query::flag("subs", &q.subs)?);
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
                let (mut detail, name) = (json!(detail), broker.account_name(account.as_str()));
                detail["account"] = name.into();
                detail["account_tag"] = name.into();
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
        out["system_account"] = broker.account_name(SYSTEM_ACCOUNT).into();
    }
    let Some(account) = query::account(&broker, &q.acc) else {
        out["accounts"] = json!(names.iter().map(|name| broker.account_name(name)).collect::<BTreeSet<_>>());
        return Ok(Json(out));
    };
    if !names.contains(account.as_str()) {
        return Err(query::invalid("acc", &q.acc, "an account that /accountz lists"));
    }
    let (name, stats) = (broker.account_name(account.as_str()), stats_of(&broker, &account));
    out["account_detail"] = json!({
        "account_name": name,
        "name_tag": name,
        "expired": false,
        "complete": true,
        "jetstream_enabled": accounts.limits(account.as_str()).is_none_or(|limits| !limits.lacks_jetstream),
        "client_connections": stats.connections,
        "leafnode_connections": 0,
        "subscriptions": stats.subscriptions,
    });
    if account.as_str() == SYSTEM_ACCOUNT {
        out["account_detail"]["is_system"] = true.into();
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
    /// As in [`ConnzQuery`].
    exact_acc: bool,
    unused: String,
}

pub(crate) async fn accstatz(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    State(accounts): State<Arc<Accounts>>,
    Query(q): Query<AccstatzQuery>,
) -> Result<Json<Value>, Refusal> {
    let (all, with_unused) = (broker.stats_by_account(), query::flag("unused", &q.unused)?);
    let named = |name| if q.exact_acc { Account::new(name) } else { broker.account_named(name) };
    let asked: BTreeSet<Account> = q.acc.split(',').map(named).collect();
    let describe = |account: Account| {
        let stats = all.get(&account).copied().unwrap_or_default();
        let is_asked = q.acc.is_empty() || asked.contains(&account);
        (is_asked && (with_unused || stats.connections > 0)).then(|| {
            let (name, routed) = (broker.account_name(account.as_str()), broker.routed_traffic(&account));
            json!({
                "acc": name,
                "name": name,
                "conns": stats.connections,
                "leafnodes": 0,
                "total_conns": stats.connections,
                "num_subscriptions": stats.subscriptions,
                "sent": with_routes(stats.out_msgs, stats.out_bytes, routed.sent),
                "received": with_routes(stats.in_msgs, stats.in_bytes, routed.received),
                "slow_consumers": stats.slow_consumers,
            })
        })
    };
    // A former tenant with streams may have the system account's name, and a name must be listed only once.
    let every: BTreeSet<Account> = accounts.names().iter().map(|name| broker.account_named(name)).collect();
    let listed: Vec<Value> = every.into_iter().filter_map(describe).collect();
    Ok(Json(json!({"server_id": server_id(&nodes), "now": now(), "account_statz": listed})))
}

/// Tools subtract `routes` from the total to get the clients' share.
fn with_routes(client_msgs: u64, client_bytes: u64, routes: Tally) -> Value {
    json!({"msgs": client_msgs + routes.msgs, "bytes": client_bytes + routes.bytes, "routes": routes})
}
