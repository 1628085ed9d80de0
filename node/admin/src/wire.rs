//! The admin API's JSON: what nodes answer and what they are asked to do.
//!
//! Readers ignore keys they do not know, so that a newer node can add some. Every mutating request carries the
//! `fence` number that it was planned under. The catalog refuses a number below the current one, which shuts out a
//! planner that has been superseded.

mod details;
mod durability;
mod lost;
mod memory;
#[doc(hidden)]
pub mod pause;
#[doc(hidden)]
pub mod removal;
#[doc(hidden)]
pub mod replay;
#[doc(hidden)]
pub mod streams;

use crate::{ReplicaPhase, ReplicaRole};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[doc(hidden)]
pub use self::details::FullReport;
pub use self::details::{Contents, DetailedReport, NodeDetails, OriginReport, RecoveryRecord, ReplicaDetails};
pub use self::durability::Durability;
pub use self::lost::is_lost;
pub use self::memory::{MemoryPressure, MemoryReport, NodeMemory, NodeResources};

/// `GET /v1/recovery`: what one node knows of every Raft group that it has a replica of.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryReport {
    /// The cluster's id, generated when it was bootstrapped.
    pub cluster_id: String,
    /// The node's name.
    pub node: String,
    /// The node's Raft incarnation; a number above 2^53, so text in JSON.
    #[serde(with = "id_text")]
    pub node_id: u64,
    /// The id of the node's current boot.
    pub boot_id: String,
    /// One entry per group with a replica here; the catalog's `stream` is empty.
    pub groups: Vec<GroupReport>,
    /// Free space on the store's file system; absent until it is first measured.
    #[serde(default)]
    pub space: Option<StoreSpace>,
    /// The cluster's format level, as this node knows it.
    #[serde(default = "first_level")]
    pub format_level: u16,
}

/// The format level of a node that reports none.
fn first_level() -> u16 {
    1
}

/// Free space on the file system of a node's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSpace {
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Bytes that must be free for new messages and streams.
    pub min_free_bytes: u64,
    /// Whether new messages and streams are rejected for lack of space. That ends a little above `min_free_bytes`.
    pub is_low: bool,
}

impl RecoveryReport {
    /// The report of a stream's group, if a replica of it is here.
    pub fn stream(&self, account: &str, stream: &str) -> Option<&GroupReport> {
        self.groups.iter().find(|group| group.account == account && group.stream == stream)
    }
}

/// One group, as the replica on the answering node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupReport {
    /// Group id.
    pub group: u64,
    /// Name of the stream; empty for the catalog.
    pub stream: String,
    /// Account of the stream.
    pub account: String,
    /// Role of this replica.
    pub role: ReplicaRole,
    /// Name of the leader this replica follows.
    #[serde(default)]
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// This replica's Raft log and store indexes.
    pub watermarks: Watermarks,
    /// Its newest snapshot.
    #[serde(default)]
    pub snapshot: Option<Snapshot>,
    /// Its recovery phase since the node started.
    pub phase: ReplicaPhase,
    /// Why it is in that phase, or else a problem that it has, such as a failed snapshot transfer.
    #[serde(default)]
    pub phase_why: Option<String>,
    /// The acknowledged messages that the stream has lost, as far as this replica knows. A loss is listed until the
    /// stream has moved past it, or an administrator has accepted it.
    #[serde(default)]
    pub losses: Vec<Loss>,
    /// The durability in effect on this replica.
    pub effective: Durability,
    /// The target durability in the group's Raft log.
    pub desired: Durability,
    /// What the group promises: its weakest voter's durability. The weakest there is, if this replica does not know it.
    pub promise: Durability,
    /// Generation of `desired`.
    pub generation: u64,
    /// Log index of that change: a replica that tightens must have persisted up to here.
    #[serde(default)]
    pub barrier: Option<u64>,
    /// Milliseconds since a quorum last answered; known at the leader only.
    #[serde(default)]
    pub quorum_acked_ms: Option<u64>,
    /// Voters of the group, with the durability that the Raft log records for each.
    #[serde(default)]
    pub voters: Vec<Voter>,
    /// The nodes of the learners: replicas that do not vote yet.
    #[serde(default)]
    pub learners: Vec<String>,
}

impl GroupReport {
    /// Whether the replica knows its group's promise. It does not before it has the membership and the first
    /// configuration, while it is quarantined or stopped, or as a leader that has applied no entry of its term. A known
    /// promise has the sync mode of a voter.
    #[doc(hidden)]
    pub fn knows_promise(&self) -> bool {
        let is_a_voters = self.voters.iter().any(|voter| voter.effective.sync_mode == self.promise.sync_mode);
        self.role != ReplicaRole::Unknown && is_a_voters
    }
}

/// How messages were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// Messages of an R1 stream are unreadable, or were lost with a damaged file.
    Damaged,
    /// The newest messages may be missing: too few replicas had them on disk when they stopped, as the sync mode allows.
    Unsynced,
}

/// One loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// How the messages were lost.
    pub kind: LossKind,
    /// The first affected sequence.
    pub first_seq: u64,
    /// The last affected sequence.
    pub last_seq: u64,
    /// The number of lost messages in that range; 0 if it is unknown.
    pub messages: u64,
    /// When it was noticed, RFC 3339.
    pub since: String,
    /// The cause as text. For damage, it has the file and the offset.
    pub why: String,
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, first_seq, last_seq, messages, since, why } = self;
        match kind {
            LossKind::Damaged if self.is_total() => write!(f, "all messages, noticed {since}"),
            LossKind::Damaged if first_seq == last_seq => write!(f, "message {first_seq} cannot be read: {why}"),
            LossKind::Damaged => {
                write!(f, "{messages} of the messages {first_seq} to {last_seq} cannot be read: {why}")
            }
            LossKind::Unsynced => {
                write!(f, "messages from sequence {first_seq} on that were published before {since} may be lost: {why}")
            }
        }
    }
}

/// One voter, as the group's Raft log records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// The node's name.
    pub node: String,
    /// The incarnation that votes.
    #[serde(with = "id_text")]
    pub node_id: u64,
    /// The durability in effect on that voter.
    pub effective: Durability,
    /// The generation at which it switched to that durability.
    pub generation: u64,
    /// The generation that it was granted, until it has completed the switch.
    #[serde(default)]
    pub granted: Option<u64>,
}

/// The Raft indexes of one replica. Each is the last entry in that state; `docs/ARCHITECTURE.md` defines them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermarks {
    /// No longer in the log.
    pub purged: u64,
    /// In the store's synced files, under a checkpoint.
    pub persisted: u64,
    /// Handed to the kernel by the store.
    pub stored: u64,
    /// In the store's memory.
    pub applied: u64,
    /// Known to be committed.
    pub committed: u64,
    /// In the log's memory.
    pub accepted: u64,
    /// Log bytes synced.
    pub synced: u64,
    /// Log bytes handed to the kernel.
    pub written: u64,
}

/// A snapshot; `async` if `persisted` was behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The last Raft index that it covers.
    pub index: u64,
    /// Whether it is ahead of the data on disk.
    pub r#async: bool,
    /// Entries between the data on disk and the snapshot.
    #[serde(default)]
    pub missing: u64,
}

impl std::fmt::Display for Durability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.sync_mode)?;
        if let Some(ms) = self.sync_interval_ms {
            write!(f, "({})", crate::GoDuration::from_millis(ms))?;
        }
        f.write_str(if self.allow_async_flush { "+async" } else { "+sync" })
    }
}

/// A stream's owner: the object that created or adopted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// UID of the object when it last wrote. Another UID under the same name is still the same
    /// owner, so an object that was deleted and applied again gets its data back: by adopting it.
    #[serde(default)]
    pub uid: String,
    /// Whether the stream existed before its owner. If so, unset fields keep the stream's values.
    #[serde(default)]
    pub adopted: bool,
}

impl Owner {
    /// Whether both name the same object, whenever it was created.
    pub fn same(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.name == other.name
    }

    /// Stands for an object in another namespace, which the observer may neither name nor adopt from. It is never sent
    /// to a node.
    #[doc(hidden)]
    pub fn hidden() -> Self {
        Self { namespace: "*".to_owned(), name: String::new(), uid: String::new(), adopted: false }
    }

    #[doc(hidden)]
    pub fn is_hidden(&self) -> bool {
        self.namespace == "*"
    }
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_hidden() {
            return f.write_str("an object in another namespace");
        }
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// `GET /v1/streams/{account}/{name}`: the catalog's entry; 404 if there is none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamReport {
    /// Account.
    pub account: String,
    /// Name.
    pub name: String,
    /// JetStream configuration, `headwater.` metadata included.
    pub config: Value,
    /// Its owner; absent if a NATS client created it.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// Counts accepted configurations, from 1.
    pub generation: u64,
    /// When it was created (RFC 3339).
    pub created: String,
}

/// `PUT /v1/streams/{account}/{name}`: creates or changes a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamPut {
    /// The whole JetStream configuration.
    pub config: Value,
    /// Its new owner.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// Generation of the entry that this change was planned from: 0 to create. Another one is
    /// refused (`stale_generation`), so a plan never overwrites what it has not seen.
    pub generation: u64,
    /// Fencing number.
    pub fence: u64,
}

/// `DELETE /v1/streams/{account}/{name}`: deletes a stream and its messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamDelete {
    /// The object that deletes it. The request is refused if the stream has another owner.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// Generation of the entry that the decision was made from; another one is refused.
    pub generation: u64,
    /// Fencing number.
    pub fence: u64,
}

/// `POST /v1/streams/{account}/{name}/durability/step`: one step of a durability change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurabilityStep {
    /// Generation of the change. A proposal's is the next one; an older one is refused.
    pub generation: u64,
    /// The replica that may switch; with `grant` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What to do.
    pub kind: DurabilityStepKind,
    /// The new setting; with `propose` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<Durability>,
    /// Fencing number.
    pub fence: u64,
}

/// Kinds of durability steps. Replicas report completion themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DurabilityStepKind {
    /// Put a new desired setting, and with it a barrier, into the group's log.
    Propose,
    /// Let one replica switch to it.
    Grant,
}

/// `POST /v1/leadership/transfer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadershipTransfer {
    /// Account of the stream.
    pub account: String,
    /// The stream; absent for every group that `from` leads.
    #[serde(default)]
    pub stream: Option<String>,
    /// Node that leads now; refused if it does not.
    pub from: String,
    /// Node that is to lead; absent lets `from` choose.
    #[serde(default)]
    pub to: Option<String>,
    /// Fencing number.
    pub fence: u64,
}

/// `POST /v1/groups/{id}/recover`: forces a group that has lost its quorum to continue from the surviving replicas.
/// Only an administrator sends it. It has no fence, because the catalog, which issues fences, may be that group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecover {
    /// The surviving nodes. The group continues from the one with the most advanced Raft log.
    pub voters: Vec<String>,
    /// Without it nothing is changed, and the answer says what would be lost.
    #[serde(default)]
    pub accept_loss: bool,
    /// Recover even if another reachable node has more entries.
    #[serde(default)]
    pub force: bool,
}

/// The answer to [`GroupRecover`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecovered {
    /// Whether it was done.
    pub done: bool,
    /// The group that was asked about.
    pub group: u64,
    /// The id of the group that replaces it. The catalog's Raft group keeps its id.
    #[serde(default)]
    pub goes_on_as: Option<u64>,
    /// Name of the stream; empty for the catalog.
    pub stream: String,
    /// The node whose Raft log the group continues from.
    pub source: String,
    /// The end of that node's log.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The removed voters. They rejoin a stream's group as new members, and the catalog's only with an empty store.
    pub given_up: Vec<String>,
    /// For the catalog: the streams that have all their replicas on those nodes, and are lost with them.
    #[serde(default)]
    pub lost_streams: Vec<String>,
    /// The number of entries that are known to have been acknowledged, and are lost.
    pub missing_entries: u64,
    /// Milliseconds since that node last heard from the group; absent if not since it started.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// What may be lost, as text.
    pub may_be_lost: String,
}

/// `POST /v1/maintenance`: keeps leadership away from the node; a restart ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// How long; 0 ends it.
    pub ttl_ms: u64,
    /// Fencing number.
    pub fence: u64,
}

/// `GET /v1/nodes`: the cluster's nodes, as the answering one knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodesReport {
    /// By name; nodes that were forgotten are not among them.
    pub nodes: Vec<NodeReport>,
    /// Whether the answering node leads the catalog, and so knows everything that was decided.
    #[serde(default)]
    pub current: bool,
    /// The cluster's format level. It rises once every node uses a newer one and has recovered.
    #[serde(default = "first_level")]
    pub format_level: u16,
}

impl NodesReport {
    /// What keeps the cluster from raising its format level, if some node supports a higher one.
    pub fn format_waits(&self) -> Option<String> {
        let next =
            self.nodes.iter().filter_map(|node| node.format_level).max().filter(|max| *max > self.format_level)?;
        let waits = self.nodes.iter().filter_map(|node| match node.format_level {
            None => Some(format!("{} to be up", node.name)),
            Some(level) if level <= self.format_level => Some(format!("{}, which uses {level} at most", node.name)),
            Some(_) => None,
        });
        let waits: Vec<String> = waits.collect();
        let waits = if waits.is_empty() { "every replica to recover".to_owned() } else { waits.join("; ") };
        Some(format!("format level {} is in use; {next} waits for {waits}", self.format_level))
    }
}

/// One node of the cluster: an entry of [`NodesReport`], and the answer to `GET /v1/nodes/{name}`, to
/// `POST /v1/nodes/{name}/leave` and to `…/stay`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Its name.
    pub name: String,
    /// Its Raft incarnation: it changes each time that the node starts with an empty store.
    #[serde(with = "id_text")]
    pub node_id: u64,
    /// Whether it is active or being decommissioned.
    pub state: NodeState,
    /// `host:port` for NATS clients.
    pub client: String,
    /// `host:port` for other nodes.
    pub cluster: String,
    /// Base address of its admin API.
    pub admin: String,
    /// Whether the answering node has a link to it.
    pub up: bool,
    /// Streams with a replica there.
    pub replicas: u64,
    /// Its role in the catalog's Raft group.
    pub catalogue: CatalogueRole,
    /// While it is leaving: the first few streams that are still on it, and what each waits for.
    #[serde(default)]
    pub waits: Vec<StreamWait>,
    /// Its Headwater version. This and `format_level` are absent while the answering node has no link to it.
    #[serde(default)]
    pub version: Option<String>,
    /// The highest format level that it uses.
    #[serde(default)]
    pub format_level: Option<u16>,
    /// Why the answering node refuses to talk to it.
    #[serde(default)]
    pub refused: Option<String>,
}

impl NodeReport {
    /// Whether its decommissioning is complete, so that it may be stopped permanently and forgotten.
    pub fn has_left(&self) -> bool {
        self.state == NodeState::Leaving && self.replicas == 0 && self.catalogue != CatalogueRole::Voter
    }
}

/// Whether a node is active or being decommissioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It may get replicas.
    Active,
    /// It gets no new replicas, and its existing ones move to other nodes.
    Leaving,
}

/// A node's role in the catalog's Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CatalogueRole {
    /// It votes.
    Voter,
    /// It gets every change, without a vote.
    Learner,
    /// It is about to become a member.
    None,
}

/// A stream that has not left a node yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamWait {
    /// Account of the stream.
    pub account: String,
    /// The stream.
    pub stream: String,
    /// What it waits for, as text.
    pub why: String,
}

/// `POST /v1/nodes/{name}/leave`: its replicas and its vote in the catalog move to other nodes; refused
/// (`too_few_nodes`) if those would be too few for a stream. `POST /v1/nodes/{name}/stay` cancels that.
/// `DELETE /v1/nodes/{name}` forgets a node that [has left](NodeReport::has_left) and is stopped. If it is started
/// again, it exits; at the start after that one, it erases its store and joins as a new node. All three requests are
/// idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    /// Fencing number.
    pub fence: u64,
}

/// `POST /v1/fence`: asks for the next fencing number, or renews the caller's fence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceRequest {
    /// The caller's name.
    pub holder: String,
    /// How long the fence lasts unless it is renewed.
    pub ttl_ms: u64,
}

/// The current fence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Its number; mutating calls with a lower one are refused.
    pub number: u64,
    /// The name of its holder.
    #[serde(default)]
    pub holder: String,
    /// How long it lasts.
    #[serde(default)]
    pub ttl_ms: u64,
}

/// `GET /v1/restart-check`: whether restarting the node is safe now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartCheck {
    /// Whether it is.
    pub safe: bool,
    /// Why not, per group.
    #[serde(default)]
    pub blocked: Vec<RestartRisk>,
}

/// The machine-readable kind of a [`RestartRisk`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RiskKind {
    /// The group has so few replicas that any restart of this node interrupts it; the other one, if there is one, is
    /// healthy. Waiting changes nothing.
    FewReplicas,
    /// Other replicas are down, recovering or behind: it is safe once they are back.
    OthersUnfit,
    /// Not known, which counts as unsafe.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Why a restart would hurt a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartRisk {
    /// Group id.
    pub group: u64,
    /// Name of the stream; empty for the catalog.
    pub stream: String,
    /// Account of the stream.
    pub account: String,
    /// The kind of risk.
    #[serde(default)]
    pub kind: RiskKind,
    /// The risk, as text.
    pub why: String,
}

/// Body of every answer with status 4xx or 5xx.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// A machine-readable code, such as `stale_fence`.
    pub code: String,
    /// A human-readable explanation.
    pub message: String,
}

/// 64-bit ids as text: many JSON readers round numbers above 2^53. Numbers are read too.
mod id_text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's `with` passes a reference")]
    pub(super) fn serialize<S: Serializer>(id: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Id {
        Number(u64),
        Text(String),
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        match Id::deserialize(from)? {
            Id::Number(id) => Ok(id),
            Id::Text(text) => text.parse().map_err(de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_left_when_nothing_needs_it() {
        let stays = NodeReport {
            name: "n4".into(),
            node_id: 7,
            state: NodeState::Active,
            client: String::new(),
            cluster: String::new(),
            admin: String::new(),
            up: false,
            replicas: 0,
            catalogue: CatalogueRole::Learner,
            waits: Vec::new(),
            version: None,
            format_level: None,
            refused: None,
        };
        let left = NodeReport { state: NodeState::Leaving, ..stays.clone() };
        assert!(left.has_left() && !stays.has_left());
        assert!(!NodeReport { replicas: 1, ..left.clone() }.has_left());
        assert!(!NodeReport { catalogue: CatalogueRole::Voter, ..left }.has_left());
    }

    #[test]
    fn a_pending_format_level_says_what_it_waits_for() {
        let message = |levels: &[Option<u16>]| {
            let node = |(n, level): (usize, &Option<u16>)| {
                let node = serde_json::json!({"name": format!("n{n}"), "node_id": 1, "state": "active", "client": "", "cluster": "",
                    "admin": "", "up": true, "replicas": 0, "catalogue": "voter", "format_level": level});
                serde_json::from_value(node).unwrap()
            };
            let nodes = (1..).zip(levels).map(node).collect();
            NodesReport { nodes, current: true, format_level: 1 }.format_waits()
        };
        assert_eq!(message(&[Some(1), None, Some(1)]), None);
        for (levels, waits) in [
            ([Some(2), Some(1), None], "n2, which uses 1 at most; n3 to be up"),
            ([Some(2), Some(2), Some(2)], "every replica to recover"),
        ] {
            assert_eq!(message(&levels).unwrap(), format!("format level 1 is in use; 2 waits for {waits}"));
        }
    }

    #[test]
    fn ids_are_text_and_read_as_either() {
        let voter = Voter {
            node: "n1".into(),
            node_id: u64::MAX,
            effective: Durability::from_config(&Value::Null),
            generation: 1,
            granted: None,
        };
        let json = serde_json::to_value(&voter).unwrap();
        assert_eq!(json["node_id"], "18446744073709551615");
        assert_eq!(serde_json::from_value::<Voter>(json.clone()).unwrap(), voter);
        let mut number = json;
        number["node_id"] = 7.into();
        assert_eq!(serde_json::from_value::<Voter>(number).unwrap().node_id, 7);
    }
}
