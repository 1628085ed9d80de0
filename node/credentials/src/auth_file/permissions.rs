//! The `permissions` of a user.

use std::time::Duration;

use headwater_protocol::{duration, subject};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, MapAccess, Visitor};
use toml::Spanned;

use super::errors::Problem;

/// Valid entries of the form `FILTER`, or for subscriptions also `FILTER QUEUE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lists {
    /// `None` allows every subject.
    pub allow: Option<Vec<String>>,
    /// Wins over `allow`.
    pub deny: Vec<String>,
}

/// How a user may answer the requests that it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responses {
    /// The most replies to one request.
    pub max: u64,
    /// How long after a request's delivery a reply is allowed.
    pub expires: Duration,
}

/// What restricts a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// For publishes.
    pub publish: Lists,
    /// For subscriptions.
    pub subscribe: Lists,
    /// Replies that are allowed whatever the lists say.
    pub responses: Option<Responses>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with publish, subscribe or allow_responses")]
pub(super) struct Entry {
    #[serde(default, deserialize_with = "table")]
    publish: ListsEntry,
    #[serde(default, deserialize_with = "table")]
    subscribe: ListsEntry,
    #[serde(default, deserialize_with = "switch_or_table")]
    allow_responses: Option<ResponsesEntry>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListsEntry {
    allow: Option<Vec<Spanned<String>>>,
    #[serde(default)]
    deny: Vec<Spanned<String>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResponsesEntry {
    max: Option<Spanned<i64>>,
    expires: Option<Spanned<String>>,
}

impl Entry {
    pub(super) fn warnings(&self) -> impl Iterator<Item = Problem> {
        [("publish", &self.publish), ("subscribe", &self.subscribe)].into_iter().flat_map(|(key, lists)| {
            lists.allow.iter().flatten().chain(&lists.deny).filter_map(move |entry| {
                let why = subject::likely_mistake(entry.get_ref())?;
                Some(Problem::at(entry.span(), format!("permissions.{key}: {why}")))
            })
        })
    }

    pub(super) fn validate(self) -> Result<Permissions, Problem> {
        let mut publish = self.publish.validate("publish")?;
        let responses = self.allow_responses.map(ResponsesEntry::validate).transpose()?;
        if responses.is_some() {
            // As in nats-server, a responder may publish nothing else unless that is listed.
            publish.allow.get_or_insert_default();
        }
        Ok(Permissions { publish, subscribe: self.subscribe.validate("subscribe")?, responses })
    }
}

impl ListsEntry {
    fn validate(self, key: &str) -> Result<Lists, Problem> {
        let entry = |entry: Spanned<String>| {
            let words: Vec<&str> = entry.get_ref().split_ascii_whitespace().collect();
            let why = match words.len() {
                2 if key == "publish" => "names a queue group, which only subscribe takes",
                1 | 2 if words.iter().all(|word| subject::is_valid(word.as_bytes())) => return Ok(words.join(" ")),
                _ => "is not a subject like orders.new, orders.* or orders.>",
            };
            Err(Problem::at(entry.span(), format!("permissions.{key}: {:?} {why}", entry.get_ref())))
        };
        let list = |list: Vec<Spanned<String>>| list.into_iter().map(entry).collect::<Result<Vec<_>, _>>();
        Ok(Lists { allow: self.allow.map(list).transpose()?, deny: list(self.deny)? })
    }
}

impl ResponsesEntry {
    fn validate(self) -> Result<Responses, Problem> {
        let max = self.max.map_or(Ok(1), |max| match *max.get_ref() {
            -1 => Ok(u64::MAX),
            count @ 1.. => Ok(count.unsigned_abs()),
            _ => Err(Problem::at(max.span(), "allow_responses.max: use a positive number, or -1 for no limit")),
        })?;
        let expires = self.expires.map_or(Ok(Duration::from_secs(120)), |text| {
            let ns = duration::parse_unsigned(text.get_ref()).filter(|ns| *ns >= 1_000_000);
            let why = "allow_responses.expires: use a time of 1ms or more, like \"30s\"";
            ns.map(Duration::from_nanos).ok_or_else(|| Problem::at(text.span(), why))
        })?;
        Ok(Responses { max, expires })
    }
}

/// A derived struct would also accept an array, and take its elements for the fields.
fn table<'de, D: Deserializer<'de>>(from: D) -> Result<ListsEntry, D::Error> {
    struct Table;
    impl<'de> Visitor<'de> for Table {
        type Value = ListsEntry;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a table with allow or deny, like permissions.publish.allow = [\"orders.>\"]")
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            ListsEntry::deserialize(MapAccessDeserializer::new(map))
        }
    }
    from.deserialize_any(Table)
}

fn switch_or_table<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ResponsesEntry>, D::Error> {
    struct Either;
    impl<'de> Visitor<'de> for Either {
        type Value = Option<ResponsesEntry>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("true, false or a table with max and expires")
        }

        fn visit_bool<E>(self, is_on: bool) -> Result<Self::Value, E> {
            Ok(is_on.then(ResponsesEntry::default))
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            ResponsesEntry::deserialize(MapAccessDeserializer::new(map)).map(Some)
        }
    }
    from.deserialize_any(Either)
}
