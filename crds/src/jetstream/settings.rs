//! The optional settings that the server keeps in a stream's metadata.
//!
//! In an update an absent key means "unchanged", so each setting has a value that removes it. Nodes of earlier releases
//! reject these keys, so that value is sent only if the stream has the key.

use std::collections::BTreeSet;

use headwater_admin::config::{dead_letters, linearizable_reads, replay_limit};
use serde_json::{Map, Value};

use crate::stream::StreamSpec;

/// Each key, with the value that removes it.
const REMOVALS: [(&str, &str); 4] = [
    (replay_limit::KEY, replay_limit::NONE),
    (dead_letters::FROM_KEY, ""),
    (dead_letters::MAX_HELD_KEY, ""),
    (linearizable_reads::KEY, ""),
];

/// The metadata for the fields that `spec` sets.
pub(super) fn entries(spec: &StreamSpec) -> impl Iterator<Item = (String, Value)> {
    let held = |bytes: i64| if bytes > 0 { bytes.to_string() } else { String::new() };
    let reads = |is_on: bool| if is_on { linearizable_reads::ON.to_owned() } else { String::new() };
    let values = [
        (replay_limit::KEY, spec.max_replay_bytes.map(|bytes| bytes.max(0).to_string())),
        (dead_letters::FROM_KEY, spec.dead_letters_from.as_ref().map(|names| names.join(","))),
        (dead_letters::MAX_HELD_KEY, spec.dead_letter_max_held_bytes.map(held)),
        (linearizable_reads::KEY, spec.linearizable_reads.map(reads)),
    ];
    values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), Value::String(value?))))
}

/// Asks to remove only the settings that `server` has.
pub(super) fn without_needless_removals(mut config: Value, server: &Value) -> Value {
    for (key, removal) in REMOVALS {
        if config["metadata"][key] == removal
            && server["metadata"][key].is_null()
            && let Some(Value::Object(metadata)) = config.get_mut("metadata")
        {
            metadata.remove(key);
        }
    }
    config
}

/// The value of any metadata key. An empty value that removes a setting counts as absent.
pub(super) fn stored<'a>(metadata: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    metadata.get(key).filter(|value| value.as_str() != Some("") || !REMOVALS.contains(&(key, "")))
}

/// Whether two values of any metadata key mean the same.
pub(super) fn is_same(key: &str, from: Option<&Value>, to: Option<&Value>) -> bool {
    if key == dead_letters::FROM_KEY { names(from) == names(to) } else { from == to }
}

fn names(list: Option<&Value>) -> BTreeSet<&str> {
    list.and_then(Value::as_str).into_iter().flat_map(|list| list.split(',')).map(str::trim).collect()
}
