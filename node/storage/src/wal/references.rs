//! Recovers references, the records whose payload is in a block file (`sideload.rs`).
//!
//! A sync covers the payloads before the segment. So a reference that a later record proves to be synced has a durable
//! payload, which is checked only when it is read. Any other reference is *unproven*: it may have reached the device
//! without its payload. If that payload is torn, no sync has covered the reference, and the WAL's torn tail begins
//! there. Only live references count, because the payload of another may have been truncated since.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::Path;
use std::sync::Arc;

use headwater_core::crc::crc32c;

use super::failure::WalError;
use super::index::Place;
use super::link::{Link, LinkId, Reference};
use super::scan::FoundLog;
use crate::disk::Disk;
use crate::tear::{changed_byte, has_gap};

/// The links that live references name, with their files open.
pub(super) struct FoundLinks {
    pub(super) links: BTreeMap<LinkId, Arc<Link>>,
    /// In the order of the WAL.
    unproven: Vec<(Place, Reference)>,
}

/// A reference at which the torn tail begins.
#[derive(Clone, Copy)]
pub(super) struct Torn {
    pub(super) place: Place,
    /// One changed byte explains its payload too, whose zeros may thus be its own. It may have been acknowledged, and
    /// the groups in the tail are in doubt (`doubts.rs`).
    pub(super) may_be_corrupt: bool,
}

impl FoundLinks {
    pub(super) fn open(disk: &dyn Disk, dir: &Path, log: &FoundLog) -> Result<Self, WalError> {
        let (mut links, mut unproven) = (BTreeMap::new(), Vec::new());
        for (group, entry) in log.groups.iter().flat_map(|(id, group)| group.entries.values().map(move |e| (*id, e))) {
            let Some(reference) = entry.reference else { continue };
            let link = match links.entry(reference.at.link) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let link = Link::new(dir, reference.at.link, (group, reference.stream, reference.block), None);
                    link.reopen(disk).map_err(|error| WalError::io("open", &link.path, error))?;
                    new.insert(Arc::new(link))
                }
            };
            link.note_written(reference.end());
            if !log.proves_synced(entry.place) {
                unproven.push((entry.place, reference));
            }
        }
        unproven.sort_unstable_by_key(|(place, _)| (place.segment, place.offset));
        Ok(Self { links, unproven })
    }

    /// The first reference whose payload a power loss may have interrupted. A payload without a gap was complete and may
    /// have been acknowledged, so if it is corrupt or unreadable, its entry stays in the log and fails when it is read.
    pub(super) fn first_torn(&self) -> Option<Torn> {
        self.unproven.iter().find_map(|&(place, Reference { at, len, .. })| {
            let bytes = match self.links[&at.link].read_raw(at.offset, len) {
                Ok(bytes) => bytes,
                Err(error) => {
                    let is_missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
                    return is_missing.then_some(Torn { place, may_be_corrupt: false });
                }
            };
            let (offset, syndrome) = (at.offset.into(), crc32c(&bytes) ^ at.crc);
            (syndrome != 0 && has_gap(&bytes, offset))
                .then(|| Torn { place, may_be_corrupt: changed_byte(&bytes, offset, syndrome).is_some() })
        })
    }

    /// Makes the payloads of unproven references durable. They are written again first, because a failed sync may have
    /// left their pages clean (I-6).
    pub(super) fn sync_unproven(&self) -> Result<(), WalError> {
        let mut files = BTreeMap::new();
        for (_, Reference { at, len, .. }) in &self.unproven {
            let link = &self.links[&at.link];
            let Some(file) = link.file() else { continue };
            if let Ok(payload) = link.read(*at, *len) {
                file.write_at(at.offset.into(), &payload).map_err(|error| WalError::io("write", &link.path, error))?;
            }
            files.insert(&link.path, file);
        }
        files.into_iter().try_for_each(|(path, file)| file.sync_data().map_err(|e| WalError::io("sync", path, e)))
    }

    /// Removes the links that no live reference names, and returns the highest number that was in use. The records that
    /// made their references obsolete must be durable.
    pub(super) fn remove_unused(&self, disk: &dyn Disk, dir: &Path) -> Result<Option<LinkId>, WalError> {
        let entries = disk.list(dir).map_err(|error| WalError::io("list", dir, error))?;
        let on_disk: Vec<LinkId> = entries.iter().filter_map(|entry| LinkId::of_file_name(&entry.name)).collect();
        for path in on_disk.iter().filter(|id| !self.links.contains_key(id)).map(|id| dir.join(id.file_name())) {
            disk.remove(&path).map_err(|error| WalError::io("remove", &path, error))?;
        }
        Ok(on_disk.iter().chain(self.links.keys()).max().copied())
    }
}
