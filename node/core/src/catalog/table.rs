//! The catalog's streams by id. Entries are copied on write, so a clone costs one pointer for each stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::StreamEntry;
use crate::ids::StreamId;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct StreamTable(BTreeMap<StreamId, Arc<StreamEntry>>);

impl StreamTable {
    pub(super) fn get(&self, id: &StreamId) -> Option<&StreamEntry> {
        self.0.get(id).map(Arc::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: &StreamId) -> Option<&mut StreamEntry> {
        self.0.get_mut(id).map(Arc::make_mut)
    }

    pub(super) fn insert(&mut self, id: StreamId, entry: StreamEntry) {
        self.0.insert(id, Arc::new(entry));
    }

    pub(super) fn remove(&mut self, id: &StreamId) -> Option<StreamEntry> {
        self.0.remove(id).map(Arc::unwrap_or_clone)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &StreamEntry)> {
        self.0.iter().map(|(id, entry)| (id, &**entry))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &StreamId> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &StreamEntry> {
        self.0.values().map(Arc::as_ref)
    }

    pub(super) fn values_from(&self, first: StreamId) -> impl Iterator<Item = &StreamEntry> {
        self.0.range(first..).map(|(_, entry)| &**entry)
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
        Ok(Self(entries.into_iter().map(|(id, entry)| (id, Arc::new(entry))).collect()))
    }
}
