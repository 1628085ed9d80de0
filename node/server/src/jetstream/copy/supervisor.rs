//! Keeps one task for each origin of the streams that are led here, and deletes the consumers that copiers leave
//! behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::{ConsumerId, ConsumerOp};
use headwater_core::ids::StreamId;
use headwater_core::stream::OriginId;
use headwater_replica::Replica;
use tokio_util::sync::DropGuard;

use super::feed::FeedTask;
use super::requests::CopyApi;
use super::retention;
use super::slots::Slots;
use crate::meta::Meta;
use crate::runtime::{Shutdown, TimeSlice};
use crate::shard::copies::Feed;
use crate::shard::routes::LeaderLocation;
use crate::shard::{Handles, LocalStreams};

/// Not every change of leadership is signaled, so all copiers are checked this often.
const RECHECK: Duration = Duration::from_secs(1);
/// A consumer is deleted when two sweeps in a row find it abandoned, since this node's catalog can be behind.
const SWEEP: Duration = Duration::from_secs(2);
/// How many sweeps are skipped while the catalog does not change. Only a change of leader can then reveal an abandoned
/// consumer.
const IDLE_SWEEPS_SKIPPED: u32 = 15;

struct Running {
    replica: Replica,
    feed: Arc<Feed>,
    _stop: DropGuard,
}

pub(crate) struct CopySupervisor {
    api: Arc<CopyApi>,
    streams: Arc<LocalStreams>,
    shutdown: Shutdown,
    running: BTreeMap<StreamId, BTreeMap<OriginId, Running>>,
    slots: Arc<Slots>,
}

impl CopySupervisor {
    pub(crate) fn new(handles: &Handles, api: &Arc<CopyApi>) -> Self {
        let Handles { streams, shutdown, .. } = handles.clone();
        Self {
            api: Arc::clone(api),
            streams,
            shutdown,
            running: BTreeMap::new(),
            slots: Slots::new(&handles.config.budget, handles.config.max_payload),
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut recheck = tokio::time::interval(RECHECK);
        recheck.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let streams = tokio::select! {
                () = self.shutdown.stopped.cancelled() => return,
                changed = self.streams.copies().changes() => changed,
                _ = recheck.tick() => self.streams.copies().streams(),
            };
            let mut slice = TimeSlice::start();
            for stream in streams {
                self.reconcile(stream);
                slice.yield_if_spent().await;
            }
        }
    }

    fn reconcile(&mut self, stream: StreamId) {
        let mut old = self.running.remove(&stream).unwrap_or_default();
        let (Some(copier), LeaderLocation::Here(replica)) =
            (self.streams.copies().get(stream), self.streams.leader(stream))
        else {
            return;
        };
        let feeds = copier.feeds.iter().filter(|feed| !feed.origin.source.is_import());
        let start = |feed: &Arc<Feed>| {
            let task = FeedTask {
                api: Arc::clone(&self.api),
                replica: replica.clone(),
                copier: Arc::clone(&copier),
                feed: Arc::clone(feed),
                slots: Arc::clone(&self.slots),
            };
            let (stop, threads) = (self.shutdown.stopped.child_token(), self.streams.threads());
            let until_stopped = stop.clone().run_until_cancelled_owned(Box::pin(task.run()));
            threads.spawn(threads.home(stream), async move { until_stopped.await.unwrap_or_default() });
            Running { replica: replica.clone(), feed: Arc::clone(feed), _stop: stop.drop_guard() }
        };
        let tasks = feeds.map(|feed| {
            let same = old.remove(&feed.origin.id).filter(|old| old.replica == replica && Arc::ptr_eq(&old.feed, feed));
            (feed.origin.id, same.unwrap_or_else(|| start(feed)))
        });
        let tasks: BTreeMap<_, _> = tasks.collect();
        self.running.insert(stream, tasks);
    }
}

/// Runs until the node stops.
pub(crate) async fn delete_abandoned_consumers(meta: Arc<Meta>, streams: Arc<LocalStreams>, shutdown: Shutdown) {
    let (mut suspects, mut swept, mut skipped) = (BTreeSet::<(StreamId, ConsumerId)>::new(), None, 0);
    while shutdown.sleep(SWEEP).await {
        let (index, earlier) = (meta.read(|catalog| catalog.applied()), std::mem::take(&mut suspects));
        if !meta.replica().is_current() || (earlier.is_empty() && swept == Some(index) && skipped < IDLE_SWEEPS_SKIPPED)
        {
            skipped += 1;
            continue;
        }
        streams.routes().reconciled(index).await;
        (swept, skipped) = (Some(index), 0);
        let mut slice = TimeSlice::start();
        for replica in streams.leaders() {
            for id in retention::abandoned(&streams, &replica) {
                let key = (replica.spec().stream, id);
                if earlier.contains(&key) {
                    let delete = |replica: Replica| async move { replica.consumer_op(ConsumerOp::Delete { id }).await };
                    let _found_again = streams.at_home(&replica, delete).await;
                }
                suspects.insert(key);
            }
            slice.yield_if_spent().await;
        }
    }
}
