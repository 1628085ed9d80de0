//! Reports on Users whose StreamCluster is in a namespace that this operator does not watch.

use headwater_crds::{AccessStatus, User};
use headwater_plan::access::conditions;
use headwater_plan::tenancy::Member as _;

use crate::clock::now;
use crate::kubernetes::writes::write_status_at;
use crate::reconciler::context::Context;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, Outcome};

/// Never overwrites the status of an operator that watches all namespaces.
///
/// # Errors
/// The API server's.
pub(super) async fn report(context: &Context, users: &[User]) -> kube_client::Result<Next> {
    for user in users {
        let (published, observed_generation) = (user.status.clone().unwrap_or_default(), user.metadata.generation);
        if let Some(obstacle) = user.tenant().and_then(|tenant| {
            tenant.unwatched(&published.conditions, published.observed_generation, observed_generation)
        }) {
            let generation = observed_generation.unwrap_or(0);
            let conditions = conditions(Some(&obstacle), generation, &published.conditions, now());
            let status = AccessStatus { observed_generation, conditions, ..published };
            write_status_at(&context.client, user, &status).await?;
            context.metrics.status_written(Kind::User);
        }
    }
    Ok(Next { outcome: Outcome::Blocked, after: None })
}
