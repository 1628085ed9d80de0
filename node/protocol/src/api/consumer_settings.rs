//! The consumer settings that are metadata keys: order per key, and the dead-letter stream. In an update, an absent key
//! means "unchanged" and an empty value removes it.

use serde::{Deserialize, Serialize};

use super::consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use super::dead_letters;
use super::error::{self, ApiError};
use super::stream_config::unknown_setting;

/// The subject tokens that form a message's key: their positions from 1, separated by commas, or [`WHOLE_SUBJECT`].
pub const ORDER_KEY: &str = "headwater.order_key";
/// How many messages may wait for their keys.
pub const ORDER_LOOKAHEAD: &str = "headwater.order_lookahead";
/// The stream that receives the consumer's dead letters.
pub const DEAD_LETTER_STREAM: &str = "headwater.dead_letter_stream";
/// Every key. All need format level 4.
pub const KEYS: [&str; 3] = [DEAD_LETTER_STREAM, ORDER_KEY, ORDER_LOOKAHEAD];
/// The value of [`ORDER_KEY`] that makes each subject a key.
pub const WHOLE_SUBJECT: &str = "subject";
/// The look-ahead without [`ORDER_LOOKAHEAD`].
pub const LOOKAHEAD_DEFAULT: u32 = 10_000;
/// The leader keeps each waiting message in memory, and a new leader reads all of their subjects.
pub const LOOKAHEAD_MAX: u32 = 1_000_000;
const TOKENS_MAX: usize = 16;

/// How a consumer orders its messages.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyOrder {
    /// The positions of the key's tokens, from 1. Empty for the whole subject.
    pub tokens: Vec<u8>,
    /// How many messages may wait for their keys.
    pub lookahead: u32,
}

impl KeyOrder {
    /// Parses the values of [`ORDER_KEY`] and [`ORDER_LOOKAHEAD`].
    ///
    /// # Errors
    /// A sentence that names the invalid key.
    pub fn parse(key: &str, lookahead: Option<&str>) -> Result<Self, String> {
        let tokens = if key == WHOLE_SUBJECT { Some(Vec::new()) } else { positions(key) };
        let tokens = tokens.ok_or_else(|| {
            let list = format!("up to {TOKENS_MAX} different token positions from 1 to 255, such as \"2\" or \"2,3\"");
            format!("{ORDER_KEY} must be {WHOLE_SUBJECT:?} or {list}, not {key:?}")
        })?;
        let Some(value) = lookahead else { return Ok(Self { tokens, lookahead: LOOKAHEAD_DEFAULT }) };
        match value.parse() {
            Ok(lookahead @ 1..=LOOKAHEAD_MAX) => Ok(Self { tokens, lookahead }),
            _ => Err(format!("{ORDER_LOOKAHEAD} must be a number from 1 to {LOOKAHEAD_MAX}, not {value:?}")),
        }
    }
}

fn positions(list: &str) -> Option<Vec<u8>> {
    let mut positions = Vec::new();
    for text in list.split(',') {
        let position = text.trim().parse().ok().filter(|at| *at > 0 && !positions.contains(at))?;
        positions.push(position);
    }
    (positions.len() <= TOKENS_MAX).then_some(positions)
}

/// The order that a valid configuration asks for.
pub fn order(config: &ConsumerConfig) -> Option<KeyOrder> {
    parse_order(config).filter(|_| unmet_requirement(config).is_none())?.ok()
}

/// The dead-letter stream that a valid configuration names.
pub fn dead_letter_stream(config: &ConsumerConfig) -> Option<&str> {
    config.metadata.get(DEAD_LETTER_STREAM).filter(|_| unmet_requirement(config).is_none()).map(String::as_str)
}

/// The first of [`KEYS`] that the configuration has.
pub fn first_in_use(config: &ConsumerConfig) -> Option<&'static str> {
    KEYS.into_iter().find(|key| config.metadata.contains_key(*key))
}

fn parse_order(config: &ConsumerConfig) -> Option<Result<KeyOrder, String>> {
    let lookahead = config.metadata.get(ORDER_LOOKAHEAD).map(String::as_str);
    Some(KeyOrder::parse(config.metadata.get(ORDER_KEY)?, lookahead))
}

fn unmet_requirement(config: &ConsumerConfig) -> Option<&'static str> {
    if config.ack_policy != AckPolicy::Explicit {
        return Some("ack policy explicit");
    }
    (config.deliver_policy == DeliverPolicy::LastPerSubject).then_some("another deliver policy than last_per_subject")
}

/// Copies the settings of `current` that `wanted` does not name. The look-ahead is removed with its key.
pub(crate) fn keep_unnamed(wanted: &mut ConsumerConfig, current: &ConsumerConfig) {
    let ends_order = wanted.metadata.get(ORDER_KEY).is_some_and(String::is_empty);
    for key in KEYS.into_iter().filter(|key| !(ends_order && *key == ORDER_LOOKAHEAD)) {
        if let Some(value) = current.metadata.get(key) {
            wanted.metadata.entry(key.to_owned()).or_insert_with(|| value.clone());
        }
    }
}

/// Rejects invalid settings of a consumer of `stream`, and removes empty ones.
pub(crate) fn normalize(config: &mut ConsumerConfig, stream: &str) -> Result<(), ApiError> {
    config.metadata.retain(|key, value| !(value.is_empty() && KEYS.contains(&key.as_str())));
    problem(config, stream).map_or(Ok(()), |why| Err(error::consumer_create(why)))
}

fn problem(config: &ConsumerConfig, stream: &str) -> Option<String> {
    if let Some(key) = unknown_setting(&config.metadata, &KEYS) {
        return Some(format!("metadata key {key:?} is not known; there are {}", KEYS.join(", ")));
    }
    match parse_order(config) {
        Some(Err(why)) => return Some(why),
        None if config.metadata.contains_key(ORDER_LOOKAHEAD) => {
            return Some(format!("{ORDER_LOOKAHEAD} needs {ORDER_KEY}"));
        }
        _ => {}
    }
    match config.metadata.get(DEAD_LETTER_STREAM) {
        Some(name) if name == stream => {
            Some(format!("{DEAD_LETTER_STREAM} forms a cycle: it names the consumer's stream"))
        }
        Some(name) if !dead_letters::is_stream_name(name) => {
            Some(format!("{DEAD_LETTER_STREAM} must be the name of a stream, not {name:?}"))
        }
        _ => Some(format!("{} needs {}", first_in_use(config)?, unmet_requirement(config)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consumer(metadata: &[(&str, &str)]) -> ConsumerConfig {
        let metadata = metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        ConsumerConfig { ack_policy: AckPolicy::Explicit, metadata, ..ConsumerConfig::default() }
    }

    #[test]
    fn an_invalid_value_is_rejected_with_its_key() {
        let many = (1..=17).map(|at| at.to_string()).collect::<Vec<_>>().join(",");
        let keys = ["0", "256", "-1", "2,", "2,2", "2.3", "Subject", "two", &many].map(|value| (ORDER_KEY, value));
        let lookaheads = ["0", "1000001", "10k"].map(|value| (ORDER_LOOKAHEAD, value));
        let targets = ["ORDERS", "a.b", "a b", "a,b", "*", "a/b"].map(|value| (DEAD_LETTER_STREAM, value));
        for (key, value) in keys.into_iter().chain(lookaheads).chain(targets) {
            let why = normalize(&mut consumer(&[(ORDER_KEY, "1"), (key, value)]), "ORDERS").unwrap_err();
            assert!(why.err_code == 10012 && why.description.contains(key), "{value}: {why}");
        }
        assert!(normalize(&mut consumer(&[(ORDER_LOOKAHEAD, "5")]), "ORDERS").is_err());
        for setting in [(ORDER_KEY, "1"), (DEAD_LETTER_STREAM, "DEAD")] {
            let mut cumulative = ConsumerConfig { ack_policy: AckPolicy::All, ..consumer(&[setting]) };
            let why = normalize(&mut cumulative, "ORDERS").unwrap_err();
            assert_eq!(why.description, format!("{} needs ack policy explicit", setting.0));
        }
    }

    #[test]
    fn an_update_keeps_absent_keys_and_removes_empty_ones() {
        let current = consumer(&[(ORDER_KEY, "3, 2"), (ORDER_LOOKAHEAD, "5"), (DEAD_LETTER_STREAM, "DEAD")]);
        let updated = |metadata: &[(&str, &str)]| {
            let mut wanted = consumer(metadata);
            keep_unnamed(&mut wanted, &current);
            normalize(&mut wanted, "ORDERS").unwrap();
            wanted
        };
        assert_eq!(updated(&[]), current);
        assert_eq!(order(&current), Some(KeyOrder { tokens: vec![3, 2], lookahead: 5 }));
        assert_eq!(updated(&[(ORDER_KEY, "")]), consumer(&[(DEAD_LETTER_STREAM, "DEAD")]));
        let whole = updated(&[(ORDER_KEY, "subject"), (ORDER_LOOKAHEAD, ""), (DEAD_LETTER_STREAM, "")]);
        assert_eq!(order(&whole), Some(KeyOrder { tokens: Vec::new(), lookahead: LOOKAHEAD_DEFAULT }));
        assert_eq!(dead_letter_stream(&whole), None);
    }
}
