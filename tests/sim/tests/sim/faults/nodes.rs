//! Nodes join and leave as the runbooks describe it, while the other faults go on.
//!
//! A node leaves only after another has joined, so every stream can keep its number of replicas. Its disk is discarded
//! as soon as the cluster says that it has left, and that excuses no loss.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use headwater_admin::wire::{CatalogueRole, NodeReport, NodeState, NodesReport};
use headwater_sim::{random, sleep_ms};
use serde_json::json;
use tokio::time::timeout;

use super::{Nemesis, Target};
use crate::client::http;
use crate::world::{Phase, World, name_of};

const RETRY_MS: u64 = 200;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A fence whose release fails holds up the next command for this long.
const FENCE_TTL_MS: u64 = 4000;
/// How long a node that has left gets to exit after SIGTERM.
const GRACE_MS: u64 = 5000;

impl Nemesis {
    /// Adds a node, removes the target's, or does both. Only one node leaves at a time.
    pub(super) fn change_nodes(&mut self, at: Target) -> Option<()> {
        if self.drain.as_ref().is_some_and(|drain| !drain.is_finished()) {
            return None;
        }
        let world = &self.world;
        let hosts = Vec::from_iter(world.hosts());
        let vacant = Vec::from_iter((0..world.hosts_max()).filter(|host| !hosts.contains(host)));
        let adds = hosts.len() == world.settings.hosts || (!vacant.is_empty() && random::one_in(2));
        if adds {
            let host = random::pick(&vacant);
            world.add_host(host);
            world.journal.event("node-added", name_of(host));
            self.restart_at_ms.insert(host, 0);
        }
        if !adds || !random::one_in(5) || !may_grow(world) {
            self.drain = Some(tokio::spawn(drain(Arc::clone(world), at.host)));
        }
        Some(())
    }
}

/// A single node is only ever replaced. Two are no size that the operator accepts, and it would not roll them.
fn may_grow(world: &World) -> bool {
    world.settings.hosts > 1
}

/// Removes the node on `host`, or begins to and then lets it stay.
async fn drain(world: Arc<World>, host: usize) {
    let (journal, name) = (&world.journal, name_of(host));
    while !current_nodes(&world).await.is_some_and(|report| is_replaced(&world, &report, host)) {
        sleep_ms(RETRY_MS).await;
    }
    let mut hosted = Vec::from_iter(world.streams().iter().map(|stream| stream.entry()));
    hosted.retain(|entry| entry.replica_on(name.as_str()).is_some());
    if random::one_in(4) && may_grow(&world) {
        command(&world, "POST", host, "/leave").await;
        sleep_ms(random::below(2000)).await;
        command(&world, "POST", host, "/stay").await;
        return journal.event("drain-cancelled", &name);
    }
    leave(&world, host).await;
    journal.event("node-left", &name);
    journal.check(check_is_empty(&world, host));
    if let Some(node) = world.node(host).filter(|_| random::one_in(2)) {
        node.terminate();
        let deadline_ms = world.now_ms() + GRACE_MS;
        while !node.process.is_killed() && world.now_ms() < deadline_ms {
            sleep_ms(10).await;
        }
    }
    world.remove_host(host);
    let has_faults = *world.phase.lock() == Phase::Faults;
    journal.count("node-left-under-faults", has_faults.into());
    journal.count("r1-drained", hosted.iter().filter(|entry| entry.wanted_replicas() == 1).count());
    journal.count("in-memory-drained", hosted.iter().filter(|entry| entry.is_in_memory()).count());
    // A replica may also have been placed on it since it was reported empty.
    journal.check(check_is_empty(&world, host));
    command(&world, "DELETE", host, "").await;
}

/// Whether every node has joined, and the catalog can do without the vote of `host`. A run may damage one store, which
/// the contract covers only with three voters.
fn is_replaced(world: &World, report: &NodesReport, host: usize) -> bool {
    let others = report.nodes.iter().filter(|node| node.name != name_of(host).as_str());
    let voters = others.filter(|node| node.catalogue == CatalogueRole::Voter).count();
    world.hosts().all(|host| find(report, host).is_some_and(|node| node.state == NodeState::Active))
        && (voters >= 3 || world.settings.hosts < 3)
}

/// Returns once the node is reported to have left. `headwater nodes leave --wait` believes the node that took its
/// request, and the operator only one whose catalog is current.
async fn leave(world: &World, host: usize) {
    let is_operator = random::one_in(2);
    let mut via = command(world, "POST", host, "/leave").await;
    loop {
        let report = if is_operator { current_nodes(world).await } else { nodes(via).await };
        match report.as_ref().and_then(|report| find(report, host)) {
            Some(node) if node.has_left() => return,
            Some(node) => tracing::info!("{} has not left: {:?}, {:?}", node.name, node.catalogue, node.waits),
            None if is_operator => {}
            None => via = command(world, "POST", host, "/leave").await,
        }
        sleep_ms(RETRY_MS).await;
    }
}

fn check_is_empty(world: &World, host: usize) -> Result<()> {
    for stream in world.streams() {
        let is_member = stream.entry().replica_on(name_of(host).as_str()).is_some();
        ensure!(!is_member, "n{host} is reported to have left, but {} still has a replica there", stream.name);
    }
    Ok(())
}

fn find(report: &NodesReport, host: usize) -> Option<&NodeReport> {
    report.nodes.iter().find(|node| node.name == name_of(host).as_str())
}

async fn nodes(via: usize) -> Option<NodesReport> {
    let answer = timeout(READ_TIMEOUT, http::get(via, "/v1/nodes")).await.ok()??;
    (answer.status == 200).then(|| serde_json::from_value(answer.body).expect("the answer lists the nodes"))
}

async fn current_nodes(world: &World) -> Option<NodesReport> {
    for via in world.hosts() {
        if let Some(report) = nodes(via).await.filter(|report| report.current) {
            return Some(report);
        }
    }
    None
}

/// Repeats a request about the node on `host` until it succeeds, each time under a new fence, as `headwater nodes`
/// does. Returns the host that took it.
async fn command(world: &World, method: &str, host: usize, verb: &str) -> usize {
    let path = format!("/v1/nodes/{}{verb}", name_of(host));
    loop {
        let (via, holder) = (world.random_host(), format!("administrator {}", world.now_ms()));
        if let Some(number) = fence(via, &holder, FENCE_TTL_MS).await {
            let answer = http::request(via, method, &path, &json!({"fence": number})).await;
            let (status, message) =
                answer.map(|answer| (answer.status, answer.body["message"].clone())).unwrap_or_default();
            world.journal.event("node-command", format_args!("{method} {path} through n{via}: {status}, {message}"));
            fence(via, &holder, 0).await;
            if status == 200 {
                return via;
            }
        }
        sleep_ms(RETRY_MS).await;
    }
}

/// Acquires the fence, or releases it if `ttl_ms` is 0.
async fn fence(via: usize, holder: &str, ttl_ms: u64) -> Option<u64> {
    let answer = http::request(via, "POST", "/v1/fence", &json!({"holder": holder, "ttl_ms": ttl_ms})).await?;
    answer.body["number"].as_u64()
}
