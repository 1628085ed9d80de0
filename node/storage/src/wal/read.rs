//! Reading entries: from memory, from the page cache, or through the read pool.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex};

use super::index::Place;
use super::shared::{Shared, Source};
use super::{Damage, Wal, WalEntry, WalReadError};

/// Payloads that were read for [`Wal::try_read`], in log order. A payload is used only if its entry still has the same
/// location, so the entries may be truncated, purged or moved to another segment meanwhile.
#[derive(Default)]
pub struct Prefetched(Vec<(LogIndex, Place, Result<Bytes, Damage>)>);

/// An entry whose payload is only on disk.
struct Cold {
    /// Its position in the result.
    nth: usize,
    len: u32,
    source: Source,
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
        for Cold { nth, len, source } in cold {
            let found = prefetched.0.binary_search_by_key(&entries[nth].index, |(index, ..)| *index);
            let payload = match found.map(|found| &prefetched.0[found]) {
                Ok((_, place, payload)) if *place == source.place => Some(payload.clone()?),
                _ => source.try_read_payload(len),
            };
            let Some(payload) = payload else { return Ok(None) };
            entries[nth].payload = payload;
        }
        Ok(Some(entries))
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
    fn prefetch(&self, group: GroupId, range: Range<LogIndex>, bytes_max: usize) -> Prefetched {
        // `try_read` reports a purged range.
        let (entries, cold) = self.locate(group, range, bytes_max).unwrap_or_default();
        let read = |Cold { nth, len, source }| (entries[nth].index, source.place, self.read_payload(&source, len));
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
            if slot.payload.is_none() {
                let place = slot.place.expect("a live entry is in memory or on disk");
                let segment = state.segment(place.segment);
                let source = Source { file: Arc::clone(&segment.file), salt: segment.header.salt, place };
                cold.push(Cold { nth: entries.len(), len: slot.len, source });
            }
            let payload = slot.payload.clone().unwrap_or_default();
            entries.push(WalEntry { index, term: slot.term, kind: slot.kind, payload });
            bytes += slot.len as usize;
            if bytes >= bytes_max {
                break;
            }
        }
        Ok((entries, cold))
    }
}
