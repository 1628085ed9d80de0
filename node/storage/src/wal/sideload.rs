//! *Sideloading*: the WAL writes an entry's payload straight to the place in the stream's block where the store will
//! want it, and keeps only a reference (ADR 68). The payload then reaches the device once.
//!
//! The store predicts those places (`blocks/sideload.rs`), and *leases* each block to the WAL. Three rules keep a
//! reference valid for as long as a crash can leave it live:
//!
//! 1. The payload is written before its reference, and each WAL sync fsyncs the block before the segment. A power loss
//!    can leave a reference without its payload, but only an unsynced one, which recovery truncates (`references.rs`).
//! 2. The WAL has its own hard *link* to the file (`link.rs`), so deleting the block does not delete the payload.
//! 3. Before the store truncates a block or puts other bytes there, it *recalls* the payloads: the WAL copies them into
//!    ordinary records and syncs those (`recall.rs`). This also happens at each restart (`recall_beyond`), because
//!    opening a store truncates its newest block at the checkpoint.
//!
//! The file of a new block begins under the WAL's name, and a flush job adds the store's ([`Lease::link_to`]). An
//! existing block takes payloads only once a job has added the WAL's ([`Lease::link_from`]). The link is then *shared*.
//! The keeper thread (`keeper.rs`) removes it when neither a lease nor a live reference needs it.
//!
//! A payload that cannot be written to its block goes into its record, like any other.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use headwater_core::crc::crc32c;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{GroupId, StreamId};

use super::failure::WalFailure;
use super::link::{Link, Location, Reference};
use super::links::Unsynced;
use super::record::RecordType;
use super::shared::Shared;
use super::state::{Queued, State};
use super::{AppendBatch, Need, Wal};
use crate::block_number::BlockNumber;
use crate::disk::{Disk, first_found};

/// Each stream that sideloads adds an fsync to those of the WAL, which all streams wait for.
const SIDELOADERS_MAX: usize = 8;

/// For each entry of an append, where its payload goes. Entries without a target get an ordinary record.
#[doc(hidden)]
#[derive(Default)]
pub struct Sideloads(pub(crate) Vec<Option<Target>>);

pub(crate) struct Target {
    pub(crate) lease: Arc<Lease>,
    pub(crate) offset: u32,
    /// The payload is not expected to be read soon.
    pub(crate) is_uncached: bool,
}

/// A [`Target`] in the writer's queue. It does not keep the lease, whose drop takes the lock that guards the queue.
pub(crate) struct Destination {
    link: Arc<Link>,
    offset: u32,
    is_uncached: bool,
}

/// Numbers for metrics.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SideloadStats {
    /// Payload bytes that were written straight to blocks.
    pub bytes: u64,
    /// Block files that the WAL keeps open.
    pub links: usize,
    /// Bytes of deleted blocks that still hold log entries.
    pub orphan_bytes: u64,
    /// The error that showed that the file system has no hard links between the WAL and the streams.
    pub refusal: Option<String>,
}

/// One stream's permit to sideload.
pub(crate) struct Sideloader(Wal);

impl Drop for Sideloader {
    fn drop(&mut self) {
        self.0.shared.state.lock().links.sideloaders -= 1;
    }
}

impl Sideloader {
    /// With a `header`, the block has no file yet. Otherwise the lease is not open before [`Lease::link_from`].
    /// A new block that `may_fill` up gets a preallocated file (`spare_blocks.rs`), if one is ready.
    pub(crate) fn lease(
        &self,
        owner: (GroupId, StreamId, BlockNumber),
        header: Option<Vec<u8>>,
        may_fill: bool,
    ) -> Arc<Lease> {
        let shared = &self.0.shared;
        let mut state = shared.state.lock();
        let spare = if header.is_some() && may_fill { state.links.spares.take() } else { None };
        let mut link = Link::new(&shared.dir, spare.unwrap_or_else(|| state.links.next_id()), owner, header);
        link.is_preallocated = spare.is_some();
        let link = Arc::new(link);
        state.links.insert(Arc::clone(&link));
        shared.check_spare_blocks(&mut state);
        Arc::new(Lease { wal: self.0.clone(), link })
    }
}

/// The store's side of a link. Dropping it releases the link.
pub(crate) struct Lease {
    pub(super) wal: Wal,
    pub(super) link: Arc<Link>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let shared = &self.wal.shared;
        let mut state = shared.state.lock();
        let at = state.enqueued;
        state.links.release(self.link.id, at);
        shared.nudge_keeper(&mut state);
    }
}

impl Lease {
    pub(crate) fn block(&self) -> BlockNumber {
        self.link.block
    }

    /// Whether its file has space beyond its end, which the store has to free.
    pub(crate) fn is_preallocated(&self) -> bool {
        self.link.is_preallocated
    }

    /// Whether the WAL takes payloads for it.
    pub(crate) fn is_open(&self) -> bool {
        (self.link.is_new || self.link.is_shared()) && !self.link.is_closed()
    }

    /// Whether it waits for [`link_from`](Self::link_from).
    pub(crate) fn awaits_link(&self) -> bool {
        !(self.link.is_new || self.link.is_shared() || self.link.is_closed())
    }

    /// Makes the WAL's file the store's new block `to`. With `is_synced`, its header is durable first. After false, the
    /// store needs a file of its own.
    pub(crate) fn link_to(&self, disk: &dyn Disk, to: &Path, is_synced: bool) -> bool {
        self.settle(self.link.link_to(disk, to, is_synced))
    }

    /// Lets the WAL write to the store's existing block, which has one of these names.
    pub(crate) fn link_from(&self, disk: &dyn Disk, names: impl Iterator<Item = PathBuf>) {
        self.settle(first_found(names, |from| self.link.link_from(disk, from)));
    }

    /// Whether linking worked. A failure closes the link, and ends sideloading if the file system has no hard links.
    fn settle(&self, linked: io::Result<()>) -> bool {
        use io::ErrorKind::{CrossesDevices, PermissionDenied, Unsupported};
        let Err(error) = linked else { return true };
        self.link.close();
        if matches!(error.kind(), CrossesDevices | PermissionDenied | Unsupported) {
            self.wal.shared.state.lock().links.refusal = Some(error.to_string());
        }
        false
    }

    /// Whether the store's block has the payloads that were appended for it up to the offset `end`. If it `may_wait`,
    /// waits until the WAL has written them or has given up on that.
    pub(crate) fn holds(&self, end: u64, may_wait: bool) -> Result<bool, WalFailure> {
        if may_wait && self.link.is_shared() && self.link.written() < end {
            self.wal.wait_for_link(self.link.id, Need::Written)?;
        }
        Ok(self.link.is_shared() && self.link.written() >= end)
    }
}

impl Wal {
    /// From format level 4 on, streams may sideload. Their blocks must be on the WAL's file system.
    #[doc(hidden)]
    pub fn allow_sideloading(&self) {
        self.shared.state.lock().links.is_allowed = true;
    }

    /// A permit for a store whose full blocks have this size, unless too many have one or sideloading is not allowed.
    pub(crate) fn sideloader(&self, block_bytes: u64) -> Option<Sideloader> {
        let State { links, resources, .. } = &mut *self.shared.state.lock();
        let is_allowed = links.is_allowed && links.refusal.is_none() && resources.allows(FormatLevel::SIDELOADING);
        (is_allowed && links.sideloaders < SIDELOADERS_MAX).then(|| {
            links.sideloaders += 1;
            links.spares.bytes = block_bytes;
            Sideloader(self.clone())
        })
    }

    /// As [`append`](Self::append), with the places that the stream's store has chosen for these entries.
    #[doc(hidden)]
    pub fn append_sideloaded(&self, batch: AppendBatch, sideloads: &Sideloads) {
        self.shared.fail_on_panic(|| self.enqueue(batch, &sideloads.0));
    }

    /// A sideloaded entry of the group that was found to be corrupt. Only a peer can replace it.
    #[doc(hidden)]
    #[must_use]
    pub fn sideload_damage(&self, group: GroupId) -> Option<super::Damage> {
        let state = self.shared.state.lock();
        let log = state.groups.get(&group)?;
        let live_damage = |link: &Link| {
            let damage = link.damage.get()?;
            let mut live = log.entries().filter_map(|(_, slot)| slot.sideloaded);
            live.any(|at| at.link == link.id && u64::from(at.offset) == damage.offset).then(|| damage.clone())
        };
        state.links.iter().find_map(|tracked| live_damage(&tracked.link))
    }

    /// Numbers for metrics.
    #[doc(hidden)]
    #[must_use]
    pub fn sideload_stats(&self) -> SideloadStats {
        let State { links, counters, .. } = &*self.shared.state.lock();
        SideloadStats {
            bytes: counters.sideloaded_bytes,
            links: links.iter().count(),
            orphan_bytes: links.iter().filter(|tracked| tracked.orphaned.is_some()).map(|t| t.link.written()).sum(),
            refusal: links.refusal.clone(),
        }
    }
}

impl State {
    /// Has the writer sideload the entry that was enqueued last.
    pub(super) fn aim_last(&mut self, Target { lease, offset, is_uncached }: &Target) {
        // A closed link may be gone already.
        if let Some(queued) = self.queue.back_mut().filter(|_| !lease.link.is_closed()) {
            self.links.hold(lease.link.id, queued.lsn);
            let link = Arc::clone(&lease.link);
            queued.destination = Some(Destination { link, offset: *offset, is_uncached: *is_uncached });
        }
    }
}

impl Shared {
    /// Whether sideloading has to wait for a sync. Ordinary records wait once two segments are unsynced (`roll.rs`),
    /// which limits how far a slow device falls behind. Sideloaded payloads wait at as many bytes, but not before the
    /// deadline of the groups that sync on an interval.
    pub(super) fn is_sync_overdue(&self, state: &State) -> bool {
        state.links.unsynced_bytes + state.links.syncing_bytes >= 2 * self.options.segment_bytes
            && !self.inline.load(Ordering::Relaxed)
            && state.written > state.synced
            && state.syncing_deadline.or(state.interval_deadline).is_none_or(|at| at <= Instant::now())
    }

    /// Writes the payloads that have a destination, and turns their records into references.
    pub(super) fn sideload(&self, batch: &mut VecDeque<Queued>) -> Result<(), WalFailure> {
        let mut aimed: Vec<(Destination, &mut Queued)> =
            batch.iter_mut().filter_map(|queued| Some((queued.destination.take()?, queued))).collect();
        if aimed.is_empty() {
            return Ok(());
        }
        if self.is_sync_overdue(&self.state.lock()) {
            self.wait(|state| !self.is_sync_overdue(state))?;
        }
        let may_bypass_cache = !self.state.lock().has_interval_groups();
        aimed.sort_by_key(|(to, _)| to.link.id);
        let extents = aimed.chunk_by_mut(|(to, queued), (next, _)| {
            to.link.id == next.link.id && to.offset as usize + queued.payload.len() == next.offset as usize
        });
        for extent in extents {
            let Destination { link, offset, is_uncached } = &extent[0].0;
            let payloads: Vec<IoSlice<'_>> = extent.iter().map(|(_, queued)| IoSlice::new(&queued.payload)).collect();
            if !link.write(&*self.disk, (*offset).into(), &payloads, *is_uncached && may_bypass_cache) {
                continue;
            }
            for (Destination { link, offset, .. }, queued) in extent {
                let at = Location { link: link.id, offset: *offset, crc: crc32c(&queued.payload) };
                let reference =
                    Reference { at, len: queued.payload.len() as u32, stream: link.stream, block: link.block };
                (queued.head.record, queued.payload) = (RecordType::Reference, reference.encode());
            }
        }
        Ok(())
    }

    pub(super) fn sync_links(&self, Unsynced { links, has_new_names }: Unsynced) -> Result<(), WalFailure> {
        for link in links {
            let file = link.file().expect("a link that was written to has a file");
            file.sync_data().map_err(|error| WalFailure::io("sync", &link.path, &error))?;
        }
        if has_new_names {
            self.sync_dir().map_err(|error| WalFailure::io("sync", &self.dir, &error))?;
        }
        Ok(())
    }

    /// The keeper removes a link that nothing needs any more. Returns whether it did.
    pub(super) fn unlink_step(&self) -> bool {
        let mut state = self.state.lock();
        let Some(unused) = state.links.unused().filter(|_| state.refusal().is_none()) else { return false };
        let (link, newest) = (Arc::clone(&unused.link), unused.newest);
        if newest > state.synced {
            state.sync_floor = state.sync_floor.max(newest);
            self.sync.notify_one();
            return false;
        }
        state.links.remove(link.id);
        drop(state);
        // If a crash revives the name, the next open removes it.
        if let Err(error) = link.remove(&*self.disk) {
            self.fail(WalFailure::io("remove", &link.path, &error));
        }
        true
    }

    /// The keeper looks for *orphans*, once a tick: links whose block was deleted, so that only a purge of the log
    /// frees their space. Returns whether it looked.
    pub(super) fn orphan_step(&self) -> bool {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.links.is_check_due) {
            return false;
        }
        let unknown = state.links.released().filter(|tracked| tracked.orphaned.is_none());
        let mut links: Vec<Arc<Link>> = unknown.map(|tracked| Arc::clone(&tracked.link)).collect();
        drop(state);
        // If the names cannot be counted, an early purge is better than space that is never freed.
        links.retain(|link| !link.file().is_some_and(|file| file.name_count().is_ok_and(|names| names > 1)));
        let mut state = self.state.lock();
        let now = state.resources.now();
        for link in &links {
            state.links.find(link.id).into_iter().for_each(|tracked| tracked.orphaned = Some(now));
        }
        drop(state);
        true
    }
}
