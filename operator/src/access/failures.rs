//! Reports failures on Accounts and Users, which are reconciled together, one cluster at a time.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::timeout;

use headwater_crds::{AccessStatus, Account, ConditionType, User};
use headwater_plan::conditions::holding;
use headwater_plan::failure::Failure;
use headwater_plan::tenancy;

use crate::kubernetes::calls;
use crate::observer::ClusterKey;
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::{Reported, publish};
use crate::reconciler::requeue::conclude;
use crate::telemetry::metrics::Outcome;

/// Longest work on one object.
pub(super) const OBJECT_DEADLINE: Duration = Duration::from_secs(10);
/// How long [`share`] may delay the retry. The next failure reaches the remaining objects.
const SHARING_MAX: Duration = Duration::from_secs(3);
/// Objects written at a time.
const CONCURRENCY: usize = 16;

/// Runs the work on one object, so that its failure shows on that object and stops no other. Returns the pause before a
/// retry, if one is needed.
pub(super) async fn isolate<K: Reported>(
    context: &Context,
    object: &K,
    work: impl Future<Output = kube_client::Result<()>>,
) -> Option<Duration> {
    let (_, failure) = calls::trace(context.deadline(OBJECT_DEADLINE), Box::pin(work)).await;
    if failure.as_ref().is_some_and(|failure| !failure.is_race()) {
        context.metrics.reconciled(K::LABEL, Outcome::Error, Duration::ZERO);
    }
    Box::pin(conclude(context, object, failure.as_ref())).await
}

/// Shows the failure of a whole pass on the objects that wait for it. If it `persists`, it shows on all: it may hold up
/// the revocation of a User that no longer exists.
pub(super) async fn share(context: &Context, key: &ClusterKey, failure: &Failure, persists: bool) {
    let Ok(objects) = context.access.of(key) else { return };
    let (mut accounts, mut users) = (objects.all::<Account>(), objects.all::<User>());
    accounts.retain(|it| persists || !is_ready(it.metadata.generation, it.status.as_ref()));
    users.retain(|it| persists || !is_ready(it.metadata.generation, it.status.as_ref()));
    let cluster = context.cached_cluster(&key.namespace, &key.name);
    users.retain(|user| !tenancy::is_outsider(user, cluster.as_ref()));
    let of_accounts = accounts.iter().map(|account| publish(context, account, Some(failure)).boxed_local());
    let of_users = users.iter().map(|user| publish(context, user, Some(failure)).boxed_local());
    let writes = stream::iter(of_accounts.chain(of_users)).buffer_unordered(CONCURRENCY).count();
    let _ = timeout(SHARING_MAX, writes).await;
}

fn is_ready(generation: Option<i64>, status: Option<&AccessStatus>) -> bool {
    let ready = status.and_then(|status| holding(&status.conditions, ConditionType::Ready));
    ready.is_some_and(|ready| ready.observed_generation == generation)
}
