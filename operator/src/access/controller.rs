//! Watches Accounts and Users, and schedules one pass for each cluster that they name.
//!
//! kube-runtime's `Controller` reconciles only objects that exist, and the cluster that a User names may not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kube_runtime::{WatchStreamExt as _, reflector, watcher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use headwater_crds::{Account, Condition, User};

use super::user_secret::Checks;
use super::{failures, pass};
use crate::kubernetes::watches::{self, Guarded};
use crate::kubernetes::writes::Namespaced;
use crate::kubernetes::{calls, served};
use crate::observer::ClusterKey;
use crate::reconciler::context::Context;
use crate::reconciler::controller::shrink;
use crate::reconciler::inputs::Input;
use crate::reconciler::requeue::{Retry, readable};
use crate::stop::until_stopped;
use crate::telemetry::metrics::{Kind, Outcome};

/// Changes within this time share a pass.
const DEBOUNCE: Duration = Duration::from_millis(250);
/// Clusters reconciled at a time.
const CONCURRENCY: usize = 16;

/// State kept between the passes of one cluster. It affects only their timing.
#[derive(Default)]
struct Memory {
    checks: Checks,
    failures: u32,
}

/// Runs until `stop`. A pass can be interrupted anywhere.
pub(crate) async fn run(context: Arc<Context>, stop: watch::Receiver<bool>) {
    tokio::select! {
        () = Box::pin(follow::<Account>(&context, Kind::Account, |it| Some(&it.status.as_ref()?.conditions))) => {}
        () = Box::pin(follow::<User>(&context, Kind::User, |it| Some(&it.status.as_ref()?.conditions))) => {}
        () = schedule(&context) => {}
        () = until_stopped(stop) => {}
    }
}

async fn follow<K: Input + Namespaced>(context: &Context, kind: Kind, conditions: fn(&K) -> Option<&[Condition]>) {
    served::until_listable(context.api::<K>()).await;
    let (reader, writer) = reflector::store::<Guarded<K>>();
    context.metrics.census.follow(kind, reader.clone(), conditions);
    watches::watch(context.api::<Guarded<K>>(), watcher::Config::default())
        .modify(shrink)
        .inspect(context.access.track(reader))
        .reflect(writer)
        .applied_objects()
        .for_each(|applied| async move {
            if let Ok(object) = applied {
                // Logs an unreadable object, which passes leave out.
                readable(context, kind, &object);
            }
        })
        .await;
}

async fn schedule(context: &Context) {
    let mut due: HashMap<ClusterKey, Instant> = HashMap::new();
    // `None` while the cluster's pass runs.
    let mut memories: HashMap<ClusterKey, Option<Memory>> = HashMap::new();
    let mut running = FuturesUnordered::new();
    let request = |due: &mut HashMap<ClusterKey, Instant>, key, after| {
        let at = Instant::now() + after;
        due.entry(key).and_modify(|known| *known = at.min(*known)).or_insert(at);
    };
    loop {
        let idle = due.iter().filter(|(key, _)| !matches!(memories.get(key), Some(None)));
        let first = idle.min_by_key(|(_, at)| **at).map(|(key, at)| (key.clone(), *at));
        let next = async {
            let (key, at) = first?;
            sleep_until(at).await;
            Some(key)
        };
        tokio::select! {
            changed = context.access.changed() => changed.into_iter().for_each(|key| request(&mut due, key, DEBOUNCE)),
            Some(key) = next, if running.len() < CONCURRENCY => {
                due.remove(&key);
                let mut memory = memories.insert(key.clone(), None).flatten().unwrap_or_default();
                running.push(async move { (attempt(context, &key, &mut memory).await, key, memory) });
            }
            Some((after, key, memory)) = running.next() => {
                memories.remove(&key);
                if let Some(after) = after {
                    memories.insert(key.clone(), Some(memory));
                    request(&mut due, key, after);
                }
            }
        }
    }
}

/// Runs one pass, and returns the pause before the next.
async fn attempt(context: &Context, key: &ClusterKey, memory: &mut Memory) -> Option<Duration> {
    let started = Instant::now();
    let work = Box::pin(pass::reconcile(context, key, &mut memory.checks));
    // The work on each object has a deadline too, which must be able to expire first.
    let failure = match calls::trace(context.deadline(failures::OBJECT_DEADLINE) * 3, work).await {
        (Some(next), _) => {
            memory.failures = 0;
            return next.after.inspect(|_| context.metrics.reconciled(Kind::User, next.outcome, started.elapsed()));
        }
        (None, failure) => failure?,
    };
    memory.failures = memory.failures.saturating_add(1);
    context.metrics.reconciled(Kind::User, Outcome::Error, started.elapsed());
    let Retry { pause, is_reported } = Retry::after(&failure, memory.failures, &key.namespace);
    if is_reported {
        let advice = failure.advice();
        warn!(namespace = key.namespace, cluster = key.name, %failure, advice, "accounts and users were not reconciled");
        Box::pin(failures::share(context, key, &failure, memory.failures > 1)).await;
    } else {
        debug!(namespace = key.namespace, cluster = key.name, %failure, "an object changed meanwhile");
    }
    // A revocation may be waiting.
    Some(pause.min(context.resync))
}
