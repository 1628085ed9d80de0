//! Finishes one object after the auth file is stored: a User's Secret, then the status.

use headwater_crds::conditions::{AccessReason, find};
use headwater_crds::{AccessStatus, Account, ConditionType, StreamCluster, User};
use headwater_plan::access::{Obstacle, Progress, Report, Verdict, conditions};
use headwater_plan::events::Reason;
use headwater_plan::status::subject_warning;
use headwater_plan::tenancy::Member as _;

use super::secrets::Refusal;
use super::user_secret::{Check, UserSecrets};
use crate::clock::now;
use crate::kubernetes::writes::{Namespaced, write_status};
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::without;
use crate::telemetry::metrics::Kind;

pub(super) struct Reporter<'a> {
    pub(super) context: &'a Context,
    pub(super) cluster: Option<&'a StreamCluster>,
    pub(super) progress: Progress,
    /// `None` if there is no auth file.
    pub(super) secrets: Option<UserSecrets>,
}

impl Reporter<'_> {
    pub(super) async fn account(&self, account: &Account, verdict: &Verdict) -> kube_client::Result<()> {
        let published = without(account).status.clone().unwrap_or_default();
        let report = Report::new(verdict, &published, &self.progress);
        let names = (account.account_name().to_owned(), None, None);
        self.publish(Kind::Account, account, &published, report, names, &[]).await
    }

    /// The Secret changes only once the nodes accept what it will hold.
    pub(super) async fn user(
        &self,
        user: &User,
        verdict: &Verdict,
        last: &mut Option<Check>,
    ) -> kube_client::Result<()> {
        let published = without(user).status.clone().unwrap_or_default();
        let mut report = Report::new(verdict, &published, &self.progress);
        let mut secret = published.secret_name.clone();
        if let Some(secrets) = self.secrets.as_ref().filter(|_| report.is_loaded) {
            // Taken, because a write that is cancelled may still change the Secret.
            let before = last.take();
            let check = last.insert(secrets.check(user, before.as_ref()).await?);
            secret = check.outcome.is_ok().then(|| user.secret_name());
            if let Err(Refusal(why)) = &check.outcome {
                report.obstacle = Some(Obstacle::new(AccessReason::SecretUnavailable, why));
            }
        }
        let lists = user.spec.permissions.iter().flat_map(|it| it.publish.iter().chain(&it.subscribe));
        let subjects: Vec<&str> = lists.flat_map(|it| it.deny.iter().chain(&it.allow)).map(String::as_str).collect();
        let bound = user.tenant().filter(|_| verdict.is_ok()).and_then(|tenant| tenant.admit(self.cluster).ok());
        let account = bound.map(str::to_owned).or_else(|| published.account.clone());
        self.publish(Kind::User, user, &published, report, (user.login(), account, secret), &subjects).await
    }

    async fn publish<K: Namespaced>(
        &self,
        kind: Kind,
        object: &K,
        published: &AccessStatus,
        Report { entry, obstacle, .. }: Report,
        (name, account, secret_name): (String, Option<String>, Option<String>),
        subjects: &[&str],
    ) -> kube_client::Result<()> {
        let observed_generation = object.meta().generation;
        let generation = observed_generation.unwrap_or(0);
        let mut conditions = conditions(obstacle.as_ref(), generation, &published.conditions, now());
        conditions.extend(subject_warning(subjects.iter().copied(), generation, &published.conditions, now()));
        let status = AccessStatus { observed_generation, name: Some(name), account, secret_name, entry, conditions };
        if status == *published {
            return Ok(());
        }
        write_status(&self.context.client, object, &status).await?;
        self.context.metrics.status_written(kind);
        if let Some(Obstacle { why, .. }) = obstacle.filter(Obstacle::needs_administrator)
            && find(&published.conditions, ConditionType::Stalled).is_none_or(|before| before.message != why)
        {
            self.context.events.publish(&object.object_ref(&()), Reason::Stalled, why).await;
        }
        Ok(())
    }
}
