//! What a stream's description says about the streams that it mirrors or sources.

use serde::{Deserialize, Serialize};

use crate::api::error::ApiError;
use crate::api::stream_config::{ExternalStream, StreamConfig, StreamSource, SubjectTransform};
use crate::copy::IMPORT_API;
use crate::json::is_default;

/// The progress of a mirror or of one source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceInfo {
    /// The origin's name.
    pub name: String,
    /// As configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalStream>,
    /// Messages left to copy when the origin last answered.
    pub lag: u64,
    /// The origin's sequence of a source's last message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seq: u64,
    /// Nanoseconds since the origin last answered; -1 if it has not.
    pub active: i64,
    /// Why copying has stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ApiError>,
    /// As configured.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub filter_subject: String,
    /// As configured.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subject_transforms: Vec<SubjectTransform>,
}

/// A stream or one of its mirrors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alternate {
    /// Its name.
    pub name: String,
    /// Its cluster.
    pub cluster: String,
}

/// The fields that mirrors and sources add to a description.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginsInfo {
    /// The stream that it mirrors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<SourceInfo>,
    /// The streams that it sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceInfo>,
    /// The stream and its mirrors, if it has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alternates: Vec<Alternate>,
}

impl OriginsInfo {
    /// The mirror, or the sources.
    pub fn iter(&self) -> impl Iterator<Item = &SourceInfo> {
        self.mirror.iter().chain(&self.sources)
    }
}

/// A description or a response, as one JSON object with its [`OriginsInfo`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithOrigins<T> {
    /// The other fields.
    #[serde(flatten)]
    pub info: T,
    /// See [`OriginsInfo`].
    #[serde(flatten)]
    pub origins: OriginsInfo,
}

impl<T> WithOrigins<T> {
    /// Replaces the other fields.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WithOrigins<U> {
        WithOrigins { info: change(self.info), origins: self.origins }
    }
}

impl ExternalStream {
    /// The `NAME` of an API prefix `$JS.NAME.API`.
    pub fn remote(&self) -> Option<&str> {
        self.api.strip_prefix("$JS.")?.strip_suffix(".API").filter(|name| crate::subject::is_valid_name(name))
    }
}

impl StreamSource {
    /// The subjects that are copied. None means all.
    pub fn filters(&self) -> Vec<String> {
        let all = self.subject_transforms.iter().map(|transform| &transform.src).chain([&self.filter_subject]);
        all.filter(|filter| !matches!(filter.as_str(), "" | ">")).cloned().collect()
    }

    /// Whether it has neither a filter nor a start position.
    pub fn takes_everything(&self) -> bool {
        self.opt_start_seq == 0 && self.opt_start_time.is_none() && self.filters().is_empty()
    }

    /// The filters and the destinations, as two words of `Nats-Stream-Source`.
    pub fn label(&self) -> String {
        let word = |text: &str| if text.is_empty() { ">".to_owned() } else { text.split_ascii_whitespace().collect() };
        if self.subject_transforms.is_empty() {
            return format!("{} >", word(&self.filter_subject));
        }
        let words = self.subject_transforms.iter().map(|transform| (word(&transform.src), word(&transform.dest)));
        let (filters, destinations): (Vec<_>, Vec<_>) = words.unzip();
        format!("{} {}", filters.join("\x0c"), destinations.join("\x0c"))
    }

    /// What distinguishes two sources. Cursors are stored under its hash, so it is part of the format.
    pub fn identity(&self) -> String {
        let api = self.external.as_ref().map_or("", |external| &external.api);
        let consumer = self.consumer.as_ref().map_or("", |consumer| &consumer.name);
        format!("{} {} {api} {consumer}", self.name, self.label())
    }

    /// Whether a client supplies the messages.
    pub fn is_import(&self) -> bool {
        self.external.as_ref().is_some_and(|external| external.api == IMPORT_API)
    }
}

impl StreamConfig {
    /// The mirror, or the sources.
    pub fn origins(&self) -> impl Iterator<Item = &StreamSource> {
        self.mirror.iter().chain(&self.sources)
    }

    /// Whether it has a mirror or sources.
    pub fn has_origins(&self) -> bool {
        self.origins().next().is_some()
    }
}
