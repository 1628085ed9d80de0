//! `GET /v1/restart-check`: would every group keep a quorum of recovered voters without this node?

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use futures::future::join_all;
use headwater_admin::restart_check::{FetchError, Reports, check};
use headwater_admin::wire::{RecoveryReport, RestartCheck, RiskKind};
use headwater_core::catalog::NodeState;
use headwater_core::ids::NodeId;

use super::recovery::Reporter;
use crate::admin::http::relay::AdminRelay;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;

/// A node that takes longer to report does not count towards any quorum.
const DEADLINE: Duration = Duration::from_millis(1500);

pub(crate) async fn get(
    State(meta): State<Arc<Meta>>,
    State(nodes): State<Arc<Nodes>>,
    State(reporter): State<Arc<Reporter>>,
    State(admin_relay): State<Arc<AdminRelay>>,
) -> Response {
    // The local report is taken first, so the peers' reports are at least as recent.
    let own = reporter.report().await;
    let reports = ask(&meta, &nodes, &admin_relay).await;
    let in_memory: BTreeMap<u64, usize> = meta.read(|c| {
        c.streams()
            .filter(|entry| entry.is_in_memory())
            .map(|entry| (entry.group.get(), entry.members().count().max(entry.wanted_replicas())))
            .collect()
    });
    blocking(move || Json(with_in_memory_risks(check(&own, &reports), &own, &in_memory)).into_response()).await
}

/// Corrects the risks of in-memory streams whose only voter is here: a restart takes their messages. `members` has the
/// number of members that each such stream has or is to get.
fn with_in_memory_risks(mut check: RestartCheck, own: &RecoveryReport, members: &BTreeMap<u64, usize>) -> RestartCheck {
    let alone: BTreeSet<u64> =
        own.groups.iter().filter(|group| group.voters.len() == 1).map(|group| group.group).collect();
    for risk in check.blocked.iter_mut().filter(|risk| alone.contains(&risk.group)) {
        match members.get(&risk.group) {
            None => {}
            Some(1) => "its only replica is here, in memory: a restart empties it".clone_into(&mut risk.why),
            Some(_) => {
                risk.kind = RiskKind::OthersUnfit;
                "its only full copy is here, in memory, until the other replicas are refilled"
                    .clone_into(&mut risk.why);
            }
        }
    }
    check
}

async fn ask(meta: &Meta, nodes: &Nodes, admin_relay: &AdminRelay) -> Reports {
    let others: Vec<(String, NodeId)> = meta.read(|c| {
        let others = c.nodes().filter(|n| n.state != NodeState::Removed && n.name.as_str() != nodes.own_name());
        others.map(|n| (n.name.as_str().to_owned(), n.id())).collect()
    });
    let asked = others.into_iter().map(|(name, node)| async move {
        if let Some(why) = nodes.why_relayed(node) {
            return (name, Err(why.into()));
        }
        let report = admin_relay.get(node, "/v1/recovery", DEADLINE).await;
        (name, report.map_err(FetchError::from))
    });
    join_all(asked).await.into_iter().collect()
}
