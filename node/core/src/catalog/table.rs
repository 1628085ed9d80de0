//! The catalog's streams by id. Entries are copied on write, so a clone copies only pointers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::StreamEntry;
use super::config::{Parsed, parse};
use crate::ids::StreamId;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct StreamTable(BTreeMap<StreamId, Row>);

#[derive(Clone, Debug, Eq, PartialEq)]
struct Row {
    entry: Arc<StreamEntry>,
    /// Derived from `entry`, and not serialized.
    config: Parsed,
}

impl Row {
    fn new(entry: StreamEntry) -> Self {
        Self { config: parse(&entry), entry: Arc::new(entry) }
    }
}

impl StreamTable {
    pub(super) fn get(&self, id: &StreamId) -> Option<&StreamEntry> {
        self.0.get(id).map(|row| &*row.entry)
    }

    pub(super) fn with_config(&self, id: &StreamId) -> Option<(&StreamEntry, &Parsed)> {
        self.0.get(id).map(|row| (&*row.entry, &row.config))
    }

    /// Only [`Self::set_config`] may change the entry's configuration.
    pub(super) fn get_mut(&mut self, id: &StreamId) -> Option<&mut StreamEntry> {
        self.0.get_mut(id).map(|row| Arc::make_mut(&mut row.entry))
    }

    pub(super) fn set_config(&mut self, id: &StreamId, config: serde_json::Value) {
        if let Some(row) = self.0.get_mut(id) {
            Arc::make_mut(&mut row.entry).config = config;
            row.config = parse(&row.entry);
        }
    }

    pub(super) fn insert(&mut self, id: StreamId, entry: StreamEntry) {
        self.0.insert(id, Row::new(entry));
    }

    pub(super) fn remove(&mut self, id: &StreamId) -> Option<StreamEntry> {
        self.0.remove(id).map(|row| Arc::unwrap_or_clone(row.entry))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &StreamEntry)> {
        self.0.iter().map(|(id, row)| (id, &*row.entry))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &StreamId> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &StreamEntry> {
        self.0.values().map(|row| &*row.entry)
    }

    pub(super) fn values_from(&self, first: StreamId) -> impl Iterator<Item = &StreamEntry> {
        self.0.range(first..).map(|(_, row)| &*row.entry)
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
        Ok(Self(entries.into_iter().map(|(id, entry)| (id, Row::new(entry))).collect()))
    }
}
