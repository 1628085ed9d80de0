//! `Consumer`: a durable consumer of a stream.
//!
//! Fields that a Stream also has take their validation from it when the CRD is generated.

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]
#![expect(clippy::duplicated_attributes, reason = "printer columns share types and priorities")]

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AdoptionPolicy, ClusterRef, Condition, DeletionPolicy, StreamSpec, UpdatePolicy, units};

const NAME: &str = r"^[^\s.*>/\\]+$";
const SUBJECT: &str = r"^[^\s.]+(\.[^\s.]+)*$";

/// A durable consumer of a stream in a Headwater cluster.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "Consumer",
    plural = "consumers",
    shortname = "hcon",
    category = "headwater",
    namespaced,
    status = "ConsumerStatus",
    derive = "PartialEq",
    doc = "A durable consumer of a stream in a Headwater cluster.",
    selectable = ".spec.clusterRef.namespace",
    selectable = ".spec.clusterRef.name",
    selectable = ".spec.streamName",
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Status", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Stream", type_ = "string", json_path = ".spec.streamName"),
    printcolumn(name = "Pending", type_ = "integer", json_path = ".status.pending"),
    printcolumn(name = "Ack-Pending", type_ = "integer", json_path = ".status.ackPending"),
    printcolumn(name = "Oldest-Undelivered", type_ = "date", json_path = ".status.oldestUndelivered"),
    printcolumn(name = "Oldest-Unacked", type_ = "date", json_path = ".status.oldestUnacknowledged"),
    printcolumn(name = "Dead-Letters-Held", type_ = "integer", json_path = ".status.deadLettersHeld"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Name-On-Server", type_ = "string", json_path = ".status.name", priority = 1),
    printcolumn(name = "Account", type_ = "string", json_path = ".*.account", priority = 1),
    printcolumn(name = "Redelivered", type_ = "integer", json_path = ".status.redelivered", priority = 1),
    printcolumn(name = "Observed", type_ = "date", json_path = ".status.observedAt", priority = 1),
    printcolumn(
        name = "Dead-Letter-Error",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="DeadLettersHeld")].message"#,
        priority = 1
    )
)]
#[x_kube(
    validation = Rule::new(
        "self.streamName == oldSelf.streamName"
    ).message("streamName is immutable").field_path(".streamName"),
    validation = Rule::new(
        "!(has(self.filterSubject) && has(self.filterSubjects))"
    ).message("filterSubject cannot be combined with filterSubjects").field_path(".filterSubject"),
    validation = Rule::new(
        "(has(self.deliverPolicy) && self.deliverPolicy == 'byStartSequence') == has(self.optStartSeq)"
    ).message("optStartSeq is required with deliverPolicy: byStartSequence, and only then").field_path(".optStartSeq"),
    validation = Rule::new(
        "(has(self.deliverPolicy) && self.deliverPolicy == 'byStartTime') == has(self.optStartTime)"
    ).message("optStartTime is required with deliverPolicy: byStartTime, and only then").field_path(".optStartTime"),
    validation = Rule::new(
        "!has(self.ackWait) || !has(self.backoff) || size(self.backoff) == 0 || self.ackWait == self.backoff[0]"
    ).message("ackWait must be unset or equal the first entry of backoff, which replaces it").field_path(".ackWait"),
    validation = Rule::new(
        "!has(self.orderKey) || ((!has(self.ackPolicy) || self.ackPolicy == 'explicit') \
         && (!has(self.deliverPolicy) || self.deliverPolicy != 'lastPerSubject'))"
    ).message("orderKey needs ackPolicy: explicit, and a deliverPolicy other than lastPerSubject").field_path(".orderKey"),
    validation = Rule::new(
        "!has(self.deadLetterStream) || size(self.deadLetterStream) == 0 \
         || ((!has(self.ackPolicy) || self.ackPolicy == 'explicit') \
         && (!has(self.deliverPolicy) || self.deliverPolicy != 'lastPerSubject'))"
    ).message("deadLetterStream needs ackPolicy: explicit, and a deliverPolicy other than lastPerSubject").field_path(".deadLetterStream"),
    validation = Rule::new(
        "!has(self.deadLetterStream) || self.deadLetterStream != self.streamName"
    ).message("deadLetterStream cannot be the consumer's own stream").field_path(".deadLetterStream")
)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerSpec {
    /// The StreamCluster that hosts this consumer. Immutable.
    #[serde(default)]
    pub cluster_ref: ClusterRef,

    /// Name, on the server, of the account that holds the stream. Immutable. Default: `$G`, or the one
    /// that a StreamCluster in another namespace binds this namespace to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,

    /// Name of the stream in JetStream, which can differ from the name of its Stream object. Immutable.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 255), regex(pattern = NAME))]
    pub stream_name: String,

    /// Name of the consumer in JetStream. Immutable. Default: the object's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = NAME))]
    pub durable_name: Option<String>,

    /// Free text, kept with the consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,

    /// Key-value pairs kept with the consumer. Keys starting with `headwater.` or `_nats.` are reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,

    /// Where delivery starts. Fixed at creation. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_policy: Option<DeliverPolicy>,

    /// First sequence, with `deliverPolicy: byStartSequence`. Fixed at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub opt_start_seq: Option<i64>,

    /// Start time (RFC 3339), with `deliverPolicy: byStartTime`. Fixed at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), extend("format" = "date-time"))]
    pub opt_start_time: Option<String>,

    /// Deliver only messages that match this subject. Default: all messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = SUBJECT))]
    pub filter_subject: Option<String>,

    /// Deliver only messages that match one of these subjects. None may contain another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255), regex(pattern = SUBJECT)))]
    pub filter_subjects: Option<Vec<String>>,

    /// How messages are acknowledged. Fixed at creation. Default: explicit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_policy: Option<AckPolicy>,

    /// Time after which an unacknowledged message is redelivered. Default: 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    pub ack_wait: Option<String>,

    /// Times between successive deliveries of a message, in place of `ackWait`; the last one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(min = 2, max = 32), regex(pattern = units::DURATION)))]
    pub backoff: Option<Vec<String>>,

    /// Maximum deliveries of one message; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    pub max_deliver: Option<i64>,

    /// Maximum unacknowledged messages; -1 is unlimited. Default: the stream's consumer limit, or 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    pub max_ack_pending: Option<i64>,

    /// Keep at most one message of each key outstanding, in stream order. `{}` makes the whole subject the key.
    /// Default: no order per key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("!has(self.tokens) || self.tokens.all(t, self.tokens.exists_one(u, u == t))").message("orderKey.tokens cannot repeat a position"))]
    pub order_key: Option<OrderKey>,

    /// Name in JetStream of the stream that receives the messages that exhaust `maxDeliver`, are terminated, or are
    /// removed unacknowledged by a limit. It must be in the same account, and list `streamName` in its
    /// `deadLettersFrom`. `""` means none. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255), regex(pattern = r"^[^\s.*>/\\,]*$"))]
    pub dead_letter_stream: Option<String>,

    /// `original` delivers at the pace of publication. Fixed at creation. Default: instant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_policy: Option<ReplayPolicy>,

    /// Share of acknowledgments that are reported as advisories, such as `10%`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4), regex(pattern = r"^(100|[0-9]{1,2})%?$"))]
    pub sample_freq: Option<String>,

    /// Deliver the headers without the payload. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers_only: Option<bool>,

    /// Maximum waiting pull requests. Fixed at creation. Default: 512.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_waiting: Option<i64>,

    /// Maximum messages that one pull may request; 0 is unlimited. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_request_batch: Option<i64>,

    /// Maximum timeout of one pull; `0s` is unlimited. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    pub max_request_expires: Option<String>,

    /// Maximum size that one pull may request, in bytes or as a quantity such as `1Mi`; -1 or 0 is unlimited. Default:
    /// 0.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    pub max_request_max_bytes: Option<i64>,

    /// Push messages to this subject. A consumer cannot change between push and pull. Default: pull.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = SUBJECT))]
    pub deliver_subject: Option<String>,

    /// Queue group of a push consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub deliver_group: Option<String>,

    /// Flow control for a push consumer; needs `heartbeatInterval`. Fixed at creation. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flow_control: Option<bool>,

    /// Time between idle heartbeats of a push consumer, at least `100ms`. Fixed at creation. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    pub heartbeat_interval: Option<String>,

    /// Maximum rate of a push consumer in bits per second; 0 is unlimited. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub rate_limit_bps: Option<i64>,

    /// Idle time after which the server deletes the consumer. The operator then recreates it, without its position.
    /// Default: the stream's consumer limit, or never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    pub inactive_threshold: Option<String>,

    /// Deliver nothing before this time (RFC 3339). Default: not paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), extend("format" = "date-time"))]
    pub pause_until: Option<String>,

    /// How pull requests of a priority group are served. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_policy: Option<PriorityPolicy>,

    /// Names of the priority groups; required with a `priorityPolicy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 16)))]
    pub priority_groups: Option<Vec<String>>,

    /// Idle time after which a pinned client loses its pin. Default: 2m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    pub pinned_ttl: Option<String>,

    /// JetStream's `num_replicas`, at most that of the stream; 0 follows the stream. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 5))]
    pub replicas: Option<i32>,

    /// JetStream's `mem_storage`. Fixed at creation. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mem_storage: Option<bool>,

    /// When this object is deleted, `Retain` keeps the consumer and `Delete` deletes it with its position. Default:
    /// Retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_policy: Option<DeletionPolicy>,

    /// `Enforce` creates the consumer and corrects drift. `CreateOnly` creates it, then only reports drift.
    /// `ObserveOnly` never writes. Default: Enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_policy: Option<UpdatePolicy>,

    /// Whether to adopt an existing consumer of the same name; `IfUnowned` does so unless another object owns it. Unset
    /// fields keep an adopted consumer's values. Default: IfUnowned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption_policy: Option<AdoptionPolicy>,

    /// NACK-compatible alias for `deletionPolicy: Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_delete: Option<bool>,

    /// NACK-compatible alias for `updatePolicy: CreateOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_update: Option<bool>,
}

impl ConsumerSpec {
    /// The fields that follow the same rules as a Stream's: account, name, description, metadata and policies.
    pub fn shared_fields(&self) -> StreamSpec {
        StreamSpec {
            account: self.account.clone(),
            name: self.durable_name.clone(),
            description: self.description.clone(),
            metadata: self.metadata.clone(),
            deletion_policy: self.deletion_policy,
            update_policy: self.update_policy,
            adoption_policy: self.adoption_policy,
            prevent_delete: self.prevent_delete,
            prevent_update: self.prevent_update,
            ..StreamSpec::default()
        }
    }
}

/// Keep at most one message of each key outstanding, in stream order. `{}` makes the whole subject the key.
/// Default: no order per key.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderKey {
    /// Positions of the subject tokens that form the key, counted from 1. Default: the whole subject.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 16), inner(range(min = 1, max = 255)))]
    pub tokens: Option<Vec<i64>>,

    /// Maximum messages that wait for their keys. At the limit, the consumer reads no further. Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub lookahead: Option<i64>,
}

/// Where delivery starts. Fixed at creation. Default: all.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum DeliverPolicy {
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

/// How messages are acknowledged. Fixed at creation. Default: explicit.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub enum AckPolicy {
    None,
    All,
    Explicit,
}

/// `original` delivers at the pace of publication. Fixed at creation. Default: instant.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub enum ReplayPolicy {
    Instant,
    Original,
}

/// How pull requests of a priority group are served. Default: none.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub enum PriorityPolicy {
    None,
    Overflow,
    PinnedClient,
    Prioritized,
}

/// Observed state of the consumer. The counts are samples: see `observedAt`.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerStatus {
    /// The `metadata.generation` that this status was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Name of the consumer in JetStream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,

    /// The account that a StreamCluster in another namespace has bound this object to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,

    /// When the server created the consumer; a later value means that it was recreated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,

    /// Matching messages that have not been delivered yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<i64>,

    /// Delivered messages that await an acknowledgment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_pending: Option<i64>,

    /// Unacknowledged messages that were delivered more than once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redelivered: Option<i64>,

    /// When the oldest message that has not been delivered yet was stored. A time within the last minute may be left
    /// out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub oldest_undelivered: Option<String>,

    /// When the oldest delivered message that awaits an acknowledgment was stored. A time within the last minute may be
    /// left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub oldest_unacknowledged: Option<String>,

    /// Dead letters that their target stream has not stored yet. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters_held: Option<i64>,

    /// When the counts were recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub observed_at: Option<String>,

    /// Conditions of the consumer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
