//! Sources that an update removed or changed. A source with other filters has a cursor of its own and starts over, so
//! it must know what its predecessors have copied.

use headwater_protocol::api::stream_config::{StreamConfig, StreamSource};
use headwater_protocol::copy::Message;
use headwater_protocol::mapping::Mapping;
use headwater_protocol::rfc3339::ApiTime;
use serde::{Deserialize, Serialize};

use super::{Cursor, Origin, OriginId, transform};
use crate::consumer::Filters;
use crate::ids::StreamSeq;
use crate::stream::{Settings, StreamState};

/// The oldest entries are dropped when the list takes more than about this many bytes (I-14).
const REPLACED_BYTES_MAX: usize = 512 << 10;

/// What a former source copied: the messages under its filters, from its start up to its cursor.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedSource {
    id: OriginId,
    name: String,
    api: String,
    filters: Filters,
    start_seq: u64,
    start_ns: u64,
    /// Kept only by a stream that sums counters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    transforms: Vec<Mapping>,
}

fn api_of(source: &StreamSource) -> &str {
    source.external.as_ref().map_or("", |external| &external.api)
}

impl ReplacedSource {
    fn of(origin: &Origin) -> Self {
        let Origin { id, source, .. } = origin;
        let filters = Filters::new(source.filters());
        let (start_seq, start_ns) = (source.opt_start_seq, source.opt_start_time.and_then(ApiTime::ns).unwrap_or(0));
        let transforms = if origin.counter_name.is_some() { origin.mappings.clone() } else { Vec::new() };
        let (name, api) = (source.name.clone(), api_of(source).to_owned());
        Self { id: *id, name, api, filters, start_seq, start_ns, transforms }
    }

    /// Whether `successor` may skip the message, provided that this source's cursor got that far.
    pub(in crate::stream) fn covers(&self, successor: &Origin, message: &Message) -> bool {
        let is_selected =
            message.seq >= self.start_seq && message.time_ns >= self.start_ns && self.filters.matches(&message.subject);
        is_selected && (successor.counter_name.is_none() || self.has_summed(successor, message))
    }

    /// Whether the message and all before it on its subject went into the counter that `successor` gives them to. An
    /// earlier one that is copied now sets the share back, and only the later ones restore it.
    fn has_summed(&self, successor: &Origin, message: &Message) -> bool {
        self.start_seq <= 1
            && self.start_ns == 0
            && transform(&self.transforms, message) == successor.transformed(message)
    }

    fn bytes(&self) -> usize {
        let filters: usize = self.filters.as_slice().iter().map(|f| f.len() + 3).sum();
        let transforms: usize = self.transforms.iter().flat_map(serde_json::to_vec).map(|json| json.len()).sum();
        128 + self.name.len() + self.api.len() + filters + transforms
    }
}

impl StreamState {
    /// The former sources once `next` is in force, newest first.
    pub(in crate::stream) fn sources_replaced_by(&self, next: &Settings) -> Vec<ReplacedSource> {
        let mut replaced = Vec::new();
        if !self.settings.origins.is_subset(&next.origins) {
            let config: StreamConfig = serde_json::from_str(self.config_json()).unwrap_or_default();
            // Only the origin knows the filters of a named consumer.
            let sources = Origin::all(&config).filter(|origin| !origin.is_mirror() && origin.source.consumer.is_none());
            replaced.extend(sources.map(|origin| ReplacedSource::of(&origin)));
        }
        replaced.extend(self.settings.replaced_sources.iter().cloned());
        let mut bytes = 0;
        replaced.retain(|source| {
            !next.origins.contains(&source.id) && {
                bytes += source.bytes();
                bytes <= REPLACED_BYTES_MAX
            }
        });
        replaced
    }

    /// The former sources that have copied from the same stream beyond `cursor`, each up to a sequence.
    pub(in crate::stream) fn copied_before(
        &self,
        origin: &Origin,
        cursor: Cursor,
    ) -> Vec<(&ReplacedSource, StreamSeq)> {
        let same_stream = |old: &&ReplacedSource| old.name == origin.source.name && old.api == api_of(&origin.source);
        let former = self.settings.replaced_sources.iter().filter(same_stream);
        former
            .map(|old| (old, self.cursor(old.id)))
            .filter(|(_, old)| old.incarnation == cursor.incarnation && old.seq > cursor.seq)
            .map(|(source, old)| (source, old.seq))
            .collect()
    }
}
