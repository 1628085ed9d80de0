//! Polls the nodes of each cluster, and shares the result between concurrent reconciles.
//!
//! All streams of a cluster share one round of requests, and one fence.

mod fence;
mod fingerprint;
mod inventory;
mod membership;
mod pauses;
mod recoveries;
mod streams;
mod test_write;
mod token;
mod trust;

mod consumers;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube_client::api::ListParams;
use kube_client::{Api, Client, ResourceExt as _};
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use headwater_admin_client::{AdminClient, AdminToken, ClientError, FailureClass};
use headwater_crds::{Condition, SecretKeyRef, StreamCluster, StreamStatus};
use headwater_plan::cluster::TokenProblem;
use headwater_plan::cluster::security::AdminAccess;
use headwater_plan::failure::{self, Failure};
use headwater_plan::wire::replay::{NodeReplays, lives_in_memory};
use headwater_plan::wire::{DetailedReport, FullReport, GroupReport, NodeDetails, NodeResources};
use headwater_plan::{Desired, NodeAnswer, Observed, Plan, StreamView, status};

use crate::clock::now;
use crate::kubernetes::{calls, served};
use crate::resources;
use crate::telemetry::metrics::{Metrics, NodeCall};

pub(crate) use fingerprint::Address;

/// How long the result of a poll is reused.
pub(crate) const ROUND_MAX_AGE: Duration = Duration::from_secs(1);
/// How old the nodes' reports may be for a settled object. The cluster's own reconciles poll more often than this.
pub(crate) const CACHED_MAX_AGE: Duration = Duration::from_secs(12);
/// The pause between polls while many streams are changing, for each replica in the reports.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(400);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a fence lasts without renewal. It is short, so that the nodes' built-in planner can act between two of the
/// operator's changes.
const FENCE_TTL: Duration = Duration::from_secs(15);

/// A StreamCluster's namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClusterKey {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl ClusterKey {
    pub(crate) fn of(cluster: &StreamCluster) -> Self {
        Self { namespace: cluster.namespace().unwrap_or_default(), name: cluster.name_any() }
    }
}

/// How old an observation may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Enough to confirm that nothing has to be done.
    Cached,
    Current,
}

/// The result of polling every node of a cluster once.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) key: ClusterKey,
    /// A client with the cluster's admin token.
    pub(crate) nodes: AdminClient,
    /// For an external cluster, one for each URL in the spec's order. Otherwise one for each pod by ordinal, including
    /// missing pods.
    pub(crate) answers: Vec<NodeAnswer>,
    /// In the order of `answers`.
    details: Vec<Details>,
    /// The pods at the time of the poll; empty for an external cluster.
    pub(crate) pods: Vec<Pod>,
    pub(crate) token: Result<(), TokenProblem>,
    /// Why the pods or a Secret could not be read for this poll.
    outage: Option<Failure>,
    hashes: OnceLock<fingerprint::Hashes>,
}

/// What a node reports besides the input of the planners.
#[derive(Debug, Default)]
struct Details {
    replicas: NodeDetails,
    replays: NodeReplays,
    resources: Option<NodeResources>,
    paused: Option<pauses::Pauses>,
}

impl Observation {
    /// Must pass before a status is computed from this poll, or an outage of the API server would show as missing pods
    /// or a missing Secret.
    ///
    /// # Errors
    /// The API server's, during the poll.
    pub(crate) fn check(&self) -> kube_client::Result<()> {
        self.outage.clone().map_or(Ok(()), |outage| Err(kube_client::Error::Service(Box::new(outage))))
    }

    /// The pause before the next poll while many streams are changing. A poll costs the nodes and the operator in
    /// proportion to the number of replicas, and without a pause it would take the CPU that the changes need.
    pub(crate) fn pause(&self) -> Duration {
        let reports = self.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let replicas: usize = reports.map(|report| report.groups.len()).sum();
        PAUSE_PER_REPLICA.saturating_mul(u32::try_from(replicas).unwrap_or(u32::MAX)).min(PAUSE_MAX)
    }

    fn resources(&self) -> impl Iterator<Item = (&str, NodeResources)> {
        self.answers
            .iter()
            .zip(&self.details)
            .filter_map(|(answer, details)| Some((node_name(answer), details.resources?)))
    }

    /// Every replica's report, and whether it lives in memory.
    fn replicas(&self) -> impl Iterator<Item = (&GroupReport, bool)> {
        self.answers.iter().zip(&self.details).flat_map(|(answer, details)| {
            let groups = answer.report.iter().flat_map(|report| &report.groups);
            groups.map(|group| (group, lives_in_memory(&details.replays, group)))
        })
    }

    /// The conditions that warn of the nodes' resources, of mistakes in sharing the cluster, and of missing kinds.
    pub(crate) fn cluster_warnings(&self, cluster: &StreamCluster) -> Vec<Condition> {
        let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
        let nodes: Vec<_> = self.resources().collect();
        let generation = cluster.metadata.generation.unwrap_or(0);
        let mut warnings = status::resource_warnings(&nodes, None, generation, previous, now());
        warnings.extend(status::sharing_warning(cluster, now()));
        let (missing, forbidden) = (served::missing(), served::forbidden());
        warnings.extend(failure::kind_unavailable(&missing, &forbidden, generation, previous, now()));
        warnings
    }

    /// The status of a stream, with its replicas' last recoveries and its counts.
    pub(crate) fn stream_status(
        &self,
        desired: &Desired,
        observed: &Observed,
        plan: &Plan,
        previous: Option<&StreamStatus>,
    ) -> StreamStatus {
        let renewed = status::with_empty_start(desired, observed, &self.creation_times(desired), previous);
        let mut computed = status::report(desired, renewed.as_ref().unwrap_or(observed), plan, previous, now());
        status::add_details(&mut computed, |node| {
            let (answer, details) = self.answers.iter().zip(&self.details).find(|(a, _)| node_name(a) == node)?;
            let group = answer.report.as_ref().ok()?.stream(&desired.account, &desired.name)?;
            details.replicas.get(&group.group).cloned()
        });
        self.add_replays(&mut computed, desired, previous);
        if let StreamView::Present(stream) = &observed.stream {
            let nodes: Vec<_> = self
                .resources()
                .filter(|(node, _)| computed.replicas.iter().any(|replica| replica.node == *node))
                .collect();
            let previous = previous.map_or(&[][..], |status| &status.conditions);
            computed.conditions.extend(status::copy_warning(&computed, previous, now()));
            let subjects =
                stream.config["subjects"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str);
            computed.conditions.extend(status::subject_warning(subjects, desired.generation, previous, now()));
            let max_bytes = stream.config["max_bytes"].as_u64();
            computed.conditions.extend(status::resource_warnings(
                &nodes,
                max_bytes,
                desired.generation,
                previous,
                now(),
            ));
        }
        computed
    }
}

/// A membership change for the named node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MembershipChange<'a> {
    /// Move all its replicas to other nodes.
    Leave(&'a str),
    /// Cancel its departure.
    Stay(&'a str),
    /// Remove it from the catalog permanently.
    Forget(&'a str),
}

/// Why a node cannot be asked.
#[derive(Clone, Debug, Error)]
enum NoUrl {
    #[error("pods cannot be listed: {0}")]
    PodsUnlisted(Arc<kube_client::Error>),
    #[error("there is no such pod")]
    NoPod,
    #[error("its pod has no address yet")]
    NoAddress,
    #[error("its pod has the invalid address {0:?}")]
    InvalidAddress(String),
    #[error("its CA cannot be read from Secret {secret}: {why}")]
    NoCa { secret: String, why: String },
}

/// A node to poll.
struct Target {
    /// Base URL of its admin API.
    url: Result<String, NoUrl>,
    pod: Option<String>,
}

/// What is cached about one cluster between polls. Losing it costs only extra requests.
#[derive(Debug, Default)]
struct ClusterCache {
    /// The UID and generation of the StreamCluster that the other fields belong to.
    version: (String, i64),
    token: Option<(Instant, Result<Option<AdminToken>, TokenProblem>)>,
    token_refused: Option<String>,
    trust: Option<trust::Trust>,
    round: Option<(Instant, Arc<Observation>)>,
    /// The account and name of each stream that was changed after `round`.
    changed: HashSet<(String, String)>,
    fence: Option<(Instant, u64)>,
    /// The last known name of the node at each URL, so that an unreachable node keeps its name.
    names: BTreeMap<String, String>,
    consumers: consumers::Listings,
}

/// Polls nodes, and caches their reports briefly.
pub(crate) struct Observer {
    client: Client,
    nodes: AdminClient,
    metrics: Arc<Metrics>,
    holder: String,
    clusters: parking_lot::Mutex<HashMap<ClusterKey, Arc<Mutex<ClusterCache>>>>,
}

impl Observer {
    pub(crate) fn new(client: Client, nodes: AdminClient, metrics: Arc<Metrics>, holder: &str) -> Self {
        Self { client, nodes, metrics, holder: holder.to_owned(), clusters: parking_lot::Mutex::default() }
    }

    fn memory(&self, key: &ClusterKey) -> Arc<Mutex<ClusterCache>> {
        let mut clusters = self.clusters.lock();
        Arc::clone(clusters.entry(key.clone()).or_default())
    }

    fn memories(&self) -> Vec<Arc<Mutex<ClusterCache>>> {
        self.clusters.lock().values().map(Arc::clone).collect()
    }

    /// The last poll of each cluster that is not being polled at this moment.
    pub(crate) fn last_polls(&self) -> Vec<Arc<Observation>> {
        let last = |memory: &Arc<Mutex<ClusterCache>>| Some(Arc::clone(&memory.try_lock().ok()?.round.as_ref()?.1));
        self.memories().iter().filter_map(last).collect()
    }

    /// Whether a cluster has been polled, and not forgotten since.
    pub(crate) fn knows(&self, key: &ClusterKey) -> bool {
        self.clusters.lock().contains_key(key)
    }

    /// Drops what is known of a cluster whose object is gone.
    pub(crate) fn forget(&self, key: &ClusterKey) {
        let mut clusters = self.clusters.lock();
        clusters.remove(key);
    }

    /// Polls every node, bypassing the cache.
    pub(crate) async fn poll_now(&self, cluster: &StreamCluster) -> Arc<Observation> {
        self.poll_within(cluster, Duration::ZERO).await
    }

    /// A poll that is recent enough, and newer than the stream's last change. Changes of other streams cause no poll,
    /// because each poll costs in proportion to the number of streams.
    pub(crate) async fn poll_for(
        &self,
        cluster: &StreamCluster,
        stream: &Desired,
        freshness: Freshness,
    ) -> Arc<Observation> {
        let max_age = if freshness == Freshness::Cached { CACHED_MAX_AGE } else { ROUND_MAX_AGE };
        let stream = (stream.account.clone(), stream.name.clone());
        if let Some(due) = self.shared_poll_at(cluster, &stream).await {
            sleep_until(due).await;
        }
        self.round(cluster, max_age, Some(stream)).await
    }

    /// When to poll for a stream that has changed together with others, so that one poll serves them all.
    async fn shared_poll_at(&self, cluster: &StreamCluster, stream: &(String, String)) -> Option<Instant> {
        let memory = self.memory(&ClusterKey::of(cluster));
        let memory = memory.lock().await;
        let (since, round) = memory.round.as_ref()?;
        (memory.changed.len() > 1 && memory.changed.contains(stream)).then(|| *since + round.pause())
    }

    /// Polls every node, or returns a result that is younger than a second.
    pub(crate) async fn poll(&self, cluster: &StreamCluster) -> Arc<Observation> {
        self.poll_within(cluster, ROUND_MAX_AGE).await
    }

    /// Polls every node, or returns a result that is younger than `max_age`.
    pub(crate) async fn poll_within(&self, cluster: &StreamCluster, max_age: Duration) -> Arc<Observation> {
        self.round(cluster, max_age, None).await
    }

    async fn round(
        &self,
        cluster: &StreamCluster,
        max_age: Duration,
        stream: Option<(String, String)>,
    ) -> Arc<Observation> {
        let key = ClusterKey::of(cluster);
        let memory = self.memory(&key);
        // Held during the poll, so that concurrent callers share its result.
        let mut memory = memory.lock().await;
        let version = (cluster.uid().unwrap_or_default(), cluster.metadata.generation.unwrap_or(0));
        // A caller with an older generation from the watch cache may reuse what was cached for a newer one.
        if memory.version.0 != version.0 || memory.version.1 < version.1 {
            *memory = ClusterCache { version, names: known_names(cluster), ..ClusterCache::default() };
        }
        if let Some((since, round)) = &memory.round
            && since.elapsed() < max_age
            && (round.outage.is_none() || since.elapsed() < ROUND_MAX_AGE)
            && !stream.is_some_and(|stream| memory.changed.contains(&stream))
        {
            return Arc::clone(round);
        }
        let (round, outage) = calls::with_outage(Box::pin(self.ask(key, cluster, &mut memory))).await;
        let round = Arc::new(Observation { outage, ..round });
        memory.round = Some((Instant::now(), Arc::clone(&round)));
        memory.changed = HashSet::new();
        round
    }

    async fn ask(&self, key: ClusterKey, cluster: &StreamCluster, memory: &mut ClusterCache) -> Observation {
        let (reference, mut targets, pods): (_, Vec<Target>, _) = if let Some(external) = &cluster.spec.external {
            let target = |url: &String| Target { url: Ok(url.clone()), pod: None };
            (external.admin_token_secret_ref.clone(), external.admin_urls.iter().map(target).collect(), Vec::new())
        } else {
            let own = SecretKeyRef { name: resources::admin_secret(&key.name), key: None };
            let pods = self.pods(&key).await;
            let targets = pod_targets(&key.name, cluster.spec.replicas(), pods.as_deref());
            (Some(own), targets, pods.unwrap_or_default())
        };
        let token = self.token(&key.namespace, reference.as_ref(), memory).await;
        let mut nodes = self.nodes.clone();
        if pods.iter().any(|pod| AdminAccess::of(&pod.metadata).is_https) {
            match Box::pin(self.https_client(&key, memory)).await {
                Ok(client) => nodes = client,
                Err(why) => {
                    let is_https =
                        |target: &&mut Target| target.url.as_ref().is_ok_and(|url| url.starts_with("https:"));
                    targets.iter_mut().filter(is_https).for_each(|target| target.url = Err(why.clone()));
                }
            }
        }
        let nodes = nodes.with_token(token.as_ref().ok().cloned().flatten());
        let results = join_all(targets.into_iter().map(|target| self.answer(&nodes, target, &memory.names))).await;
        let mut refused = memory.token_refused.clone();
        let mut answers = Vec::with_capacity(results.len());
        let mut details = Vec::with_capacity(results.len());
        for (answer, of_node, class) in results {
            details.push(of_node);
            match &answer.report {
                Ok(report) => {
                    memory.names.insert(answer.url.clone(), report.node.clone());
                }
                Err(why) if class == Some(FailureClass::Credentials) => refused = Some(why.clone()),
                Err(_) => {}
            }
            answers.push(answer);
        }
        let token = match (token, refused) {
            (Err(problem), _) => Err(problem),
            (Ok(_), Some(why)) => Err(TokenProblem::Refused(why)),
            (Ok(_), None) => Ok(()),
        };
        Observation { key, nodes, answers, details, pods, token, outage: None, hashes: OnceLock::new() }
    }

    /// Lists the cluster's pods from the API server, because the watch cache may be stale.
    async fn pods(&self, key: &ClusterKey) -> Result<Vec<Pod>, NoUrl> {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &key.namespace);
        let listed = pods.list(&ListParams::default().labels(&resources::selector(&key.name))).await;
        let mut pods = listed.map_err(|error| NoUrl::PodsUnlisted(Arc::new(error)))?.items;
        pods.retain(|pod| crate::ownership::is_numbered(&pod.name_any(), &key.name));
        pods.sort_by_key(|pod| ordinal(&pod.name_any()));
        Ok(pods)
    }

    async fn answer(
        &self,
        nodes: &AdminClient,
        target: Target,
        names: &BTreeMap<String, String>,
    ) -> (NodeAnswer, Details, Option<FailureClass>) {
        let Target { url, pod } = target;
        let url = match url {
            Ok(url) => url,
            Err(why) => {
                let name = pod.clone().unwrap_or_default();
                return (
                    NodeAnswer { name, url: String::new(), pod, at: now(), report: Err(why.to_string()) },
                    Details::default(),
                    None,
                );
            }
        };
        let (report, details) = match nodes.full_recovery(&url).await {
            Ok(FullReport { detailed: DetailedReport { report, details, resources }, replays, paused_streams }) => (
                Ok(report),
                Details { replicas: details, replays, resources, paused: paused_streams.map(pauses::by_name) },
            ),
            Err(error) => (Err(error), Details::default()),
        };
        self.metrics.node_called(NodeCall::Observe, report.is_ok());
        let class = report.as_ref().err().map(ClientError::class);
        let place = || url.split("://").last().unwrap_or(&url).trim_end_matches('/').to_owned();
        let answer = NodeAnswer {
            // A node has the name of its pod.
            name: pod.clone().or_else(|| names.get(&url).cloned()).unwrap_or_else(place),
            url,
            pod,
            at: now(),
            report: report.map_err(|error| error.to_string()),
        };
        (answer, details, class)
    }
}

/// The number at the end of a pod's name.
pub(crate) fn ordinal(pod: &str) -> Option<i32> {
    pod.rsplit_once('-')?.1.parse().ok()
}

/// The nodes to poll: every pod that exists or should exist.
fn pod_targets(cluster: &str, replicas: i32, pods: Result<&[Pod], &NoUrl>) -> Vec<Target> {
    let found = pods.unwrap_or_default();
    let absent = |name: &String| !found.iter().any(|pod| pod.name_any() == *name);
    let missing = (0..replicas).map(|ordinal| format!("{cluster}-{ordinal}")).filter(absent).map(|name| {
        let why = pods.err().cloned().unwrap_or(NoUrl::NoPod);
        Target { url: Err(why), pod: Some(name) }
    });
    let there = found.iter().map(|pod| Target { url: pod_url(pod), pod: Some(pod.name_any()) });
    let mut targets: Vec<Target> = there.chain(missing).collect();
    targets.sort_by_key(|target| target.pod.as_deref().and_then(ordinal));
    targets
}

/// Uses the pod's IP address, because its DNS name resolves only inside the Kubernetes cluster, and with a delay.
fn pod_url(pod: &Pod) -> Result<String, NoUrl> {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
    let address = address.ok_or(NoUrl::NoAddress)?;
    let ip: IpAddr = address.parse().map_err(|_| NoUrl::InvalidAddress(address.to_owned()))?;
    Ok(format!("{}://{}", AdminAccess::of(&pod.metadata).scheme(), SocketAddr::new(ip, resources::HTTP_PORT)))
}

/// The nodes that answered this poll. Further requests skip the others.
fn answering(observation: &Observation) -> impl Iterator<Item = &NodeAnswer> {
    observation.answers.iter().filter(|answer| answer.report.is_ok())
}

fn node_name(answer: &NodeAnswer) -> &str {
    answer.report.as_ref().map_or(answer.name.as_str(), |report| report.node.as_str())
}

fn note_refusal(memory: &mut ClusterCache, error: &ClientError) {
    match error.class() {
        FailureClass::Credentials => {
            memory.token_refused = Some(error.to_string());
            memory.token = None;
        }
        // Our token or observation is stale, so request the fence again.
        FailureClass::Overtaken => memory.fence = None,
        FailureClass::Transient | FailureClass::NotFound | FailureClass::Terminal => {}
    }
}

/// The names in the published status, so that an unreachable node keeps its name across an operator restart.
fn known_names(cluster: &StreamCluster) -> BTreeMap<String, String> {
    let nodes = cluster.status.iter().flat_map(|status| &status.nodes);
    nodes.filter_map(|node| Some((node.url.clone(), node.name.clone()?))).collect()
}
