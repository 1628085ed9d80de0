//! The cursors of a restored stream's sources, if its archive holds only messages.

use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::headers::name::STREAM_SOURCE;

use super::{Origin, OriginId, position_in};
use crate::ids::StreamSeq;
use crate::stream::counter::origin_name;

/// nats-server ends its header with a hash of this length, and Headwater with the origin's id, which is longer.
const IDENTITY_LEN: usize = 8;

/// Recognizes a stream's sources in the `Nats-Stream-Source` of either server.
#[derive(Debug)]
pub(in crate::stream) struct SourceNames {
    /// By the origin's name, filters and destinations, as nats-server writes them.
    by_name: BTreeMap<Vec<u8>, OriginId>,
    ids: BTreeSet<OriginId>,
}

impl SourceNames {
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let named =
            |origin: Origin| (format!("{} {}", origin_name(&origin.source), origin.label).into_bytes(), origin.id);
        let by_name: BTreeMap<_, _> = Origin::all(config).filter(|origin| !origin.is_mirror()).map(named).collect();
        Self { ids: by_name.values().copied().collect(), by_name }
    }

    /// The source of a stored message, and its sequence there.
    pub(in crate::stream) fn position(&self, headers: &[u8]) -> Option<(OriginId, StreamSeq)> {
        if self.ids.is_empty() {
            return None;
        }
        let value = HeaderBlock(headers).get(STREAM_SOURCE)?;
        let words: Vec<&[u8]> = value.splitn(6, |byte| *byte == b' ').collect();
        let (id, seq) = match words[..] {
            [_, _, _, _, _, last] if last.len() > IDENTITY_LEN => position_in(value)?,
            [name, seq, filters, destinations, ..] => {
                let id = self.by_name.get(&[name, filters, destinations].join(&b' '))?;
                (*id, StreamSeq::new(str::from_utf8(seq).ok()?.parse().ok()?))
            }
            _ => return None,
        };
        (self.ids.contains(&id) && seq.is_countable()).then_some((id, seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headers_of_both_servers_name_their_source() {
        let config = r#"{"sources": [{"name": "A"}, {"name": "A", "filter_subject": "a.1"}]}"#;
        let config: StreamConfig = serde_json::from_str(config).unwrap();
        let (names, ids) = (SourceNames::of(&config), Origin::all(&config).map(|origin| origin.id).collect::<Vec<_>>());
        for (value, expected) in [
            ("A 7 > > a.1 wQtDxFf7".to_owned(), Some(ids[0])),
            ("A 7 a.1 > a.1".to_owned(), Some(ids[1])),
            (format!("A 7 a.1 > a.1 {:x}", ids[1].0), Some(ids[1])),
            // A former source of the same name, and one in another domain.
            ("A 7 > > a.1 123456789abcdef".to_owned(), None),
            ("A:Ab3dEf9h 7 > > a.1 wQtDxFf7".to_owned(), None),
            ("A 9223372036854775808 > > a.1".to_owned(), None),
        ] {
            let found = names.position(format!("NATS/1.0\r\n{STREAM_SOURCE}: {value}\r\n\r\n").as_bytes());
            assert_eq!(found, expected.map(|id| (id, StreamSeq::new(7))), "{value}");
        }
    }
}
