//! Advisories about streams, the cluster and API requests. One node announces each event.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::StreamId;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::peer_info::peers;
use crate::advisory;
use crate::node::Context;
use crate::stream::StreamReplica;
use headwater_broker::{ConnHandle, Inbound};
use headwater_raft::{GroupState, RaftGroup, Role};

/// A stream has lost its quorum when its leader has counted as gone for longer than an election takes.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(2);
const QUORUM_CHECK: Duration = Duration::from_secs(1);
const DELETIONS_MAX: usize = 256;

/// The last deletions that were announced. Concurrent requests to delete one stream all succeed.
#[derive(Default)]
pub(crate) struct Deletions(Mutex<VecDeque<StreamId>>);

fn stream_action(context: &Context, stream: &str, event: &str, action: &str) {
    let fields = || json!({ "stream": stream, "action": action });
    advisory::publish(&context.broker, &format!("STREAM.{event}.{stream}"), "stream_action", fields);
}

pub(super) fn stream_created(context: &Context, stream: &str) {
    stream_action(context, stream, "CREATED", "create");
}

pub(super) fn stream_updated(context: &Context, stream: &str) {
    stream_action(context, stream, "UPDATED", "modify");
}

pub(super) fn stream_deleted(context: &Context, entry: &StreamEntry) {
    let mut announced = context.deletions.0.lock();
    if !announced.contains(&entry.id) {
        announced.push_front(entry.id);
        announced.truncate(DELETIONS_MAX);
        stream_action(context, &entry.key.name, "DELETED", "delete");
    }
}

fn members(context: &Context, state: &GroupState) -> Value {
    json!(peers(context, state, &state.members.nodes))
}

/// This replica has started to lead. R1 streams have no elections.
pub(crate) fn stream_leader_elected(replica: &StreamReplica) {
    let (context, stream) = (&replica.context, &replica.spec.name);
    let Some(raft) = replica.raft() else { return };
    let fields =
        || json!({ "stream": stream, "leader": context.config.name, "replicas": members(context, &raft.state()) });
    advisory::publish(&context.broker, &format!("STREAM.LEADER_ELECTED.{stream}"), "stream_leader_elected", fields);
}

/// This node has started to lead the catalog.
pub(crate) fn catalog_leader_elected(context: &Context, raft: &RaftGroup) {
    if context.is_clustered() {
        advisory::publish(&context.broker, "DOMAIN.LEADER_ELECTED", "domain_leader_elected", || {
            let replicas = members(context, &raft.state());
            json!({ "leader": context.config.name, "replicas": replicas, "cluster": context.cluster_name() })
        });
    }
}

/// This node's free space has fallen below its minimum.
pub(crate) fn out_of_storage(context: &Context) {
    advisory::publish(&context.broker, "SERVER.OUT_OF_STORAGE", "server_out_of_space", || {
        let cluster = if context.is_clustered() { context.cluster_name() } else { String::new() };
        json!({ "server": context.config.name, "server_id": format!("HW{:X}", context.node_id), "cluster": cluster })
    });
}

/// A client of this node got `response` to an API request.
pub(super) fn api_audit(context: &Context, from: Option<&ConnHandle>, request: &Inbound<'_>, response: &[u8]) {
    advisory::publish(&context.broker, "API", "api_audit", || {
        let (server, text) = (&context.config.name, String::from_utf8_lossy);
        let mut client = from.map_or_else(|| json!({}), ConnHandle::client_info);
        client["server"] = json!(server);
        if context.is_clustered() {
            client["cluster"] = json!(context.cluster_name());
        }
        let mut fields =
            json!({ "server": server, "client": client, "subject": text(request.subject), "response": text(response) });
        if !request.payload.is_empty() {
            fields["request"] = json!(text(request.payload));
        }
        fields
    });
}

/// Announces each loss of a stream's quorum once. Runs until the node stops.
pub(crate) async fn watch_quorums(context: Arc<Context>) {
    // When each stream last had a quorum or was starting. A stream leaves the map when its loss is announced.
    let mut healthy_at: HashMap<StreamId, Instant> = HashMap::new();
    while context.told_to_stop.run_until_cancelled(tokio::time::sleep(QUORUM_CHECK)).await.is_some() {
        let before = std::mem::take(&mut healthy_at);
        for replica in context.streams.all_local().into_iter().filter(|replica| !replica.is_stopped()) {
            let (id, Some(state)) = (replica.spec.stream, replica.raft_state()) else { continue };
            let is_healthy = state.has_leader() || context.streams.is_starting(id);
            match is_healthy.then(Instant::now).or_else(|| before.get(&id).copied()) {
                Some(at) if at.elapsed() >= QUORUM_LOST_AFTER => quorum_lost(&replica, &state),
                Some(at) => {
                    healthy_at.insert(id, at);
                }
                None => {}
            }
        }
    }
}

/// The leader announces the loss. If it is gone, the first of the members that can still reach each other does.
fn quorum_lost(replica: &StreamReplica, state: &GroupState) {
    let (context, stream) = (&replica.context, &replica.spec.name);
    let mut earlier = state.members.nodes.range(..replica.spec.raft_id);
    if state.role == Role::Leader || !earlier.any(|id| context.transport.is_up(context.node_of(*id))) {
        let fields = || json!({ "stream": stream, "replicas": members(context, state) });
        advisory::publish(&context.broker, &format!("STREAM.QUORUM_LOST.{stream}"), "stream_quorum_lost", fields);
    }
}
