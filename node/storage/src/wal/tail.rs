//! Examines the invalid end of the WAL: could any of it have been acknowledged, and by which groups?
//!
//! An fsync covers everything before it. So if the first invalid record was never written completely, nothing from
//! there on was fsynced, and truncating it loses nothing that was acknowledged as durable. (Replicas that acknowledge
//! before the fsync detect their losses by other means; see `replica_file.rs`.) Otherwise the record was corrupted
//! later, and it and all that follow may have been acknowledged. They are truncated too, but the affected groups are
//! saved first (`doubts.rs`). Their members then vote only for a log that has the lost entries, if any voter has them.
//!
//! Which case applies is inferred from the bytes. An interrupted write leaves whole sectors as they were: zeros, or
//! stale bytes in a recycled file. A record counts as complete if one changed byte explains its checksum (`repaired`),
//! or if none of its sectors can be such a leftover (`is_torn`). Corruption that looks like a leftover goes undetected
//! here, and can lose acknowledged records. The scan (`scan.rs`) still refuses to open the WAL if a later record proves
//! that the invalid one was fsynced, or if valid records follow and the page cache survived.
//!
//! The *salt* is a random number in every record header, which differs for each use of a segment file. The
//! byte offsets below are those of the header's fields in `record.rs`.

use std::collections::BTreeMap;
use std::io;

use headwater_core::crc::{crc32c, crc32c_append};
use headwater_core::ids::{GroupId, LogIndex, LogPosition, Term};

use super::doubts::Doubt;
use super::options::LastStop;
use super::record::{HEADER_LEN, Head, Parsed, RECORD_LEN_MAX, RecordType, padded, parse, u32_at, u64_at};
use super::scan::FoundGroup;
use super::segment::{HEADER_PAGE, SegmentHeader};
use super::shared::PAGE_BYTES;
use super::window::Window;
use crate::tear::{SECTOR_BYTES, changed_byte, has_gap, is_blank};

/// Where the checksummed part of a record begins.
const CHECKED_FROM: usize = 8;
const PIECE_BYTES: u64 = 64 << 10;

/// What a truncation of one segment discards.
pub(super) struct Cut {
    pub(super) doubts: BTreeMap<GroupId, Doubt>,
    /// Where the discarded records end; `u64::MAX` if one of them cannot be identified.
    pub(super) end: u64,
}

/// Examines one segment. Every `at` is an offset in its file.
pub(super) struct Tail<'a, 'f> {
    window: &'a mut Window<'f>,
    salt: u64,
    /// The segment's header says that the file is recycled. If not, stale bytes may still show that it is.
    is_known_recycled: bool,
    /// The last entry of each known group, as of the record that is being examined.
    ends: BTreeMap<GroupId, Option<LogPosition>>,
}

impl<'a, 'f> Tail<'a, 'f> {
    pub(super) fn new(
        window: &'a mut Window<'f>,
        header: SegmentHeader,
        groups: &BTreeMap<GroupId, FoundGroup>,
    ) -> Self {
        let ends = groups.iter().map(|(group, found)| (*group, found.last())).collect();
        Self { window, salt: header.salt, is_known_recycled: header.is_recycled, ends }
    }

    /// What each group may lose if the segment is truncated at `at`. `None` if there is no record there, or one that
    /// looks interrupted. `synced` is the highest synced offset in the preceding records.
    pub(super) fn doubts(mut self, at: u64, synced: u64, last_stop: LastStop) -> io::Result<Option<Cut>> {
        self.was_complete(at, synced, last_stop)?.then(|| self.doubts_from(at)).transpose()
    }

    /// What each group may lose if the segment is truncated at `at`, whatever is there.
    pub(super) fn doubts_from(self, at: u64) -> io::Result<Cut> {
        let mut doubts = BTreeMap::new();
        self.add_doubts(at, None, &mut doubts).map(|end| Cut { doubts, end })
    }

    /// Adds what each group may lose if this whole segment is deleted because an earlier one is truncated. Its valid
    /// records end at `end`. Returns [`Cut::end`].
    pub(super) fn add_segment(
        mut self,
        end: u64,
        synced: u64,
        last_stop: LastStop,
        doubts: &mut BTreeMap<GroupId, Doubt>,
    ) -> io::Result<u64> {
        let interrupted_at = (!self.was_complete(end, synced, last_stop)?).then_some(end);
        self.add_doubts(HEADER_PAGE, interrupted_at, doubts)
    }

    fn was_complete(&mut self, at: u64, synced: u64, last_stop: LastStop) -> io::Result<bool> {
        Ok(self.repaired(at)?.is_some() || !self.is_torn(at, synced, last_stop)?)
    }

    /// Adds the records from `at` on: all of them, or those before `until`, which must be valid. Returns [`Cut::end`].
    fn add_doubts(mut self, mut at: u64, until: Option<u64>, doubts: &mut BTreeMap<GroupId, Doubt>) -> io::Result<u64> {
        let (mut is_all_known, mut end) = (true, at);
        while until.is_none_or(|until| at < until) {
            let known = match self.window.record(at, self.salt)? {
                Parsed::Record(found) => Some((found.head, found.padded_len as u64)),
                Parsed::Nothing | Parsed::Bad { .. } => self.identify(at)?,
            };
            if let Some((head, _)) = known {
                self.note(&head, doubts);
            }
            end = at + known.map_or(HEADER_LEN as u64, |(_, len)| len);
            let next = if until.is_some() { Some(end) } else { self.window.next_candidate(end, self.salt)? };
            // Anything but zeros after a record may be another record whose salt is corrupt.
            is_all_known &= known.is_some() && next.map_or(self.ends_in_zeros(end)?, |next| next == end);
            let Some(next) = next else { break };
            at = next;
        }
        // An unidentified record can belong to any group.
        if !is_all_known {
            doubts.values_mut().for_each(|doubt| *doubt = Doubt::Anything);
            doubts.extend(self.ends.keys().map(|group| (*group, Doubt::Anything)));
        }
        Ok(if is_all_known { end } else { u64::MAX })
    }

    /// Adds a record that the truncation will discard to its group's doubt. Only entries and votes count, and a vote
    /// has no position.
    fn note(&mut self, head: &Head, doubts: &mut BTreeMap<GroupId, Doubt>) {
        let position = head.index.map(|index| LogPosition { term: head.term, index });
        let lost = match head.record {
            RecordType::Append | RecordType::Reference => position.unwrap_or_default(),
            RecordType::Vote => LogPosition::default(),
            _ => return,
        };
        let end = self.ends.entry(head.group).or_default();
        *end = (*end).max(position.filter(|_| head.record.is_entry()));
        let doubt = doubts.entry(head.group).or_insert(Doubt::Upto(lost));
        *doubt = (*doubt).max(Doubt::Upto(lost));
    }

    /// The header and the padded length of an invalid record, if they can be trusted.
    fn identify(&mut self, at: u64) -> io::Result<Option<(Head, u64)>> {
        let repaired = self.repaired(at)?;
        let unverified = self.next_entry(at)?.zip(self.stated_len(at)?);
        Ok(repaired.or(unverified.map(|(head, len)| (head, padded(len) as u64))))
    }

    /// The header at `at`, if it names exactly the next entry of a known group, which corruption would hardly do.
    fn next_entry(&mut self, at: u64) -> io::Result<Option<Head>> {
        let Some(header) = self.read(at, HEADER_LEN)? else { return Ok(None) };
        let (group, term) = (GroupId::new(u64_at(header, 24)), Term::new(u64_at(header, 32)));
        let (record, index) = (RecordType::from_u8(header[16]), LogIndex::new(u64_at(header, 40)));
        let end = self.ends.get(&group).copied().flatten();
        let is_next = end.is_some_and(|end| end.term == term && end.index.next() == index);
        let head = Head { term, index: Some(index), ..Head::plain(RecordType::Append, group) };
        Ok((is_next && record.is_some_and(RecordType::is_entry)).then_some(head))
    }

    /// The header and the padded length of an invalid record that a wrong salt or a single changed byte explains (in
    /// a body above 4 KiB, a single bit). Such a record is still truncated, because the match can be a coincidence.
    fn repaired(&mut self, at: u64) -> io::Result<Option<(Head, u64)>> {
        let salt = self.salt;
        let has_salt = self.has_salt(at)?;
        let valid = |bytes: &[u8]| match parse(bytes, salt) {
            Parsed::Record(found) => Some((found.head, found.padded_len as u64)),
            Parsed::Nothing | Parsed::Bad { .. } => None,
        };
        // Stale bytes in the padding show that the record's last sector was never written. If that sector holds one byte
        // of the record, a changed byte would explain the checksum of this torn write, so no such repair is tried.
        if let Some(len) = self.stated_len(at)?
            && self.read(at + len as u64, padded(len) - len)?.is_none_or(is_blank)
        {
            let bytes = self.window.take(at, len)?;
            if let Some(found) = repair(bytes, at, salt).and_then(|bytes| valid(&bytes)) {
                return Ok(Some(found));
            }
        }
        let Some(len) = (if has_salt { self.len_by_checksum(at)? } else { None }) else { return Ok(None) };
        let mut bytes = self.window.take(at, len)?;
        bytes[..4].copy_from_slice(&(len as u32).to_le_bytes());
        Ok(valid(&bytes))
    }

    /// Searches for a length that differs from the stored one in one byte, and with which the checksum matches.
    fn len_by_checksum(&mut self, at: u64) -> io::Result<Option<usize>> {
        let Some(header) = self.read(at, HEADER_LEN)? else { return Ok(None) };
        let (stated, stored) = (u32_at(header, 0), u32_at(header, 4));
        let changes = [0, 8, 16, 24].into_iter().flat_map(|shift| (1..=255_u32).map(move |bits| bits << shift));
        let mut lens: Vec<u64> = changes.map(|change| u64::from(stated ^ change)).collect();
        lens.retain(|len| *len >= HEADER_LEN as u64 && at + len <= self.window.file_len());
        lens.sort_unstable();
        let (mut crc, mut done) = (crc32c(&self.salt.to_le_bytes()), CHECKED_FROM as u64);
        for len in lens {
            while done < len {
                let piece = (len - done).min(PIECE_BYTES) as usize;
                crc = crc32c_append(crc, &self.window.bytes(at + done, piece)?[..piece]);
                done += piece as u64;
            }
            if crc == stored {
                return Ok(Some(len as usize));
            }
        }
        Ok(None)
    }

    /// Whether an interrupted write, or no write at all, can have left what is at `at`.
    fn is_torn(&mut self, at: u64, synced: u64, last_stop: LastStop) -> io::Result<bool> {
        let Some(header) = self.read(at, HEADER_LEN)? else { return Ok(true) };
        // `claimed` is the record's own `synced` field, which is more recent than those of the preceding records.
        let (lacks_len, claimed) = (is_blank(&header[..CHECKED_FROM]), u64::from(u32_at(header, 12)) * 8);
        if lacks_len || !(self.has_salt(at)? || self.next_entry(at)?.is_some()) {
            return Ok(true);
        }
        // The length is either in the salt's sector, which was written, or in one that the previous write padded with
        // zeros. A torn write thus leaves it correct or zero, so an impossible length is corruption.
        let Some(len) = self.stated_len(at)? else { return Ok(false) };
        if self.read(at, len)?.is_some_and(|record| has_gap(record, at)) {
            return Ok(true);
        }
        let (end, last_page) = (at + padded(len) as u64, (at + len as u64 - 1) / PAGE_BYTES * PAGE_BYTES);
        // A single sector is written completely or not at all.
        if at / SECTOR_BYTES == (end - 1) / SECTOR_BYTES {
            return Ok(false);
        }
        // In a recycled file, unwritten sectors hold stale bytes. A complete write pads its last page with zeros.
        let is_followed = self.has_salt(end)?;
        if !is_followed && !self.ends_in_zeros(end)? {
            return Ok(true);
        }
        let may_hold_stale_bytes = match last_stop {
            // A killed process leaves a prefix of its pages. So if a record or padding follows in the last page, all
            // earlier pages were written too.
            LastStop::PageCacheKept => !is_followed && end.is_multiple_of(PAGE_BYTES),
            // Any sector may be missing. If the record's last page starts below the synced offset, an earlier write had
            // padded it with zeros, so a missing sector would have been found as a gap. Otherwise it can hold stale
            // bytes.
            LastStop::PowerLost => last_page >= synced.max(claimed.min(at)),
        };
        Ok(may_hold_stale_bytes && (self.is_known_recycled || self.has_stale_bytes(end)?))
    }

    /// Whether the file holds stale bytes after its current records, which continue at `at`.
    fn has_stale_bytes(&mut self, mut at: u64) -> io::Result<bool> {
        while self.has_salt(at)?
            && let Some(len) = self.stated_len(at)?
        {
            at += padded(len) as u64;
        }
        while at < self.window.file_len() {
            let bytes = self.window.bytes(at, 1)?;
            if !is_blank(bytes) {
                return Ok(true);
            }
            at += bytes.len() as u64;
        }
        Ok(false)
    }

    /// Whether the page is zeroed from `at` on, as a write leaves its last page.
    fn ends_in_zeros(&mut self, at: u64) -> io::Result<bool> {
        Ok(self.read(at, (at.next_multiple_of(PAGE_BYTES) - at) as usize)?.is_none_or(is_blank))
    }

    fn has_salt(&mut self, at: u64) -> io::Result<bool> {
        let salt = self.salt as u32;
        Ok(self.read(at, HEADER_LEN)?.is_some_and(|header| u32_at(header, 8) == salt))
    }

    /// The length in the header at `at`, if a record there can have it.
    fn stated_len(&mut self, at: u64) -> io::Result<Option<usize>> {
        let len = self.read(at, HEADER_LEN)?.map(|header| u32_at(header, 0) as usize);
        Ok(len.filter(|len| (HEADER_LEN..=RECORD_LEN_MAX).contains(len) && at + *len as u64 <= self.window.file_len()))
    }

    /// `None` if the file ends first.
    fn read(&mut self, at: u64, len: usize) -> io::Result<Option<&[u8]>> {
        if at + len as u64 > self.window.file_len() {
            return Ok(None);
        }
        Ok(self.window.bytes(at, len)?.get(..len))
    }
}

/// Restores the salt of a record that is at `offset`, or else the one byte that differs from what was written.
fn repair(mut record: Vec<u8>, offset: u64, salt: u64) -> Option<Vec<u8>> {
    if u32_at(&record, 8) != salt as u32 {
        record[8..12].copy_from_slice(&(salt as u32).to_le_bytes());
        return Some(record);
    }
    let computed = crc32c_append(crc32c(&salt.to_le_bytes()), &record[CHECKED_FROM..]);
    let syndrome = u32_at(&record, 4) ^ computed;
    // If the two checksums differ in a single byte, the stored checksum is what has changed.
    if syndrome.to_le_bytes().iter().filter(|byte| **byte != 0).count() == 1 {
        record[4..8].copy_from_slice(&computed.to_le_bytes());
    } else {
        let (at, bits) = changed_byte(&record[CHECKED_FROM..], offset + CHECKED_FROM as u64, syndrome)?;
        record[CHECKED_FROM + at] ^= bits;
    }
    Some(record)
}
