//! The conditions that say why the operator itself cannot do its work: a reconcile fails, or a kind is unavailable.

use std::fmt;
use std::time::Duration;

use headwater_crds::Condition;

use crate::Now;
use crate::conditions::raised;

/// The type of the condition that an object has from a failed reconcile until the next good one.
pub const RECONCILE_FAILED: &str = "ReconcileFailed";
/// The type of the condition that a StreamCluster has while the operator cannot list one of its kinds.
pub const KIND_UNAVAILABLE: &str = "KindUnavailable";
/// The reasons of both conditions.
pub const REASONS: [&str; 4] = [API_ERROR, TIMEOUT, CRD_MISSING, FORBIDDEN];
/// How to restore a missing CRD.
pub const RESTORE_CRDS: &str = "run `helm upgrade` on the release that installed the CRDs, or \
     `headwater-operator crds | kubectl apply --server-side -f -`, then apply your manifests again";

const API_ERROR: &str = "APIError";
const TIMEOUT: &str = "Timeout";
const CRD_MISSING: &str = "CRDMissing";
const FORBIDDEN: &str = "Forbidden";

/// A proxy may answer with a whole page.
const MESSAGE_CHARS_MAX: usize = 1000;

/// The kinds that are named as in a manifest. Any other is named by its plural.
const KINDS: &str = "Account Backup ConfigMap Consumer CronJob CustomResourceDefinition Event Job KeyValue Lease \
     NetworkPolicy Node ObjectStore PersistentVolume PersistentVolumeClaim Pod PodDisruptionBudget Restore Secret \
     Service ServiceAccount StatefulSet Stream StreamCluster User";

/// A request to the Kubernetes API, such as `patch StatefulSet orders`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call(String);

impl Call {
    /// Describes a request. `created` is the name in the body of a POST.
    pub fn new(method: &str, path: &str, query: &str, created: Option<&str>) -> Self {
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let (plural, rest) = match segments.as_slice() {
            ["api", _, "namespaces", _, plural, rest @ ..]
            | ["apis", _, _, "namespaces", _, plural, rest @ ..]
            | ["api", _, plural, rest @ ..]
            | ["apis", _, _, plural, rest @ ..] => (*plural, rest),
            _ => return Self(format!("{} {path}", method.to_lowercase())),
        };
        let verb = match method {
            "GET" if rest.is_empty() => "list".to_owned(),
            "POST" => "create".to_owned(),
            "PUT" => "update".to_owned(),
            other => other.to_lowercase(),
        };
        let is_named = |kind: &&str| format!("{}s", kind.to_lowercase().replace("policy", "policie")) == plural;
        let kind = KINDS.split(' ').find(is_named).unwrap_or(plural);
        let selected = query.split('&').find_map(|pair| pair.strip_prefix("fieldSelector=metadata.name%3D"));
        // The name of an event differs with each attempt.
        let name = rest.first().copied().or(selected).or(created).filter(|_| kind != "Event");
        Self(match (name, rest.get(1)) {
            (Some(name), Some(subresource)) => format!("{verb} {subresource} of {kind} {name}"),
            (Some(name), None) => format!("{verb} {kind} {name}"),
            (None, _) => format!("{verb} {kind}"),
        })
    }
}

/// Why a reconcile failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// A call failed. Without a `code`, the API server did not answer.
    Api { call: Option<Call>, code: Option<u16>, message: String },
    /// The reconcile was cancelled at its deadline, with this call in flight.
    Timeout { call: Option<Call>, limit: Duration },
}

impl Failure {
    /// Whether another writer came first, or the object is gone. Reconciling again is enough.
    pub fn is_race(&self) -> bool {
        matches!(self, Self::Api { code: Some(404 | 409), .. })
    }

    /// Whether the API server failed to give a verdict, so that nothing can be concluded from the call.
    pub fn is_outage(&self) -> bool {
        match self {
            // An object with an unknown field is rejected with status 500.
            Self::Api { code: Some(500..), message, .. } => !message.contains("typed patch object"),
            Self::Api { code, .. } => matches!(code, None | Some(401)),
            Self::Timeout { .. } => true,
        }
    }

    /// `ReconcileFailed`. `previous` is the one that the object has now.
    pub fn condition(&self, generation: i64, previous: Option<&Condition>, now: Now) -> Condition {
        let reason = match self {
            Self::Api { .. } => API_ERROR,
            Self::Timeout { .. } => TIMEOUT,
        };
        let message =
            format!("{self}. {}. The operator retries; the rest of the status may be outdated", self.advice());
        raised(RECONCILE_FAILED, reason, message, generation, previous.map_or(&[], std::slice::from_ref), now)
    }

    /// What an administrator can do.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Api { message, .. } if message.contains("field not declared in schema") => {
                "The installed CRD is older than this operator: upgrade the headwater-crds chart"
            }
            Self::Api { message, .. } if message.contains("webhook") => "Fix or remove that admission webhook",
            Self::Api { code: Some(401), .. } => "Check the operator's ServiceAccount and its token",
            Self::Api { code: Some(403), .. } => {
                "Check the operator's RBAC (the chart values rbac.*), and the namespace's quotas and admission policies"
            }
            Self::Api { code: Some(400..500), .. } => "Check the named object and the namespace's admission policies",
            Self::Api { .. } | Self::Timeout { call: Some(_), .. } => {
                "Check the API server, the network to it, and any admission webhook for that kind"
            }
            Self::Timeout { call: None, .. } => {
                "Check the StreamCluster's conditions, and that its nodes' admin port answers promptly"
            }
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Api { call, code, message } => {
                let call = call.as_ref().map_or("a Kubernetes API call", |call| call.0.as_str());
                let code = code.map(|code| format!(" with status {code}")).unwrap_or_default();
                write!(f, "{call} failed{code}: {message:.MESSAGE_CHARS_MAX$}")
            }
            Self::Timeout { call: Some(Call(call)), limit } => {
                write!(f, "{call} timed out: the reconcile was not done within {} s", limit.as_secs())
            }
            Self::Timeout { call: None, limit } => {
                write!(f, "the reconcile timed out: it was not done within {} s", limit.as_secs())
            }
        }
    }
}

impl std::error::Error for Failure {}

/// `KindUnavailable`, if the CRDs with these names are `missing`, or listing their objects is `forbidden`.
pub fn kind_unavailable(
    missing: &[String],
    forbidden: &[String],
    generation: i64,
    previous: &[Condition],
    now: Now,
) -> Option<Condition> {
    let of_missing =
        (!missing.is_empty()).then(|| (CRD_MISSING, format!("missing CRDs: {}; {RESTORE_CRDS}", missing.join(", "))));
    let of_forbidden = (!forbidden.is_empty()).then(|| {
        let kinds = forbidden.join(", ");
        (FORBIDDEN, format!("the operator may not list {kinds}; grant it the RBAC of its chart"))
    });
    let (reasons, messages): (Vec<&str>, Vec<String>) = of_missing.into_iter().chain(of_forbidden).unzip();
    Some(raised(KIND_UNAVAILABLE, reasons.first()?, messages.join(". "), generation, previous, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(code: Option<u16>, message: &str) -> Failure {
        let call = Call::new("PATCH", "/apis/apps/v1/namespaces/shop/statefulsets/orders", "force=true", None);
        Failure::Api { call: Some(call), code, message: message.to_owned() }
    }

    #[test]
    fn a_call_is_named_by_its_verb_kind_and_name() {
        let policies = "/apis/networking.k8s.io/v1/namespaces/a/networkpolicies";
        for (method, path, query, created, text) in [
            ("GET", "/api/v1/namespaces/a/pods", "&labelSelector=x", None, "list Pod"),
            ("GET", policies, "&fieldSelector=metadata.name%3Db", None, "list NetworkPolicy b"),
            ("GET", "/api/v1/nodes/n1", "", None, "get Node n1"),
            ("POST", "/api/v1/namespaces/a/secrets", "", Some("b"), "create Secret b"),
            ("POST", "/apis/events.k8s.io/v1/namespaces/a/events", "", Some("b.17f"), "create Event"),
            ("POST", "/api/v1/namespaces/a/pods/b-0/eviction", "", Some("b-0"), "create eviction of Pod b-0"),
            ("PUT", "/apis/example.com/v1/namespaces/a/others/b", "", None, "update others b"),
            ("GET", "/apis/headwater.dev/v1alpha1", "", None, "get /apis/headwater.dev/v1alpha1"),
        ] {
            assert_eq!(Call::new(method, path, query, created).0, text);
        }
    }

    #[test]
    fn races_verdicts_and_outages_are_told_apart() {
        for (code, message, is_race, is_outage) in [
            (Some(404), "not found", true, false),
            (Some(409), "the object has been modified", true, false),
            (Some(403), "forbidden", false, false),
            (Some(429), "the disruption budget needs 2 healthy pods", false, false),
            (Some(500), "failed to create typed patch object: .x: field not declared in schema", false, false),
            (Some(500), "etcdserver: request timed out", false, true),
            (None, "connection refused", false, true),
        ] {
            let failure = answer(code, message);
            assert_eq!((failure.is_race(), failure.is_outage()), (is_race, is_outage), "{failure}");
        }
    }

    #[test]
    fn the_condition_names_the_call_and_the_remedy_and_keeps_its_start() {
        let first = answer(Some(500), "failed calling webhook \"slow\"").condition(1, None, Now::from_unix_ms(0));
        let expected =
            "patch StatefulSet orders failed with status 500: failed calling webhook \"slow\". Fix or remove";
        assert!(first.message.starts_with(expected), "{}", first.message);
        let later = answer(Some(502), &"é".repeat(40_000)).condition(2, Some(&first), Now::from_unix_ms(60_000));
        assert_eq!(later.last_transition_time, first.last_transition_time);
        assert!(later.message.len() < 4000);
    }
}
