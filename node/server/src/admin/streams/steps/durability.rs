//! `POST /v1/streams/{account}/{name}/durability/step`: one step of a durability change, at the stream's leader.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use headwater_admin::floor::Strength;
use headwater_admin::wire;
use headwater_admin::wire::{DurabilityStep, DurabilityStepKind};
use headwater_core::durability::{Durability, DurabilityCommand, FlushMode, SyncMode};
use headwater_core::ids::{Account, Generation, RaftNodeId};
use headwater_core::stream::Command;
use headwater_replica::Replica;
use serde_json::json;

use super::Steps;
use crate::admin::StepOutcome;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::admin::streams::catalog::check_account;
use crate::config::NodeConfig;
use crate::jetstream::stream_catalog::floor;
use crate::meta::Meta;
use crate::shard::routes::LeaderLocation;

pub(crate) async fn post(
    State(admin_relay): State<Arc<AdminRelay>>,
    State(config): State<Arc<NodeConfig>>,
    State(meta): State<Arc<Meta>>,
    State(steps): State<Arc<Steps>>,
    Path((account, name)): Path<(String, String)>,
    call: Call,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &name)?;
    let body: DurabilityStep = call.parse()?;
    if let (DurabilityStepKind::Propose, Some(durability)) = (body.kind, body.desired)
        && config.floor.sync_mode.is_some()
        && let Ok(Some(stream)) = meta.config_named(account, &name)
    {
        // A proposal changes the replicas without passing through the catalog.
        let configured = floor::strength(&stream.api);
        if let Some(shortfall) = config.floor.forbids(Some(configured), Strength { durability, ..configured }).next() {
            return Err(Refusal::bad("bad_durability", floor::explain(shortfall)));
        }
    }
    match steps.durability_step(account, &name, &body).await? {
        StepOutcome::Done => Ok(Json(json!({"generation": body.generation})).into_response()),
        StepOutcome::ForwardTo(node) => admin_relay.forward(&call, node).await,
    }
}

impl Steps {
    /// Executes the step if the stream is led here, and otherwise returns the leader's node. Idempotent.
    pub(crate) async fn durability_step(
        &self,
        account: &Account,
        name: &str,
        step: &DurabilityStep,
    ) -> Result<StepOutcome, Refusal> {
        let id = self
            .streams
            .routes()
            .id_of(account, name)
            .ok_or_else(|| Refusal::not_found(format!("there is no stream {name}")))?;
        let replica = match self.streams.routes().leader(id) {
            LeaderLocation::Here(replica) => replica,
            LeaderLocation::Node(node) => return Ok(StepOutcome::ForwardTo(node)),
            LeaderLocation::Unavailable => return Err(Refusal::no_leader(format!("stream {name} has no leader"))),
        };
        self.fences.verify(step.fence).await?;
        match step.kind {
            DurabilityStepKind::Propose => propose(&replica, step).await?,
            DurabilityStepKind::Grant => self.grant(&replica, step).await?,
        }
        Ok(StepOutcome::Done)
    }

    async fn grant(&self, replica: &Replica, step: &DurabilityStep) -> Result<(), Refusal> {
        let node = step.node.as_deref().ok_or_else(|| Refusal::bad("bad_body", "a grant needs `node`"))?;
        let generation = replica.read(|view| view.state.durability().generation());
        if step.generation != generation.get() {
            return Err(stale(step.generation, generation));
        }
        let is_named = |id: &RaftNodeId| self.nodes.name_of(*id).is_some_and(|n| n == node);
        let Some(voter) = replica.voters().into_iter().find(is_named) else {
            return Err(Refusal::conflict("not_a_voter", format!("{node} does not vote in {}", replica.spec().name)));
        };
        replica.grant(generation, voter).await?;
        Ok(())
    }
}

async fn propose(replica: &Replica, step: &DurabilityStep) -> Result<(), Refusal> {
    let desired = step.desired.ok_or_else(|| Refusal::bad("bad_body", "a proposal needs `desired`"))?;
    let desired = from_wire(desired)?;
    let (current, generation) =
        replica.read(|view| (view.state.durability().desired(), view.state.durability().generation()));
    if current == desired && generation.get() == step.generation {
        return Ok(());
    }
    if step.generation <= generation.get() {
        return Err(stale(step.generation, generation));
    }
    // Every voter keeps its current settings until a grant switches it to the new ones.
    let change =
        DurabilityCommand::Change { desired, generation: Generation::new(step.generation), voters: replica.voters() };
    replica.command(Command::Durability(change)).await?;
    Ok(())
}

fn stale(given: u64, current: Generation) -> Refusal {
    Refusal::conflict("stale_generation", format!("the step is for generation {given}, the stream is at {current}"))
}

fn from_wire(d: wire::Durability) -> Result<Durability, Refusal> {
    let ms = d.sync_interval_ms.unwrap_or(0);
    let durability = Durability {
        sync: match d.sync_mode {
            headwater_admin::SyncMode::Always => SyncMode::Always,
            headwater_admin::SyncMode::Interval => SyncMode::Interval,
            headwater_admin::SyncMode::NoWait => SyncMode::NoWait,
        },
        interval_ms: u32::try_from(ms)
            .map_err(|_| Refusal::bad("bad_durability", format!("sync_interval_ms {ms} is too long")))?,
        flush: if d.allow_async_flush { FlushMode::Async } else { FlushMode::Sync },
    };
    durability.validate().map_err(|e| Refusal::bad("bad_durability", e.to_string()))?;
    Ok(durability)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictory_settings_are_rejected() {
        let wire =
            |sync_mode, sync_interval_ms| wire::Durability { sync_mode, sync_interval_ms, allow_async_flush: true };
        use headwater_admin::SyncMode as Wire;
        assert!(from_wire(wire(Wire::Always, None)).is_ok());
        assert!(from_wire(wire(Wire::Interval, Some(100))).is_ok());
        for bad in [wire(Wire::Interval, None), wire(Wire::Interval, Some(u64::MAX)), wire(Wire::Always, Some(5))] {
            assert_eq!(from_wire(bad).unwrap_err().code, "bad_durability", "{bad}");
        }
    }
}
