//! Checks idle objects for drift without reconciling them (ADR 61).
//!
//! A reconcile that finds nothing to do and nothing new leaves an [`Idle`] record. Once per resync period, the sweep
//! compares each record with the present, and asks for a reconcile of the objects that differ.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube_runtime::reflector::Store;
use tokio::time::{MissedTickBehavior, interval, timeout};

use headwater_crds::StreamCluster;

use crate::kubernetes::watches::Guarded;
use crate::observer::{Address, CACHED_MAX_AGE};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::kind::{Object, name_of};
use crate::reconciler::pending::Pending;

/// The longest check of one cluster's objects. Those that it has not reached are reconciled, which reports the cause.
const DEADLINE: Duration = Duration::from_secs(10);
/// Clusters checked at a time.
const CONCURRENCY: usize = 32;

/// All that the last reconcile of an idle object depended on.
#[derive(Debug)]
pub(crate) struct Idle {
    address: Address,
    fingerprint: u64,
    /// The object's resource version.
    object: Option<String>,
    /// The StreamCluster's UID and generation.
    cluster: (Option<String>, Option<i64>),
}

impl Idle {
    pub(super) fn new(object: &ObjectMeta, cluster: &StreamCluster, address: Address, fingerprint: u64) -> Self {
        let cluster = (cluster.metadata.uid.clone(), cluster.metadata.generation);
        Self { address, fingerprint, object: object.resource_version.clone(), cluster }
    }

    fn is_for(&self, object: &ObjectMeta, cluster: &StreamCluster) -> bool {
        self.object == object.resource_version
            && (&self.cluster.0, self.cluster.1) == (&cluster.metadata.uid, cluster.metadata.generation)
    }
}

/// Sends the name of each idle object that needs a reconcile. Never returns.
pub(super) async fn run<K: Object>(context: Arc<Context>, objects: Store<Guarded<K>>, changed: Arc<Pending>) {
    let mut ticks = interval(context.resync);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let objects = objects.state();
        let mut by_cluster = HashMap::<_, Vec<_>>::new();
        for object in objects.iter().filter_map(|object| object.0.as_ref().ok()) {
            if let Some(idle) = object.meta().uid.as_deref().and_then(|uid| context.note(uid, |note| note.idle.clone()))
            {
                by_cluster.entry((object.cluster_namespace(), object.cluster())).or_default().push((object, idle));
            }
        }
        let mut checks = Vec::with_capacity(by_cluster.len());
        for ((namespace, name), idle) in by_cluster {
            checks.push(check(&context, context.cached_cluster(namespace, name), idle, &changed));
        }
        futures::stream::iter(checks).for_each_concurrent(CONCURRENCY, std::convert::identity).await;
    }
}

/// Checks the idle objects of one cluster.
async fn check<K: Object>(
    context: &Context,
    cluster: Option<StreamCluster>,
    mut unchecked: Vec<(&K, Arc<Idle>)>,
    changed: &Pending,
) {
    let reconcile = |object: &K| changed.add(&name_of(object));
    let compare = async {
        let Some(cluster) = cluster else { return };
        if context.claims.of(&cluster).await != Claim::Ours {
            return;
        }
        let observation = context.observer.poll_within(&cluster, CACHED_MAX_AGE).await;
        while let Some((object, idle)) = unchecked.last() {
            let is_same = idle.is_for(object.meta(), &cluster)
                && context.observer.fingerprint(&observation, &idle.address).await == Some(idle.fingerprint);
            if !is_same {
                reconcile(object);
            }
            unchecked.pop();
            tokio::task::coop::consume_budget().await;
        }
    };
    let _ = timeout(DEADLINE, Box::pin(compare)).await;
    for (object, _) in unchecked {
        reconcile(object);
    }
}
