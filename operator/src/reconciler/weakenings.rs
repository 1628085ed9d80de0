//! Notices within a second that a client has weakened a stream, where the next check for drift could take 20 s.
//!
//! The nodes send their list of streams only if the catalog has changed, so an idle cluster costs one small request.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{MissedTickBehavior, interval};

use headwater_crds::{KeyValue, ObjectStore, Stream, SyncMode};
use headwater_plan::Desired;
use headwater_plan::floor::is_weaker;
use headwater_plan::wire::Durability;
use headwater_plan::wire::streams::ListedStream;

use crate::observer::{ClusterKey, Observation};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::inputs::{Input, Objects};
use crate::reconciler::kind::{Object, name_of};
use crate::reconciler::pending::Pending;

const INTERVAL: Duration = Duration::from_secs(1);

/// Durabilities by account and name.
type Streams = HashMap<(String, String), Durability>;

/// Where to ask for a reconcile of each kind.
#[derive(Default)]
pub(super) struct Queues {
    pub(super) streams: Arc<Pending>,
    pub(super) key_values: Arc<Pending>,
    pub(super) object_stores: Arc<Pending>,
}

/// What is known of one cluster.
#[derive(Default)]
struct Watch {
    /// The catalog's index at the last list.
    index: Option<u64>,
    /// The streams in that list that do not fsync every message.
    weak: Streams,
}

/// Never returns. A node that does not answer delays only the checks of its own cluster.
pub(super) async fn run(context: &Context, queues: &Queues) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A cluster has no `Watch` while its check runs.
    let mut clusters = HashMap::<ClusterKey, (Arc<Observation>, Option<Watch>)>::new();
    let mut checks = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some((key, watch)) = checks.next() => {
                clusters.entry(key).and_modify(|(_, idle)| *idle = Some(watch));
            }
            _ = ticks.tick() => {
                for poll in context.observer.last_polls() {
                    let watch = clusters.remove(&poll.key).map_or_else(|| Some(Watch::default()), |(_, watch)| watch);
                    clusters.insert(poll.key.clone(), (poll, watch));
                }
                clusters.retain(|key, _| context.observer.knows(key));
                for (poll, watch) in clusters.values_mut() {
                    if let Some(watch) = watch.take() {
                        checks.push(check(context, queues, Arc::clone(poll), watch));
                    }
                }
            }
        }
    }
}

async fn check(context: &Context, queues: &Queues, poll: Arc<Observation>, mut watch: Watch) -> (ClusterKey, Watch) {
    let key = poll.key.clone();
    if let Some(cluster) = context.cached_cluster(&key.namespace, &key.name)
        && context.claims.of(&cluster).await == Claim::Ours
        && let Ok(list) = context.observer.stream_list(&poll, watch.index).await
        && let Some(streams) = list.streams
        && let Ok(objects) = context.access.of(&key)
    {
        let weakened = watch.update(list.index, streams);
        if !weakened.is_empty() {
            request::<Stream>(&objects, &weakened, &queues.streams);
            request::<KeyValue>(&objects, &weakened, &queues.key_values);
            request::<ObjectStore>(&objects, &weakened, &queues.object_stores);
        }
    }
    (key, watch)
}

impl Watch {
    /// Returns the streams that are weaker than in the last list.
    fn update(&mut self, index: u64, streams: Vec<ListedStream>) -> Streams {
        let weak = streams.into_iter().filter(|stream| stream.durability.sync_mode != SyncMode::Always);
        let weak: Streams = weak.map(|stream| ((stream.account, stream.name), stream.durability)).collect();
        let mut weakened = weak.clone();
        weakened.retain(|name, now| self.weak.get(name).is_none_or(|before| is_weaker(*now, *before)));
        *self = Self { index: Some(index), weak };
        weakened
    }
}

/// An object that asks for the new durability itself is already being reconciled, perhaps in a wave.
fn request<K: Object<Target = Desired> + Input>(objects: &Objects<'_>, weakened: &Streams, queue: &Pending) {
    let names: HashSet<&String> = weakened.keys().map(|(_, name)| name).collect();
    let may_be_meant =
        |object: &K| object.published().and_then(|it| it.name.as_ref()).is_some_and(|it| names.contains(it));
    for object in objects.all::<K>().into_iter().filter(may_be_meant) {
        let Ok(desired) = object.validate() else { continue };
        let asked = desired.new_config().map(Durability::from_config);
        if weakened.get(&(desired.account, desired.name)).is_some_and(|now| asked != Some(*now)) {
            queue.add(&name_of(&object));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stream_is_reported_once_each_time_it_becomes_weaker() {
        let mut watch = Watch::default();
        let changes = [
            ("always", "1s", false),
            ("interval", "1s", true),
            ("interval", "1s", false),
            ("interval", "2s", true),
            ("noWait", "1s", true),
            ("interval", "1s", false),
            ("always", "1s", false),
            ("interval", "1s", true),
        ];
        for (index, (mode, every, is_reported)) in (1..).zip(changes) {
            let config = json!({"metadata": {"headwater.sync_mode": mode, "headwater.sync_interval": every}});
            let (account, name, durability) = ("A".to_owned(), "S".to_owned(), Durability::from_config(&config));
            let stream = ListedStream { account, name, owner: None, replicas: 3, in_memory: false, durability };
            assert_eq!(!watch.update(index, vec![stream]).is_empty(), is_reported, "change {index}");
        }
    }
}
