//! Tracks the WAL's links (`link.rs`): which ones the next sync covers, which hold live payloads, and which may go.
//!
//! This is plain data under the WAL's lock. A link is *released* once its store sideloads no more into it, and an
//! *orphan* once the store has deleted the block, so that the link alone keeps the file's space in use.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::{GroupId, LogIndex};

use super::index::Lsn;
use super::link::{Link, LinkId};
use super::spare_blocks::SpareBlocks;

/// A group has this many ticks (seconds) to purge the entries in an orphan, which is how far a follower may lag.
pub(super) const ORPHAN_TICKS: u64 = 10;

pub(super) struct Tracked {
    pub(super) link: Arc<Link>,
    /// Its live payloads, and the index of the one written last.
    pub(super) entries: u64,
    pub(super) last_index: LogIndex,
    /// The last record that refers to it, or that made such a record obsolete. No byte of the file may be removed before
    /// that is synced, or a power loss could revive a reference without its payload.
    pub(super) newest: Lsn,
    /// The WAL's position when it was released.
    released: Option<Lsn>,
    /// The tick at which it was found to be an orphan.
    pub(super) orphaned: Option<u64>,
    is_dirty: bool,
    has_synced_name: bool,
}

/// What a sync covers before its segment.
#[derive(Default)]
pub(super) struct Unsynced {
    pub(super) links: Vec<Arc<Link>>,
    pub(super) has_new_names: bool,
}

#[derive(Default)]
pub(crate) struct Links {
    tracked: BTreeMap<LinkId, Tracked>,
    /// The highest number in use.
    pub(super) last_id: Option<LinkId>,
    /// Sideloaded bytes that no sync has begun to cover, and those that the running sync covers.
    pub(super) unsynced_bytes: u64,
    pub(super) syncing_bytes: u64,
    /// Whether the node lets streams sideload, and how many do.
    pub(super) is_allowed: bool,
    pub(super) sideloaders: usize,
    pub(super) spares: SpareBlocks,
    /// Why the file system rules it out.
    pub(super) refusal: Option<String>,
    /// The keeper is to look for orphans.
    pub(super) is_check_due: bool,
}

impl Links {
    pub(super) fn next_id(&mut self) -> LinkId {
        *self.last_id.insert(self.last_id.map_or(LinkId::FIRST, LinkId::next))
    }

    pub(super) fn insert(&mut self, link: Arc<Link>) {
        let tracked = Tracked {
            link: Arc::clone(&link),
            entries: 0,
            last_index: LogIndex::default(),
            newest: Lsn(0),
            released: None,
            orphaned: None,
            is_dirty: false,
            has_synced_name: false,
        };
        self.tracked.insert(link.id, tracked);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Tracked> {
        self.tracked.values()
    }

    /// `None` once the link is removed.
    pub(super) fn find(&mut self, id: LinkId) -> Option<&mut Tracked> {
        self.tracked.get_mut(&id)
    }

    /// The link of a live or queued reference.
    pub(super) fn get(&self, id: LinkId) -> &Tracked {
        self.tracked.get(&id).expect("a link stays while a record may refer to it")
    }

    fn get_mut(&mut self, id: LinkId) -> &mut Tracked {
        self.find(id).expect("a link stays while a record may refer to it")
    }

    /// The link has to stay until the record at `lsn` is synced.
    pub(super) fn hold(&mut self, id: LinkId, lsn: Lsn) {
        let tracked = self.get_mut(id);
        tracked.newest = tracked.newest.max(lsn);
    }

    /// A reference was written, so the next sync has to cover its payload, whether or not the entry is still live.
    pub(super) fn note_written(&mut self, id: LinkId, len: u32) {
        self.get_mut(id).is_dirty = true;
        self.unsynced_bytes += u64::from(len);
    }

    pub(super) fn retain_entry(&mut self, id: LinkId, index: LogIndex) {
        let tracked = self.get_mut(id);
        (tracked.entries, tracked.last_index) = (tracked.entries + 1, index);
    }

    /// The record at `by` has removed or copied an entry.
    pub(super) fn release_entry(&mut self, id: LinkId, by: Lsn) {
        self.hold(id, by);
        let entries = &mut self.get_mut(id).entries;
        *entries = entries.checked_sub(1).expect("an entry is released once");
    }

    pub(super) fn release(&mut self, id: LinkId, at: Lsn) {
        if let Some(tracked) = self.find(id) {
            tracked.released.get_or_insert(at);
        }
    }

    /// The files of a dropped group must go even if its stopped store is still in memory.
    pub(super) fn release_group(&mut self, group: GroupId, at: Lsn) {
        for tracked in self.tracked.values_mut().filter(|tracked| tracked.link.group == group) {
            tracked.link.close();
            tracked.released.get_or_insert(at);
        }
    }

    pub(super) fn begin_sync(&mut self) -> Unsynced {
        self.syncing_bytes = std::mem::take(&mut self.unsynced_bytes);
        let mut unsynced = Unsynced::default();
        for tracked in self.tracked.values_mut().filter(|tracked| tracked.is_dirty) {
            unsynced.links.push(Arc::clone(&tracked.link));
            unsynced.has_new_names |= !tracked.has_synced_name;
            (tracked.is_dirty, tracked.has_synced_name) = (false, true);
        }
        unsynced
    }

    pub(super) fn released(&self) -> impl Iterator<Item = &Tracked> {
        self.iter().filter(|tracked| tracked.released.is_some())
    }

    /// The link that can be removed first, once its `newest` record is synced.
    pub(super) fn unused(&self) -> Option<&Tracked> {
        self.released().filter(|tracked| tracked.entries == 0).min_by_key(|tracked| tracked.newest)
    }

    pub(super) fn remove(&mut self, id: LinkId) {
        self.tracked.remove(&id);
    }

    /// The links whose entries are to be purged: old orphans, and all but the `kept` that were released last.
    pub(super) fn overdue(&self, kept: usize, now: u64) -> impl Iterator<Item = &Tracked> {
        let mut used: Vec<&Tracked> = self.released().filter(|tracked| tracked.entries > 0).collect();
        used.sort_by_key(|tracked| tracked.released);
        let beyond = used.len().saturating_sub(kept);
        let is_old = move |tracked: &Tracked| tracked.orphaned.is_some_and(|at| now >= at + ORPHAN_TICKS);
        used.into_iter().enumerate().filter(move |(nth, tracked)| *nth < beyond || is_old(tracked)).map(|(_, due)| due)
    }
}
