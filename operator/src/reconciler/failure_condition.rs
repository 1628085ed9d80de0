//! Sets and clears the condition `ReconcileFailed`, for every kind.
//!
//! The condition has a field manager of its own. So it can be written without knowing the rest of the status, and a
//! reconcile's own status write neither needs nor removes it. A reconcile works on its object [`without`] it.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt as _;
use kube_client::ResourceExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use headwater_crds::{
    Account, Backup, Condition, Consumer, KeyValue, ObjectStore, Restore, Stream, StreamCluster, User,
};
use headwater_plan::failure::{Failure, RECONCILE_FAILED};
use headwater_plan::wording::wording;

use crate::clock::now;
use crate::kubernetes::writes::{DynamicRef, Namespaced, code, write_failure};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::telemetry::metrics::Kind;

/// Shortest pause before the condition of one failure is replaced by that of another.
const REWRITE_PAUSE: Duration = Duration::from_secs(10);
/// How long a write counts for more than the object from the watch cache, which may predate it.
const CACHE_LAG_MAX: Duration = Duration::from_secs(120);
const WITHDRAWALS_AT_ONCE: usize = 32;

/// A kind that can have the condition.
pub(crate) trait Reported: Namespaced + Send + Sync {
    const LABEL: Kind;

    fn failure(&self) -> Option<&Condition>;
    /// Removes the condition from this copy of the object.
    fn drop_failure(&mut self);
    /// The namespace and name of its StreamCluster.
    fn home(&self) -> (&str, &str);
}

macro_rules! reported {
    ($($kind:ident),+ => |$this:ident, $own:ident| $home:expr) => {
        $(impl Reported for $kind {
            const LABEL: Kind = Kind::$kind;

            fn failure(&self) -> Option<&Condition> {
                self.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == RECONCILE_FAILED)
            }

            fn drop_failure(&mut self) {
                if let Some(status) = &mut self.status {
                    status.conditions.retain(|condition| condition.r#type != RECONCILE_FAILED);
                }
            }

            fn home(&self) -> (&str, &str) {
                let ($this, $own) = (self, self.metadata.namespace.as_deref().unwrap_or_default());
                $home
            }
        })+
    };
}

reported!(StreamCluster => |it, own| (own, it.metadata.name.as_deref().unwrap_or_default()));
reported!(Stream, KeyValue, ObjectStore, Consumer, Account, User, Backup, Restore
    => |it, own| (it.spec.cluster_ref.namespace_or(own), it.spec.cluster_ref.name.as_str()));

/// The object without the condition, so that its status compares equal to a computed one.
pub(crate) fn without<K: Reported>(object: &K) -> Cow<'_, K> {
    let mut object = Cow::Borrowed(object);
    if object.failure().is_some() {
        object.to_mut().drop_failure();
    }
    object
}

/// The writes of this process.
#[derive(Default)]
pub(crate) struct FailureWrites(Mutex<Writes>);

#[derive(Default)]
struct Writes {
    /// By UID. `None` stands for the removal of the condition.
    recent: HashMap<String, (Option<Condition>, Instant)>,
    /// The objects that may still have the condition.
    failing: HashSet<DynamicRef>,
}

/// Removes the conditions that this process has set, before it stops. A successor that fails too sets them again, but
/// after a rollback it may not know the condition, which would then stay for ever.
pub(crate) async fn withdraw(context: &Context) {
    let failing = std::mem::take(&mut context.failure_writes.0.lock().failing);
    let remove = |object: DynamicRef| async move {
        if let Err(error) = Box::pin(write_failure(&context.quick, &object, None)).await {
            debug!(?object, %error, "{RECONCILE_FAILED} not removed");
        }
    };
    futures::stream::iter(failing).for_each_concurrent(WITHDRAWALS_AT_ONCE, remove).await;
}

/// Makes the condition say `failure`, or removes it. Returns false if that must be tried again.
pub(crate) async fn publish<K: Reported>(context: &Context, object: &K, failure: Option<&Failure>) -> bool {
    let uid = object.uid().unwrap_or_default();
    let recent =
        context.failure_writes.0.lock().recent.get(&uid).filter(|(_, at)| at.elapsed() < CACHE_LAG_MAX).cloned();
    let shown = recent.as_ref().map_or(object.failure(), |(written, _)| written.as_ref());
    let wanted = failure.map(|failure| failure.condition(object.meta().generation.unwrap_or(0), shown, now()));
    let age = recent.as_ref().map(|(_, at)| at.elapsed());
    if !is_due(shown, wanted.as_ref(), age) || !context.tenure.holds() || belongs_to_another(context, object).await {
        return true;
    }
    // A write whose answer is lost may still take effect.
    let target = DynamicRef::of(object);
    context.failure_writes.0.lock().recent.remove(&uid);
    context.failure_writes.0.lock().failing.insert(target.clone());
    if let Err(error) = Box::pin(write_failure(&context.quick, &target, wanted.as_ref())).await {
        debug!(kind = ?K::LABEL, name = object.name_any(), %error, "{RECONCILE_FAILED} not written");
        let is_gone = code(&error) == Some(404);
        if is_gone {
            context.failure_writes.0.lock().failing.remove(&target);
        }
        return is_gone;
    }
    context.metrics.status_written(K::LABEL);
    let mut writes = context.failure_writes.0.lock();
    if wanted.is_none() {
        writes.failing.remove(&target);
    }
    writes.recent.retain(|_, (_, at)| at.elapsed() < CACHE_LAG_MAX);
    writes.recent.insert(uid, (wanted, Instant::now()));
    true
}

/// `age` is the time since this process wrote `shown`.
fn is_due(shown: Option<&Condition>, wanted: Option<&Condition>, age: Option<Duration>) -> bool {
    let (Some(shown), Some(wanted)) = (shown, wanted) else { return shown.is_some() != wanted.is_some() };
    let essence = |condition: &Condition| (condition.observed_generation, wording(&condition.message));
    essence(shown) != essence(wanted) && age.is_none_or(|age| age >= REWRITE_PAUSE)
}

/// Whether another operator may manage the object's cluster, and so its condition.
async fn belongs_to_another<K: Reported>(context: &Context, object: &K) -> bool {
    let (namespace, name) = object.home();
    let Some(cluster) = context.cached_cluster(namespace, name) else { return !context.watches(namespace) };
    matches!(Box::pin(context.claims.of(&cluster)).await, Claim::Theirs(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_or_ended_failure_is_written_at_once() {
        let saying = |message: &str| {
            Failure::Api { call: None, code: None, message: message.to_owned() }.condition(1, None, now())
        };
        let (refused, again, reset) = (saying("port 4001 refused"), saying("port 4002 refused"), saying("reset"));
        let just_now = Some(Duration::ZERO);
        assert!(!is_due(None, None, None));
        assert!(is_due(None, Some(&refused), just_now) && is_due(Some(&refused), None, just_now));
        assert!(!is_due(Some(&refused), Some(&again), None));
        assert!(!is_due(Some(&refused), Some(&reset), just_now));
        assert!(is_due(Some(&refused), Some(&reset), Some(REWRITE_PAUSE)));
    }
}
