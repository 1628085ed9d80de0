//! Mirrors and sources. Only a stream's leader reports them, summed over its origins.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Replica, label, whole};
use crate::shard::LocalStreams;

#[derive(Default)]
pub(super) struct OriginMetrics {
    lag: Family<Replica, Gauge>,
    failing: Family<Replica, Gauge>,
}

impl OriginMetrics {
    pub(super) async fn collect(streams: &LocalStreams) -> Self {
        let metrics = Self::default();
        let visits = streams.for_each_replica(|replica| {
            for origin in streams.copies().describe(replica).iter() {
                let spec = replica.spec();
                let labels = Replica { stream: label(&headwater_admin::qualified_name(&spec.account, &spec.name)) };
                metrics.lag.get_or_create(&labels).inc_by(whole(origin.lag));
                metrics.failing.get_or_create(&labels).inc_by(origin.error.is_some().into());
            }
        });
        visits.await;
        metrics
    }

    pub(super) fn register(self, registry: &mut Registry) {
        registry.register(
            "stream_origin_lag_messages",
            "Messages that the stream has yet to copy from its origins",
            self.lag,
        );
        registry.register("stream_origins_failing", "Origins of the stream that report an error", self.failing);
    }
}
