//! Which of several operators a cluster belongs to.
//!
//! Two that acted for one cluster would each restart its pods for an image of their own, for ever. So a cluster's status
//! names the operator that runs it, by its Lease; every other leaves it alone for as long as that Lease is renewed. An
//! operator of a single namespace goes before one of all: whom else status may name is of all, because those of the same
//! namespace share a Lease, which is never that of the others (`cli::lease_name`).

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube_client::{Api, Client};
use tokio::sync::Mutex;
use tokio::time::Instant;

use headwater_crds::StreamCluster;

use crate::cli::lease_name;

/// How long an answer about another operator's Lease is used.
const ANSWER_MAX_AGE: Duration = Duration::from_secs(3);
/// An operator whose Lease does not change for this long is gone. Long, so that none loses its clusters by a restart.
const GONE_AFTER: Duration = Duration::from_secs(60);

/// Whose a cluster is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Status names this operator.
    Ours,
    /// Nobody's, or somebody's who is gone: status has to name this operator before anything is done.
    Free,
    /// Another operator runs it.
    Theirs(String),
}

/// What is known of the operators that status names.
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
    /// Its version, and since when it is that one.
    last: Option<(Option<String>, Instant)>,
    answer: Option<(Instant, bool)>,
}

impl Other {
    /// Whether nobody renews a Lease that has this version `now`.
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
    /// `client` must not ask again by itself; `namespace` is that of this operator's Lease.
    pub(crate) fn new(client: Client, namespace: &str, is_local: bool) -> Self {
        Self { client, ours: format!("{namespace}/{}", lease_name(is_local)), is_local, others: Mutex::default() }
    }

    /// This operator, as status names it.
    pub(crate) fn ours(&self) -> &str {
        &self.ours
    }

    /// Whose the cluster is now.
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

    /// Whether nobody renews that Lease any more. One that cannot be read is taken to be renewed.
    async fn is_gone(&self, named: &str) -> bool {
        let Some((namespace, name)) = named.split_once('/') else { return true };
        // Held while asking: a thousand streams of one cluster ask once.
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
    async fn an_operator_of_one_namespace_goes_before_one_of_all_that_elects_there_too() {
        // Another test may have installed it.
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
        assert_eq!(all.of(&run_by(&all)).await, Claim::Ours);
        assert_eq!(local.of(&run_by(&all)).await, Claim::Free);
        assert_eq!(local.of(&run_by(&local)).await, Claim::Ours);
        // Whether that one is gone cannot be read here.
        assert_eq!(all.of(&run_by(&local)).await, Claim::Theirs("team-a/headwater-operator-local".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_operator_is_gone_once_its_lease_stands_still_for_a_minute() {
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
