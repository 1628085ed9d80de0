//! `POST /v1/groups/{id}/recover`: an administrator forces a Raft group that has lost its quorum to restart from a
//! surviving replica. See [`crate::cluster::regroup`].
//!
//! Without `accept_loss` the call is a dry run, which only reports what would be lost.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use headwater_admin::wire::{GroupRecover, GroupRecovered};
use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::ids::GroupId;
use headwater_core::regroup::{Order, RegroupRefusal};

use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::cluster::regroup::{ForcedRecovery, ForcedRecoveryError, Plan};
use crate::meta;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::spawn;

/// The most voters that a request may name.
const VOTERS_MAX: usize = 16;

pub(crate) async fn post(
    State(meta): State<Arc<Meta>>,
    State(nodes): State<Arc<Nodes>>,
    State(forced_recovery): State<Arc<ForcedRecovery>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path(group): Path<u64>,
    call: Call,
) -> Result<Response, Refusal> {
    let body: GroupRecover = call.parse()?;
    if body.voters.len() > VOTERS_MAX {
        return Err(Refusal::bad("bad_body", format!("at most {VOTERS_MAX} voters can be named")));
    }
    let named = body.voters.iter().map(|name| NodeName::new(name.as_str())).collect();
    let group = GroupId::new(group);
    if group == meta::GROUP {
        // `force` does not apply to the catalog. The voters that are not named must be down, because one that is
        // running would continue with a catalog of its own.
        let order = Order { named, less_will_do: false, shuts_out: true };
        // In a task of its own: a client that hangs up must not leave the catalog's member stopped.
        let recovery =
            async move { catalog(&meta, &nodes, &forced_recovery, &admin_relay, &body, &order, &call).await };
        spawn(recovery).await.map_err(|error| Refusal::unavailable("unavailable", error.to_string()))?
    } else {
        let order = Order { named, less_will_do: body.force, shuts_out: false };
        stream(&forced_recovery, group, &body, &order).await.map(|answer| Json(answer).into_response())
    }
}

async fn stream(
    forced_recovery: &ForcedRecovery,
    group: GroupId,
    body: &GroupRecover,
    order: &Order,
) -> Result<GroupRecovered, Refusal> {
    let (entry, plan) = forced_recovery.plan_stream(group, order).await?;
    let mut answer = answer(group, &headwater_admin::qualified_name(&entry.key.account, &entry.key.name), &plan);
    if body.accept_loss {
        answer.goes_on_as = Some(forced_recovery.recover_stream(&entry, &plan).await?.get());
        answer.done = true;
    }
    Ok(answer)
}

async fn catalog(
    meta: &Meta,
    nodes: &Nodes,
    forced_recovery: &ForcedRecovery,
    admin_relay: &AdminRelay,
    body: &GroupRecover,
    order: &Order,
    call: &Call,
) -> Result<Response, Refusal> {
    let plan = forced_recovery.plan_catalog(order).await?;
    if plan.source.as_str() != nodes.own_name() {
        return admin_relay.forward(call, nodes.node_of(plan.source_id)).await;
    }
    let mut answer = answer(meta::GROUP, "", &plan);
    answer.lost_streams = meta.read(|c| {
        let is_lost = |stream: &&StreamEntry| stream.members().all(|replica| plan.given_up.contains(&replica.node));
        c.streams()
            .filter(is_lost)
            .map(|stream| headwater_admin::qualified_name(&stream.key.account, &stream.key.name))
            .collect()
    });
    if body.accept_loss {
        forced_recovery.recover_catalog(&plan, order).await?;
        answer.goes_on_as = Some(meta::GROUP.get());
        answer.done = true;
    }
    Ok(Json(answer).into_response())
}

fn answer(group: GroupId, stream: &str, plan: &Plan) -> GroupRecovered {
    GroupRecovered {
        done: false,
        group: group.get(),
        goes_on_as: None,
        stream: stream.to_owned(),
        source: plan.source.to_string(),
        last_index: plan.known.last.index.get(),
        last_term: plan.known.last.term.get(),
        given_up: plan.given_up.iter().map(ToString::to_string).collect(),
        lost_streams: Vec::new(),
        missing_entries: plan.known.missing(),
        heard_ms: plan.known.heard_ms,
        may_be_lost: plan.known.may_be_lost(),
    }
}

impl From<ForcedRecoveryError> for Refusal {
    fn from(why: ForcedRecoveryError) -> Self {
        let message = why.to_string();
        match why {
            ForcedRecoveryError::NoSuchGroup(_) => Self::not_found(message),
            ForcedRecoveryError::OneReplica(_) => Self::bad("one_replica", message),
            ForcedRecoveryError::Refused(RegroupRefusal::MajorityAnswers(_)) => {
                Self::conflict("majority_answers", message)
            }
            ForcedRecoveryError::Refused(RegroupRefusal::NobodyNamed | RegroupRefusal::NotAMember(_)) => {
                Self::bad("bad_voters", message)
            }
            ForcedRecoveryError::Refused(_) => Self::conflict("bad_voters", message),
            ForcedRecoveryError::Catalog(why) => why.into(),
            ForcedRecoveryError::RejectedByCatalog(why) => why.into(),
            ForcedRecoveryError::Busy => Self::conflict("busy", message),
            ForcedRecoveryError::NoMajority => Self::conflict("no_majority", message),
            ForcedRecoveryError::NotDeclared(..) | ForcedRecoveryError::Log(_) => {
                Self::unavailable("not_done", message)
            }
        }
    }
}
