//! Consumer lag. Only a stream's leader reports it, so a sum over the nodes counts each consumer once.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use std::fmt::Debug;
use std::hash::Hash;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::ages::{self, Backlogs};
use super::consumer::{Consumer, MEASURES, PENDING, Values};
use super::{Replica, label, whole};
use crate::admin::streams::consumers;
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;

/// A scrape leaves out the consumers of a stream that is busy with one entry for longer than this.
const ENTRY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);

/// Durable consumers per node that get series of their own. Ephemeral ones never do: their names keep changing.
const LABELED_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ConsumerLabels {
    stream: String,
    consumer: String,
}

pub(super) struct StreamLag {
    stream: String,
    consumers: u64,
    totals: Values,
    pending_max: u64,
    /// Oldest first, so a new consumer does not displace the series of an older one of its stream.
    durables: Vec<Consumer>,
    omitted: u64,
    backlogs: Backlogs,
}

impl StreamLag {
    fn labels(&self, durable: &Consumer) -> ConsumerLabels {
        ConsumerLabels { stream: self.stream.clone(), consumer: label(&durable.name) }
    }
}

pub(super) async fn collect(nodes: &Arc<Nodes>, streams: &LocalStreams) -> Vec<StreamLag> {
    let mut slice = TimeSlice::start();
    let (mut lags, mut replicas) = (Vec::new(), Vec::new());
    for replica in streams.replicas().all() {
        if consumers::is_leader(&replica)
            && tokio::time::timeout(ENTRY_TIMEOUT, replica.between_entries()).await.is_ok()
        {
            let stream = headwater_admin::qualified_name(&replica.spec().account, &replica.spec().name);
            lags.push(summarize(&stream, consumers::list(nodes, streams, &replica, Consumer::of).await));
            replicas.push(replica);
        }
        slice.yield_if_spent().await;
    }
    let backlogs = replicas.iter().zip(&mut lags).map(|(replica, lag)| (replica, &mut lag.backlogs)).collect();
    ages::read(streams, backlogs).await;
    lags
}

fn summarize(stream: &str, mut all: Vec<Consumer>) -> StreamLag {
    let mut lag = StreamLag {
        stream: label(stream),
        consumers: all.len() as u64,
        totals: std::array::from_fn(|measure| all.iter().map(|c| c.values[measure]).sum()),
        pending_max: all.iter().map(|c| c.values[PENDING]).max().unwrap_or(0),
        durables: Vec::new(),
        omitted: 0,
        backlogs: Backlogs::new(&all),
    };
    all.retain(|c| c.is_durable);
    all.sort_by_key(|c| c.created_ns);
    all.shrink_to_fit();
    lag.durables = all;
    lag
}

/// Shares [`LABELED_MAX`] evenly. Small streams go first and leave what they do not need to the larger ones.
fn truncate(streams: &mut [StreamLag]) {
    streams.sort_by_key(|lag| lag.durables.len());
    let (count, mut left) = (streams.len(), LABELED_MAX);
    for (done, lag) in streams.iter_mut().enumerate() {
        let kept = lag.durables.len().min(left.div_ceil(count - done));
        lag.omitted = (lag.durables.len() - kept) as u64;
        lag.durables.truncate(kept);
        left -= kept;
    }
}

pub(super) fn register(mut streams: Vec<StreamLag>, registry: &mut Registry) {
    truncate(&mut streams);
    let per_stream = |read: &dyn Fn(&StreamLag) -> u64| {
        let family = Family::<Replica, Gauge>::default();
        for lag in &streams {
            family.get_or_create(&Replica { stream: lag.stream.clone() }).set(whole(read(lag)));
        }
        family
    };
    let per_consumer = |read: &dyn Fn(&Consumer) -> u64| {
        let family = Family::<ConsumerLabels, Gauge>::default();
        for lag in &streams {
            for durable in &lag.durables {
                family.get_or_create(&lag.labels(durable)).set(whole(read(durable)));
            }
        }
        family
    };
    registry.register("stream_consumers", "Durable and ephemeral consumers", per_stream(&|lag| lag.consumers));
    let help = "Durable consumers without series of their own, because the node's limit is reached";
    registry.register("stream_consumers_omitted", help, per_stream(&|lag| lag.omitted));
    let help = "Messages not yet delivered to the consumer that is furthest behind";
    registry.register("stream_max_pending_messages", help, per_stream(&|lag| lag.pending_max));
    for (i, (name, help, _)) in MEASURES.into_iter().enumerate() {
        let totals = per_stream(&|lag| lag.totals[i]);
        registry.register(format!("stream_{name}"), format!("{help}, summed over all consumers"), totals);
        registry.register(format!("consumer_{name}"), help, per_consumer(&|durable| durable.values[i]));
    }
    registry.register("consumer_paused", "1 while the consumer is paused", per_consumer(&|c| u64::from(c.paused)));
    let help = "Consumers whose oldest messages this scrape had no time to read";
    registry.register("stream_consumers_age_unknown", help, per_stream(&|lag| lag.backlogs.unknown()));
    register_ages(&streams, registry);
}

/// An unknown age has no series.
fn register_ages(streams: &[StreamLag], registry: &mut Registry) {
    for (i, kind) in ages::KINDS.into_iter().enumerate() {
        let maxima = Family::<Replica, Gauge<f64, AtomicU64>>::default();
        let family = Family::<ConsumerLabels, Gauge<f64, AtomicU64>>::default();
        for lag in streams {
            if let Some(max) = lag.backlogs.max() {
                maxima.get_or_create(&Replica { stream: lag.stream.clone() }).set(max[i]);
            }
            for durable in &lag.durables {
                if let Some(own) = lag.backlogs.of(&durable.name) {
                    family.get_or_create(&lag.labels(durable)).set(own[i]);
                }
            }
        }
        let help =
            format!("Age of the oldest {kind} message of any consumer that is not paused, or 0 if there is none");
        registry.register(format!("stream_max_{kind}_age_seconds"), help, maxima);
        let help = format!("Time since the oldest {kind} message was stored, or 0 if there is none");
        registry.register(format!("consumer_oldest_{kind}_age_seconds"), help, family);
    }
}
