//! Scans a WAL directory at startup: replays the valid records, and decides whether the WAL ends cleanly, in a torn
//! tail or in corruption.
//!
//! The WAL is a sequence of files, called segments. Each record carries a `synced` offset: how much of its segment was
//! known to be fsynced when the record was written. A *torn tail* is an invalid end that a crash can explain, and that
//! no `synced` offset covers; `classify_end` has the rule. Opening the WAL truncates a torn tail, and fails on
//! corruption.
//!
//! Truncating is not always harmless. Only a later record proves an fsync, so the last records before a crash may have
//! been fsynced, acknowledged and corrupted afterwards. If the first invalid record looks completely written
//! (`tail.rs`), the groups with records in the tail are put *in doubt*, which limits their votes (`doubts.rs`).
//!
//! ```text
//!   sealed segment      records … End            bytes after the End record are ignored
//!   newest segment      records … ?              the last that was written to: Clean, TornTail or Corrupt
//!   prepared segment    (no record yet)          created in advance, for the writer to continue in
//! ```
//!
//! A torn tail begins in the newest segment, or in the one before it if nothing proves that that one was fsynced
//! (`roll.rs`). Any other invalid record is corruption and is never skipped (I-8). A valid reference with a torn
//! payload begins a torn tail too (`references.rs`). Nothing here writes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex, LogPosition, Term};

use super::doubts::Doubt;
use super::failure::{Damage, WalError};
use super::index::Place;
use super::link::Reference;
use super::options::LastStop;
use super::record::{ALIGN, Found, Head, Parsed, RecordType, parse};
use super::references::{FoundLinks, Torn};
use super::segment::{self, FileName, HEADER_PAGE, SegmentHeader, SegmentSeq};
use super::tail::{Cut, Tail};
use super::window::Window;
use crate::disk::{Disk, DiskFile};

/// How the WAL ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScanEnd {
    /// After a valid record, with no trace of another one.
    Clean,
    /// In a record that was not known to be synced. That record and everything after it is truncated. If the record
    /// looks completely written, the WAL remembers which groups may have lost acknowledged entries.
    TornTail {
        /// The newest segment, or the one before it.
        segment: SegmentSeq,
        /// The offset of the first truncated byte.
        offset: u64,
        /// Whether valid records follow, as when only some of several unsynced writes reached the disk.
        later_records: bool,
    },
    /// At a corrupt or missing record.
    Corrupt(Damage),
}

/// What the WAL holds for one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupScan {
    /// The group.
    pub group: GroupId,
    /// The last saved vote, as the opaque bytes that were passed to `Wal::vote`.
    pub vote: Option<Bytes>,
    /// The last commit position in the WAL. It may lag behind the one that the group knew.
    pub committed: Option<LogPosition>,
    /// Entries up to here are purged.
    pub purged: Option<LogPosition>,
    /// First live entry. An entry is live until it is truncated or purged.
    pub first: Option<LogPosition>,
    /// Last live entry.
    pub last: Option<LogPosition>,
    /// Payload bytes of the live entries.
    pub entry_bytes: u64,
}

/// One scanned segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentScan {
    /// Its number.
    pub segment: SegmentSeq,
    /// File length in bytes.
    pub len: u64,
    /// Where its valid records end.
    pub end: u64,
    /// Whether it has an `End` record.
    pub sealed: bool,
    /// Valid records, not counting `End`.
    pub records: u64,
}

/// What a WAL directory holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalScan {
    /// How the WAL ends.
    pub end: ScanEnd,
    /// Its groups, by id.
    pub groups: Vec<GroupScan>,
    /// Its segments, oldest first.
    pub segments: Vec<SegmentScan>,
}

/// A position in the WAL, comparable across restarts because segment numbers only increase. A node sends its peers the
/// position up to which it has fsynced (`Wal::synced_end`). If it restarts with a WAL that ends earlier
/// ([`WalScan::end_of_records`]), they know that it has lost records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Number of the segment.
    pub segment: u64,
    /// The offset in that segment; `u64::MAX` if it is sealed.
    pub offset: u64,
}

/// A live entry that the scan found.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FoundEntry {
    pub(crate) term: Term,
    pub(crate) kind: u8,
    pub(crate) len: u32,
    pub(crate) place: Place,
    pub(crate) reference: Option<Reference>,
}

/// A group that the scan found. Each `SegmentSeq` is the segment that holds the record.
#[derive(Debug, Default)]
pub(crate) struct FoundGroup {
    pub(crate) vote: Option<(Bytes, SegmentSeq)>,
    pub(crate) committed: Option<(LogPosition, SegmentSeq)>,
    pub(crate) purged: Option<(LogPosition, SegmentSeq)>,
    pub(crate) entries: BTreeMap<LogIndex, FoundEntry>,
}

/// A scanned segment, with its open file.
pub(crate) struct FoundSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) len: u64,
    pub(crate) end: u64,
    pub(crate) sealed: bool,
    /// The highest `synced` offset in its records before `end`.
    pub(crate) synced: u64,
    records: u64,
    stop: Option<Stop>,
}

/// What is at and after the offset where the walk through a segment without an `End` record stopped.
struct Stop {
    /// The stored and the computed CRC, if an invalid record with the segment's salt starts there.
    bad: Option<(u32, u32)>,
    /// Valid records follow.
    later_records: bool,
    /// The invalid record looks as if it was written completely and corrupted later. `tail.rs` infers this.
    was_complete: bool,
    /// The highest `synced` offset in any valid record of the segment, including those that follow.
    synced: u64,
}

impl Stop {
    fn has_trace(&self) -> bool {
        self.bad.is_some() || self.later_records || self.was_complete
    }
}

impl FoundSegment {
    /// Whether the file shows any sign of a record, valid or not, since it got its current header.
    fn has_trace(&self) -> bool {
        let stopped = self.stop.as_ref().is_some_and(Stop::has_trace);
        self.records > 0 || self.sealed || stopped
    }

    /// The highest `synced` offset in any of its valid records.
    fn stated_synced(&self) -> u64 {
        self.stop.as_ref().map_or(self.synced, |stop| stop.synced)
    }

    /// Whether it was written to after the previous segment had been synced to its end.
    pub(super) fn proves_previous_synced(&self) -> bool {
        self.stop.as_ref().is_none_or(|stop| stop.synced > 0)
    }
}

/// The result of a scan, with everything needed to open the WAL.
pub(crate) struct FoundLog {
    pub(crate) end: ScanEnd,
    pub(crate) groups: BTreeMap<GroupId, FoundGroup>,
    /// What each group loses when the tail is truncated, and may have acknowledged. Empty if the tail looks like an
    /// interrupted write.
    pub(crate) doubts: BTreeMap<GroupId, Doubt>,
    /// Where the records end that `doubts` accounts for.
    pub(crate) doubted_end: Option<LogEnd>,
    pub(crate) segments: Vec<FoundSegment>,
    /// Position in `segments` of the newest with any sign of a record. Those after it are only prepared.
    pub(crate) newest: Option<usize>,
    /// Retired segment files that wait to be reused. They are not read.
    pub(crate) spares: Vec<SegmentSeq>,
}

impl WalScan {
    /// Where the newest record ends; `None` for a WAL without records.
    #[must_use]
    pub fn end_of_records(&self) -> Option<LogEnd> {
        let is_kept = |seq| !matches!(self.end, ScanEnd::TornTail { segment, .. } if segment < seq);
        let newest =
            self.segments.iter().rfind(|found| is_kept(found.segment) && (found.sealed || found.records > 0))?;
        let offset = if newest.sealed { u64::MAX } else { newest.end };
        Some(LogEnd { segment: newest.segment.get(), offset })
    }
}

impl FoundLog {
    pub(crate) fn report(&self) -> WalScan {
        let groups = self.groups.iter().map(|(group, found)| found.report(*group)).collect();
        let segments = self
            .segments
            .iter()
            .map(|found| SegmentScan {
                segment: found.header.seq,
                len: found.len,
                end: found.end,
                sealed: found.sealed,
                records: found.records,
            })
            .collect();
        WalScan { end: self.end.clone(), groups, segments }
    }

    /// Whether a later record proves that the one at `place` was synced.
    pub(super) fn proves_synced(&self, place: Place) -> bool {
        let written = &self.segments[..self.newest.map_or(0, |newest| newest + 1)];
        match &written[written.partition_point(|found| found.header.seq < place.segment)..] {
            [own] => place.offset < own.stated_synced(),
            [own, next] => place.offset < own.stated_synced() || next.proves_previous_synced(),
            _ => true,
        }
    }

    /// The first gap in a group's entries. It can be judged only after the whole scan, because rewritten entries may
    /// follow entries with higher indexes.
    pub(crate) fn hole(&self) -> Option<WalError> {
        for (group, found) in &self.groups {
            let mut expected = found.purged.map(|(purged, _)| purged.index.next());
            for index in found.entries.keys() {
                if let Some(expected) = expected.filter(|expected| expected != index) {
                    return Some(WalError::Hole { group: *group, expected, found: *index });
                }
                expected = Some(index.next());
            }
        }
        None
    }
}

impl FoundGroup {
    /// The last entry, whether or not it is purged.
    pub(super) fn last(&self) -> Option<LogPosition> {
        let live = self.entries.last_key_value().map(|(index, entry)| LogPosition { index: *index, term: entry.term });
        live.or(self.purged.map(|(purged, _)| purged))
    }

    fn report(&self, group: GroupId) -> GroupScan {
        let position = |(index, entry): (&LogIndex, &FoundEntry)| LogPosition { index: *index, term: entry.term };
        GroupScan {
            group,
            vote: self.vote.as_ref().map(|(vote, _)| vote.clone()),
            committed: self.committed.map(|(committed, _)| committed),
            purged: self.purged.map(|(purged, _)| purged),
            first: self.entries.first_key_value().map(position),
            last: self.entries.last_key_value().map(position),
            entry_bytes: self.entries.values().map(|entry| u64::from(entry.len)).sum(),
        }
    }

    fn append(&mut self, head: &Head, index: LogIndex, entry: FoundEntry) {
        if self.purged.is_some_and(|(purged, _)| index <= purged.index) {
            return;
        }
        // A *rewritten* record is a copy of a live entry, made so that the original's segment can be retired
        // (`keeper.rs`). It is not a new append, so it must not truncate the entries after it.
        match self.entries.get(&index) {
            // A copy never replaces a different entry.
            Some(old) if head.rewritten && old.term != entry.term => {}
            Some(_) if !head.rewritten => {
                // Appending at an existing index implies a truncation from that index on.
                self.entries.split_off(&index);
                self.entries.insert(index, entry);
            }
            // A new entry, or a copy, which becomes the entry's location.
            _ => {
                self.entries.insert(index, entry);
            }
        }
    }
}

/// Replays one record.
fn apply(groups: &mut BTreeMap<GroupId, FoundGroup>, found: &Found<'_>, place: Place) {
    let head = &found.head;
    let position = head.index.map(|index| LogPosition { index, term: head.term });
    match head.record {
        RecordType::Append | RecordType::Reference => {
            let Some(index) = head.index else { return };
            let reference = head.reference(found.payload);
            let len = reference.map_or(found.payload.len() as u32, |reference| reference.len);
            let entry = FoundEntry { term: head.term, kind: head.kind, len, place, reference };
            groups.entry(head.group).or_default().append(head, index, entry);
        }
        RecordType::Vote => {
            let vote = Bytes::copy_from_slice(found.payload);
            groups.entry(head.group).or_default().vote = Some((vote, place.segment));
        }
        RecordType::Committed => {
            groups.entry(head.group).or_default().committed = position.map(|position| (position, place.segment));
        }
        RecordType::TruncateAfter => {
            let entries = &mut groups.entry(head.group).or_default().entries;
            match head.index {
                Some(index) => drop(entries.split_off(&index.next())),
                None => entries.clear(),
            }
        }
        RecordType::PurgeUpto => {
            let group = groups.entry(head.group).or_default();
            let Some(upto) = position else { return };
            if group.purged.is_none_or(|(purged, _)| purged.index <= upto.index) {
                group.purged = Some((upto, place.segment));
                group.entries = group.entries.split_off(&upto.index.next());
            }
        }
        RecordType::GroupDrop => {
            groups.remove(&head.group);
        }
        RecordType::Mark | RecordType::End => {}
    }
}

/// Walks the records of a segment's bytes. `visit` gets every valid record and its offset, the end record
/// included; the walk ends after that one, or where no valid record starts.
pub(crate) fn walk(bytes: &[u8], salt: u64, mut visit: impl FnMut(u64, &Found<'_>)) -> Walked {
    let mut at = HEADER_PAGE;
    loop {
        if let Some(walked) = step(parse(bytes.get(at as usize..).unwrap_or_default(), salt), &mut at, &mut visit) {
            return walked;
        }
    }
}

/// Where a walk ended.
pub(crate) struct Walked {
    pub(crate) end: u64,
    pub(crate) sealed: bool,
    pub(crate) bad: Option<(u32, u32)>,
}

/// As [`walk`], for a segment that is not in memory. The record at the offset `torn` counts as invalid.
fn walk_file(
    window: &mut Window<'_>,
    salt: u64,
    torn: Option<u64>,
    mut visit: impl FnMut(u64, &Found<'_>),
) -> io::Result<Walked> {
    let mut at = HEADER_PAGE;
    loop {
        let parsed = if torn == Some(at) { Parsed::Bad { expected: 0, found: 0 } } else { window.record(at, salt)? };
        if let Some(walked) = step(parsed, &mut at, &mut visit) {
            return Ok(walked);
        }
    }
}

/// Moves `at` past a record, or ends the walk.
fn step(parsed: Parsed<'_>, at: &mut u64, visit: &mut impl FnMut(u64, &Found<'_>)) -> Option<Walked> {
    let (sealed, bad) = match parsed {
        Parsed::Record(found) => {
            visit(*at, &found);
            if found.head.record != RecordType::End {
                *at += found.padded_len as u64;
                return None;
            }
            (true, None)
        }
        Parsed::Nothing => (false, None),
        Parsed::Bad { expected, found } => (false, Some((expected, found))),
    };
    Some(Walked { end: *at, sealed, bad })
}

/// Searches for valid records after the offset where the walk ended. They are never replayed, but they or their
/// `synced` offsets can prove that the invalid record is corruption; see [`classify_end`].
fn search_past_end(window: &mut Window<'_>, salt: u64, walked: &Walked, synced: u64) -> io::Result<Stop> {
    let mut stop = Stop { bad: walked.bad, later_records: false, was_complete: false, synced };
    let mut from = walked.end + ALIGN as u64;
    while let Some(at) = window.next_candidate(from, salt)? {
        from = at + ALIGN as u64;
        if let Parsed::Record(found) = window.record(at, salt)? {
            stop.later_records = true;
            stop.synced = stop.synced.max(found.synced_bytes);
            from = at + found.padded_len as u64;
        }
    }
    Ok(stop)
}

/// The numbers of the `.wal` files, which form the WAL, and of the `.spare` files, which wait to be reused. Ascending.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> io::Result<(Vec<SegmentSeq>, Vec<SegmentSeq>)> {
    let mut live = Vec::new();
    let mut spares = Vec::new();
    for entry in disk.list(dir)? {
        match segment::parse_name(&entry.name) {
            Some(FileName::Live(seq)) => live.push(seq),
            Some(FileName::Spare(seq)) => spares.push(seq),
            None => {}
        }
    }
    live.sort_unstable();
    spares.sort_unstable();
    Ok((live, spares))
}

/// Reads the WAL. Corruption is reported in `FoundLog::end`; only I/O errors are an `Err`.
pub(super) fn scan(disk: &dyn Disk, dir: &Path, last_stop: LastStop) -> Result<(FoundLog, FoundLinks), WalError> {
    let mut torn: Option<Torn> = None;
    loop {
        let log = scan_segments(disk, dir, last_stop, torn)?;
        let links = FoundLinks::open(disk, dir, &log)?;
        // A killed process has written each payload before its reference.
        let may_be_torn = last_stop == LastStop::PowerLost && !matches!(log.end, ScanEnd::Corrupt(_));
        let Some(first) = may_be_torn.then(|| links.first_torn()).flatten() else { return Ok((log, links)) };
        // Without the records from there on, earlier references can be live again, so the scan starts over.
        let may_be_corrupt = first.may_be_corrupt || torn.is_some_and(|later| later.may_be_corrupt);
        torn = Some(Torn { may_be_corrupt, ..first });
    }
}

/// Reads the WAL as after a power loss, and describes each group's first sideloaded entry that is corrupt.
pub(crate) fn inspect(disk: &dyn Disk, dir: &Path) -> Result<(WalScan, Vec<String>), WalError> {
    let (log, links) = scan(disk, dir, LastStop::PowerLost)?;
    let first_corrupt = |(group, found): (&GroupId, &FoundGroup)| {
        found.entries.iter().find_map(|(index, entry)| {
            let Reference { at, len, .. } = entry.reference?;
            let found = links.links[&at.link].read(at, len).err()?;
            Some(format!("entry {index} of group {group}, at {} in {}: {found}", at.offset, at.link.file_name()))
        })
    };
    Ok((log.report(), log.groups.iter().filter_map(first_corrupt).collect()))
}

/// Reads the segments, oldest first, and replays them up to the reference that is `torn`. Stops early at a segment that
/// is missing, is too short or has an invalid header.
fn scan_segments(disk: &dyn Disk, dir: &Path, last_stop: LastStop, torn: Option<Torn>) -> Result<FoundLog, WalError> {
    let (live, spares) = list(disk, dir).map_err(|error| WalError::io("list", dir, error))?;
    let mut log = FoundLog {
        end: ScanEnd::Clean,
        groups: BTreeMap::new(),
        doubts: BTreeMap::new(),
        doubted_end: None,
        segments: Vec::new(),
        newest: None,
        spares,
    };
    let mut damage: Option<Damage> = None;
    // The first segment without an `End` record. Replay ends there, because later records would follow a gap. Later
    // segments are still read: their records belong to the torn tail, or make the missing `End` corruption.
    let mut open_ended: Option<usize> = None;
    for (nth, seq) in live.iter().enumerate() {
        let path = segment::path(dir, *seq);
        let damaged = |offset: u64, expected: &str, found: String| Damage {
            segment: *seq,
            path: path.clone(),
            offset,
            expected: expected.into(),
            found,
        };
        let previous = nth.checked_sub(1).and_then(|before| live.get(before));
        if let Some(previous) = previous.filter(|previous| previous.next() != *seq) {
            let missing = previous.next();
            damage = damage.or(Some(Damage {
                segment: missing,
                path: segment::path(dir, missing),
                offset: 0,
                expected: "a segment".into(),
                found: "no file".into(),
            }));
            break;
        }
        let unreadable = |error| WalError::io("read", &path, error);
        // An inspection must work on a read-only mount.
        let file = disk.open(&path).or_else(|_| disk.open_read(&path)).map_err(unreadable)?;
        let len = file.len().map_err(unreadable)?;
        let mut window = Window::new(&*file, len);
        let header = match SegmentHeader::decode(window.bytes(0, HEADER_PAGE as usize).map_err(unreadable)?) {
            Ok(header) if header.seq == *seq => header,
            Ok(header) => {
                // 24 is the offset of the segment number in the header.
                damage = damage.or(Some(damaged(24, &format!("segment {seq}"), format!("segment {}", header.seq))));
                break;
            }
            Err(what) => {
                damage = damage.or(Some(damaged(0, "a segment header", what.to_string())));
                break;
            }
        };
        if len < u64::from(header.len) {
            // The file was preallocated and synced before it got its name, so a crash cannot have shortened it.
            let (expected, found) = (format!("a file of {} bytes", header.len), format!("{len} bytes"));
            damage = damage.or(Some(damaged(len, &expected, found)));
            break;
        }
        let mut synced = 0;
        let mut records = 0;
        let is_applied = open_ended.is_none();
        let groups = &mut log.groups;
        let torn = torn.filter(|torn| torn.place.segment == *seq);
        let walked = walk_file(&mut window, header.salt, torn.map(|torn| torn.place.offset), |offset, found| {
            synced = synced.max(found.synced_bytes);
            records += u64::from(found.head.record != RecordType::End);
            if is_applied {
                apply(groups, found, Place { segment: *seq, offset });
            }
        });
        let walked = walked.map_err(unreadable)?;
        let stop = (!walked.sealed).then(|| search_past_end(&mut window, header.salt, &walked, synced));
        let mut stop = stop.transpose().map_err(unreadable)?;
        if let Some(stop) = stop.as_mut().filter(|_| is_applied) {
            open_ended = Some(nth);
            let tail = Tail::new(&mut window, header, &log.groups);
            let cut = match torn {
                Some(torn) => torn.may_be_corrupt.then(|| tail.doubts_from(walked.end)).transpose(),
                None => tail.doubts(walked.end, synced, last_stop),
            };
            if let Some(Cut { doubts, end }) = cut.map_err(unreadable)? {
                stop.was_complete = true;
                (log.doubts, log.doubted_end) = (doubts, Some(LogEnd { segment: seq.get(), offset: end }));
            }
        } else if open_ended.and_then(|nth| log.segments[nth].stop.as_ref()).is_some_and(|stop| stop.was_complete) {
            let tail = Tail::new(&mut window, header, &log.groups);
            let end = tail.add_segment(walked.end, synced, last_stop, &mut log.doubts).map_err(unreadable)?;
            if end > HEADER_PAGE {
                log.doubted_end = Some(LogEnd { segment: seq.get(), offset: end });
            }
        }
        log.segments.push(FoundSegment {
            header,
            file,
            len,
            end: walked.end,
            sealed: walked.sealed,
            synced,
            records,
            stop,
        });
    }
    log.newest = log.segments.iter().rposition(FoundSegment::has_trace);
    let classified = log.newest.and_then(|newest| classify_end(dir, &log.segments, newest, last_stop));
    log.end = match (classified, damage) {
        // Report the corruption that comes first in the WAL.
        (Some(ScanEnd::Corrupt(first)), _) | (_, Some(first)) => ScanEnd::Corrupt(first),
        (Some(end), None) => end,
        (None, None) => ScanEnd::Clean,
    };
    Ok(log)
}

/// Decides whether the WAL ends in a torn tail or in corruption. `None` if it ends cleanly.
///
/// The first offset without a valid record, in a segment without an `End` record, is corruption if a crash cannot
/// explain it:
///
/// * A newer segment was written to, and either proves that this one was fsynced or is not the next one.
/// * A valid record's `synced` offset says that this offset was fsynced.
/// * Valid records or a newer segment follow, and the page cache survived. A killed process leaves a prefix of its
///   writes, whereas a power loss can leave any subset of the unsynced ones.
///
/// Otherwise it is a torn tail, or the clean end if there is no sign of a record from there on.
fn classify_end(dir: &Path, segments: &[FoundSegment], newest: usize, last_stop: LastStop) -> Option<ScanEnd> {
    let (nth, stop) =
        segments[..=newest].iter().enumerate().find_map(|(nth, found)| Some((nth, found.stop.as_ref()?)))?;
    let (found, newer) = (&segments[nth], &segments[nth + 1..=newest]);
    let seq = found.header.seq;
    let may_be_torn = match newer {
        [] => true,
        [next] => last_stop == LastStop::PowerLost && !next.proves_previous_synced(),
        _ => false,
    };
    let corrupt = if !may_be_torn {
        Some("a record or the end of the segment (a newer segment follows)".to_owned())
    } else if found.end < stop.synced {
        Some(format!("a record (synced up to {})", stop.synced))
    } else if stop.later_records && last_stop == LastStop::PageCacheKept {
        Some("a record (valid ones follow and the page cache was not lost)".to_owned())
    } else {
        None
    };
    if let Some(expected) = corrupt {
        let what = stop.bad.map_or("no record".to_owned(), |(stored, computed)| {
            format!("crc {stored:08x} over bytes with {computed:08x}")
        });
        let path = segment::path(dir, seq);
        return Some(ScanEnd::Corrupt(Damage { segment: seq, path, offset: found.end, expected, found: what }));
    }
    let has_records =
        |next: &FoundSegment| next.records > 0 || next.stop.as_ref().is_some_and(|stop| stop.later_records);
    let later_records = stop.later_records || newer.iter().any(has_records);
    (stop.has_trace() || !newer.is_empty()).then_some(ScanEnd::TornTail {
        segment: seq,
        offset: found.end,
        later_records,
    })
}
