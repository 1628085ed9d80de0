//! From a `Consumer` manifest to a JetStream configuration, checked and completed by the server's own rules.

use std::collections::BTreeSet;

use headwater_crds::consumer::DeliverPolicy;
use headwater_crds::jetstream::FieldChange;
use headwater_crds::{Consumer, ConsumerSpec, GoDuration, Stream};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::level::META_SERVER_PREFIX;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::ApiTime;
use headwater_protocol::subject;
use serde_json::{Map, Value, json};

use super::settings;
use crate::tenancy::Member as _;
use crate::wording::Kind;
use crate::{Desired, Now, Problem, Problems, ServerStream, policy};

/// Keys that no update can change.
const FIXED: [&str; 10] = [
    "durable_name",
    "deliver_policy",
    "opt_start_seq",
    "opt_start_time",
    "ack_policy",
    "replay_policy",
    "idle_heartbeat",
    "flow_control",
    "max_waiting",
    "mem_storage",
];
/// Setting the first key of a pair clears the second on an adopted consumer.
const REPLACES: [(&str, &str); 3] =
    [("filter_subject", "filter_subjects"), ("filter_subjects", "filter_subject"), ("ack_wait", "backoff")];

/// A validated `Consumer`.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredConsumer {
    /// The consumer's name, owner and policies.
    pub object: Desired,
    /// Name of its stream.
    pub stream: String,
    /// Whether the status shows that the consumer has existed.
    pub(super) was_seen: bool,
    /// The configuration keys that the manifest sets.
    keys: Map<String, Value>,
}

impl DesiredConsumer {
    /// Validates a manifest.
    ///
    /// # Errors
    /// Every problem with a single field, or else the first combination that the server would reject.
    pub fn new(consumer: &Consumer) -> Result<Self, Problems> {
        let spec = &consumer.spec;
        let mut fields = Fields(Vec::new());
        let mut keys = fields.keys(spec);
        fields.check(spec);
        let shared = Stream { metadata: consumer.metadata.clone(), spec: spec.shared_fields(), status: None };
        let mut object = match Desired::from_stream(&shared) {
            Ok(object) if fields.0.is_empty() => object,
            other => {
                let rename = |text: String| text.replace("spec.name", "spec.durableName");
                let shared = other.err().into_iter().flat_map(|problems| problems.0);
                fields
                    .0
                    .extend(shared.map(|found| Problem { field: rename(found.field), message: rename(found.message) }));
                return Err(Problems(fields.0));
            }
        };
        if let Some(bound) = consumer.tenant().and_then(|tenant| tenant.recorded_account()) {
            object.account = bound.to_owned();
        }
        keys.insert("name".to_owned(), json!(object.name));
        keys.insert("durable_name".to_owned(), json!(object.name));
        let was_seen = consumer.status.as_ref().is_some_and(|status| status.created.is_some());
        let desired = Self { object, was_seen, stream: spec.stream_name.clone(), keys };
        match completed(desired.new_config(), &Value::Null) {
            Ok(_) => Ok(desired),
            Err(why) => Err(Problems(vec![Problem {
                field: "spec".to_owned(),
                message: Kind::Consumer.translate(&why.to_string()),
            }])),
        }
    }

    /// The configuration to create the consumer with.
    pub fn new_config(&self) -> Value {
        self.overlay(&json!({"ack_policy": "explicit"}))
    }

    /// The configuration as the server stores it, if the status shows that the consumer has existed.
    pub(crate) fn stored_config(&self) -> Option<Value> {
        completed(self.new_config(), &Value::Null).ok().filter(|_| self.was_seen)
    }

    fn overlay(&self, base: &Value) -> Value {
        let mut config = base.as_object().cloned().unwrap_or_default();
        for (key, replaced) in REPLACES {
            if self.keys.contains_key(key) {
                config.remove(replaced);
            }
        }
        for (key, value) in &self.keys {
            match (config.entry(key.as_str()).or_insert(Value::Null), value) {
                (Value::Object(metadata), Value::Object(wanted)) => metadata.extend(wanted.clone()),
                (slot, _) => *slot = value.clone(),
            }
        }
        settings::without_removals(Value::Object(config))
    }

    /// The configuration that an existing consumer should have, and how it differs in meaning from the current one.
    pub(super) fn compare(&self, server: &ServerStream, limits: &Value, now: Now) -> (Value, Vec<FieldChange>) {
        let merged = self.overlay(&server.config);
        let wanted = if policy::is_adopted(&self.object, server) { merged.clone() } else { self.new_config() };
        // An invalid configuration is still sent, so that the status carries the server's reason.
        let to = canonical(completed(wanted.clone(), limits).unwrap_or(merged), now);
        let from = canonical(server.config.clone(), now);
        let fields: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
        let changes = fields.into_iter().filter(|field| from.get(*field) != to.get(*field)).map(|field| FieldChange {
            field: field.clone(),
            from: from.get(field).cloned().unwrap_or_default(),
            to: to.get(field).cloned().unwrap_or_default(),
        });
        (settings::with_removals(wanted, &server.config), changes.collect())
    }
}

pub(super) fn is_fixed(change: &FieldChange) -> bool {
    let switches_mode = change.field == "deliver_subject" && (change.from.is_null() || change.to.is_null());
    switches_mode || FIXED.contains(&change.field.as_str())
}

/// Why a server would reject a configuration.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Invalid(#[from] ApiError),
}

/// The configuration as a stream with these consumer limits would store it.
fn completed(config: Value, limits: &Value) -> Result<Value, Rejection> {
    let config: ConsumerConfig = serde_json::from_value(config)?;
    let consumer_limits = serde_json::from_value(limits.clone()).unwrap_or_default();
    let stream = StreamConfig { num_replicas: 5, consumer_limits, ..StreamConfig::default() };
    Ok(json!(validate_consumer_config(config, &stream, true)?))
}

/// A form that is equal whenever the meaning is.
fn canonical(config: Value, now: Now) -> Map<String, Value> {
    let Value::Object(mut config) = config else { return Map::new() };
    config.remove("name");
    if let Some(Value::Object(metadata)) = config.remove("metadata") {
        let own = metadata.into_iter().filter(|(key, _)| !key.starts_with(META_SERVER_PREFIX));
        config.extend(own.map(|(key, value)| (format!("metadata.{key}"), value)));
    }
    if let Some(filter) = config.remove("filter_subject") {
        config.insert("filter_subjects".to_owned(), json!([filter]));
    }
    if let Some(Value::Array(filters)) = config.get_mut("filter_subjects") {
        filters.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    let until = config.get("pause_until").and_then(|time| time.as_str()?.parse::<ApiTime>().ok()?.ns());
    if until.is_none_or(|ns| i128::from(ns / 1_000_000) <= i128::from(now.unix_ms())) {
        config.remove("pause_until");
    }
    config
}

/// Reads the fields of a spec and collects their problems.
struct Fields(Vec<Problem>);

impl Fields {
    fn add(&mut self, field: &str, message: String) {
        self.0.push(Problem { field: format!("spec.{field}"), message });
    }

    fn keys(&mut self, spec: &ConsumerSpec) -> Map<String, Value> {
        let backoff: Option<Vec<Value>> =
            spec.backoff.as_ref().map(|waits| waits.iter().map(|wait| self.duration("backoff", Some(wait))).collect());
        let keys = [
            ("description", json!(spec.description)),
            ("metadata", settings::metadata(spec)),
            ("deliver_policy", json!(spec.deliver_policy.map(deliver_policy))),
            ("opt_start_seq", self.number("optStartSeq", spec.opt_start_seq, 1)),
            ("opt_start_time", self.time("optStartTime", spec.opt_start_time.as_ref())),
            ("filter_subject", json!(spec.filter_subject)),
            ("filter_subjects", json!(spec.filter_subjects)),
            ("ack_policy", json!(spec.ack_policy)),
            ("ack_wait", self.duration("ackWait", spec.ack_wait.as_ref())),
            ("backoff", json!(backoff)),
            ("max_deliver", self.number("maxDeliver", spec.max_deliver, -1)),
            ("max_ack_pending", self.number("maxAckPending", spec.max_ack_pending, -1)),
            ("replay_policy", json!(spec.replay_policy)),
            ("sample_freq", json!(spec.sample_freq)),
            ("headers_only", json!(spec.headers_only)),
            ("max_waiting", self.number("maxWaiting", spec.max_waiting, 0)),
            ("max_batch", self.number("maxRequestBatch", spec.max_request_batch, 0)),
            ("max_expires", self.duration("maxRequestExpires", spec.max_request_expires.as_ref())),
            ("max_bytes", self.number("maxRequestMaxBytes", spec.max_request_max_bytes, -1)),
            ("deliver_subject", json!(spec.deliver_subject)),
            ("deliver_group", json!(spec.deliver_group)),
            ("flow_control", json!(spec.flow_control)),
            ("idle_heartbeat", self.duration("heartbeatInterval", spec.heartbeat_interval.as_ref())),
            ("rate_limit_bps", self.number("rateLimitBps", spec.rate_limit_bps, 0)),
            ("inactive_threshold", self.duration("inactiveThreshold", spec.inactive_threshold.as_ref())),
            ("pause_until", self.time("pauseUntil", spec.pause_until.as_ref())),
            ("priority_policy", json!(spec.priority_policy)),
            ("priority_groups", json!(spec.priority_groups)),
            ("priority_timeout", self.duration("pinnedTtl", spec.pinned_ttl.as_ref())),
            ("num_replicas", self.number("replicas", spec.replicas.map(i64::from), 0)),
            ("mem_storage", json!(spec.mem_storage)),
        ];
        keys.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.to_owned(), value)).collect()
    }

    fn check(&mut self, spec: &ConsumerSpec) {
        if spec.stream_name.is_empty() {
            self.add("streamName", "is required".to_owned());
        } else if !subject::is_valid_name(&spec.stream_name) {
            self.add("streamName", format!("{:?} is not a valid stream name", spec.stream_name));
        }
        let one = spec.filter_subject.iter().map(|filter| ("filterSubject", filter));
        for (field, filter) in one.chain(spec.filter_subjects.iter().flatten().map(|filter| ("filterSubjects", filter)))
        {
            if !subject::is_valid(filter.as_bytes()) {
                self.add(field, format!("{filter:?} is not a valid subject filter"));
            }
        }
        if let (Some(wait), Some(first)) = (&spec.ack_wait, spec.backoff.iter().flatten().next())
            && wait != first
        {
            self.add("ackWait", "must be unset or equal the first entry of backoff, which replaces it".to_owned());
        }
        for (field, message) in settings::problems(spec) {
            self.add(field, message);
        }
    }

    fn number(&mut self, field: &str, number: Option<i64>, min: i64) -> Value {
        if number.is_some_and(|number| number < min) {
            self.add(field, format!("must be at least {min}"));
        }
        json!(number)
    }

    fn duration(&mut self, field: &str, text: Option<&String>) -> Value {
        let Some(text) = text else { return Value::Null };
        let parsed = text.parse::<GoDuration>().map_err(|why| self.add(field, format!("{text:?} {why}")));
        json!(parsed.ok().map(GoDuration::as_nanos))
    }

    fn time(&mut self, field: &str, text: Option<&String>) -> Value {
        let Some(text) = text else { return Value::Null };
        let parsed = text.parse::<ApiTime>().ok();
        if parsed.is_none() {
            self.add(field, format!("{text:?} is not a time such as 2030-01-02T15:04:05Z"));
        }
        json!(parsed)
    }
}

fn deliver_policy(policy: DeliverPolicy) -> &'static str {
    match policy {
        DeliverPolicy::All => "all",
        DeliverPolicy::Last => "last",
        DeliverPolicy::New => "new",
        DeliverPolicy::ByStartSequence => "by_start_sequence",
        DeliverPolicy::ByStartTime => "by_start_time",
        DeliverPolicy::LastPerSubject => "last_per_subject",
    }
}
