//! Translates JetStream's keys, values and prose into the fields of a manifest.

use headwater_crds::bucket::{Bucket as _, RENAMED};
use headwater_crds::jetstream::{
    FieldChange, META_ALLOW_ASYNC_FLUSH, META_SYNC_INTERVAL, META_SYNC_MODE, is_bookkeeping,
};
use headwater_crds::{GoDuration, KeyValue, ObjectStore};
use headwater_protocol::api::{consumer_settings, dead_letters, linearizable_reads, replay_limit};
use serde_json::Value;

use crate::{Desired, render};

/// Keys whose field is not simply the key in camel case.
const STREAM_KEYS: [(&str, &str); 4] = [
    ("num_replicas", "replicas"),
    ("discard_new_per_subject", "discardPerSubject"),
    ("allow_rollup_hdrs", "allowRollup"),
    ("first_seq", "firstSequence"),
];
const CONSUMER_KEYS: [(&str, &str); 6] = [
    ("num_replicas", "replicas"),
    ("max_batch", "maxRequestBatch"),
    ("max_expires", "maxRequestExpires"),
    ("max_bytes", "maxRequestMaxBytes"),
    ("idle_heartbeat", "heartbeatInterval"),
    ("priority_timeout", "pinnedTtl"),
];
/// The durability fields, which the server keeps in a stream's metadata.
const DURABILITY_KEYS: [(&str, &str); 3] =
    [(META_ALLOW_ASYNC_FLUSH, "allowAsyncFlush"), (META_SYNC_MODE, "syncMode"), (META_SYNC_INTERVAL, "syncInterval")];
/// The other fields that it keeps in the metadata of a stream or a consumer. All need format level 4.
pub(crate) const SETTING_KEYS: [(&str, &str); 7] = [
    (replay_limit::KEY, "maxReplayBytes"),
    (linearizable_reads::KEY, "linearizableReads"),
    (dead_letters::FROM_KEY, "deadLettersFrom"),
    (dead_letters::MAX_HELD_KEY, "deadLetterMaxHeldBytes"),
    (consumer_settings::ORDER_KEY, "orderKey"),
    (consumer_settings::ORDER_LOOKAHEAD, "orderKey.lookahead"),
    (consumer_settings::DEAD_LETTER_STREAM, "deadLetterStream"),
];
/// The settings of its stream that every bucket has a field for, and those that a `KeyValue` adds.
const BUCKET_FIELDS: [&str; 6] = ["description", "ttl", "maxBytes", "storage", "replicas", "placement"];
const KEY_VALUE_FIELDS: [&str; 6] = ["history", "maxValueSize", "limitMarkerTtl", "republish", "mirror", "sources"];
/// Keys whose values are nanoseconds.
const DURATIONS: [&str; 9] = [
    "max_age",
    "duplicate_window",
    "subject_delete_marker_ttl",
    "ack_wait",
    "backoff",
    "max_expires",
    "idle_heartbeat",
    "inactive_threshold",
    "priority_timeout",
];

/// The keys that the server's errors name, each with its other spellings there. A longer one precedes its prefix.
const STREAM_TERMS: &[(&str, &[&str])] = &[
    ("max_msgs_per_subject", &["max msgs per subject"]),
    ("max_msgs", &[]),
    ("max_bytes", &["max bytes"]),
    ("max_msg_size", &["max message size"]),
    ("max_consumers", &[]),
    ("max_age", &["max age"]),
    ("num_replicas", &[]),
    ("duplicate_window", &["duplicates window", "duplicate window"]),
    ("discard_new_per_subject", &["discard new per subject"]),
    ("deny_delete", &["deny message deletes"]),
    ("deny_purge", &["deny purge"]),
    ("first_seq", &["first sequence"]),
    ("allow_direct", &[]),
    ("mirror_direct", &["mirror direct"]),
    ("subject_transform", &["stream transform"]),
    ("allow_msg_ttl", &["message TTL status"]),
    ("subject_delete_marker_ttl", &["subject delete marker TTL"]),
    ("allow_msg_counter", &["message counter setting"]),
    ("allow_msg_schedules", &["message schedules", "message scheduling"]),
];
const CONSUMER_TERMS: &[(&str, &[&str])] = &[
    ("max_ack_pending", &["max ack pending"]),
    ("max_waiting", &["max waiting"]),
    ("max_deliver", &["max deliver"]),
    ("max_expires", &["max request expires"]),
    ("ack_policy", &["ack policy"]),
    ("ack_wait", &["ack wait"]),
    ("deliver_policy", &["deliver policy", "delivery policy"]),
    ("deliver_subject", &["deliver subject"]),
    ("replay_policy", &["replay policy"]),
    ("opt_start_seq", &["optional start sequence"]),
    ("opt_start_time", &["optional start time"]),
    ("filter_subjects", &["FilterSubjects", "subject filters"]),
    ("filter_subject", &["FilterSubject", "optional filter subject"]),
    ("idle_heartbeat", &["idle heartbeat", "heartbeats", "heart beats"]),
    ("flow_control", &["flow control"]),
    ("rate_limit_bps", &["rate limit"]),
    ("inactive_threshold", &["inactive threshold"]),
    ("headers_only", &[]),
    ("sample_freq", &["sampling configuration"]),
    ("priority_policy", &["PriorityPolicy"]),
    ("priority_groups", &["PriorityGroup", "priority groups"]),
    ("priority_timeout", &["PinnedTTL"]),
    ("num_replicas", &["config replica count", "config replicas"]),
];
/// Terms that are no setting of the object itself.
const OTHER_TERMS: [(&str, &str); 4] = [
    ("metadata key deadLettersFrom", "deadLettersFrom"),
    ("--remotes-file", "the remotes file (the StreamCluster's spec.remotes)"),
    ("--format-level", "format level"),
    ("external.api", "remote"),
];

/// The kind of manifest that a message is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    #[default]
    Stream,
    KeyValue,
    ObjectStore,
    Consumer,
}

impl Kind {
    /// The kind that declares a stream.
    pub fn of(desired: &Desired) -> Self {
        match desired.owner.name.split_once('/') {
            Some((KeyValue::SINGULAR, _)) => Self::KeyValue,
            Some((ObjectStore::SINGULAR, _)) => Self::ObjectStore,
            _ => Self::Stream,
        }
    }

    /// What it declares.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::KeyValue | Self::ObjectStore => "bucket",
            Self::Consumer => "consumer",
        }
    }

    /// The field for a key of the JetStream configuration. A setting that a bucket has no field for is named as its
    /// stream's.
    pub fn field(self, key: &str) -> String {
        if let Some(entry) = key.strip_prefix("metadata.") {
            let field = look_up(&DURABILITY_KEYS, entry).or_else(|| look_up(&SETTING_KEYS, entry)).unwrap_or(key);
            let is_foreign = matches!(self, Self::KeyValue | Self::ObjectStore)
                && [dead_letters::FROM_KEY, dead_letters::MAX_HELD_KEY].contains(&entry);
            return if is_foreign { format!("its stream's {field}") } else { field.to_owned() };
        }
        let renamed: &[_] = if self == Self::Consumer { &CONSUMER_KEYS } else { &STREAM_KEYS };
        let field = look_up(renamed, key).map_or_else(|| camel_case(key), str::to_owned);
        if matches!(self, Self::Stream | Self::Consumer) {
            return field;
        }
        let mut renamed = RENAMED.into_iter().chain([("history", "maxMsgsPerSubject")]);
        let own = renamed.find(|(_, theirs)| *theirs == field).map_or(field.as_str(), |(ours, _)| ours);
        match BUCKET_FIELDS.contains(&own) || (self == Self::KeyValue && KEY_VALUE_FIELDS.contains(&own)) {
            true => own.to_owned(),
            false => format!("its stream's {field}"),
        }
    }

    /// The fields for these keys, as a list.
    pub(crate) fn fields<'a>(self, keys: impl IntoIterator<Item = &'a str>) -> String {
        keys.into_iter().map(|key| self.field(key)).collect::<Vec<_>>().join(", ")
    }

    /// The changes as a list, such as `maxAge 0s → 1h, replicas 1 → 3`.
    pub fn changes(self, changes: &[FieldChange]) -> String {
        let has_ttl = self != Self::Stream && changes.iter().any(|change| change.field == "max_age");
        // A bucket's duplicate window follows from its `ttl`.
        let is_implied = |key: &str| is_bookkeeping(key) || (has_ttl && key == "duplicate_window");
        let translated = |FieldChange { field, from, to }: &FieldChange| FieldChange {
            field: self.field(field),
            from: value(field, from),
            to: value(field, to),
        };
        render::list(&changes.iter().filter(|change| !is_implied(&change.field)).map(translated).collect::<Vec<_>>())
    }

    /// One of the server's errors, with fields in place of its own terms. Text in double quotes is the user's, and
    /// stays.
    pub(crate) fn translate(self, error: &str) -> String {
        let terms = if self == Self::Consumer { CONSUMER_TERMS } else { STREAM_TERMS };
        let unquoted = |text: &str| {
            let mut text = text.to_owned();
            for (key, phrases) in terms {
                for term in phrases.iter().chain([key]) {
                    text = replace_term(&text, term, &self.field(key));
                }
            }
            SETTING_KEYS.iter().chain(&OTHER_TERMS).fold(text, |text, (term, ours)| replace_term(&text, term, ours))
        };
        let part = |(at, text): (usize, &str)| if at.is_multiple_of(2) { unquoted(text) } else { text.to_owned() };
        error.split('"').enumerate().map(part).collect::<Vec<_>>().join("\"")
    }
}

/// The value of `key` as a manifest spells it.
pub(crate) fn value(key: &str, stored: &Value) -> Value {
    match stored {
        Value::Number(number) if DURATIONS.contains(&key) => {
            number.as_i64().map_or_else(|| stored.clone(), |ns| GoDuration::from_nanos(ns).to_string().into())
        }
        Value::String(policy) if key == "deliver_policy" => camel_case(policy).into(),
        Value::Array(items) => items.iter().map(|item| value(key, item)).collect(),
        Value::Object(entries) => {
            let name = |inner: &str| match inner {
                "src" => "source".to_owned(),
                "dest" if key == "republish" => "destination".to_owned(),
                _ => camel_case(inner),
            };
            Value::Object(entries.iter().map(|(inner, stored)| (name(inner), value(inner, stored))).collect())
        }
        _ => stored.clone(),
    }
}

fn look_up(table: &[(&str, &'static str)], key: &str) -> Option<&'static str> {
    table.iter().find(|(theirs, _)| *theirs == key).map(|(_, ours)| *ours)
}

fn camel_case(key: &str) -> String {
    let mut words = key.split('_');
    let mut name = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.push_str(letters.as_str());
    }
    name
}

/// Replaces `term` where it is not part of a longer word, a name or a subject.
fn replace_term(text: &str, term: &str, ours: &str) -> String {
    let joins = |c: char| c.is_alphanumeric() || "_-./'".contains(c);
    let (mut replaced, mut copied) = (String::new(), 0);
    for (at, _) in text.match_indices(term) {
        let end = at + term.len();
        if !text[..at].ends_with(joins) && !text[end..].starts_with(joins) {
            replaced.extend([&text[copied..at], ours]);
            copied = end;
        }
    }
    replaced + &text[copied..]
}
