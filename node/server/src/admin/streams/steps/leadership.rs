//! `POST /v1/leadership/transfer`: transfers leadership of one stream, or of all streams, away from a node.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use headwater_admin::wire::LeadershipTransfer;
use headwater_core::catalog::NodeName;
use headwater_core::ids::Account;
use headwater_replica::Replica;
use serde_json::json;

use super::Steps;
use crate::admin::StepOutcome;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::admin::streams::catalog::check_account;
use crate::cluster::balance::holds::AFTER_TRANSFER;
use crate::shard::leadership::TransferError;
use crate::shard::routes::LeaderLocation;

pub(crate) async fn post(
    State(admin_relay): State<Arc<AdminRelay>>,
    State(steps): State<Arc<Steps>>,
    call: Call,
) -> Result<Response, Refusal> {
    let body: LeadershipTransfer = call.parse()?;
    let account = &check_account(&body.account, body.stream.as_deref().unwrap_or_default())?;
    match steps.transfer(account, &body).await? {
        StepOutcome::Done => Ok(Json(json!({"from": body.from, "to": body.to})).into_response()),
        StepOutcome::ForwardTo(node) => admin_relay.forward(&call, node).await,
    }
}

impl Steps {
    /// Transfers leadership if `from` is this node, and otherwise returns the node that must do it.
    pub(crate) async fn transfer(&self, account: &Account, body: &LeadershipTransfer) -> Result<StepOutcome, Refusal> {
        let known = |name: &str| self.nodes.id_of(&NodeName::new(name));
        let from = known(&body.from).ok_or_else(|| Refusal::not_found(format!("there is no node {}", body.from)))?;
        if let Some(to) = &body.to
            && known(to).is_none()
        {
            return Err(Refusal::not_found(format!("there is no node {to}")));
        }
        if body.to.as_ref() == Some(&body.from) {
            return Err(Refusal::bad("bad_body", "`from` and `to` are the same node"));
        }
        if from != self.nodes.own_id() {
            return Ok(StepOutcome::ForwardTo(from));
        }
        let to = body.to.as_ref().map(|name| NodeName::new(name.as_str()));
        let Some(stream) = &body.stream else {
            self.fences.verify(body.fence).await?;
            self.holds.pause(AFTER_TRANSFER);
            let failures = self.streams.transfer_all(to.as_ref()).await;
            return failures.first().map_or(Ok(StepOutcome::Done), |(replica, why)| Err(self.busy(replica, why)));
        };
        let id = self
            .streams
            .routes()
            .id_of(account, stream)
            .ok_or_else(|| Refusal::not_found(format!("there is no stream {stream}")))?;
        match self.streams.routes().leader(id) {
            LeaderLocation::Here(replica) => {
                self.fences.verify(body.fence).await?;
                self.balancer.transfer_and_pin(&replica, to.as_ref()).await.map_err(|why| self.busy(&replica, &why))?;
                Ok(StepOutcome::Done)
            }
            LeaderLocation::Node(leader) => {
                let name = self.nodes.node_label(leader);
                if Some(&name) == body.to.as_ref() {
                    // The target already leads, so this is a retry of a call that succeeded.
                    return Ok(StepOutcome::Done);
                }
                Err(Refusal::conflict("not_leader", format!("{name} leads {stream}, not {}", body.from)))
            }
            LeaderLocation::Unavailable => Err(Refusal::no_leader(format!("stream {stream} has no leader"))),
        }
    }

    fn busy(&self, replica: &Replica, why: &TransferError) -> Refusal {
        let leads = if why.is_in_doubt() { "may still lead" } else { "still leads" };
        Refusal::unavailable("busy", format!("{} {leads} {}: {why}", self.nodes.own_name(), replica.spec().name))
    }
}
