//! Sources that an update removed or changed. A source with other filters has a cursor of its own and starts over, so
//! it must know what its predecessors have copied.

use headwater_protocol::api::stream_config::{StreamConfig, StreamSource};
use headwater_protocol::copy::Message;
use headwater_protocol::rfc3339::ApiTime;
use serde::{Deserialize, Serialize};

use super::{Cursor, Origin, OriginId};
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
}

fn api_of(source: &StreamSource) -> &str {
    source.external.as_ref().map_or("", |external| &external.api)
}

impl ReplacedSource {
    fn of(origin: &Origin) -> Self {
        let Origin { id, source, .. } = origin;
        let filters = Filters::new(source.filters());
        let (start_seq, start_ns) = (source.opt_start_seq, source.opt_start_time.and_then(ApiTime::ns).unwrap_or(0));
        Self { id: *id, name: source.name.clone(), api: api_of(source).to_owned(), filters, start_seq, start_ns }
    }

    /// Whether this source would have copied the message, provided that its cursor got that far.
    pub(in crate::stream) fn covers(&self, message: &Message) -> bool {
        message.seq >= self.start_seq && message.time_ns >= self.start_ns && self.filters.matches(&message.subject)
    }

    fn bytes(&self) -> usize {
        128 + self.name.len() + self.api.len() + self.filters.as_slice().iter().map(|f| f.len() + 3).sum::<usize>()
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
