//! The catalog's streams by id. Entries are copied on write, so a clone copies only pointers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::StreamEntry;
use super::config::{Parsed, parse};
use super::image::json_len;
use crate::ids::StreamId;
use crate::memory::ORDINARY_STREAM_BYTES;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct StreamTable {
    rows: BTreeMap<StreamId, Row>,
    /// The sum over the rows.
    excess_bytes: u64,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Row {
    entry: Arc<StreamEntry>,
    /// Derived from `entry`, and not serialized.
    config: Parsed,
    /// What the configuration and the subjects take in the image beyond the ordinary size.
    excess_bytes: u64,
}

impl Row {
    fn new(entry: StreamEntry) -> Self {
        Self { config: parse(&entry), excess_bytes: excess_of(&entry), entry: Arc::new(entry) }
    }
}

fn excess_of(entry: &StreamEntry) -> u64 {
    (json_len(&entry.config) + json_len(&entry.subjects)).saturating_sub(ORDINARY_STREAM_BYTES) as u64
}

impl StreamTable {
    pub(super) fn get(&self, id: &StreamId) -> Option<&StreamEntry> {
        self.rows.get(id).map(|row| &*row.entry)
    }

    pub(super) fn with_config(&self, id: &StreamId) -> Option<(&StreamEntry, &Parsed)> {
        self.rows.get(id).map(|row| (&*row.entry, &row.config))
    }

    /// Only [`Self::set_config`] may change the entry's configuration.
    pub(super) fn get_mut(&mut self, id: &StreamId) -> Option<&mut StreamEntry> {
        self.rows.get_mut(id).map(|row| Arc::make_mut(&mut row.entry))
    }

    pub(super) fn set_config(&mut self, id: &StreamId, config: serde_json::Value) {
        if let Some(row) = self.rows.get_mut(id) {
            Arc::make_mut(&mut row.entry).config = config;
            row.config = parse(&row.entry);
            self.excess_bytes -= std::mem::replace(&mut row.excess_bytes, excess_of(&row.entry));
            self.excess_bytes += row.excess_bytes;
        }
    }

    pub(super) fn insert(&mut self, id: StreamId, entry: StreamEntry) {
        let row = Row::new(entry);
        self.excess_bytes += row.excess_bytes;
        self.excess_bytes -= self.rows.insert(id, row).map_or(0, |replaced| replaced.excess_bytes);
    }

    pub(super) fn remove(&mut self, id: &StreamId) -> Option<StreamEntry> {
        let row = self.rows.remove(id)?;
        self.excess_bytes -= row.excess_bytes;
        Some(Arc::unwrap_or_clone(row.entry))
    }

    pub(super) fn excess_bytes(&self) -> u64 {
        self.excess_bytes
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &StreamEntry)> {
        self.rows.iter().map(|(id, row)| (id, &*row.entry))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &StreamId> {
        self.rows.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &StreamEntry> {
        self.rows.values().map(|row| &*row.entry)
    }

    pub(super) fn values_from(&self, first: StreamId) -> impl Iterator<Item = &StreamEntry> {
        self.rows.range(first..).map(|(_, row)| &*row.entry)
    }
}

impl Serialize for StreamTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for StreamTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = BTreeMap::<StreamId, StreamEntry>::deserialize(deserializer)?;
        let rows: BTreeMap<_, _> = entries.into_iter().map(|(id, entry)| (id, Row::new(entry))).collect();
        Ok(Self { excess_bytes: rows.values().map(|row| row.excess_bytes).sum(), rows })
    }
}
