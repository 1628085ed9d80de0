//! Limits on the size of new stream and consumer configurations (I-14).
//!
//! They are apart from the rules of validity, because a stored configuration may exceed them. It stays valid, and can be
//! updated and restored as long as it gets no further above a limit. `apply` never checks them.

use std::collections::HashSet;

use serde::Serialize;

use crate::api::consumer_config::ConsumerConfig;
use crate::api::error::{self, ApiError};
use crate::api::level::Metadata;
use crate::api::stream_config::StreamConfig;
use crate::mapping::SUBJECT_BYTES_MAX;
use crate::{json, subject};

/// Most items of a list, such as a stream's subjects.
const ITEMS_MAX: usize = 10_000;
/// Most tokens in all subjects or filters. Each can be a node of a trie, which takes a hundred times its bytes.
const TOKENS_MAX: usize = 100_000;
/// Largest configuration as JSON. Only a raised `max_payload` lets a client exceed it.
const CONFIG_BYTES_MAX: usize = 2 << 20;
/// What an update may add beyond that, so that the settings of a full configuration can still be changed.
const UPDATE_MARGIN_BYTES: usize = 4096;
/// Metadata keys by which nodes signal to each other.
const RESERVED_PREFIX: &str = "_headwater.";

/// Checks a stream's configuration, which replaces `current` if there is one.
///
/// # Errors
/// `10052`, with the field and its limit.
pub fn check_stream(wanted: &StreamConfig, current: Option<&StreamConfig>) -> Result<(), ApiError> {
    check(wanted, current).map_err(error::stream_invalid_config)
}

/// Checks a consumer's configuration, which replaces `current` if there is one.
///
/// # Errors
/// `10012`, with the field and its limit.
pub fn check_consumer(wanted: &ConsumerConfig, current: Option<&ConsumerConfig>) -> Result<(), ApiError> {
    check(wanted, current).map_err(error::consumer_create)
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Violation {
    #[error("{field}: a subject has {bytes} bytes, maximum allowed is {SUBJECT_BYTES_MAX}")]
    LongSubject { field: &'static str, bytes: usize },
    #[error("{field}: {size} {unit}, maximum allowed is {max}")]
    TooMany { field: &'static str, size: usize, unit: &'static str, max: usize },
    #[error("configuration: {bytes} bytes, maximum allowed is {CONFIG_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("metadata key {key:?}: the prefix {RESERVED_PREFIX:?} is reserved")]
    ReservedKey { key: String },
}

/// The field, its size, the unit and the limit.
type Size = (&'static str, usize, &'static str, usize);

trait Limited: Serialize {
    fn counts(&self) -> [Size; 4];
    /// Every subject, filter and queue name, with its field.
    fn subjects(&self) -> impl Iterator<Item = (&'static str, &String)>;
    fn metadata(&self) -> &Metadata;
}

fn check<T: Limited>(wanted: &T, current: Option<&T>) -> Result<(), Violation> {
    let is_long = |(_, text): &(&str, &String)| text.len() > SUBJECT_BYTES_MAX;
    let known: HashSet<_> = current.into_iter().flat_map(|old| old.subjects()).map(|(_, text)| text).collect();
    if let Some((field, text)) = wanted.subjects().filter(is_long).find(|(_, text)| !known.contains(text)) {
        return Err(Violation::LongSubject { field, bytes: text.len() });
    }
    for (nth, (field, size, unit, max)) in wanted.counts().into_iter().enumerate() {
        if size > max && current.is_none_or(|old| size > old.counts()[nth].1) {
            return Err(Violation::TooMany { field, size, unit, max });
        }
    }
    let bytes = json::to_string(wanted).len();
    if bytes > CONFIG_BYTES_MAX && current.is_none_or(|old| bytes > updated_bytes_max(json::to_string(old).len())) {
        return Err(Violation::TooLarge { bytes });
    }
    let is_new = |key: &&String| current.is_none_or(|old| !old.metadata().contains_key(*key));
    match wanted.metadata().keys().filter(|key| key.starts_with(RESERVED_PREFIX)).find(is_new) {
        Some(key) => Err(Violation::ReservedKey { key: key.clone() }),
        None => Ok(()),
    }
}

fn updated_bytes_max(old_bytes: usize) -> usize {
    let max = CONFIG_BYTES_MAX + UPDATE_MARGIN_BYTES;
    // Only a release without the limit can have stored a larger one.
    if old_bytes > max { old_bytes + UPDATE_MARGIN_BYTES } else { max }
}

fn tokens<'a>(subjects: impl Iterator<Item = &'a str>) -> usize {
    subjects.map(|text| subject::tokens(text.as_bytes()).count()).sum()
}

impl Limited for StreamConfig {
    fn counts(&self) -> [Size; 4] {
        let tags = self.placement.as_ref().map_or(0, |placement| placement.tags.len());
        let transforms = self.origins().map(|origin| origin.subject_transforms.len()).sum();
        [
            ("subjects", self.subjects.len(), "items", ITEMS_MAX),
            ("subjects", tokens(self.subjects.iter().map(String::as_str)), "tokens", TOKENS_MAX),
            ("placement.tags", tags, "items", ITEMS_MAX),
            ("subject_transforms", transforms, "items", ITEMS_MAX),
        ]
    }

    fn subjects(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let transform = self.subject_transform.iter().flat_map(|each| [&each.src, &each.dest]);
        let republish = self.republish.iter().flat_map(|each| [&each.src, &each.dest]);
        let consumers = self.origins().flat_map(|origin| &origin.consumer);
        let own = self.subjects.iter().map(|text| ("subjects", text));
        own.chain(transform.map(|text| ("subject_transform", text)))
            .chain(republish.map(|text| ("republish", text)))
            .chain(consumers.map(|consumer| ("consumer.deliver_subject", &consumer.deliver_subject)))
    }

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

impl Limited for ConsumerConfig {
    fn counts(&self) -> [Size; 4] {
        [
            ("filter_subjects", self.filter_subjects.len(), "items", ITEMS_MAX),
            ("filter_subjects", tokens(self.filters().into_iter()), "tokens", TOKENS_MAX),
            ("backoff", self.backoff.len(), "items", ITEMS_MAX),
            ("priority_groups", self.priority_groups.len(), "items", ITEMS_MAX),
        ]
    }

    fn subjects(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let single = [
            ("filter_subject", &self.filter_subject),
            ("deliver_subject", &self.deliver_subject),
            ("deliver_group", &self.deliver_group),
        ];
        single.into_iter().chain(self.filter_subjects.iter().map(|text| ("filter_subjects", text)))
    }

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::api::level::METADATA_BYTES_MAX;
    use crate::api::stream_rules::{Context, validate_stream_config, validate_stream_update};

    /// Makes a configuration that is `excess` above one limit.
    type Case = (&'static str, fn(usize) -> Value);

    fn long(excess: usize) -> String {
        "x".repeat(SUBJECT_BYTES_MAX + excess)
    }

    fn list(excess: usize) -> Vec<&'static str> {
        vec!["a"; ITEMS_MAX + excess]
    }

    fn deep(excess: usize) -> Vec<String> {
        [vec!["*.".repeat(999) + "a"; TOKENS_MAX / 1_000], vec!["b".to_owned(); excess]].concat()
    }

    fn reserved(excess: usize) -> Value {
        json!({"metadata": (0..excess).map(|n| (format!("_headwater.{n}"), String::new())).collect::<Metadata>()})
    }

    fn check_cases<T: Limited + DeserializeOwned>(cases: &[Case]) {
        for (says, make) in cases {
            let [at, above, further] = [0, 1, 2].map(|excess| serde_json::from_value::<T>(make(excess)).unwrap());
            assert_eq!(check(&at, None), Ok(()), "{says}");
            for (wanted, current) in [(&above, None), (&above, Some(&at)), (&further, Some(&above))] {
                let why = check(wanted, current).unwrap_err().to_string();
                assert!(why.starts_with(says), "{says}: {why}");
            }
            assert_eq!((check(&above, Some(&above)), check(&at, Some(&above))), (Ok(()), Ok(())), "{says}");
        }
    }

    #[test]
    fn a_stream_can_keep_what_exceeds_a_limit_but_not_add_to_it() {
        check_cases::<StreamConfig>(&[
            ("subjects: a subject", |n| json!({"subjects": ["a", long(n)]})),
            ("subjects: 1000", |n| json!({"subjects": list(n)})),
            ("subjects: 10000", |n| json!({"subjects": deep(n)})),
            ("subject_transform", |n| json!({"subject_transform": {"src": "a", "dest": long(n)}})),
            ("republish", |n| json!({"republish": {"src": long(n), "dest": "a"}})),
            ("consumer.deliver_subject", |n| json!({"mirror": {"consumer": {"deliver_subject": long(n)}}})),
            ("placement.tags", |n| json!({"placement": {"tags": list(n)}})),
            ("subject_transforms", |n| json!({"sources": [{"subject_transforms": vec![json!({}); ITEMS_MAX + n]}]})),
            (
                "configuration",
                |n| json!({"placement": {"cluster": "x".repeat(n * (CONFIG_BYTES_MAX + UPDATE_MARGIN_BYTES))}}),
            ),
            ("metadata key", reserved),
        ]);
    }

    #[test]
    fn a_consumer_can_keep_what_exceeds_a_limit_but_not_add_to_it() {
        check_cases::<ConsumerConfig>(&[
            ("filter_subject: a subject", |n| json!({"filter_subject": long(n)})),
            ("filter_subjects: a subject", |n| json!({"filter_subjects": [long(n)]})),
            ("filter_subjects: 1000", |n| json!({"filter_subjects": list(n)})),
            ("filter_subjects: 10000", |n| json!({"filter_subjects": deep(n)})),
            ("deliver_subject", |n| json!({"deliver_subject": long(n)})),
            ("deliver_group", |n| json!({"deliver_group": long(n)})),
            ("backoff", |n| json!({"backoff": vec![1; ITEMS_MAX + n]})),
            ("priority_groups", |n| json!({"priority_groups": list(n)})),
            ("metadata key", reserved),
        ]);
    }

    #[test]
    fn small_updates_do_not_add_up_beyond_the_size_limit() {
        let sized = |bytes| ConsumerConfig { description: "x".repeat(bytes), ..ConsumerConfig::default() };
        let configs = [CONFIG_BYTES_MAX - 1000, CONFIG_BYTES_MAX + 2000, CONFIG_BYTES_MAX + 5000].map(sized);
        assert_eq!(check(&configs[1], Some(&configs[0])), Ok(()));
        assert!(check(&configs[2], Some(&configs[1])).is_err());
    }

    #[test]
    fn metadata_at_its_limit_stays_valid_with_the_keys_that_the_server_adds() {
        let context = Context { clustered: false, nodes: 1, pedantic: false };
        let metadata = Metadata::from([("k".to_owned(), "v".repeat(METADATA_BYTES_MAX - 1))]);
        let asked = StreamConfig { name: "s".to_owned(), metadata, ..StreamConfig::default() };
        let stored = validate_stream_config(asked, &context).unwrap();
        assert!(validate_stream_config(stored.clone(), &context).is_ok());
        assert!(validate_stream_update(&stored, stored.for_response(), &context).is_ok());
    }
}
