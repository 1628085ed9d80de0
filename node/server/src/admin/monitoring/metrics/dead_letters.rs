//! Held dead letters. Only a stream's leader reports them, and only if it holds some or a consumer can produce some.

use headwater_replica::DeadLetterStatus;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Replica, label, whole};
use crate::admin::streams::consumers;
use crate::shard::LocalStreams;

/// Name, help text and value.
type Measure = (&'static str, &'static str, fn(&DeadLetterStatus) -> u64);

const MEASURES: [Measure; 4] = [
    ("stream_dead_letters_held_messages", "Dead letters that their target streams have not stored yet", |s| {
        s.targets.iter().map(|target| target.messages).sum()
    }),
    ("stream_dead_letters_held_bytes", "Bytes of held dead letters", |s| s.held_bytes),
    ("stream_dead_letters_limit_bytes", "Bytes of held dead letters at which the stream rejects publishes", |s| {
        s.max_held_bytes
    }),
    ("stream_dead_letter_targets_failing", "Target streams that do not accept the held dead letters", |s| {
        s.targets.iter().filter(|target| target.error.is_some()).count() as u64
    }),
];

/// Each stream's label and status.
pub(super) async fn collect(streams: &LocalStreams) -> Vec<(String, DeadLetterStatus)> {
    let mut found = Vec::new();
    let visits = streams.for_each_replica(|replica| {
        if !consumers::is_leader(replica) {
            return;
        }
        let status = replica.dead_letter_status();
        let is_configured =
            replica.read(|view| view.state.consumers().iter().any(|(_, c)| c.config().dead_letter_stream.is_some()));
        if is_configured || !status.targets.is_empty() {
            let spec = replica.spec();
            found.push((label(&headwater_admin::qualified_name(&spec.account, &spec.name)), status));
        }
    });
    visits.await;
    found
}

pub(super) fn register(streams: &[(String, DeadLetterStatus)], registry: &mut Registry) {
    for (name, help, read) in MEASURES {
        let family = Family::<Replica, Gauge>::default();
        for (stream, status) in streams {
            family.get_or_create(&Replica { stream: stream.clone() }).set(whole(read(status)));
        }
        registry.register(name, help, family);
    }
}
