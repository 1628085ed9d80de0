//! The part of a stream's or consumer's configuration that the console shows. Its size is bounded.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::kind::Kind;
use super::text;

const SUBJECTS_MAX: usize = 50;
const METADATA_MAX: usize = 32;

#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    /// The configuration's numbers, switches and strings, by their JetStream names.
    values: BTreeMap<String, Value>,
    /// The `headwater.*` keys.
    metadata: BTreeMap<String, String>,
    /// A stream's subjects, or a consumer's filters.
    subjects: Vec<String>,
    subjects_omitted: usize,
}

impl Settings {
    pub(super) fn of_stream(config: &Value) -> Self {
        Self::new(config, strings(&config["subjects"]).collect(), |_| true)
    }

    /// Omits the filters of a bucket's watchers, because they name keys.
    pub(super) fn of_consumer(config: &Value, stream: Kind) -> Self {
        let single = config["filter_subject"].as_str().filter(|filter| !filter.is_empty());
        let filters = single.into_iter().chain(strings(&config["filter_subjects"])).collect();
        Self::new(config, filters, |filter| {
            stream == Kind::Stream && !filter.starts_with("$KV.") && !filter.starts_with("$O.")
        })
    }

    fn new(config: &Value, subjects: Vec<&str>, is_shown: impl Fn(&str) -> bool) -> Self {
        let values = config.as_object().into_iter().flatten().filter_map(|(name, value)| match value {
            Value::String(given) if name != "filter_subject" => Some((name.clone(), Value::from(text::line(given)))),
            Value::Bool(_) | Value::Number(_) => Some((name.clone(), value.clone())),
            _ => None,
        });
        let metadata = config["metadata"].as_object().into_iter().flatten();
        let metadata = metadata.filter(|(key, _)| key.starts_with("headwater.")).take(METADATA_MAX);
        let total = subjects.len();
        let shown = subjects.into_iter().filter(|subject| is_shown(subject));
        let subjects: Vec<String> = shown.take(SUBJECTS_MAX).map(text::line).collect();
        Self {
            values: values.collect(),
            metadata: metadata
                .map(|(key, value)| (text::line(key), text::line(value.as_str().unwrap_or(""))))
                .collect(),
            subjects_omitted: total - subjects.len(),
            subjects,
        }
    }
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}
