//! The forecast for a Stream or a bucket.

use serde_json::json;

use headwater_admin::config::is_in_memory;
use headwater_crds::jetstream::{META_ALLOW_ASYNC_FLUSH, META_SYNC_INTERVAL, META_SYNC_MODE};
use headwater_crds::{ConditionType, DurabilityStatus, GoDuration, ReplicaPhase, ReplicaRole, StreamStatus};
use headwater_protocol::api::in_memory;

use super::Forecast;
use super::loss::Guarantee;
use crate::conditions::holding;
use crate::observed::{GroupView, Recorded};
use crate::status::{IN_MEMORY_PROMISE, shows_in_memory};
use crate::wire::Durability;
use crate::wording::{self, Kind};
use crate::{
    Desired, NodeView, Now, Observed, Reach, ReplicaView, Request, ServerStream, Step, StreamView, WaitingOn, floor,
    plan, request, rollout,
};

/// More rounds than any edit takes: two updates, a proposal, a transfer, and a grant for each replica.
const ROUNDS_MAX: usize = 32;

/// The steps from `observed` to `desired`, assuming that whatever they wait for ends.
///
/// Replicas are described by role. Which follower is first depends on how far each has got when its turn comes.
pub fn forecast(desired: &Desired, mut observed: Observed, now: Now) -> Forecast {
    let kind = Kind::of(desired);
    let before = guarantee(&observed, observed.promise());
    let mut forecast = Forecast { before, ..Forecast::default() };
    let (mut has_waited, mut former_leader) = (false, None);
    for _ in 0..ROUNDS_MAX {
        let planned = plan(desired, &observed, now);
        if let Some(step) = &planned.step {
            forecast.push(step.kind(), describe(kind, step, &observed, former_leader.as_deref()));
            if let Step::TransferLeadership { from, .. } = step {
                former_leader = Some(from.clone());
            }
            take(step, desired, &mut observed, now);
            continue;
        }
        for waiting in planned.waiting.iter().filter(|waiting| !waiting.needs_a_person()) {
            let text = wording::wait(kind, waiting);
            if !forecast.waits.contains(&text) {
                forecast.waits.push(text);
            }
        }
        if planned.is_done() || std::mem::replace(&mut has_waited, true) {
            // Only the cluster's policy makes the planner itself refuse, and its own message follows.
            let stalled = planned.stalled().filter(|waiting| !matches!(waiting, WaitingOn::Refused { .. }));
            // The forecast has all the nodes that the cluster's spec asks for.
            let lacks_nodes = planned.waiting.iter().find(|waiting| matches!(waiting, WaitingOn::TooFewNodes { .. }));
            forecast.stalled = stalled.or(lacks_nodes).map(|waiting| wording::wait(kind, waiting));
            forecast.waits.retain(|wait| Some(wait) != forecast.stalled.as_ref());
            break;
        }
        recover(&mut observed, before, now);
    }
    forecast.stalled = forecast.stalled.or_else(|| desired.withheld().map(str::to_owned));
    forecast.stalled = forecast.stalled.or_else(|| Some(floor::violation(desired, &observed)?.why));
    forecast.after = guarantee(&observed, weakest(&observed));
    forecast
}

/// Lets another object of the same apply create the stream, if it is absent and that object would.
pub fn create_first(creator: &Desired, observed: &mut Observed, now: Now) {
    if let Some(step @ Step::CreateStream { .. }) = &plan(creator, observed, now).step {
        take(step, creator, observed, now);
    }
}

/// Without a promise from the group, the configuration is all that is known.
fn guarantee(observed: &Observed, promise: Option<Durability>) -> Option<Guarantee> {
    let StreamView::Present(server) = &observed.stream else { return None };
    let acting = rollout::acting(server);
    let is_in_memory = is_in_memory(&server.config);
    let durability = promise.unwrap_or_else(|| Durability::from_config(&server.config));
    let durability = if is_in_memory { IN_MEMORY_PROMISE } else { durability.acting(acting.storage, acting.replicas) };
    Some(Guarantee { durability, replicas: acting.replicas, is_in_memory })
}

/// The group's promise, which is that of the log once every voter has switched.
fn weakest(observed: &Observed) -> Option<Durability> {
    let (StreamView::Present(server), Some(group)) = (&observed.stream, &observed.group) else { return None };
    let acting = rollout::acting(server);
    let has_switched = |voter: &ReplicaView| voter.recorded.is_some_and(|it| acting.same(it.effective, group.desired));
    Some(if observed.voters().all(has_switched) { group.desired } else { group.promise })
}

fn describe(kind: Kind, step: &Step, observed: &Observed, former_leader: Option<&str>) -> String {
    match step {
        Step::GrantDurability { .. } if observed.voters().count() == 1 => "switch the only replica".to_owned(),
        Step::GrantDurability { node, .. } if former_leader == Some(node.as_str()) => {
            "switch the former leader".to_owned()
        }
        Step::GrantDurability { .. } => "switch one follower".to_owned(),
        Step::TransferLeadership { .. } => "transfer leadership to a replica that has switched".to_owned(),
        other => wording::step(kind, other),
    }
}

/// Does to the observation what the nodes would do with the step.
fn take(step: &Step, desired: &Desired, observed: &mut Observed, now: Now) {
    if let Request::Put(put) = request(step, desired, observed, 0) {
        let (generation, created) = (put.generation + 1, String::new());
        let mut server = ServerStream { config: put.config, owner: put.owner, generation, created };
        let durability = match &observed.group {
            Some(group) => Durability::target(&server.config, group.desired),
            None => Durability::from_config(&server.config),
        };
        if observed.stream == StreamView::Absent {
            if desired.is_created_in_memory() {
                server.config["metadata"][in_memory::KEY] = json!(in_memory::ON);
            }
            observed.replicas.clear();
            observed.group = Some(group(String::new(), durability));
        }
        let is_resized = !matches!(&observed.stream, StreamView::Present(old) if old.replicas() == server.replicas());
        observed.stream = StreamView::Present(server);
        if is_resized {
            resize(observed, now);
        }
        // The stream's leader logs a new durability together with the configuration, so no proposal follows.
        return propose(observed, durability);
    }
    match (step, &mut observed.group) {
        (Step::ProposeDurability { durability, .. }, _) => propose(observed, *durability),
        (Step::GrantDurability { node, .. }, Some(group)) => {
            group.barrier = None;
            for replica in observed.replicas.iter_mut().filter(|replica| replica.node == *node) {
                *replica = voter(node, group.desired, now);
            }
        }
        (Step::TransferLeadership { to, .. }, Some(group)) => {
            group.leader.clone_from(to);
            observed.replicas.iter_mut().for_each(|replica| replica.role = ReplicaRole::Follower);
        }
        (Step::DeleteStream { .. }, _) => observed.stream = StreamView::Absent,
        _ => {}
    }
}

fn propose(observed: &mut Observed, durability: Durability) {
    let Some(group) = observed.group.as_mut().filter(|group| group.desired != durability) else { return };
    (group.desired, group.generation, group.barrier) = (durability, group.generation + 1, None);
    // A proposal voids the grants of the one before.
    observed.replicas.iter_mut().flat_map(|replica| &mut replica.recorded).for_each(|it| it.granted = None);
}

/// Gives the group as many voters as its configuration asks for. The leader stays.
fn resize(observed: &mut Observed, now: Now) {
    let (StreamView::Present(server), Some(group)) = (&observed.stream, &observed.group) else { return };
    observed.replicas.retain(|replica| replica.voter);
    observed.replicas.sort_by_key(|replica| replica.node != group.leader);
    observed.replicas.truncate(server.replicas());
    let missing = observed.replicas.len()..server.replicas();
    observed.replicas.extend(missing.map(|n| voter(&format!("new replica {n}"), group.desired, now)));
}

/// Ends every wait that ends by itself: nodes return, replicas recover, and switches complete.
fn recover(observed: &mut Observed, before: Option<Guarantee>, now: Now) {
    observed.restarting = None;
    let Some(before) = before else { return };
    let first = observed.replicas.first().map(|replica| replica.node.clone()).unwrap_or_default();
    let group = observed.group.get_or_insert_with(|| group(first, before.durability));
    group.barrier = None;
    for replica in observed.replicas.iter_mut().filter(|replica| replica.voter) {
        let recorded = replica.recorded.filter(|recorded| recorded.granted.is_none());
        *replica = voter(&replica.node, recorded.map_or(group.desired, |recorded| recorded.effective), now);
    }
    resize(observed, now);
}

fn group(leader: String, durability: Durability) -> GroupView {
    GroupView {
        leader,
        term: 1,
        desired: durability,
        generation: 1,
        barrier: None,
        promise: durability,
        committed: 0,
        quorum_acked_ms: None,
    }
}

/// A healthy voter.
fn voter(node: &str, effective: Durability, now: Now) -> ReplicaView {
    ReplicaView {
        reach: Reach::Reachable,
        role: ReplicaRole::Follower,
        phase: ReplicaPhase::Recovered,
        effective: Some(effective),
        recorded: Some(Recorded { effective, generation: 0, granted: None }),
        ..ReplicaView::unknown(node, "", now)
    }
}

/// Sets the number of nodes, of which the stream planner needs to know nothing else.
pub fn set_node_count(observed: &mut Observed, count: usize, now: Now) {
    let node = NodeView {
        name: String::new(),
        url: String::new(),
        pod: None,
        reach: Reach::Reachable,
        boot_id: None,
        node_id: None,
        is_full: false,
        at: now,
    };
    observed.nodes.resize(count, node);
}

/// The setting that a status describes.
pub fn durability_of(status: &DurabilityStatus) -> Durability {
    let interval = status.sync_interval.as_deref().and_then(|text| text.parse::<GoDuration>().ok());
    Durability {
        sync_mode: status.sync_mode,
        sync_interval_ms: interval.map(GoDuration::as_millis),
        allow_async_flush: status.allow_async_flush,
    }
}

/// The observation that a stored object implies, for a user who cannot reach the nodes. Durability and size come from
/// its status. Its other fields are assumed to be applied.
pub fn from_status(stored: Option<(&Desired, &StreamStatus)>, now: Now) -> Observed {
    let mut observed = Observed { stream: StreamView::Absent, ..Observed::nothing("the status names none") };
    let Some((desired, status)) = stored else { return observed };
    let (Some(config), Some(applied)) = (desired.new_config(), &status.last_applied) else { return observed };
    let (mut config, mut owner) = (config.clone(), desired.owner.clone());
    let written = Durability::from_config(&config);
    let logged = status.replicas.iter().find_map(|replica| replica.desired.as_ref()).map_or(written, durability_of);
    config["metadata"][META_SYNC_MODE] = json!(logged.sync_mode);
    config["metadata"][META_ALLOW_ASYNC_FLUSH] = json!(logged.allow_async_flush.to_string());
    if let Some(ms) = logged.sync_interval_ms {
        config["metadata"][META_SYNC_INTERVAL] = json!(GoDuration::from_millis(ms).to_string());
    }
    if shows_in_memory(status) {
        config["metadata"][in_memory::KEY] = json!(in_memory::ON);
    }
    let size = status.ready_replicas.as_deref().and_then(|ready| ready.split_once('/')?.1.parse::<usize>().ok());
    config["num_replicas"] = json!(size.unwrap_or(desired.replicas()));
    // Only an adopted stream can be in sync with a spec whose defaults it does not have.
    let is_synced = holding(&status.conditions, ConditionType::ConfigSynced)
        .is_some_and(|synced| synced.observed_generation == Some(desired.generation));
    owner.adopted =
        is_synced && (logged.sync_mode != written.sync_mode || size.is_some_and(|size| size != desired.replicas()));
    let created = applied.created.clone().unwrap_or_default();
    observed.stream = StreamView::Present(ServerStream { config, owner: Some(owner), generation: 1, created });
    for replica in &status.replicas {
        let mut view = voter(&replica.node, replica.effective.as_ref().map_or(logged, durability_of), now);
        (view.phase, view.phase_why) = (replica.phase, replica.message.clone());
        if replica.phase == ReplicaPhase::Unknown {
            view.reach = Reach::Unreachable { why: replica.message.clone().unwrap_or_default() };
        }
        observed.replicas.push(view);
    }
    let promise = status.promise.as_ref().map_or(logged, durability_of);
    observed.group = status.leader.clone().map(|leader| GroupView { promise, ..group(leader, logged) });
    observed
}
