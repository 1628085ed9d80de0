//! A map on a [`Table`], with the seeded hash.

use std::collections::vec_deque;
use std::hash::Hash;
use std::iter::Flatten;

use hashbrown::{Equivalent, HashTable};

use super::Table;
use crate::hash::seeded;

/// A hash map for keys that clients choose. It grows and shrinks in small steps.
#[derive(Clone, Debug)]
pub struct Map<K, V>(Table<(K, V)>);

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self(Table::default())
    }
}

impl<K, V> IntoIterator for Map<K, V> {
    type Item = (K, V);
    type IntoIter = Flatten<vec_deque::IntoIter<HashTable<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.shards.into_iter().flatten()
    }
}

impl<K, V> Map<K, V> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Every entry, in an order that differs between processes.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// Every key, in the order of [`iter`](Self::iter).
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    /// Every value, in the order of [`iter`](Self::iter).
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

impl<K: Hash + Eq, V> Map<K, V> {
    /// The value of a key.
    pub fn get<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        self.0.find(seeded(key), |entry| key.equivalent(&entry.0)).map(|entry| &entry.1)
    }

    /// The value of a key, to change it.
    pub fn get_mut<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        self.0.find_mut(seeded(key), |entry| key.equivalent(&entry.0)).map(|entry| &mut entry.1)
    }

    /// Whether a key has a value.
    pub fn contains_key<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> bool {
        self.get(key).is_some()
    }

    /// Sets the value of a key and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(known) = self.get_mut(&key) {
            return Some(std::mem::replace(known, value));
        }
        self.insert_new(key, value);
        None
    }

    /// The value of a key, which `new` creates if there is none.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        if self.contains_key(&key) {
            return self.get_mut(&key).expect("the key was just found");
        }
        self.insert_new(key, new())
    }

    /// Removes a key and returns its value.
    pub fn remove<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        self.0.remove(seeded(key), |entry| key.equivalent(&entry.0), |entry| seeded(&entry.0)).map(|entry| entry.1)
    }

    fn insert_new(&mut self, key: K, value: V) -> &mut V {
        &mut self.0.insert_unique(seeded(&key), (key, value), |entry| seeded(&entry.0)).1
    }
}
