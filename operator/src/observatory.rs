//! What the nodes of each cluster say, asked once for all who want to know at the same time.
//!
//! A hundred streams of one cluster share one round of questions, and one fence.

mod test_write;

mod consumers;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube_client::api::ListParams;
use kube_client::{Api, Client, ResourceExt as _};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::debug;

use headwater_admin_client::{AdminClient, AdminToken, ClientError, FailureClass};
use headwater_crds::{Condition, SecretKeyRef, StreamCluster, StreamStatus};
use headwater_plan::wire::{DetailedReport, FenceRequest, NodeDetails, NodeResources, NodesReport};
use headwater_plan::{Desired, NodeAnswer, Now, Observed, Plan, Request, StreamView, scale, status};

use crate::metrics::{Metrics, NodeCall};
use crate::resources;

/// How long a round of answers serves everybody.
const ROUND_MAX_AGE: Duration = Duration::from_secs(1);
/// How long a token is used before the Secret is read again.
const TOKEN_MAX_AGE: Duration = Duration::from_secs(10);
/// How long a fence stays live without another request. Short, so that a node's own planner may act between two changes.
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

/// Why the admin token of a cluster does not work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenProblem {
    /// The Secret or its key is missing, or may not be read.
    NotFound(String),
    /// A node refused it.
    Refused(String),
}

/// One round of answers.
#[derive(Debug)]
pub(crate) struct Sight {
    pub(crate) key: ClusterKey,
    /// Carries the cluster's token.
    pub(crate) nodes: AdminClient,
    /// One per URL of the spec, in its order; or one per pod, by ordinal, those that are missing included.
    pub(crate) answers: Vec<NodeAnswer>,
    /// In the order of `answers`.
    details: Vec<Details>,
    /// The pods, as they were when their nodes were asked; none of an external cluster.
    pub(crate) pods: Vec<Pod>,
    pub(crate) token: Result<(), TokenProblem>,
}

/// What a node reports for status only.
#[derive(Debug, Default)]
struct Details {
    replicas: NodeDetails,
    resources: Option<NodeResources>,
}

impl Sight {
    fn resources(&self) -> impl Iterator<Item = (&str, NodeResources)> {
        self.answers
            .iter()
            .zip(&self.details)
            .filter_map(|(answer, details)| Some((node_name(answer), details.resources?)))
    }

    /// The conditions that warn of the nodes' resources.
    pub(crate) fn cluster_warnings(&self, cluster: &StreamCluster) -> Vec<Condition> {
        let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
        let nodes: Vec<_> = self.resources().collect();
        status::resource_warnings(&nodes, None, cluster.metadata.generation.unwrap_or(0), previous, now())
    }

    /// The status of a stream, with its replicas' last recoveries and its counts.
    pub(crate) fn stream_status(
        &self,
        desired: &Desired,
        observed: &Observed,
        plan: &Plan,
        previous: Option<&StreamStatus>,
    ) -> StreamStatus {
        let mut computed = status::report(desired, observed, plan, previous, now());
        status::add_details(&mut computed, |node| {
            let (answer, details) = self.answers.iter().zip(&self.details).find(|(a, _)| node_name(a) == node)?;
            let group = answer.report.as_ref().ok()?.stream(&desired.account, &desired.name)?;
            details.replicas.get(&group.group).copied()
        });
        if let StreamView::Present(stream) = &observed.stream {
            let nodes: Vec<_> = self
                .resources()
                .filter(|(node, _)| computed.replicas.iter().any(|replica| replica.node == *node))
                .collect();
            let previous = previous.map_or(&[][..], |status| &status.conditions);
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

/// What a cluster is told of one of its nodes, by name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeOrder<'a> {
    /// It is to hand over everything.
    Leave(&'a str),
    /// It is to stay after all.
    Stay(&'a str),
    /// It is gone for good.
    Forget(&'a str),
}

/// A node that is to be asked.
struct Target {
    /// Base URL of its admin API, or why it cannot be asked.
    url: Result<String, String>,
    pod: Option<String>,
}

/// What is remembered of one cluster between rounds. Losing it costs a question, nothing else.
#[derive(Debug, Default)]
struct Memory {
    /// UID and generation of the object that the rest was learnt from.
    version: (String, i64),
    token: Option<(Instant, Result<Option<AdminToken>, TokenProblem>)>,
    token_refused: Option<String>,
    round: Option<(Instant, Arc<Sight>)>,
    /// Whether something was changed after `round`.
    changed: bool,
    fence: Option<(Instant, u64)>,
    /// Last known name of the node at each URL, so that a silent node keeps its name.
    names: BTreeMap<String, String>,
    consumers: consumers::Listings,
}

/// Asks nodes, and remembers for a moment.
pub(crate) struct Observatory {
    client: Client,
    nodes: AdminClient,
    metrics: Arc<Metrics>,
    holder: String,
    clusters: std::sync::Mutex<HashMap<ClusterKey, Arc<Mutex<Memory>>>>,
}

impl Observatory {
    pub(crate) fn new(client: Client, nodes: AdminClient, metrics: Arc<Metrics>, holder: &str) -> Self {
        Self { client, nodes, metrics, holder: holder.to_owned(), clusters: std::sync::Mutex::default() }
    }

    fn memory(&self, key: &ClusterKey) -> Arc<Mutex<Memory>> {
        let mut clusters = self.clusters.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        Arc::clone(clusters.entry(key.clone()).or_default())
    }

    /// Drops what is known of a cluster whose object is gone.
    pub(crate) fn forget(&self, key: &ClusterKey) {
        let mut clusters = self.clusters.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        clusters.remove(key);
    }

    /// Asks every node, whenever that was last done.
    pub(crate) async fn look_anew(&self, cluster: &StreamCluster) -> Arc<Sight> {
        let memory = self.memory(&ClusterKey::of(cluster));
        memory.lock().await.changed = true;
        self.look(cluster).await
    }

    /// Asks every node, or returns a round that is younger than a second.
    pub(crate) async fn look(&self, cluster: &StreamCluster) -> Arc<Sight> {
        self.look_within(cluster, ROUND_MAX_AGE).await
    }

    /// Asks every node, or returns a round that is younger than that.
    pub(crate) async fn look_within(&self, cluster: &StreamCluster, max_age: Duration) -> Arc<Sight> {
        let key = ClusterKey::of(cluster);
        let memory = self.memory(&key);
        // Held while asking: whoever comes meanwhile gets this round's answers.
        let mut memory = memory.lock().await;
        let version = (cluster.uid().unwrap_or_default(), cluster.metadata.generation.unwrap_or(0));
        // Who brings an older object, as a watch remembers it, may use what a newer one led to.
        if memory.version.0 != version.0 || memory.version.1 < version.1 {
            *memory = Memory { version, names: known_names(cluster), ..Memory::default() };
        }
        if let Some((since, round)) = &memory.round
            && since.elapsed() < max_age
            && !memory.changed
        {
            return Arc::clone(round);
        }
        let round = Arc::new(self.ask(key, cluster, &mut memory).await);
        memory.round = Some((Instant::now(), Arc::clone(&round)));
        memory.changed = false;
        round
    }

    async fn ask(&self, key: ClusterKey, cluster: &StreamCluster, memory: &mut Memory) -> Sight {
        let (reference, targets, pods) = if let Some(external) = &cluster.spec.external {
            let target = |url: &String| Target { url: Ok(url.clone()), pod: None };
            (external.admin_token_secret_ref.clone(), external.admin_urls.iter().map(target).collect(), Vec::new())
        } else {
            let own = SecretKeyRef { name: resources::admin_secret(&key.name), key: None };
            let pods = self.pods(&key).await;
            let targets = pod_targets(&key.name, cluster.spec.replicas(), pods.as_deref());
            (Some(own), targets, pods.unwrap_or_default())
        };
        let token = self.token(&key.namespace, reference.as_ref(), memory).await;
        let nodes = self.nodes.with_token(token.as_ref().ok().cloned().flatten());
        let told = join_all(targets.into_iter().map(|target| self.answer(&nodes, target, &memory.names))).await;
        let mut refused = memory.token_refused.clone();
        let mut answers = Vec::with_capacity(told.len());
        let mut details = Vec::with_capacity(told.len());
        for (answer, of_node, class) in told {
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
        Sight { key, nodes, answers, details, pods, token }
    }

    /// Every pod of the cluster, as the API server has it now: what a watch remembers may be old.
    async fn pods(&self, key: &ClusterKey) -> Result<Vec<Pod>, String> {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &key.namespace);
        let listed = pods.list(&ListParams::default().labels(&resources::selector(&key.name))).await;
        let mut pods = listed.map_err(|error| format!("pods cannot be listed: {error}"))?.items;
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
                    NodeAnswer { name, url: String::new(), pod, at: now(), report: Err(why) },
                    Details::default(),
                    None,
                );
            }
        };
        let (report, details) = match nodes.detailed_recovery(&url).await {
            Ok(DetailedReport { report, details, resources }) => (Ok(report), Details { replicas: details, resources }),
            Err(error) => (Err(error), Details::default()),
        };
        self.metrics.node_called(NodeCall::Observe, report.is_ok());
        let class = report.as_ref().err().map(ClientError::class);
        let place = || url.split("://").last().unwrap_or(&url).trim_end_matches('/').to_owned();
        let answer = NodeAnswer {
            // A node is called as its pod is.
            name: pod.clone().or_else(|| names.get(&url).cloned()).unwrap_or_else(place),
            url,
            pod,
            at: now(),
            report: report.map_err(|error| error.to_string()),
        };
        (answer, details, class)
    }

    async fn token(
        &self,
        namespace: &str,
        reference: Option<&SecretKeyRef>,
        memory: &mut Memory,
    ) -> Result<Option<AdminToken>, TokenProblem> {
        let Some(reference) = reference else {
            return Ok(None);
        };
        if let Some((since, token)) = &memory.token
            && since.elapsed() < TOKEN_MAX_AGE
            && token.is_ok()
        {
            return token.clone();
        }
        let token = self.read_token(namespace, reference).await.map(Some);
        if memory.token.as_ref().map(|(_, old)| old) != Some(&token) {
            // Another token may be accepted.
            memory.token_refused = None;
        }
        memory.token = Some((Instant::now(), token.clone()));
        token
    }

    async fn read_token(&self, namespace: &str, reference: &SecretKeyRef) -> Result<AdminToken, TokenProblem> {
        let name = &reference.name;
        let problem = |why: String| TokenProblem::NotFound(format!("Secret {namespace}/{name}: {why}"));
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let secret = match secrets.get_opt(name).await {
            Ok(Some(secret)) => secret,
            Ok(None) => return Err(problem("does not exist".to_owned())),
            Err(error) => return Err(problem(error.to_string())),
        };
        let key = reference.key();
        let bytes = secret.data.and_then(|mut data| data.remove(key));
        let bytes = bytes.ok_or_else(|| problem(format!("has no key {key:?}")))?;
        AdminToken::from_file(&bytes.0).map_err(|why| problem(format!("key {key:?} does not hold a token: {why}")))
    }

    /// The catalogue's entry of a stream, from the first node that can say.
    pub(crate) async fn entry(&self, sight: &Sight, account: &str, name: &str) -> StreamView {
        let mut why = Vec::new();
        for answer in answering(sight) {
            let report = sight.nodes.stream(&answer.url, account, name).await;
            self.metrics.node_called(NodeCall::Observe, report.is_ok());
            match report {
                Ok(report) => return StreamView::Present(report.into()),
                Err(error) if error.class() == FailureClass::NotFound => return StreamView::Absent,
                Err(error) => why.push(format!("{}: {error}", answer.name)),
            }
        }
        if why.is_empty() {
            why = sight
                .answers
                .iter()
                .filter_map(|answer| Some(format!("{}: {}", answer.name, answer.report.as_ref().err()?)))
                .collect();
        }
        StreamView::Unknown { why: why.join("; ") }
    }

    /// The fencing number of this process in that cluster: extended in time, asked anew when it may have run out.
    ///
    /// # Errors
    /// The last node's refusal, when no node gives one.
    pub(crate) async fn fence(&self, sight: &Sight) -> Result<u64, ClientError> {
        let memory = self.memory(&sight.key);
        let mut memory = memory.lock().await;
        if let Some((since, number)) = memory.fence
            && since.elapsed() < FENCE_TTL / 2
        {
            return Ok(number);
        }
        let ask = FenceRequest {
            holder: self.holder.clone(),
            ttl_ms: u64::try_from(FENCE_TTL.as_millis()).unwrap_or(u64::MAX),
        };
        let started = Instant::now();
        let mut last = ClientError::nobody(sight.answers.len());
        for answer in answering(sight) {
            let fence = sight.nodes.fence(&answer.url, &ask).await;
            self.metrics.node_called(NodeCall::Fence, fence.is_ok());
            match fence {
                Ok(fence) => {
                    memory.fence = Some((started, fence.number));
                    memory.token_refused = None;
                    return Ok(fence.number);
                }
                Err(error) => {
                    note_refusal(&mut memory, &error);
                    let again = error.class() == FailureClass::Transient;
                    last = error;
                    if !again {
                        break;
                    }
                }
            }
        }
        Err(last)
    }

    /// The cluster's nodes, as the first that answers knows them.
    ///
    /// # Errors
    /// The last node's failure.
    pub(crate) async fn members(&self, sight: &Sight) -> Result<NodesReport, ClientError> {
        let mut last = ClientError::nobody(sight.answers.len());
        for answer in answering(sight) {
            let members = sight.nodes.nodes(&answer.url).await;
            self.metrics.node_called(NodeCall::Observe, members.is_ok());
            match members {
                // A copy that is behind lacks nodes, and what they keep.
                Ok(members) if members.current => return Ok(members),
                Ok(_) => {}
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Whether every stream finds room on that many nodes. A node that is told to leave is refused only by what the very next
    /// number makes impossible, and by then others may have left in vain.
    ///
    /// # Errors
    /// A refusal as nodes give it; or that nobody can say.
    pub(crate) async fn may_shrink_to(&self, sight: &Sight, nodes: usize) -> Result<(), ClientError> {
        let reports = sight.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let mut short = Vec::new();
        for (account, name) in scale::larger_than(nodes, reports) {
            // The first ones are named; who has that many is not asked about thousands of others.
            if short.len() >= scale::NAMED_MAX {
                short.push((name, nodes + 1));
                continue;
            }
            match self.entry(sight, account, name).await {
                StreamView::Present(stream) if stream.replicas() > nodes => short.push((name, stream.replicas())),
                StreamView::Present(_) | StreamView::Absent => {}
                StreamView::Unknown { .. } => return Err(ClientError::nobody(sight.answers.len())),
            }
        }
        match scale::too_few(nodes, &short) {
            Some(message) => Err(ClientError::Refused { status: 409, code: "too_few_nodes".to_owned(), message }),
            None => Ok(()),
        }
    }

    /// Tells the cluster that a node leaves, stays or is gone for good.
    ///
    /// # Errors
    /// The refusal, or the last node's failure.
    pub(crate) async fn order(&self, sight: &Sight, order: NodeOrder<'_>) -> Result<(), ClientError> {
        let fence = self.fence(sight).await?;
        let mut last = Err(ClientError::nobody(sight.answers.len()));
        for answer in answering(sight) {
            let (nodes, via) = (&sight.nodes, &answer.url);
            last = match order {
                NodeOrder::Leave(node) => nodes.leave(via, node, fence).await.map(|_| ()),
                NodeOrder::Stay(node) => nodes.stay(via, node, fence).await.map(|_| ()),
                NodeOrder::Forget(node) => nodes.forget(via, node, fence).await,
            };
            self.metrics.node_called(NodeCall::Membership, last.is_ok());
            if last.as_ref().err().is_none_or(|error| error.class() != FailureClass::Transient) {
                break;
            }
        }
        last
    }

    /// Gives every live fence back, so that a successor need not wait until it runs out. Best effort.
    pub(crate) async fn give_fences_back(&self) {
        let ask = FenceRequest { holder: self.holder.clone(), ttl_ms: 0 };
        let clusters: Vec<_> = {
            let clusters = self.clusters.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            clusters.values().map(Arc::clone).collect()
        };
        for memory in clusters {
            let mut memory = memory.lock().await;
            let held = memory.fence.take().is_some_and(|(since, _)| since.elapsed() < FENCE_TTL);
            let Some((_, sight)) = memory.round.take().filter(|_| held) else {
                continue;
            };
            for answer in answering(&sight) {
                match sight.nodes.fence(&answer.url, &ask).await {
                    Ok(_) => break,
                    Err(error) => debug!(node = %answer.name, %error, "fence not given back"),
                }
            }
        }
    }

    /// Sends a change, to `first` before all others, until a node takes it or refuses it for good.
    ///
    /// # Errors
    /// The refusal, or the last node's failure.
    pub(crate) async fn send(
        &self,
        sight: &Sight,
        first: Option<&str>,
        (account, name): (&str, &str),
        request: &Request,
    ) -> Result<(), ClientError> {
        let call = match request {
            Request::Put(_) => NodeCall::PutStream,
            Request::Delete(_) => NodeCall::DeleteStream,
            Request::Durability(_) => NodeCall::DurabilityStep,
            Request::Transfer(_) => NodeCall::Leadership,
        };
        let mut nodes: Vec<_> = answering(sight).collect();
        nodes.sort_by_key(|answer| first != Some(node_name(answer)));
        let mut result = Err(ClientError::nobody(sight.answers.len()));
        for answer in nodes {
            result = sight.nodes.send(&answer.url, account, name, request).await;
            self.metrics.node_called(call, result.is_ok());
            match &result {
                Err(error) if error.class() == FailureClass::Transient => {
                    debug!(node = %answer.name, %error, "change not taken; asking the next node");
                }
                _ => break,
            }
        }
        let memory = self.memory(&sight.key);
        let mut memory = memory.lock().await;
        // Whatever happened, what was seen before it is old.
        memory.changed = true;
        if let Err(error) = &result {
            note_refusal(&mut memory, error);
        }
        result
    }
}

/// The number at the end of a pod's name.
pub(crate) fn ordinal(pod: &str) -> Option<i32> {
    pod.rsplit_once('-')?.1.parse().ok()
}

/// Whom to ask: every pod there is, and every one that should be.
fn pod_targets(cluster: &str, replicas: i32, pods: Result<&[Pod], &String>) -> Vec<Target> {
    let found = pods.unwrap_or_default();
    let absent = |name: &String| !found.iter().any(|pod| pod.name_any() == *name);
    let missing = (0..replicas).map(|ordinal| format!("{cluster}-{ordinal}")).filter(absent).map(|name| {
        let why = pods.err().cloned().unwrap_or_else(|| "there is no such pod".to_owned());
        Target { url: Err(why), pod: Some(name) }
    });
    let there = found.iter().map(|pod| Target { url: pod_url(pod), pod: Some(pod.name_any()) });
    let mut targets: Vec<Target> = there.chain(missing).collect();
    targets.sort_by_key(|target| target.pod.as_deref().and_then(ordinal));
    targets
}

/// By address: names of pods are only known inside the cluster, and late.
fn pod_url(pod: &Pod) -> Result<String, String> {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
    let address = address.ok_or_else(|| "its pod has no address yet".to_owned())?;
    let ip: IpAddr = address.parse().map_err(|_| format!("its pod has the address {address:?}"))?;
    Ok(format!("http://{}", SocketAddr::new(ip, resources::HTTP_PORT)))
}

/// Nodes that answered this round. One that did not is not asked again at once.
fn answering(sight: &Sight) -> impl Iterator<Item = &NodeAnswer> {
    sight.answers.iter().filter(|answer| answer.report.is_ok())
}

fn node_name(answer: &NodeAnswer) -> &str {
    answer.report.as_ref().map_or(answer.name.as_str(), |report| report.node.as_str())
}

fn note_refusal(memory: &mut Memory, error: &ClientError) {
    match error.class() {
        FailureClass::Credentials => {
            memory.token_refused = Some(error.to_string());
            memory.token = None;
        }
        // Somebody else got a later number: ours is worth nothing.
        FailureClass::Overtaken => memory.fence = None,
        FailureClass::Transient | FailureClass::NotFound | FailureClass::Terminal => {}
    }
}

/// Names from the last published status: after a restart a silent node keeps its name.
fn known_names(cluster: &StreamCluster) -> BTreeMap<String, String> {
    let nodes = cluster.status.iter().flat_map(|status| &status.nodes);
    nodes.filter_map(|node| Some((node.url.clone(), node.name.clone()?))).collect()
}

/// The wall clock, for the planner.
pub(crate) fn now() -> Now {
    Now::from_unix_ms(jiff::Timestamp::now().as_millisecond())
}
