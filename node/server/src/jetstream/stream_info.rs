//! `STREAM.INFO`, `NAMES` and `LIST`: streams as their leaders describe them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::catalog::{StreamEntry, StreamKey};
use headwater_core::durability::DurabilityState;
use headwater_core::ids::{Account, Generation, RaftNodeId, StreamSeq};
use headwater_core::memory::{MemoryBudget, details};
use headwater_core::replica::is_stricter;
use headwater_core::stream::{Records, StorageKind};
use headwater_core::subject_index::SubjectListing;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::origins::{Alternate, OriginsInfo, WithOrigins};
use headwater_protocol::api::page::{
    LIST_LIMIT, NAMES_LIMIT, Page, SUBJECTS_LIMIT, StreamListRequest, StreamNamesResponse,
};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::{ClusterInfo, StreamInfo, StreamInfoRequest, StreamInfoResponse, StreamState};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::api::{dead_letters, envelope, error, held_letters, parse_optional_body};
use headwater_protocol::rfc3339::ApiTime;
use headwater_protocol::subject;
use headwater_replica::{Replica, View};
use headwater_transport::NodeTransport;

use super::api::{Answer, ok};
use super::large_replies::{ReplyMemory, SHORT_BYTES_MAX};
use super::streams::leader_of;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::{InfoQuery, TargetQuery};
use crate::runtime::join_sliced;
use crate::shard::LocalStreams;
use crate::shard::routes::LeaderLocation;

/// How long a create or update waits for the stream to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an update waits for stricter durability to take effect. Clients time out after 5 s.
const DURABILITY_TIMEOUT: Duration = Duration::from_secs(4);
/// About what a name takes in a page.
const NAME_BYTES: usize = 24;
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a description waits for a stream that is starting or adopting a configuration.
const STARTING_TIMEOUT: Duration = Duration::from_secs(1);

type Description = WithOrigins<StreamInfo>;

#[derive(serde::Serialize)]
struct ListResponse {
    #[serde(flatten)]
    page: Page,
    streams: Vec<Description>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

/// Describes the streams that are led here, and asks other leaders for theirs.
pub(crate) struct StreamInfos {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) budget: Arc<MemoryBudget>,
    /// The JetStream domain, or empty.
    pub(crate) domain: String,
}

impl StreamInfos {
    /// Waits until the stream's leader has applied the entry's generation, and describes the stream.
    ///
    /// After a change to stricter durability, this also waits until acknowledgements use the new settings. That wait
    /// has a timeout, because a replica may be down.
    pub(crate) async fn ready_info(&self, account: &Account, entry: &StreamEntry) -> Result<Description, ApiError> {
        let config = self.meta.config_in(entry)?;
        let started = Instant::now();
        let mut deadline = started + READY_TIMEOUT;
        loop {
            let info = self.ask(account, &entry.key.name).await;
            if let Some(WithOrigins { info, origins }) = info
                // An in-memory stream has a later creation time once it has started again.
                && (info.created == ApiTime::from_ns(entry.created.get()) || entry.is_in_memory())
            {
                // An interest stream keeps messages for a copier only after their first contact.
                let is_connecting = origins.iter().any(|o| o.external.is_none() && o.active < 0 && o.error.is_none());
                let pending = info.config.metadata.get(PENDING_KEY);
                if pending.is_some_and(|what| what == APPLYING) {
                    deadline = Instant::now() + READY_TIMEOUT;
                }
                if Generation::new(generation_of(&info)) >= entry.generation
                    && (pending.is_none() || started.elapsed() >= DURABILITY_TIMEOUT)
                    && (!is_connecting || started.elapsed() >= PEER_TIMEOUT)
                {
                    // A later update may have been applied too, but the answer is about this one.
                    return Ok(WithOrigins { info: StreamInfo { config: config.api.for_response(), ..info }, origins });
                }
            }
            // The change is in the catalog, so the error must not say that it was rejected.
            if Instant::now() >= deadline || self.meta.read(|c| c.stream(entry.id).is_none()) {
                return Err(error::outcome_unknown());
            }
            self.streams.routes().progress(Some(entry.id)).await;
        }
    }

    /// Describes a stream that is led here, for a peer.
    pub(crate) async fn serve_info(&self, account: &Account, stream: &str) -> Option<Description> {
        let LeaderLocation::Here(replica) = self.await_leader(account, stream).await else { return None };
        self.describe_settled(replica).await
    }

    /// Whether a source that `target` lists has a consumer that names it, or holds letters for it. That is assumed of
    /// a source whose leader gives no answer, as in a failover or in release 0.2.0.
    pub(super) async fn may_need_target(&self, account: &Account, target: &StreamConfig) -> bool {
        let sources: BTreeSet<_> = dead_letters::sources(target).collect();
        let mut answers = Vec::new();
        for source in sources {
            if self.meta.stream_id(account, source).is_some() {
                let query = TargetQuery { source: source.to_owned(), target: target.name.clone() };
                answers.push(self.ask_about_target(account, query));
            }
        }
        join_sliced(answers).await.contains(&true)
    }

    async fn ask_about_target(&self, account: &Account, query: TargetQuery) -> bool {
        match self.await_leader(account, &query.source).await {
            LeaderLocation::Here(replica) => needs_target(&replica, &query.target),
            LeaderLocation::Node(node) => {
                peer::call_in(&self.transport, account, node, &query, PEER_TIMEOUT).await.unwrap_or(true)
            }
            LeaderLocation::Unavailable => true,
        }
    }

    /// Answers for a source that is led here.
    pub(crate) async fn serve_target_query(&self, account: &Account, query: &TargetQuery) -> Option<bool> {
        let LeaderLocation::Here(replica) = self.await_leader(account, &query.source).await else { return None };
        Some(needs_target(&replica, &query.target))
    }

    /// One page of the names that a request selects.
    pub(super) async fn page_of_names(
        &self,
        account: &Account,
        request: &StreamListRequest,
        limit: usize,
    ) -> (Page, Vec<String>) {
        let filter = request.subject.as_bytes();
        let is_wanted = |entry: &StreamEntry| {
            entry.key.account == account.as_str()
                && (filter.is_empty() || entry.subjects.iter().any(|s| subject::overlaps(s.as_bytes(), filter)))
        };
        let mut all = self.meta.scan_streams(|_, entry| is_wanted(entry).then(|| entry.key.name.clone())).await;
        all.sort_unstable();
        // A stream may have been recreated during the scan.
        all.dedup();
        let page = Page::new(all.len(), request.offset, limit);
        (page, page.of(&all).to_vec())
    }

    /// Reserves for the names that a scan of the catalog collects.
    async fn reserve_for_scan(&self, memory: &mut ReplyMemory<'_>) -> Result<(), ApiError> {
        // SDKs look a subject up when they subscribe, which must not wait behind large replies.
        memory.reserve(SHORT_BYTES_MAX.min(self.meta.read(|catalog| catalog.stream_count()) * NAME_BYTES)).await
    }

    pub(super) async fn names(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        payload: &[u8],
        memory: &mut ReplyMemory<'_>,
    ) -> Answer {
        self.reserve_for_scan(memory).await?;
        let (page, streams) = self.page_of_names(account, &parse_optional_body(payload)?, NAMES_LIMIT).await;
        ok(route, &StreamNamesResponse { page, streams })
    }

    /// Descriptions of these streams, and the names of those whose leader did not answer.
    pub(super) async fn gather(&self, account: &Account, names: Vec<String>) -> (Vec<Description>, Vec<String>) {
        let answers = join_sliced(names.iter().map(|name| self.ask(account, name)).collect()).await;
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for (name, info) in names.into_iter().zip(answers) {
            match info {
                Some(info) => found.push(info.map(without_internals)),
                None => missing.push(name),
            }
        }
        (found, missing)
    }

    pub(super) async fn list(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        payload: &[u8],
        memory: &mut ReplyMemory<'_>,
    ) -> Answer {
        let request = parse_optional_body(payload)?;
        self.reserve_for_scan(memory).await?;
        let (page, names) = loop {
            let (page, names, bytes) = self.page_to_describe(account, &request).await;
            if let Some(names) = memory.reserve_or_drop(bytes, names).await? {
                break (page, names);
            }
        };
        let (streams, missing) = self.gather(account, names).await;
        let kind = route.response_type();
        Ok(memory.build(move || envelope::success(kind, &ListResponse { page, streams, missing })).await)
    }

    /// Also returns about the size of the descriptions.
    async fn page_to_describe(&self, account: &Account, request: &StreamListRequest) -> (Page, Vec<String>, usize) {
        let (mut page, mut names) = self.page_of_names(account, request, LIST_LIMIT).await;
        let bytes = super::pages::end_early(&mut page, &mut names, &self.budget, |name| {
            let key = StreamKey::new(account.as_str(), name);
            self.meta.read(|c| c.stream_by_name(&key).map_or(0, |entry| entry.config.to_string().len()))
        });
        (page, names, bytes)
    }

    pub(super) async fn info(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        stream: &str,
        payload: &[u8],
        memory: &mut ReplyMemory<'_>,
    ) -> Answer {
        let request = match StreamInfoRequest::parse(payload) {
            Err(_) if held_letters::is_requested(payload) => return self.held_letters(account, route, stream).await,
            parsed => parsed?,
        };
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        // A description would show the applied configuration as if it were the desired one.
        self.meta.config_named(account, stream)?;
        memory.reserve(replica.read(|view| view.state.config_json().len())).await?;
        if request.deleted_details || !request.subjects_filter.is_empty() {
            return Box::pin(self.info_with_details(&replica, route, &request, memory)).await;
        }
        let mut info = self.describe(&replica).await.ok_or(error::CLUSTER_NOT_AVAILABLE)?;
        info.cluster = self.with_leader(info.cluster);
        let info = StreamInfoResponse { page: Page::new(0, 0, 0), info: without_internals(info) };
        ok(route, &WithOrigins { info, origins: self.origins_and_alternates(&replica) })
    }

    async fn held_letters(&self, account: &Account, route: &ApiRoute<'_>, stream: &str) -> Answer {
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        replica.between_entries().await;
        let targets = replica.dead_letter_status().targets.into_iter().filter(|target| target.messages > 0);
        let dead_letters_held = targets.map(|target| (target.stream, target.messages)).collect();
        ok(route, &held_letters::Response { dead_letters_held })
    }

    /// As in nats-server, `STREAM.INFO` is the only response in which a standalone node names itself as the leader.
    fn with_leader(&self, cluster: Option<ClusterInfo>) -> Option<ClusterInfo> {
        cluster.or_else(|| Some(ClusterInfo { leader: self.nodes.own_name().to_owned(), ..ClusterInfo::default() }))
    }

    fn origins_and_alternates(&self, replica: &Replica) -> OriginsInfo {
        let (spec, mut origins) = (replica.spec(), self.streams.copies().describe(replica));
        let mirrors = self.streams.copies().mirror_names(&Account::new(&spec.account), &spec.name);
        if self.nodes.is_clustered() && !mirrors.is_empty() {
            let names = [spec.name.clone()].into_iter().chain(mirrors);
            origins.alternates =
                names.map(|name| Alternate { name, cluster: self.nodes.cluster_name().to_owned() }).collect();
        }
        origins
    }

    /// Lists subjects in slices.
    async fn info_with_details(
        &self,
        replica: &Replica,
        route: &ApiRoute<'_>,
        request: &StreamInfoRequest,
        memory: &mut ReplyMemory<'_>,
    ) -> Answer {
        let (filter, offset) = (request.subjects_filter.as_bytes(), request.offset);
        let bytes_max = details::subjects_bytes_max(self.budget.limit());
        let new_listing = || {
            (!filter.is_empty())
                .then(|| SubjectListing::new(filter, usize::try_from(offset).unwrap_or(0), SUBJECTS_LIMIT, bytes_max))
        };
        let mut listing = new_listing();
        let is_large = replica.read_in_slices(|view, budget| {
            let is_listed = listing.as_mut().is_none_or(|listing| listing.advance(view.state.subjects(), budget));
            let deleted = if request.deleted_details { view.state.counts().num_deleted as usize } else { 0 };
            let is_large = details::is_large(deleted + listing.as_ref().map_or(0, SubjectListing::held));
            (is_listed || is_large).then_some(is_large)
        });
        if is_large.await.ok_or(error::CLUSTER_NOT_AVAILABLE)? {
            // Drop the partial listing, so that it takes no memory during the wait.
            listing = new_listing();
            let bytes = replica.read(|View { state, .. }| {
                let subjects = if filter.is_empty() { 0 } else { state.subjects().estimated_bytes().min(bytes_max) };
                let deleted = if request.deleted_details { state.counts().num_deleted } else { 0 };
                let deleted = deleted.min(details::deleted_max(self.budget.limit())) as usize;
                state.config_json().len() + subjects + deleted * size_of::<u64>()
            });
            memory.reserve(bytes).await?;
        }
        let found = replica.read_in_slices(|view, budget| {
            let is_listed = listing.as_mut().is_none_or(|listing| listing.advance(view.state.subjects(), budget));
            (is_listed && can_describe(view))
                .then(|| Some((describe_view(view)?, request.deleted_details.then(|| view.state.deleted().clone()))))
        });
        let (mut info, deleted) = found.await.flatten().ok_or(error::CLUSTER_NOT_AVAILABLE)?;
        let max = details::deleted_max(self.budget.limit());
        if deleted.is_some() && info.state.num_deleted > max {
            let count = info.state.num_deleted;
            return Err(error::stream_general(format!(
                "deleted_details lists at most {max} sequences on this node, and the stream has {count}"
            )));
        }
        info.cluster = self.with_leader(self.nodes.cluster_of(replica));
        info.domain.clone_from(&self.domain);
        let (response_type, origins) = (route.response_type(), self.origins_and_alternates(replica));
        let encode = move || {
            let mut page =
                listing.as_ref().map_or(Page::new(0, 0, 0), |listing| Page::of_subjects(listing.total(), offset));
            let subjects = listing.into_iter().flat_map(SubjectListing::into_page);
            info.state.subjects =
                subjects.map(|(subject, count)| (String::from_utf8_lossy(&subject).into_owned(), count)).collect();
            // Some clients advance by the limit, others by the subjects they got.
            if page.offset.saturating_add(info.state.subjects.len()) < page.total {
                page.limit = info.state.subjects.len().max(1);
            }
            info.state.deleted = deleted.into_iter().flatten().collect();
            let info = StreamInfoResponse { page, info: without_internals(info) };
            envelope::success(response_type, &WithOrigins { info, origins })
        };
        Ok(memory.build(encode).await)
    }

    /// The stream's leader. Waits briefly while the stream is created, opened or reconfigured on this node.
    async fn await_leader(&self, account: &Account, stream: &str) -> LeaderLocation {
        let deadline = Instant::now() + STARTING_TIMEOUT;
        loop {
            let id = self.meta.stream_id(account, stream);
            let leader = id.map_or(LeaderLocation::Unavailable, |id| self.streams.leader(id));
            let waits = id.is_none_or(|id| match &leader {
                LeaderLocation::Here(replica) => {
                    let wanted = self.meta.read(|c| c.stream(id).map(|entry| entry.generation));
                    !replica.has_leader_lease() || Some(replica.read(|view| view.state.generation())) < wanted
                }
                LeaderLocation::Node(_) => false,
                LeaderLocation::Unavailable => {
                    !self.streams.routes().has_reconciled(id) || self.streams.replicas().is_starting(id)
                }
            });
            if !waits || Instant::now() >= deadline {
                return leader;
            }
            self.streams.routes().progress(id).await;
        }
    }

    /// Gets a stream's description from its leader. The description includes the internal metadata keys.
    async fn ask(&self, account: &Account, stream: &str) -> Option<Description> {
        let created = self.meta.read(|c| Some(c.stream_by_name(&StreamKey::new(account.as_str(), stream))?.created))?;
        let info = match self.await_leader(account, stream).await {
            LeaderLocation::Here(replica) => self.describe_settled(replica).await,
            LeaderLocation::Node(node) => {
                peer::call_in(&self.transport, account, node, &InfoQuery(stream.to_owned()), PEER_TIMEOUT).await.ok()
            }
            LeaderLocation::Unavailable => None,
        };
        // A node whose catalog is behind describes a deleted stream of the same name.
        info.filter(|found| found.info.created >= ApiTime::from_ns(created.get()))
    }

    async fn describe_settled(&self, replica: Replica) -> Option<Description> {
        if !replica.has_leader_lease() {
            return None;
        }
        let mut info = self.describe(&replica).await?;
        let wanted = self.meta.read(|c| c.stream(replica.spec().stream).map(|entry| entry.generation));
        if replica.read(|view| view.state.is_applying() && Some(view.state.generation()) < wanted) {
            info.config.metadata.insert(PENDING_KEY.to_owned(), APPLYING.to_owned());
        }
        replica.settled().await.then(|| WithOrigins { info, origins: self.streams.copies().describe(&replica) })
    }

    /// Describes a stream that is led here; `None` before its configuration is applied.
    /// During a large entry, it shows the stream as it was before.
    async fn describe(&self, replica: &Replica) -> Option<StreamInfo> {
        loop {
            match replica.read(|view| {
                if can_describe(view) { Ok(describe_view(view)) } else { Err(view.store.take_pending_read()) }
            }) {
                Ok(info) => {
                    let (cluster, domain) = (self.nodes.cluster_of(replica), self.domain.clone());
                    return Some(StreamInfo { cluster, domain, ..info? });
                }
                Err(Some(read)) => read.await,
                Err(None) => tokio::task::yield_now().await,
            }
        }
    }
}

/// Internal metadata key for the generation of the configuration in a leader's description. Clients never see it.
const GENERATION_KEY: &str = "_headwater.generation";
/// Internal metadata key. It is set while the stream still acknowledges with weaker durability than its configuration
/// says.
const PENDING_KEY: &str = "_headwater.pending";
/// The value of [`PENDING_KEY`] while a large entry delays a new configuration. The key is reused because older builds
/// hide it from clients, and would show a new one.
const APPLYING: &str = "applying";

fn generation_of(info: &StreamInfo) -> u64 {
    info.config.metadata.get(GENERATION_KEY).and_then(|g| g.parse().ok()).unwrap_or(0)
}

fn without_internals(mut info: StreamInfo) -> StreamInfo {
    info.config.metadata.remove(GENERATION_KEY);
    info.config.metadata.remove(PENDING_KEY);
    info
}

fn needs_target(source: &Replica, target: &str) -> bool {
    source.read(|view| {
        let consumers = view.state.consumers();
        consumers.letters().queue(target).is_some()
            || consumers.iter().any(|(_, consumer)| consumer.config().dead_letter_stream.as_deref() == Some(target))
    })
}

/// Whether the first message, whose time a description shows, is in memory.
fn can_describe(view: &View<'_>) -> bool {
    view.state.messages() == 0 || view.store.is_first_time_ready(view.state.first_seq())
}

/// Whether a voter has yet to switch to a stricter mode. A setting without effect, such as the flush mode of an R1
/// stream, does not count, because no planner rolls it out.
fn awaits_stricter_mode(modes: &DurabilityState, voters: Vec<RaftNodeId>, storage: StorageKind) -> bool {
    let is_replicated = voters.len() > 1;
    let [desired, promise] =
        [modes.desired(), modes.promise(voters)].map(|mode| mode.effective(is_replicated, storage).durability);
    is_stricter(desired, promise)
}

fn describe_view(view: &View<'_>) -> Option<StreamInfo> {
    let state = view.state;
    if state.generation().get() == 0 {
        return None;
    }
    let config: StreamConfig = serde_json::from_str(state.config_json()).ok()?;
    let mut config = config.for_response();
    // An older build let clients set this key.
    config.metadata.remove(PENDING_KEY);
    config.metadata.insert(GENERATION_KEY.to_owned(), state.generation().get().to_string());
    if awaits_stricter_mode(state.durability(), view.voters(), state.settings().storage) {
        config.metadata.insert(PENDING_KEY.to_owned(), String::new());
    }
    let counts = state.counts();
    let time = |seq: StreamSeq| {
        // An unreadable message gets the default time. The replica's phase reports the corruption.
        view.store.first_time(seq).map_or(ApiTime::default(), |time| ApiTime::from_ns(time.get()))
    };
    let first_ts = if counts.messages == 0 { ApiTime::default() } else { time(StreamSeq::new(counts.first_seq)) };
    let last_ts = if counts.last_ts.get() == 0 { ApiTime::default() } else { ApiTime::from_ns(counts.last_ts.get()) };
    let api_state = StreamState {
        messages: counts.messages,
        bytes: counts.bytes,
        first_seq: counts.first_seq,
        first_ts,
        last_seq: counts.last_seq,
        last_ts,
        num_subjects: counts.num_subjects,
        subjects: BTreeMap::new(),
        num_deleted: counts.num_deleted,
        deleted: Vec::new(),
        consumer_count: state.consumer_count() as u64,
    };

    let info = StreamInfo {
        config,
        created: ApiTime::from_ns(state.created().get()),
        state: api_state,
        domain: String::new(),
        cluster: None,
        ts: ApiTime::from_ns(headwater_host::clock::now().get()),
    };
    Some(info)
}

#[cfg(test)]
mod tests {
    use headwater_core::durability::{Durability, DurabilityCommand, FlushMode};
    use headwater_core::ids::LogIndex;

    use super::*;

    #[test]
    fn an_update_does_not_wait_for_a_flush_mode_without_effect() {
        let awaits = |replicas: u64, storage| {
            let voters = Vec::from_iter((1..=replicas).map(RaftNodeId::new));
            let mut modes = DurabilityState::new(Durability::default(), Generation::new(1));
            let desired = Durability { flush: FlushMode::Sync, ..Durability::default() };
            let change = DurabilityCommand::Change { desired, generation: Generation::new(2), voters: voters.clone() };
            modes.apply(LogIndex::new(1), &change);
            awaits_stricter_mode(&modes, voters, storage)
        };
        assert!(awaits(3, StorageKind::File));
        assert!(!awaits(1, StorageKind::File));
        assert!(!awaits(3, StorageKind::Memory));
    }
}
