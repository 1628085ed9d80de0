//! What the shared reconciler in [`crate::reconciler::pass`] needs to know about each kind.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde::de::DeserializeOwned;

use headwater_admin_client::ClientError;
use headwater_crds::{Condition, DeletionPolicy, StreamCluster, StreamStatus};
use headwater_plan::events::Reason;
use headwater_plan::removal::Question;
use headwater_plan::tenancy::Member;
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, Plan, Problems, Step, StreamView, wording};

use crate::observer::{Address, Freshness, Observation};
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::Reported;
use crate::telemetry::metrics::Kind;

/// An object that declares a stream or a consumer.
pub(crate) trait Object: Reported + Member + 'static {
    type Target: Target;
    const KIND: Kind;

    fn cluster(&self) -> &str;
    fn cluster_namespace(&self) -> &str {
        let own = self.meta().namespace.as_deref().unwrap_or_default();
        self.tenant().map_or(own, |tenant| tenant.cluster_namespace())
    }
    fn deletion(&self) -> DeletionPolicy;
    fn published(&self) -> Option<&StatusOf<Self>>;
    fn validate(&self) -> Result<Self::Target, Problems>;
}

/// The namespace and name by which a reconcile of the object is requested.
pub(super) fn name_of<K: Object>(object: &K) -> ObjectMeta {
    let ObjectMeta { name, namespace, .. } = object.meta();
    ObjectMeta { name: name.clone(), namespace: namespace.clone(), ..ObjectMeta::default() }
}

pub(crate) type StatusOf<K> = <<K as Object>::Target as Target>::Status;

/// A validated stream or consumer: how it is observed, planned, changed and reported.
pub(crate) trait Target: Send + Sync + 'static {
    type Observed: Send + Sync;
    type Status: Status;
    const NOUN: &'static str;
    const DELETED: Reason;
    /// Whether steps must not overlap a pod restart, so that the cached StreamCluster is not recent enough.
    const WAITS_FOR_ROLLS: bool;
    /// Whether a creation that fails with "not found" lacks its account, as opposed to following a stale observation.
    const CREATION_AWAITS_ACCOUNT: bool;

    /// Its name, owner and policies.
    fn object(&self) -> &Desired;
    fn object_mut(&mut self) -> &mut Desired;
    fn address(&self) -> Address;
    /// Makes it wait like a paused object, if the plan continues a change that the stream's owner has paused. Returns
    /// whether it must be planned again.
    fn follow_pause(&mut self, _observation: &Observation, _planned: &Plan) -> bool {
        false
    }
    fn observe(
        &self,
        context: &Context,
        cluster: &StreamCluster,
        observation: &Observation,
        freshness: Freshness,
    ) -> impl Future<Output = Self::Observed> + Send;
    fn entry(observed: &mut Self::Observed) -> &mut StreamView;
    /// The state of a stream's replicas. A consumer has none.
    fn stream(_observed: &mut Self::Observed) -> Option<&mut headwater_plan::Observed> {
        None
    }
    /// Whether the object that `owner` names no longer exists.
    fn is_gone(context: &Context, owner: &Owner) -> impl Future<Output = bool> + Send;
    fn plan(&self, observed: &Self::Observed) -> Plan;
    fn report(
        &self,
        observation: &Observation,
        observed: &Self::Observed,
        plan: &Plan,
        published: Option<&Self::Status>,
    ) -> Self::Status;
    fn send(
        &self,
        context: &Context,
        observation: &Observation,
        observed: &Self::Observed,
        step: &Step,
        fence: u64,
    ) -> impl Future<Output = Result<(), ClientError>> + Send;
    /// What to ask the nodes before a step that may remove messages.
    fn removal_question(&self, step: &Step) -> Option<Question>;
    fn step_name(step: &Step) -> &'static str;
    fn step_event(&self, step: &Step, published: Option<&Self::Status>) -> (Reason, String);
    /// Replaces the note of [`Self::step_event`] after a successful step, if the observation allows a better one.
    fn step_result(_step: &Step, _observed: &Self::Observed) -> Option<String> {
        None
    }
    /// The kind whose fields its messages name.
    fn manifest_kind(&self) -> wording::Kind;
}

/// A status. Logic that all kinds share is written for `StreamStatus`.
pub(crate) trait Status: Clone + Default + Serialize + DeserializeOwned + Send + Sync {
    fn conditions(&self) -> &[Condition];
    fn shared(&self) -> Cow<'_, StreamStatus>;
    fn with_shared(self, shared: StreamStatus) -> Self;
    fn write_due(&self, new: &Self, since_ms: i64) -> bool;
}

/// Implements [`Object`] for a custom resource.
macro_rules! object {
    ($kind:ident, $target:ty, $validate:path, |$this:ident| $policies:expr) => {
        impl $crate::reconciler::kind::Object for $kind {
            type Target = $target;
            const KIND: $crate::telemetry::metrics::Kind = $crate::telemetry::metrics::Kind::$kind;

            fn cluster(&self) -> &str {
                &self.spec.cluster_ref.name
            }

            fn deletion(&self) -> headwater_crds::DeletionPolicy {
                let $this = self;
                $policies.deletion()
            }

            fn published(&self) -> Option<&$crate::reconciler::kind::StatusOf<Self>> {
                self.status.as_ref()
            }

            fn validate(&self) -> Result<$target, headwater_plan::Problems> {
                $validate(self)
            }
        }
    };
}

pub(crate) use object;
