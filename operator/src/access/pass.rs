//! One reconcile of a cluster's Accounts and Users: store the auth file, ask the nodes, report on each object.

use std::future::ready;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, stream};
use kube_client::ResourceExt as _;
use tokio::time::Instant;

use headwater_admin_client::ClientError;
use headwater_crds::conditions::AccessReason;
use headwater_crds::{Account, StreamCluster, User};
use headwater_plan::access::{self, NodeRevision, Obstacle, Progress, Verdict};
use headwater_plan::tenancy::{self, Member as _};

use super::auth_file::{self, Stored};
use super::failures::isolate;
use super::report::Reporter;
use super::secrets::{Refusal, split};
use super::unwatched;
use super::user_secret::{Checks, UserSecrets};
use crate::clock::now;
use crate::observer::ClusterKey;
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::inputs::Objects;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

/// Pause while the nodes or the caches catch up.
const ACTIVE_POLL: Duration = Duration::from_secs(2);
/// If the nodes have not loaded the file after this long, the kubelets' sync is not the cause, so they are polled less
/// often.
const SPREADING_MS: i64 = 180_000;
const SLOW_POLL: Duration = Duration::from_secs(15);
/// How long a pass reports before it yields to the next, which may have a revocation to store.
const REPORTING_MAX: Duration = Duration::from_secs(5);
/// Objects reported at a time.
const CONCURRENCY: usize = 16;
/// The cluster's own reconciles observe more often than this.
const OBSERVATION_MAX_AGE: Duration = Duration::from_secs(12);

/// # Errors
/// The API server's.
pub(super) async fn reconcile(context: &Context, key: &ClusterKey, checks: &mut Checks) -> kube_client::Result<Next> {
    let Ok(objects) = context.access.of(key) else { return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL)) };
    if !context.watches(&key.namespace) {
        return Box::pin(unwatched::report(context, &objects.all())).await;
    }
    let Some(cluster) = context.cached_cluster(&key.namespace, &key.name) else {
        let why = tenancy::missing_local_cluster(&key.name, &key.namespace);
        return reject_all(context, &objects, None, &Obstacle::new(AccessReason::ClusterNotFound, why)).await;
    };
    if context.claims.of(&cluster).await != Claim::Ours {
        // A pass is triggered when this operator claims the cluster. Until then, it answers only for the Users that
        // the cluster's operator cannot see.
        let unseen = if tenancy::has_local_operator(&cluster) { objects.all::<User>() } else { Vec::new() };
        let refused = unseen.into_iter().filter_map(|user| {
            let obstacle = user.tenant()?.admit(Some(&cluster)).err()?;
            Some((user, Err(obstacle)))
        });
        return reject(context, &[], &refused.collect::<Vec<_>>()).await;
    }
    let settings = match access::settings(&key.name, &cluster.spec) {
        Ok(settings) => settings,
        Err(obstacle) => return reject_all(context, &objects, Some(&cluster), &obstacle).await,
    };
    let stored = split(Box::pin(auth_file::store(context, &cluster, settings)).await)?;
    let Stored { revision, passwords, accounts, users } = match stored {
        Ok(stored) => stored,
        Err(Refusal(why)) => {
            tracing::warn!(namespace = key.namespace, cluster = key.name, why, "the auth file cannot be written");
            let obstacle = Obstacle::new(AccessReason::AuthFileUnavailable, why);
            reject_all(context, &objects, Some(&cluster), &obstacle).await?;
            return Ok(Next::new(Outcome::Stalled, context.resync));
        }
    };
    let progress = Progress { revision, nodes: loaded_revisions(context, &cluster).await? };
    let has_spread = !progress.nodes.is_empty() && progress.lagging(revision).is_none();
    let secrets = Some(UserSecrets::new(context, &cluster, passwords, users.len()).await?);
    let reporter = Reporter { context, cluster: Some(&cluster), progress, secrets };
    if let Some(pause) = report(&reporter, &accounts, &users, checks).await {
        return Ok(Next::new(Outcome::Progressing, if has_spread { pause } else { pause.min(ACTIVE_POLL) }));
    }
    Ok(match has_spread {
        true => Next::new(Outcome::Settled, context.resync),
        false if now().unix_ms() - revision > SPREADING_MS => Next::new(Outcome::Progressing, SLOW_POLL),
        false => Next::new(Outcome::Progressing, ACTIVE_POLL),
    })
}

async fn reject_all(
    context: &Context,
    objects: &Objects<'_>,
    cluster: Option<&StreamCluster>,
    obstacle: &Obstacle,
) -> kube_client::Result<Next> {
    let accounts: Vec<_> = objects.all().into_iter().map(|account| (account, Err(obstacle.clone()))).collect();
    let users = objects.all::<User>().into_iter().map(|user| {
        let obstacle = tenancy::obstacle_for(&user, cluster, obstacle);
        (user, Err(obstacle))
    });
    reject(context, &accounts, &users.collect::<Vec<_>>()).await
}

async fn reject(
    context: &Context,
    accounts: &[(Account, Verdict)],
    users: &[(User, Verdict)],
) -> kube_client::Result<Next> {
    if accounts.is_empty() && users.is_empty() {
        return Ok(Next { outcome: Outcome::Settled, after: None });
    }
    let reporter = Reporter { context, cluster: None, progress: Progress::default(), secrets: None };
    let pause = report(&reporter, accounts, users, &mut Checks::new()).await;
    Ok(Next::new(Outcome::Blocked, pause.unwrap_or(context.resync)))
}

async fn loaded_revisions(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Vec<NodeRevision>> {
    let observation = &Box::pin(context.observer.poll_within(cluster, OBSERVATION_MAX_AGE)).await;
    observation.check()?;
    let asked = observation.answers.iter().filter(|answer| answer.report.is_ok()).map(|answer| async move {
        let revision = match observation.nodes.config(&answer.url).await {
            Ok(config) => i64::try_from(config.auth_revision).unwrap_or(0),
            // Release 0.1.0 (level 2).
            Err(ClientError::Refused { status: 404, .. }) => 0,
            Err(_) => return None,
        };
        Some((answer.name.clone(), revision))
    });
    Ok(join_all(asked).await.into_iter().flatten().collect())
}

/// Returns the pause before the next pass, if some object was not reported. A failure for one does not stop the others.
async fn report(
    reporter: &Reporter<'_>,
    accounts: &[(Account, Verdict)],
    users: &[(User, Verdict)],
    checks: &mut Checks,
) -> Option<Duration> {
    let uids = || users.iter().map(|(user, _)| user.uid().unwrap_or_default());
    let mut last: Vec<_> = uids().map(|uid| checks.remove(&uid)).collect();
    let of_accounts = accounts
        .iter()
        .map(|(account, verdict)| isolate(reporter.context, account, reporter.account(account, verdict)).boxed_local());
    let of_users = users.iter().zip(&mut last).map(|((user, verdict), last)| {
        isolate(reporter.context, user, reporter.user(user, verdict, last)).boxed_local()
    });
    let until = Instant::now() + REPORTING_MAX;
    let results: Vec<_> = stream::iter(of_accounts.chain(of_users))
        .take_while(|_| ready(Instant::now() < until && reporter.context.tenure.holds()))
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;
    *checks = uids().zip(last).filter_map(|(uid, check)| Some((uid, check?))).collect();
    let of_rest = (results.len() < accounts.len() + users.len()).then_some(ACTIVE_POLL);
    results.into_iter().flatten().chain(of_rest).min().map(|pause| pause.min(reporter.context.resync))
}
