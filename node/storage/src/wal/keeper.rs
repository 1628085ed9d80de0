//! The WAL's housekeeping, which the keeper thread does so that the writer need not wait for it.
//!
//! The keeper prepares the next segment and retires the oldest. Segments are retired strictly in order, so a few live
//! records of an idle group would keep every later segment on disk. The keeper therefore *rewrites* such records: it
//! copies them forward to the active segment. A record is *live* while its group needs it. The old segment is retired
//! only after the copies are synced, so a crash leaves the original, the copy or both.
//!
//! A retired file is deleted, or kept as a *spare* for a later segment. An *erasure* (`erasure.rs`) has the keeper copy
//! all live records out of the old segments and delete their files.

use bytes::Bytes;
use headwater_core::ids::GroupId;

use super::failure::Damage;
use super::index::{GroupLog, Lsn, Place, Slot};
use super::read::Source;
use super::record::{HEADER_LEN, Head, RecordType};
use super::segment::Segment;
use super::shared::Shared;
use super::state::State;

/// An erasure copies about this much forward at a time, because publishes queue behind it.
const EVACUATION_BYTES: usize = if cfg!(test) { 2 << 10 } else { 1 << 20 };

impl Shared {
    /// One piece of housekeeping. Returns whether there was any.
    pub(crate) fn keep_step(&self) -> bool {
        let has_begun = self.begin_keep_step();
        self.finish_keep_step();
        has_begun
    }

    /// As [`keep_step`](Self::keep_step), but stops before the first fsync for a segment's file (`segment_files.rs`).
    pub(super) fn begin_keep_step(&self) -> bool {
        self.awaits_keeper_sync()
            || self.begin_prepare()
            || self.begin_retire()
            || self.unlink_step()
            || self.erasure_step()
            || self.rewrite_step()
            || self.orphan_step()
            // This comes last, because streams can take spare blocks as fast as they are made.
            || self.spare_block_step()
    }

    /// The free space beyond a whole WAL's. If there is none, the streams need the space more than spare files do.
    pub(super) fn surplus_bytes(&self) -> Option<u64> {
        let wal_bytes_max = self.options.files_max() as u64 * self.options.segment_bytes;
        self.disk.available_bytes(&self.dir).unwrap_or(u64::MAX).checked_sub(wal_bytes_max)
    }

    /// Moves the few live records of idle groups out of the oldest segment.
    fn rewrite_step(&self) -> bool {
        let Some(picked) = self.pick_rewrites() else {
            return false;
        };
        let rewritten = self.rewrite_all(picked);
        let mut state = self.state.lock();
        match rewritten {
            Ok(()) => state.rewriting_until = state.enqueued,
            // The entries stay in place until their groups purge them, which `pinned_groups` asks for.
            Err(damage) => state.damage = Some(damage),
        }
        true
    }

    /// Enqueues copies of those records that are still live, or none if one of them cannot be read.
    pub(super) fn rewrite_all(&self, picked: Vec<Pick>) -> Result<(), Damage> {
        let mut copies = Vec::with_capacity(picked.len());
        for Pick { head, from, payload } in picked {
            match payload {
                Payload::Memory(payload) => copies.push((head, from, payload)),
                Payload::Disk(source) => match self.read_payload(&source) {
                    Ok(payload) => copies.push((head, from, payload)),
                    Err(damage) if self.state.lock().is_entry_at(&head, from) => {
                        source.note_damage(&damage);
                        return Err(damage);
                    }
                    // The entry was removed or moved, and its bytes may be gone.
                    Err(_) => {}
                },
            }
        }
        let mut state = self.state.lock();
        if state.refusal().is_none() {
            copies.into_iter().for_each(|(head, from, payload)| state.rewrite(&head, from, payload));
            self.work.notify_one();
        }
        Ok(())
    }

    /// The records to copy out of the oldest segment now. Requests a sync instead if that is all the segment waits for.
    fn pick_rewrites(&self) -> Option<Vec<Pick>> {
        let mut state = self.state.lock();
        let busy = state.failure.is_some() || state.closing;
        let is_due = state.evacuates_oldest() || state.segments.len() > self.options.segments_target;
        if busy || state.written < state.rewriting_until || !is_due {
            return None;
        }
        let oldest = state.segments.front()?;
        let obsoleted_by = Lsn(oldest.obsoleted_by);
        if oldest.live.is_empty() && obsoleted_by > state.synced {
            // The segment waits only for the sync of the record that made it obsolete, and no caller has asked for that
            // sync.
            state.sync_floor = state.sync_floor.max(obsoleted_by);
            self.sync.notify_one();
            return None;
        }
        if state.evacuates_oldest() {
            let mut groups: Vec<GroupId> = oldest.live.keys().copied().collect();
            groups.sort_unstable();
            return Some(state.picks(oldest, &groups, EVACUATION_BYTES)).filter(|picks| !picks.is_empty());
        }
        let small: Vec<GroupId> = oldest
            .live
            .iter()
            .filter(|(_, live)| live.entry_bytes <= self.options.rewrite_group_bytes_max)
            .map(|(group, _)| *group)
            .collect();
        let total: u64 = small.iter().filter_map(|group| oldest.live.get(group)).map(|live| live.entry_bytes).sum();
        // Rewriting a well-filled segment would only move the problem; its groups need a checkpoint.
        if small.is_empty() || total > self.options.segment_bytes / 4 {
            return None;
        }
        let picks = state.picks(oldest, &small, usize::MAX);
        (!picks.is_empty()).then_some(picks)
    }
}

/// A record to rewrite.
pub(super) struct Pick {
    head: Head,
    from: Place,
    payload: Payload,
}

enum Payload {
    Memory(Bytes),
    Disk(Source),
}

impl State {
    /// The live records of these groups in `segment`, until their entries exceed `bytes_max`. Entries are left out
    /// once one of them could not be read.
    fn picks(&self, segment: &Segment, groups: &[GroupId], bytes_max: usize) -> Vec<Pick> {
        let seq = segment.header.seq;
        // A vote or a purge marker is copied from memory, so its offset is unused and 0.
        let from = Place { segment: seq, offset: 0 };
        let (mut picks, mut bytes) = (Vec::new(), 0);
        for group in groups {
            let Some(log) = self.groups.get(group) else {
                continue;
            };
            if log.vote_record.segment == Some(seq)
                && let Some(vote) = &log.vote
            {
                let head = Head { rewritten: true, ..Head::plain(RecordType::Vote, *group) };
                picks.push(Pick { head, from, payload: Payload::Memory(vote.clone()) });
            }
            if log.purge_record.segment == Some(seq)
                && let Some(purged) = log.purged
            {
                let plain = Head::plain(RecordType::PurgeUpto, *group);
                let head = Head { rewritten: true, term: purged.term, index: Some(purged.index), ..plain };
                picks.push(Pick { head, from, payload: Payload::Memory(Bytes::new()) });
            }
            if self.damage.is_none() {
                let is_in_segment = |slot: &Slot| slot.place.is_some_and(|place| place.segment == seq);
                bytes += self.add_entries(&mut picks, *group, bytes_max - bytes, is_in_segment);
            }
            if bytes > bytes_max {
                break;
            }
        }
        picks
    }

    /// Adds the group's written entries that are `picked`, until they exceed `bytes_max`. Returns their bytes.
    pub(super) fn add_entries(
        &self,
        picks: &mut Vec<Pick>,
        group: GroupId,
        bytes_max: usize,
        is_picked: impl Fn(&Slot) -> bool,
    ) -> usize {
        let mut bytes = 0;
        let entries = self.groups.get(&group).into_iter().flat_map(GroupLog::entries);
        for (index, slot) in entries.filter(|(_, slot)| is_picked(slot)) {
            let (kind, term, source) = (slot.kind, slot.term, self.source(slot));
            let head = Head { record: RecordType::Append, rewritten: true, kind, group, term, index: Some(index) };
            let from = source.place;
            picks.push(Pick {
                head,
                from,
                payload: slot.payload.clone().map_or(Payload::Disk(source), Payload::Memory),
            });
            bytes += HEADER_LEN + slot.len as usize;
            if bytes > bytes_max {
                break;
            }
        }
        bytes
    }

    fn is_entry_at(&self, head: &Head, place: Place) -> bool {
        let slot = self.groups.get(&head.group).zip(head.index).and_then(|(log, index)| log.slot(index));
        slot.is_some_and(|slot| slot.place == Some(place))
    }

    /// Enqueues a record again, if it is still the live one. The check and the enqueue share one lock, so a copy never
    /// follows the record that removed or replaced its original.
    fn rewrite(&mut self, head: &Head, from: Place, payload: Bytes) {
        let Some(log) = self.groups.get(&head.group) else {
            return;
        };
        match head.record {
            RecordType::Vote => {
                let Some(vote) = log.vote.clone().filter(|_| log.vote_record.segment == Some(from.segment)) else {
                    return;
                };
                let lsn = self.enqueue(*head, vote);
                self.group(head.group).vote_record.lsn = lsn;
            }
            RecordType::PurgeUpto => {
                let Some(purged) = log.purged.filter(|_| log.purge_record.segment == Some(from.segment)) else {
                    return;
                };
                let head = Head { index: Some(purged.index), term: purged.term, ..*head };
                let lsn = self.enqueue(head, payload);
                self.group(head.group).purge_record.lsn = lsn;
            }
            _ => {
                if !self.is_entry_at(head, from) {
                    return;
                }
                self.enqueue(*head, payload);
            }
        }
        self.counters.rewritten_records += 1;
    }
}
