//! Turns one node's page into its response to a system request.

use serde_json::{Value, json};

use super::FetchError;
use super::request::Page;
use crate::peer::requests::AdminReply;

/// The fields that STATSZ has in common with `/varz`.
const FROM_VARZ: &str = "start mem cores cpu gomaxprocs connections total_connections subscriptions slow_consumers \
                         slow_consumer_stats jetstream";

pub(super) fn failure(server: &Value, code: u16, why: &str) -> Value {
    json!({"server": server, "error": {"code": code, "description": why}})
}

/// Wraps one node's page as nats-server would. `None` if no reply is to be sent for that node.
pub(super) fn envelope(
    server: Value,
    page: Page,
    is_scoped: bool,
    fetched: Result<AdminReply, FetchError>,
) -> Option<Value> {
    let (status, mut data) = match fetched {
        Ok(AdminReply { status, body }) => {
            (status, serde_json::from_slice::<Value>(&body).ok().filter(Value::is_object)?)
        }
        Err(why) => return Some(failure(&server, 500, &why.to_string())),
    };
    match page {
        Page::Healthz if data["status"].is_string() => data["status_code"] = status.into(),
        _ if status != 200 => return Some(failure(&server, status, data["message"].as_str().unwrap_or_default())),
        Page::Idz => return Some(json!({"name": server["name"], "host": server["host"], "id": server["id"]})),
        Page::Statsz => return Some(json!({"server": server, "statsz": statsz(&data)})),
        Page::Kick | Page::Reload => return Some(json!({"server": server})),
        // `leader_only` was set.
        Page::Jsz if data["config"].is_null() => return None,
        Page::Jsz if is_scoped => {
            let Some(detail) = data.pointer_mut("/account_details/0").map(Value::take) else {
                return Some(failure(&server, 404, "the account does not exist, or has no JetStream"));
            };
            data = detail;
        }
        Page::Accountz if is_scoped => data = data["account_detail"].take(),
        _ => {}
    }
    Some(json!({"server": server, "data": data}))
}

fn statsz(varz: &Value) -> Value {
    let urls = varz["cluster"]["urls"].as_array().map_or(&[][..], Vec::as_slice);
    let mut stats = json!({
        "active_accounts": varz["jetstream"]["stats"]["accounts"],
        "active_servers": urls.len() + 1,
        "routes": varz["headwater"]["routes"],
    });
    // Released builds report only the addresses of their peers.
    if stats["routes"].is_null() {
        stats["routes"] = (1..).zip(urls).map(|(rid, url): (u64, _)| json!({"rid": rid, "name": url})).collect();
    }
    for (total, clients, prefix) in [("sent", "sent_to_clients", "out"), ("received", "received_from_clients", "in")] {
        for unit in ["msgs", "bytes"] {
            let of_clients = varz[format!("{prefix}_{unit}")].as_u64().unwrap_or(0);
            let of_routes = varz["headwater"]["route_traffic"][total][unit].as_u64().unwrap_or(0);
            stats[clients][unit] = of_clients.into();
            stats[total][unit] = of_clients.saturating_add(of_routes).into();
        }
    }
    for key in FROM_VARZ.split(' ') {
        stats[key] = varz[key].clone();
    }
    stats
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_include_the_routes_of_a_node_that_counts_them() {
        let mut varz = json!({"out_msgs": 2, "out_bytes": 20, "cluster": {"urls": ["n2:6222"]}});
        let released = statsz(&varz);
        assert_eq!(released["sent"], json!({"msgs": 2, "bytes": 20}));
        assert_eq!(released["routes"], json!([{"rid": 1, "name": "n2:6222"}]));

        varz["headwater"] = json!({"routes": [{"rid": 4}], "route_traffic": {"sent": {"msgs": 3, "bytes": 300}}});
        let stats = statsz(&varz);
        assert_eq!(stats["sent"], json!({"msgs": 5, "bytes": 320}));
        assert_eq!(stats["sent_to_clients"], released["sent"]);
        assert_eq!(stats["routes"], json!([{"rid": 4}]));
    }
}
