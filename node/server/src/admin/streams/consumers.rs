//! Reads the consumers of a local replica for `/jsz`, `/metrics` and the admin API.

use std::collections::HashMap;
use std::sync::Arc;

use headwater_core::consumer::{ConsumerPump, ConsumerState, OldestMessages, SequencePair, StreamTraits, Tracking};
use headwater_core::ids::Timestamp;
use headwater_core::stream::{Retention, StreamView};
use headwater_protocol::api::consumer::{ConsumerInfo, SequenceInfo};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::rfc3339::ApiTime;
use headwater_replica::Replica;
use tokio::time::{Instant, timeout_at};

use crate::jetstream::consumers::describe;
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;

/// What `keep` takes from each consumer whose state this replica has, in the order of their names. The whole reports
/// of all of them would take about as much memory as the consumers do.
pub(crate) async fn list<T: Send + 'static>(
    nodes: &Arc<Nodes>,
    streams: &LocalStreams,
    replica: &Replica,
    keep: impl Fn(ConsumerInfo) -> T + Send + 'static,
) -> Vec<T> {
    if replica.read(|view| view.state.consumers().is_empty()) {
        return Vec::new();
    }
    let nodes = Arc::clone(nodes);
    streams.at_home(replica, |replica| async move { list_here(&nodes, &replica, keep).await }).await
}

/// One consumer of a replica that leads.
pub(crate) async fn one(
    nodes: &Arc<Nodes>,
    streams: &LocalStreams,
    replica: &Replica,
    name: &str,
) -> Option<ConsumerInfo> {
    let (nodes, name) = (Arc::clone(nodes), name.to_owned());
    streams.at_home(replica, |replica| async move { describe(&nodes, &replica, &name).await }).await
}

/// The oldest messages of consumers of a replica that leads. Each may need a disk read, so they are looked up in the
/// order of `names`, and those that are left at the deadline are missing from the result.
pub(crate) async fn oldest_messages(
    streams: &LocalStreams,
    replica: &Replica,
    names: Vec<String>,
    deadline: Instant,
) -> HashMap<String, OldestMessages> {
    if names.is_empty() || Instant::now() >= deadline {
        return HashMap::new();
    }
    streams.at_home(replica, |replica| oldest_messages_here(replica, names, deadline)).await
}

/// The same, for a caller on the stream's thread.
pub(crate) async fn oldest_messages_here(
    replica: Replica,
    names: Vec<String>,
    deadline: Instant,
) -> HashMap<String, OldestMessages> {
    let (mut found, mut slice) = (HashMap::new(), TimeSlice::start());
    for name in names {
        let oldest = timeout_at(deadline, replica.oldest_messages(&name)).await;
        if let Ok(Some(oldest)) = oldest {
            found.insert(name, oldest);
        }
        if Instant::now() >= deadline {
            break;
        }
        slice.yield_if_spent().await;
    }
    found
}

async fn list_here<T>(nodes: &Nodes, replica: &Replica, keep: impl Fn(ConsumerInfo) -> T) -> Vec<T> {
    let mut slice = TimeSlice::start();
    let names: Vec<String> =
        replica.read(|view| view.state.consumers().iter_by_name().map(|(name, _)| name.to_owned()).collect());
    let mut found = Vec::with_capacity(names.len());
    for name in names {
        let info = match describe(nodes, replica, &name).await {
            Some(info) => Some(info),
            None => at_follower(replica, &name).await,
        };
        found.extend(info.map(&keep));
        slice.yield_if_spent().await;
    }
    found
}

/// What this replica would report if it became the leader now. The lag must be right here too: after a failed search
/// for the leader, KEDA keeps using the node that it asked first.
async fn at_follower(replica: &Replica, name: &str) -> Option<ConsumerInfo> {
    let (replicated, now, mut started) = (replica.is_replicated(), headwater_host::clock::now(), None);
    let info = replica.read_in_slices(|view, budget| {
        let state = view.state;
        let Some((id, consumer)) = state.consumers().by_name(name) else { return Some(None) };
        let traits = StreamTraits { replicated, limits_retention: state.settings().retention == Retention::Limits };
        let tracking = Tracking::of(consumer.config(), traits);
        if tracking == Tracking::Local {
            return Some(None);
        }
        let view = StreamView { state, records: view.store, has_peers: replicated, unsettled: None };
        let pump = started.get_or_insert_with(|| ConsumerPump::start(id, tracking, consumer, now));
        pump.prepare_info(consumer, &view, budget).then(|| report(replica, pump, consumer, &view, now))
    });
    info.await?
}

fn report(
    replica: &Replica,
    pump: &mut ConsumerPump,
    consumer: &ConsumerState,
    view: &StreamView<'_>,
    now: Timestamp,
) -> Option<ConsumerInfo> {
    let (state, found) = (view.state, pump.info(consumer, view, now));
    let config: ConsumerConfig = serde_json::from_str(consumer.config_json()).ok()?;
    let time = |at: Timestamp| ApiTime::from_ns(at.get());
    let sequences = |pair: SequencePair, at: Option<Timestamp>| SequenceInfo {
        consumer_seq: pair.consumer.get(),
        stream_seq: pair.stream.get().max(state.first_seq().get().saturating_sub(1)),
        last_active: at.map(time),
    };
    Some(ConsumerInfo {
        stream_name: replica.spec().name.clone(),
        name: consumer.config().name.clone(),
        created: time(consumer.created()),
        config: config.for_response(),
        delivered: sequences(found.delivered, found.last_delivered_at),
        ack_floor: sequences(found.ack_floor, None),
        num_ack_pending: found.num_ack_pending,
        num_redelivered: found.num_redelivered,
        num_pending: found.num_pending,
        paused: found.paused_until.is_some(),
        pause_remaining: found.paused_until.map_or(0, |until| i64::try_from(until.since_ns(now)).unwrap_or(i64::MAX)),
        ts: time(now),
        ..ConsumerInfo::default()
    })
}

/// Whether this replica leads and a majority answers it. A leader that is cut off has stale numbers.
pub(crate) fn is_leader(replica: &Replica) -> bool {
    replica.leads() && replica.raft_state().is_none_or(|state| state.leads_a_majority())
}
