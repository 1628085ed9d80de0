//! Reading entries: from memory, from the page cache, or through the read pool.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex};
use headwater_core::memory::MemoryBudget;

use super::index::{Place, Slot};
use super::link::{Link, Location};
use super::record::{HEADER_LEN, Parsed, parse};
use super::shared::Shared;
use super::state::State;
use super::withheld::is_stub;
use super::{Damage, Wal, WalEntry, WalReadError};
use crate::disk::DiskFile;

/// Payloads that were read for [`Wal::try_read`], in log order. A payload is used only if its entry still has the same
/// location, so the entries may be truncated, purged or moved to another segment meanwhile.
#[derive(Default)]
pub struct Prefetched(Vec<(LogIndex, Place, Result<Bytes, Damage>)>);

/// The part of a read that needs no disk.
#[doc(hidden)]
pub struct Cached {
    /// Those that are only on disk have empty payloads.
    pub entries: Vec<WalEntry>,
    /// For each of those, its position in `entries` and the size of its payload.
    pub missing: Vec<(usize, usize)>,
}

/// An entry whose payload is only on disk.
struct Cold {
    /// Its position in the result.
    nth: usize,
    source: Source,
}

/// Where to read an entry's payload from.
pub(super) struct Source {
    /// The entry's record.
    pub(super) place: Place,
    len: u32,
    file: SourceFile,
}

enum SourceFile {
    Segment { file: Arc<dyn DiskFile>, salt: u64 },
    Link(Arc<Link>, Location),
}

impl Source {
    /// The payload, if it is intact and in the page cache.
    fn try_read(&self) -> Option<Bytes> {
        let (file, salt) = match &self.file {
            SourceFile::Segment { file, salt } => (file, *salt),
            SourceFile::Link(link, at) => return link.try_read(*at, self.len),
        };
        let mut bytes = vec![0; HEADER_LEN + self.len as usize];
        let is_intact = file.try_read_at(self.place.offset, &mut bytes)
            && matches!(parse(&bytes, salt), Parsed::Record(found) if found.payload.len() == self.len as usize);
        is_intact.then(|| Bytes::from(bytes).slice(HEADER_LEN..))
    }

    /// The entry is still here, and could not be read.
    pub(super) fn note_damage(&self, damage: &Damage) {
        if let SourceFile::Link(link, _) = &self.file {
            link.damage.get_or_init(|| damage.clone());
        }
    }
}

impl State {
    /// For an entry that is written.
    pub(super) fn source(&self, slot: &Slot) -> Source {
        let place = slot.place.expect("a live entry is in memory or on disk");
        let segment = self.segment(place.segment);
        let file = match slot.sideloaded {
            Some(at) => SourceFile::Link(Arc::clone(&self.links.get(at.link).link), at),
            None => SourceFile::Segment { file: Arc::clone(&segment.file), salt: segment.header.salt },
        };
        Source { place, len: slot.len, file }
    }
}

impl Wal {
    /// The entries of `range`, as far as they exist, stopping once `bytes_max` payload bytes are reached (but never
    /// before one entry). From memory if recent, else from disk.
    ///
    /// # Errors
    /// If the range starts below the first entry, or the disk or the record is bad.
    pub fn read(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<WalEntry>, WalReadError> {
        loop {
            let prefetched = self.shared.prefetch(group, range.clone(), bytes_max);
            if let Some(entries) = self.try_read(group, range.clone(), bytes_max, &prefetched)? {
                return Ok(entries);
            }
        }
    }

    /// As [`read`](Self::read), but `None` instead of waiting for the disk: [`prefetch`](Self::prefetch) and try again.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn try_read(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
        prefetched: &Prefetched,
    ) -> Result<Option<Vec<WalEntry>>, WalReadError> {
        let (mut entries, cold) = self.shared.locate(group, range, bytes_max)?;
        for Cold { nth, source } in cold {
            let found = prefetched.0.binary_search_by_key(&entries[nth].index, |(index, ..)| *index);
            let payload = match found.map(|found| &prefetched.0[found]) {
                Ok((_, place, payload)) if *place == source.place => {
                    Some(payload.clone().inspect_err(|damage| source.note_damage(damage))?)
                }
                _ => source.try_read(),
            };
            let Some(payload) = payload else { return Ok(None) };
            entries[nth].payload = payload;
        }
        Ok(Some(entries))
    }

    /// As [`read`](Self::read), but leaves out the payloads that are not in the WAL's own memory.
    ///
    /// # Errors
    /// If the range starts below the first entry.
    #[doc(hidden)]
    pub fn read_cached(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Cached, WalReadError> {
        let (entries, cold) = self.shared.locate(group, range, bytes_max)?;
        Ok(Cached { entries, missing: cold.iter().map(|cold| (cold.nth, cold.source.len as usize)).collect() })
    }

    /// The size of a group's records from `first` on, up to `max`. Thousands of records count as `max`, so that the WAL
    /// is not locked for long. It reads nothing from disk.
    #[doc(hidden)]
    pub fn bytes_from(&self, group: GroupId, first: LogIndex, max: usize) -> usize {
        const COUNTED_MAX: usize = 2048;
        let (state, mut sum) = (self.shared.state.lock(), 0);
        let Some(log) = state.groups.get(&group) else { return 0 };
        for (count, (index, slot)) in log.entries_from(first).enumerate() {
            sum += HEADER_LEN + log.withheld.get(index).map_or(slot.len as usize, |entry| entry.payload.len());
            if sum >= max || count == COUNTED_MAX {
                return max;
            }
        }
        sum
    }

    /// The budget from which readers reserve memory for payloads that are only on disk.
    #[doc(hidden)]
    #[must_use]
    pub fn budget(&self) -> Arc<MemoryBudget> {
        Arc::clone(&self.resources().budget)
    }

    /// Has the read pool load what [`try_read`](Self::try_read) lacks for the same arguments.
    pub fn prefetch(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
        done: impl FnOnce(Prefetched) + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        self.resources().pool.submit(move || done(shared.prefetch(group, range, bytes_max)));
    }
}

impl Shared {
    /// Reads and checks the payload of one entry.
    pub(super) fn read_payload(&self, Source { place, len, file }: &Source) -> Result<Bytes, Damage> {
        let (file, salt) = match file {
            SourceFile::Segment { file, salt } => (file, *salt),
            SourceFile::Link(link, at) => {
                let (path, expected) = (link.path.clone(), format!("an entry of {len} bytes"));
                let damage = |found| Damage { segment: place.segment, path, offset: at.offset.into(), expected, found };
                return link.read(*at, *len).map_err(damage);
            }
        };
        let damage = |found: String| Damage {
            segment: place.segment,
            path: self.path(place.segment),
            offset: place.offset,
            expected: format!("record with a payload of {len} bytes"),
            found,
        };
        let mut bytes = vec![0; HEADER_LEN + *len as usize];
        match file.read_at(place.offset, &mut bytes) {
            Ok(got) if got == bytes.len() => {}
            Ok(got) => return Err(damage(format!("{got} bytes"))),
            Err(error) => return Err(damage(error.to_string())),
        }
        match parse(&bytes, salt) {
            Parsed::Record(found) if found.payload.len() == *len as usize => Ok(Bytes::from(bytes).slice(HEADER_LEN..)),
            Parsed::Record(found) => Err(damage(format!("payload of {} bytes", found.payload.len()))),
            Parsed::Nothing => Err(damage("no record".into())),
            Parsed::Bad { expected, found } => Err(damage(format!("crc {expected:08x} over bytes with {found:08x}"))),
        }
    }

    fn prefetch(&self, group: GroupId, range: Range<LogIndex>, bytes_max: usize) -> Prefetched {
        // `try_read` reports a purged range.
        let (entries, cold) = self.locate(group, range, bytes_max).unwrap_or_default();
        let read = |Cold { nth, source }| (entries[nth].index, source.place, self.read_payload(&source));
        Prefetched(cold.into_iter().map(read).collect())
    }

    /// The entries of `range`, and which of them are only on disk. Those have empty payloads.
    fn locate(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<(Vec<WalEntry>, Vec<Cold>), WalReadError> {
        let (mut entries, mut cold, mut bytes) = (Vec::new(), Vec::new(), 0);
        let state = self.state.lock();
        let Some(log) = state.groups.get(&group).filter(|_| !range.is_empty()) else { return Ok((entries, cold)) };
        let first = log.first().or(log.purged.map(|purged| purged.index.next()));
        if let Some(first) = first.filter(|first| range.start < *first) {
            return Err(WalReadError::Purged { group, wanted: range.start, first });
        }
        for (index, slot) in log.entries_from(range.start).take_while(|(index, _)| *index < range.end) {
            let payload = slot.payload.clone().unwrap_or_default();
            let mut entry = WalEntry { index, term: slot.term, kind: slot.kind, payload };
            if is_stub(slot.kind, slot.len as usize) {
                entry = log.withheld.get(index).cloned().unwrap_or(entry);
            } else if slot.payload.is_none() {
                cold.push(Cold { nth: entries.len(), source: state.source(slot) });
            }
            bytes += entry.payload.len().max(slot.len as usize);
            entries.push(entry);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok((entries, cold))
    }
}
