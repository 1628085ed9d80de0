//! Decides which of several operator installations manages a cluster.
//!
//! Two operators that managed one cluster would restart its pods forever, each with its own default image. So an
//! operator claims a cluster by writing its Lease's name to `status.operator`, and other operators ignore the cluster
//! while that Lease is renewed.
//!
//! An operator of a single namespace takes precedence over one that watches all namespaces. Any other operator that it
//! finds in the status must be of the second kind, because the operators of one namespace share a Lease that the
//! cluster-wide ones never use (`cli::lease_name`).

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube_client::{Api, Client};
use tokio::sync::Mutex;
use tokio::time::Instant;

use headwater_crds::StreamCluster;

use crate::cli::lease_name;

/// How long the result of reading another operator's Lease is cached.
const ANSWER_MAX_AGE: Duration = Duration::from_secs(3);
/// An operator whose Lease has not changed for this long counts as gone. It is long enough that a restart does not cost
/// an operator its clusters.
const GONE_AFTER: Duration = Duration::from_secs(60);

/// Which operator manages a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Status names this operator.
    Ours,
    /// The cluster is unclaimed, or may be taken over. This operator must write its claim before it acts.
    Free,
    /// Another operator runs it.
    Theirs(String),
}

/// Tracks the other operators that cluster statuses name.
pub(crate) struct Claims {
    client: Client,
    ours: String,
    /// Whether this operator watches one namespace only.
    is_local: bool,
    others: Mutex<HashMap<String, Other>>,
}

/// Another operator's Lease.
#[derive(Debug, Default)]
struct Other {
    /// Its resource version, and when that was first seen.
    last: Option<(Option<String>, Instant)>,
    answer: Option<(Instant, bool)>,
}

impl Other {
    /// Records the Lease's resource version, and returns whether it has been unchanged for [`GONE_AFTER`].
    fn is_over(&mut self, version: Option<String>, now: Instant) -> bool {
        match &self.last {
            Some((last, since)) if *last == version => now.duration_since(*since) >= GONE_AFTER,
            _ => {
                self.last = Some((version, now));
                false
            }
        }
    }
}

impl Claims {
    /// `client` must not retry automatically. `namespace` is that of this operator's Lease.
    pub(crate) fn new(client: Client, namespace: &str, is_local: bool) -> Self {
        Self { client, ours: format!("{namespace}/{}", lease_name(is_local)), is_local, others: Mutex::default() }
    }

    /// This operator, as status names it.
    pub(crate) fn ours(&self) -> &str {
        &self.ours
    }

    /// Which operator manages the cluster now.
    pub(crate) async fn of(&self, cluster: &StreamCluster) -> Claim {
        let named = cluster.status.as_ref().and_then(|status| status.operator.as_deref());
        match named {
            None => Claim::Free,
            Some(named) if named == self.ours => Claim::Ours,
            Some(_) if self.is_local => Claim::Free,
            Some(named) if self.is_gone(named).await => Claim::Free,
            Some(named) => Claim::Theirs(named.to_owned()),
        }
    }

    /// Whether that Lease is no longer renewed. An unreadable Lease is assumed to be renewed.
    async fn is_gone(&self, named: &str) -> bool {
        let Some((namespace, name)) = named.split_once('/') else { return true };
        // Held during the request, so that all streams of a cluster share it.
        let mut others = self.others.lock().await;
        let other = others.entry(named.to_owned()).or_default();
        if let Some((since, gone)) = other.answer
            && since.elapsed() < ANSWER_MAX_AGE
        {
            return gone;
        }
        let leases: Api<Lease> = Api::namespaced(self.client.clone(), namespace);
        let gone = match leases.get_opt(name).await {
            Ok(Some(lease)) => other.is_over(lease.metadata.resource_version, Instant::now()),
            Ok(None) => true,
            Err(_) => false,
        };
        other.answer = Some((Instant::now(), gone));
        gone
    }
}

#[cfg(test)]
mod tests {
    use kube_client::Config;

    use super::*;

    #[tokio::test]
    async fn a_namespaced_operator_takes_precedence_over_a_cluster_wide_one() {
        // Another test may have installed it.
        #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut nowhere = Config::new("http://127.0.0.1:1".parse().unwrap());
        nowhere.default_retry = false;
        let client = Client::try_from(nowhere).unwrap();
        let (all, local) = (Claims::new(client.clone(), "team-a", false), Claims::new(client, "team-a", true));
        let run_by = |operator: &Claims| -> StreamCluster {
            let manifest = serde_json::json!({
                "apiVersion": "headwater.dev/v1alpha1",
                "kind": "StreamCluster",
                "metadata": {"name": "c", "namespace": "team-a"},
                "spec": {},
                "status": {"operator": operator.ours()},
            });
            serde_json::from_value(manifest).unwrap()
        };
        let has_local = |operator| headwater_plan::tenancy::has_local_operator(&run_by(operator));
        assert!(has_local(&local) && !has_local(&all));
        assert_eq!(all.of(&run_by(&all)).await, Claim::Ours);
        assert_eq!(local.of(&run_by(&all)).await, Claim::Free);
        assert_eq!(local.of(&run_by(&local)).await, Claim::Ours);
        // The other operator's Lease is unreadable here, so it counts as alive.
        assert_eq!(all.of(&run_by(&local)).await, Claim::Theirs("team-a/headwater-operator-local".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_operator_is_gone_once_its_lease_is_not_renewed_for_a_minute() {
        let mut other = Other::default();
        let mut poll = |version: &str| other.is_over(Some(version.to_owned()), Instant::now());
        assert!(!poll("1"));
        tokio::time::advance(GONE_AFTER - Duration::from_secs(1)).await;
        assert!(!poll("1"));
        assert!(!poll("2"), "it was renewed");
        tokio::time::advance(GONE_AFTER - Duration::from_secs(1)).await;
        assert!(!poll("2"));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(poll("2"));
    }
}
