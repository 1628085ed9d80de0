//! How the work is spread over the data threads.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{gauge, whole};
use crate::shard::LocalStreams;

type ByShard<M> = Family<[(&'static str, usize); 1], M>;

pub(super) fn register(streams: &LocalStreams, registry: &mut Registry) {
    let asleep = streams.replicas().all().iter().filter(|replica| replica.is_asleep()).count();
    gauge(registry, "sleeping_replicas", "Replicas whose group is idle and exchanges no heartbeats", asleep);
    let threads = streams.threads();
    let (counts, busy) = (ByShard::<Gauge>::default(), ByShard::<Counter<f64, AtomicU64>>::default());
    for shard in 0..threads.count() {
        let (count, time) = threads.load(shard);
        counts.get_or_create(&[("shard", shard)]).set(whole(count));
        busy.get_or_create(&[("shard", shard)]).inc_by(time.as_secs_f64());
    }
    registry.register("shard_streams", "Streams that each data thread serves, with or without a replica here", counts);
    registry.register("shard_busy_seconds", "Time that each data thread has spent running tasks", busy);
}
