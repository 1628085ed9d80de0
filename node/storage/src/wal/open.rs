//! Opens a WAL after a stop or crash: scans it, truncates a torn tail, and rebuilds the in-memory index.
//!
//! The newest segment is always *sealed*, which means that an `End` record is written after its last valid record, and
//! writing continues in a fresh segment. Otherwise, stale records beyond a torn tail could line up with new ones and
//! become valid again. That `End` record is also what truncates a torn tail, the invalid end that a crash can leave
//! (`scan.rs`). If the tail continues in a newer segment, that one is deleted first, or its records would be replayed
//! after the gap.
//!
//! A crash during the open is harmless. If the tail may hold acknowledged records, the affected groups are saved
//! (`doubts.rs`) before the seal hides the tail. A crash in between leaves the tail for the next scan to find again.

use std::hash::{BuildHasher, Hasher};
use std::path::Path;
use std::sync::Arc;

use headwater_core::ids::{GroupId, LogPosition};

use super::erasure::Erasure;
use super::failure::WalError;
use super::index::{GroupLog, Lsn, Slot, StateRecord};
use super::options::WalOptions;
use super::record::{Head, RecordType};
use super::references::FoundLinks;
use super::scan::{FoundGroup, FoundLog, FoundSegment, ScanEnd, WalScan, scan};
use super::segment::{self, HEADER_PAGE, LiveRefs, Prepared, Segment, SegmentSeq};
use super::shared::Shared;
use super::state::{Spare, State, entry_refs};
use crate::disk::{Disk, read_exact_at};

/// The smallest segment file. A smaller one would consist mostly of its header and end record.
const SEGMENT_BYTES_MIN: u64 = 16 << 10;

pub(super) fn open(
    disk: Arc<dyn Disk>,
    dir: &Path,
    mut options: WalOptions,
    inline: bool,
) -> Result<(Shared, WalScan), WalError> {
    options.segment_bytes = options.segment_bytes.clamp(SEGMENT_BYTES_MIN, u64::from(u32::MAX)) / 8 * 8;
    options.segments_target = options.segments_target.max(2);
    disk.create_dir_all(dir).map_err(|error| WalError::io("create", dir, error))?;
    let (found, links) = scan(disk.as_ref(), dir, options.last_stop)?;
    if let ScanEnd::Corrupt(damage) = &found.end {
        return Err(damage.clone().into());
    }
    if let Some(hole) = found.hole() {
        return Err(hole);
    }
    let report = found.report();
    let mut shared = Shared::new(disk, dir, options, inline, random_seed());
    shared.held_dir = shared.disk.hold_dir(dir).map_err(|error| WalError::io("open", dir, error))?;
    shared.doubts.open(&*shared.disk, dir, &found)?;
    start(&shared, found, links)?;
    Ok((shared, report))
}

/// A seed that differs per process, from the hasher keys of the standard library.
fn random_seed() -> u64 {
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}

/// Seals the newest segment, chooses the *active* one, which gets the next records, and builds the state from the scan.
fn start(shared: &Shared, found: FoundLog, links: FoundLinks) -> Result<(), WalError> {
    let FoundLog { end: _, doubts: _, doubted_end: _, groups, mut segments, newest, spares } = found;
    let dir = &shared.dir;
    // A killed process may have left directory entries unsynced. Make them durable before anything depends on them.
    shared.disk.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))?;
    let last_kept = newest.map(|newest| segments[..newest].iter().position(|found| !found.sealed).unwrap_or(newest));
    let mut later = segments.split_off(last_kept.map_or(0, |last| last + 1)).into_iter();
    // The next segment is used only if it has never been written to.
    let active = if last_kept == newest { later.next() } else { None };
    // Newest first, so that a crash leaves no gap in the numbers.
    for surplus in later.rev() {
        let path = segment::path(dir, surplus.header.seq);
        shared.disk.remove(&path).map_err(|error| WalError::io("remove", &path, error))?;
        shared.disk.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))?;
    }
    links.sync_unproven()?;
    if let [.., previous, last] = &segments[..]
        && !last.proves_previous_synced()
    {
        seal(dir, previous)?;
    }
    if let Some(last) = segments.last() {
        seal(dir, last)?;
    }
    let last_link = links.remove_unused(&*shared.disk, dir)?;
    let mut spares: Vec<Spare> = spares.into_iter().map(|seq| Spare { path: segment::spare_path(dir, seq) }).collect();
    while segments.len() + spares.len() > shared.options.files_max() {
        let Some(spare) = spares.pop() else { break };
        shared.disk.remove(&spare.path).map_err(|error| WalError::io("remove", &spare.path, error))?;
    }
    let active = match active {
        Some(active) => Prepared { header: active.header, capacity: active.len, file: active.file },
        None => {
            let seq = segments.last().map_or(SegmentSeq::FIRST, |last| last.header.seq.next());
            shared
                .prepare(seq, spares.pop(), shared.options.segment_bytes)
                .map_err(|error| WalError::io("prepare", &segment::path(dir, seq), error))?
        }
    };
    let mut state = shared.state.lock();
    state.spares = spares;
    state.erasure = Erasure::load(shared.disk.as_ref(), dir);
    for found in segments {
        state.segments.push_back(Segment {
            header: found.header,
            file: found.file,
            capacity: found.len,
            live: hashbrown::HashMap::new(),
            obsoleted_by: 0,
        });
    }
    state.segments.push_back(Segment {
        header: active.header,
        file: active.file,
        capacity: active.capacity,
        live: hashbrown::HashMap::new(),
        obsoleted_by: 0,
    });
    state.active_end = HEADER_PAGE;
    state.active_synced = HEADER_PAGE;
    state.active_stated = HEADER_PAGE;
    state.links.last_id = last_link;
    for (id, link) in links.links {
        state.links.insert(link);
        state.links.release(id, Lsn(0));
    }
    for (group, found) in groups {
        state.adopt(group, found);
    }
    Ok(())
}

/// Seals a segment after its last valid record, and makes all of it durable.
///
/// The previous process may have exited because a sync failed. The kernel then treats the unwritten pages as clean, and
/// no later sync writes them. So everything that is not known to be synced is written again (I-6).
fn seal(dir: &Path, found: &FoundSegment) -> Result<(), WalError> {
    let path = segment::path(dir, found.header.seq);
    let from = found.synced.clamp(HEADER_PAGE, found.end);
    let mut unsynced = vec![0; usize::try_from(found.end - from).unwrap_or(usize::MAX)];
    read_exact_at(found.file.as_ref(), from, &mut unsynced).map_err(|error| WalError::io("read", &path, error))?;
    unsynced.extend(Head::plain(RecordType::End, GroupId::new(0)).encode(found.header.salt, found.synced, &[]));
    found.file.write_at(from, &unsynced).map_err(|error| WalError::io("write", &path, error))?;
    found.file.sync_data().map_err(|error| WalError::io("sync", &path, error))
}

impl State {
    /// Adds a group that the scan found to the index. Its records get `Lsn(0)`, so they count as written and synced,
    /// which [`seal`] has made true.
    fn adopt(&mut self, group: GroupId, found: FoundGroup) {
        let FoundGroup { vote, committed, purged, entries } = found;
        let mut log = GroupLog::default();
        log.purged = purged.map(|(purged, _)| purged);
        log.purge_record = StateRecord { lsn: Lsn(0), segment: purged.map(|(_, segment)| segment) };
        log.vote_record = StateRecord { lsn: Lsn(0), segment: vote.as_ref().map(|(_, segment)| *segment) };
        log.vote = vote.map(|(vote, _)| vote);
        log.committed = committed.map(|(committed, _)| committed);
        log.committed_segment = committed.map(|(_, segment)| segment);
        let states = LiveRefs { states: 1, ..LiveRefs::default() };
        for segment in [log.vote_record.segment, log.purge_record.segment].into_iter().flatten() {
            self.retain(group, segment, states);
        }
        for (index, entry) in entries {
            self.retain(group, entry.place.segment, entry_refs(entry.len));
            if let Some(reference) = entry.reference {
                self.links.retain_entry(reference.at.link, index);
            }
            log.push(
                index,
                Slot {
                    term: entry.term,
                    kind: entry.kind,
                    len: entry.len,
                    lsn: Lsn(0),
                    place: Some(entry.place),
                    sideloaded: entry.reference.map(|reference| reference.at),
                    payload: None,
                },
            );
        }
        self.groups.insert(group, log);
    }

    fn retain(&mut self, group: GroupId, segment: SegmentSeq, refs: LiveRefs) {
        if let Some(segment) = self.segments.iter_mut().find(|found| found.header.seq == segment) {
            segment.retain(group, refs);
        }
    }
}

/// Position of the last live entry, or of the purge marker if there is none.
pub(super) fn last_position(log: &GroupLog) -> Option<LogPosition> {
    log.last().or(log.purged)
}
