//! Decides whether an object may use a StreamCluster in another namespace, and in which account.
//!
//! Such an object is a *tenant*. The nodes keep accounts apart, so a tenant needs little more than to be held to the
//! account that the cluster's `allowedNamespaces` binds its namespace to. That account is recorded in `status.account`
//! before anything is done in it, so that a later change of the binding moves nothing.

use headwater_crds::account::{GLOBAL, can_hold_streams};
use headwater_crds::cluster::AllowedNamespace;
use headwater_crds::conditions::{AccessReason, find};
use headwater_crds::{
    ClusterRef, Condition, ConditionStatus, ConditionType, Consumer, KeyValue, ObjectStore, Reason, Stream,
    StreamCluster, UpdatePolicy, User,
};

use crate::access::{Obstacle, settings};
use crate::desired::Desired;
use crate::wire::Owner;

/// The end of `status.operator` if that operator watches only the cluster's namespace.
pub const LOCAL_OPERATOR_SUFFIX: &str = "/headwater-operator-local";

/// An object whose StreamCluster is in another namespace.
#[derive(Clone, Copy, Debug)]
pub struct Tenant<'a> {
    namespace: &'a str,
    cluster: &'a ClusterRef,
    /// `spec.account`.
    named: Option<&'a str>,
    /// `status.account`.
    recorded: Option<&'a str>,
    /// The status shows that nothing exists in the recorded account, as when the binding was misspelled.
    is_unused: bool,
}

/// A kind that may refer to a StreamCluster in another namespace.
pub trait Member {
    /// `None` if the cluster is in the object's own namespace.
    fn tenant(&self) -> Option<Tenant<'_>>;
}

macro_rules! member {
    ($kind:ty, $never_existed:expr) => {
        impl Member for $kind {
            fn tenant(&self) -> Option<Tenant<'_>> {
                let (namespace, cluster) = (self.metadata.namespace.as_deref()?, &self.spec.cluster_ref);
                let status = self.status.as_ref();
                (cluster.namespace_or(namespace) != namespace).then(|| Tenant {
                    namespace,
                    cluster,
                    named: self.spec.account.as_deref(),
                    recorded: status.and_then(|status| status.account.as_deref()),
                    is_unused: status.filter($never_existed).is_some_and(|status| is_absent(&status.conditions)),
                })
            }
        }
    };
}

member!(Stream, |status| status.last_applied.is_none());
member!(KeyValue, |status| status.last_applied.is_none());
member!(ObjectStore, |status| status.last_applied.is_none());
member!(Consumer, |status| status.created.is_none());
// A User's account is recorded only once its login exists.
member!(User, |_| false);

fn is_absent(conditions: &[Condition]) -> bool {
    let reasons = [AccessReason::AccountNotFound.as_str(), Reason::StreamMissing.as_str()];
    find(conditions, ConditionType::Ready).is_some_and(|ready| reasons.contains(&ready.reason.as_str()))
}

/// Whether the cluster's operator watches only the cluster's namespace, and so sees no tenant.
pub fn has_local_operator(cluster: &StreamCluster) -> bool {
    let operator = cluster.status.as_ref().and_then(|status| status.operator.as_deref());
    operator.is_some_and(|operator| operator.ends_with(LOCAL_OPERATOR_SUFFIX))
}

/// Whether `owner` is hidden from the object: a tenant may neither name nor adopt from an owner in another namespace.
pub fn hides_owner(desired: &Desired, cluster_namespace: &str, owner: &Owner) -> bool {
    let namespace = desired.owner.namespace.as_str();
    // An object that only observes neither names the owner nor replaces it.
    let acts = desired.update != UpdatePolicy::ObserveOnly || desired.deleting;
    acts && namespace != cluster_namespace && namespace != owner.namespace
}

impl<'a> Tenant<'a> {
    /// The object's namespace.
    pub fn namespace(&self) -> &'a str {
        self.namespace
    }

    /// The StreamCluster's namespace.
    pub fn cluster_namespace(&self) -> &'a str {
        self.cluster.namespace_or(self.namespace)
    }

    /// The account in its status.
    pub fn recorded_account(&self) -> Option<&'a str> {
        self.recorded
    }

    /// The StreamCluster, as `NAMESPACE/NAME`.
    pub(crate) fn cluster_name(&self) -> String {
        format!("{}/{}", self.cluster_namespace(), self.cluster.name)
    }

    /// The account in which the object may act. `cluster` is `None` if it does not exist.
    ///
    /// # Errors
    /// Why there is none. A namespace that is not allowed gets the same answer whether or not the cluster exists.
    pub fn admit<'c>(&self, cluster: Option<&'c StreamCluster>) -> Result<&'c str, Obstacle> {
        let account = self.bind(cluster.map_or(&[][..], |cluster| &cluster.spec.allowed_namespaces))?;
        if cluster.is_some_and(has_local_operator) {
            return Err(not_allowed(format!(
                "spec.clusterRef.namespace: the operator of StreamCluster {} watches only that namespace; its \
                 administrator must replace it with one that watches all",
                self.cluster_name()
            )));
        }
        Ok(account)
    }

    pub(crate) fn bind<'c>(&self, allowed: &'c [AllowedNamespace]) -> Result<&'c str, Obstacle> {
        let (namespace, cluster) = (self.namespace, self.cluster_name());
        let bound = allowed.iter().find(|entry| entry.name == namespace).map(|entry| entry.account.as_str());
        let Some(bound) = bound.filter(|account| *account != GLOBAL && can_hold_streams(account)) else {
            return Err(not_allowed(format!(
                "spec.clusterRef: StreamCluster {cluster} does not exist or does not allow namespace {namespace}; \
                 check the reference, or ask its administrator to add the namespace to spec.allowedNamespaces"
            )));
        };
        let binding = || format!("StreamCluster {cluster} binds namespace {namespace} to account {bound}");
        if let Some(recorded) = self.recorded.filter(|recorded| *recorded != bound && !self.is_unused) {
            return Err(not_allowed(format!(
                "status.account: this object belongs to account {recorded}, but {} now; ask its administrator to \
                 restore that entry of spec.allowedNamespaces, or recreate this object to start empty in {bound}",
                binding()
            )));
        }
        if let Some(named) = self.named.filter(|named| *named != bound) {
            let why = format!("spec.account: {}, not {named}; recreate this object without spec.account", binding());
            return Err(not_allowed(why));
        }
        Ok(bound)
    }

    /// What an operator that watches only the object's namespace has to say. It is `None` once an operator that watches
    /// all has written the status, so that the two never overwrite each other, and once the status has `observed`
    /// this `generation`.
    pub fn unwatched(
        &self,
        conditions: &[Condition],
        observed: Option<i64>,
        generation: Option<i64>,
    ) -> Option<Obstacle> {
        // No other operator gives a tenant this reason.
        let own = AccessReason::ClusterNotFound;
        let is_free = find(conditions, ConditionType::Ready)
            .is_none_or(|ready| [own.as_str(), Reason::NotReconciled.as_str()].contains(&ready.reason.as_str()));
        (is_free && observed != generation).then(|| {
            let why = format!(
                "spec.clusterRef.namespace: the operator of namespace {} watches no other, so it cannot serve \
                 StreamCluster {}; install an operator without watch.namespace",
                self.namespace,
                self.cluster_name()
            );
            Obstacle::new(own, why)
        })
    }

    /// The reason of the cluster's outage, without its message, which can name the streams of other accounts.
    pub fn cluster_trouble(&self, conditions: &[Condition]) -> Option<String> {
        let ready = find(conditions, ConditionType::Ready).filter(|ready| ready.status == ConditionStatus::False)?;
        Some(format!("StreamCluster {} is unavailable: {}; ask its administrator", self.cluster_name(), ready.reason))
    }
}

/// What an object is told if its own namespace lacks its StreamCluster. No other namespace is looked at, so it learns
/// nothing of them.
#[doc(hidden)]
pub fn missing_cluster(cluster: &str, namespace: &str) -> String {
    let local = missing_local_cluster(cluster, namespace);
    format!("{local}, or with spec.clusterRef.namespace set if the cluster is in another namespace")
}

/// The same for a kind that must be in its cluster's namespace.
#[doc(hidden)]
pub fn missing_local_cluster(cluster: &str, namespace: &str) -> String {
    format!(
        "StreamCluster {cluster:?} does not exist in namespace {namespace:?}; create it there, or recreate this object \
         with spec.clusterRef.name set to one that does"
    )
}

fn not_allowed(why: String) -> Obstacle {
    Obstacle::new(AccessReason::NotAllowed, why)
}

/// Whether a User must learn nothing of its cluster: it is refused, and no login of it awaits revocation.
pub fn is_outsider(user: &User, cluster: Option<&StreamCluster>) -> bool {
    user.tenant().is_some_and(|tenant| tenant.admit(cluster).is_err())
        && user.status.as_ref().is_none_or(|status| status.entry.is_none())
}

/// What a User is told of an obstacle that keeps all of its cluster's Users from being reconciled.
pub fn obstacle_for(user: &User, cluster: Option<&StreamCluster>, obstacle: &Obstacle) -> Obstacle {
    let Some(tenant) = user.tenant() else {
        if obstacle.reason != AccessReason::ClusterNotFound {
            return obstacle.clone();
        }
        let namespace = user.metadata.namespace.as_deref().unwrap_or_default();
        return Obstacle::new(obstacle.reason, missing_cluster(&user.spec.cluster_ref.name, namespace));
    };
    // A login that stays in the file must not be reported as revoked.
    if obstacle.reason == AccessReason::AuthFileUnavailable && !is_outsider(user, cluster) {
        // The cause can name the cluster's Secrets and logins.
        let cluster = tenant.cluster_name();
        let why = format!("the auth file of StreamCluster {cluster} cannot be written; ask its administrator");
        return Obstacle::new(obstacle.reason, why);
    }
    // A cluster that accepts no Users is named with its namespace.
    let closed = || settings(&tenant.cluster_name(), &cluster?.spec).err().filter(|it| it.reason == obstacle.reason);
    tenant.admit(cluster).err().or_else(closed).unwrap_or_else(|| obstacle.clone())
}
