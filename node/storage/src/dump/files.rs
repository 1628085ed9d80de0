//! Blocks and their indexes, snapshot marks, and the small JSON files such as the hard state.

use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use headwater_core::counted;
use headwater_core::crc::crc32c;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::StreamId;
use headwater_core::loss::Loss;
use headwater_core::recovery::Doubts;
use headwater_core::stream::{BlockIndex, BlockSummary};

use super::{Page, chain};
use crate::arrivals;
use crate::blocks::format;
use crate::checkpoint::{BlockNumber, Checkpoint};
use crate::failure_note;
use crate::hard_state::HardState;
use crate::loss_file;
use crate::replica_file::ReplicaFile;
use crate::wal::record::{u32_at, u64_at};

/// One block. The stream's checkpoint, if there is one, and the block's sync marks say how much of it must be valid.
pub(super) fn block(path: &Path, checkpoint: Option<&Checkpoint>, bytes: Vec<u8>, page: &mut Page) {
    let bytes = Bytes::from(bytes);
    if bytes.len() < format::HEADER_PAGE as usize {
        return page.damage(&format!("at 0: expected a header page, found {} bytes", bytes.len()));
    }
    let stream = StreamId::new(u64_at(&bytes, 24));
    let block = BlockNumber::new(u64_at(&bytes, 32));
    if let Err((at, expected, found)) = format::check_header(&bytes, stream, block) {
        return page.damage(&format!("at {at}: expected {expected}, found {found}"));
    }
    let named = path.file_name().and_then(|name| format::parse_name(&name.to_string_lossy()));
    if let Some(named) = named.filter(|named| *named != block) {
        page.damage(&format!("at 32: expected block {named}, found {block}"));
    }
    let (synced, ticket) = format::marked(&bytes, block);
    let mark = if ticket > 0 { format!(", synced up to {synced}") } else { String::new() };
    page.line(&format!("  block {block} of stream {stream}{mark}"));
    let valid_bytes = checkpoint.map_or(0, |found| listed(found, stream, block)).max(synced);
    let mut at = format::HEADER_PAGE as usize;
    while at < bytes.len() {
        match crate::blocks::frame_at(&bytes, at, stream) {
            Ok(frame) => {
                page.line(&format!("  {at:>10} {}", frame_line(&frame)));
                at += frame.bytes().len();
            }
            Err(what) => {
                let left = bytes.len() - at;
                if (at as u64) < valid_bytes {
                    let text = format!(
                        "at {at}: {what}; {left} bytes not read, although the block was synced up to {valid_bytes}"
                    );
                    return page.damage(&text);
                }
                return page.line(&format!("  {at:>10} BAD frame: {what}; {left} bytes not read"));
            }
        }
    }
    if (at as u64) < valid_bytes {
        return page.damage(&format!("at {at}: expected {valid_bytes} bytes"));
    }
    page.line(&format!("  {at:>10} nothing more"));
}

/// A block of which nothing was reported as synced, so that any part of it may be torn.
pub(super) fn new_block(path: &Path, bytes: Vec<u8>, page: &mut Page) {
    let named = path.file_name().and_then(|name| format::parse_temporary_name(&name.to_string_lossy()));
    let has_header = bytes.len() >= format::HEADER_PAGE as usize
        && named.is_some_and(|named| format::check_header(&bytes, format::stream_of(&bytes), named).is_ok());
    if !has_header {
        return page.line("  not yet fsynced, and without a valid header");
    }
    page.line(&format!("  not yet fsynced; follows a block of {} bytes", format::previous_len(&bytes)));
    block(path, None, bytes, page);
}

/// The index of a block. A torn index is not corruption, because the block is read instead.
pub(super) fn block_index(path: &Path, bytes: &[u8], page: &mut Page) {
    let index = match BlockIndex::decode(bytes) {
        Ok(index) => index,
        Err(error) => return page.line(&format!("  not used: {error}; the next start reads the block")),
    };
    let (stream, block) = index.block();
    page.line(&format!(
        "  indexes {} bytes of block {block} of stream {stream}: {} in {}, {}",
        index.valid_bytes(),
        counted(index.message_count(), "message"),
        counted(index.frames().len(), "frame"),
        counted(index.subject_count(), "subject")
    ));
    let named = path.file_name().and_then(|name| format::parse_index_name(&name.to_string_lossy()));
    if named.is_some_and(|named| named.get() != block) {
        page.line("  not used: it belongs to another block");
    }
}

pub(super) fn block_summary(bytes: &[u8], page: &mut Page) {
    match BlockSummary::decode(bytes) {
        Ok(summary) => page.line(&format!(
            "  summarizes {} of stream {}: {}, {}",
            counted(summary.blocks().len(), "block"),
            summary.stream(),
            counted(summary.messages() as usize, "live message"),
            counted(summary.subject_count(), "subject")
        )),
        Err(error) => page.line(&format!("  not used: {error}; the next start reads the indexes")),
    }
}

/// The length of a block that a checkpoint covers.
fn listed(checkpoint: &Checkpoint, stream: StreamId, block: BlockNumber) -> u64 {
    let mut blocks = checkpoint.blocks.iter().filter(|extent| checkpoint.stream == stream && extent.block == block);
    blocks.next().map_or(0, |extent| extent.valid_bytes)
}

fn frame_line(frame: &Frame) -> String {
    let header = frame.header();
    let mut text = format!("{:?} term {} ordinal {}", header.kind, header.term, header.ordinal);
    if header.kind == FrameKind::Messages && header.count > 0 {
        let last = header.base_seq.get().saturating_add(u64::from(header.count) - 1);
        // Writing to a String cannot fail.
        let _ = write!(text, " seq {}..={last}", header.base_seq);
    }
    let _ = write!(text, ", {} bytes", header.len);
    text
}

/// A snapshot mark, as described in `docs/formats/snapshot.md`.
pub(super) fn mark(bytes: &[u8], page: &mut Page) {
    let is_whole = bytes.len() == 44
        && bytes.starts_with(b"HWSM")
        && u32_at(bytes, 4) == 1
        && u32_at(bytes, 40) == crc32c(&bytes[..40]);
    if !is_whole {
        // It is written without a sync, so this is what a crash may leave.
        return page.line("  incomplete; it is ignored, and no data is lost");
    }
    let (term, index, persisted) = (u64_at(bytes, 8), u64_at(bytes, 16), u64_at(bytes, 24));
    let from_log = match index.saturating_sub(persisted) {
        0 => String::new(),
        entries => format!(", async: needs {} of the Raft log", counted(entries, "entry")),
    };
    page.line(&format!("  state at {index}@{term}, digest {:016x}", u64_at(bytes, 32)));
    page.line(&format!("  persisted {persisted} when taken{from_log}"));
}

/// A replica file.
pub(super) fn replica(path: &Path, bytes: &[u8], page: &mut Page) {
    match ReplicaFile::decode(path, bytes) {
        Ok(ReplicaFile { raft_id, weakest, judged, may_have_lost, leaves_group }) => {
            page.line(&format!("  member {raft_id}, weakest sync mode of unsynced entries {}", weakest.as_str()));
            page.line(&format!("  last checked for lost entries in boot {judged}"));
            if may_have_lost {
                page.line("  it may have lost acknowledged entries, and is quarantined");
            }
            if leaves_group {
                page.line("  the last member of its Raft group, which it is leaving");
            }
        }
        Err(error) => page.damage(&chain(&error)),
    }
}

/// A stream's list of lost messages.
pub(super) fn losses(path: &Path, bytes: &[u8], page: &mut Page) {
    match loss_file::decode(path, bytes) {
        Ok(losses) => {
            for Loss { kind, first, last, messages, since, why, accepted } in losses.iter() {
                let accepted = if *accepted { ", accepted" } else { "" };
                let messages = counted(messages, "message");
                page.line(&format!(
                    "  {kind:?} since {since}{accepted}, sequences {first}..={last}, {messages}: {why}"
                ));
            }
        }
        Err(error) => page.damage(&chain(&error)),
    }
}

/// The replicas' last recoveries.
pub(super) fn recoveries(path: &Path, bytes: &[u8], page: &mut Page) {
    let histories = match crate::recovery_file::decode::<serde_json::Value>(path, bytes) {
        Ok(histories) => histories,
        Err(error) => return page.damage(&format!("{}; the node starts with an empty history", chain(&error))),
    };
    for (id, history) in histories {
        let replica = if id == crate::recovery_file::CATALOG { "catalog".to_owned() } else { format!("stream {id}") };
        for record in history["recoveries"].as_array().into_iter().flatten() {
            page.line(&format!("  {replica}: {record}"));
        }
    }
}

/// The list of a snapshot's files that have arrived.
pub(super) fn arrivals(path: &Path, bytes: &[u8], page: &mut Page) {
    match arrivals::decode(path, bytes) {
        Ok(files) => page.line(&format!(
            "  complete snapshot files received: {}, with {} bytes",
            files.len(),
            files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.bytes))
        )),
        Err(error) => page.damage(&chain(&error)),
    }
}

/// The WAL's record of erasures.
pub(super) fn erased(path: &Path, bytes: &[u8], page: &mut Page) {
    let Ok(record) = crate::wal::erasure::Record::decode(path, bytes) else {
        return page.line("  invalid; the next start repeats the erasure");
    };
    page.line(if record.pending { "  an erasure is pending" } else { "  no erasure is pending" });
    for (group, index) in record.erased {
        page.line(&format!("  group {group} is erased up to {index}"));
    }
}

/// The WAL's record of what groups may have lost with a corrupt tail.
pub(super) fn doubts(path: &Path, bytes: &[u8], page: &mut Page) {
    let doubts = match crate::wal::doubts::decode(path, bytes) {
        Ok(doubts) => doubts,
        Err(error) => return page.damage(&chain(&error)),
    };
    page.line(&format!("  groups that may have lost acknowledged entries: {}", doubts.len()));
    for (group, doubt) in doubts {
        page.line(&match doubt {
            crate::wal::Doubt::Upto(at) => format!("  group {group} may lack entries up to {}@{}", at.index, at.term),
            crate::wal::Doubt::Anything => format!("  group {group} may lack entries"),
        });
    }
}

pub(super) fn wal_owner(path: &Path, bytes: &[u8], page: &mut Page) {
    match crate::wal_owner::Owner::decode(path, bytes) {
        Ok(owner) => {
            page.line(&format!("  the WAL of node {:?}, incarnation {}", owner.node_name, owner.node_incarnation))
        }
        Err(error) => page.damage(&chain(&error)),
    }
}

/// The note that the WAL has failed.
pub(super) fn failure_note(bytes: &[u8], page: &mut Page) {
    page.line(&match failure_note::noted(bytes) {
        Some(why) => format!("  the WAL failed: {why}"),
        None => "  the WAL has not failed since the last start".to_owned(),
    });
}

/// The hard state.
pub(super) fn hard_state(path: &Path, bytes: &[u8], page: &mut Page) {
    let state = match HardState::decode(path, bytes) {
        Ok(state) => state,
        Err(error) => return page.damage(&chain(&error)),
    };
    let HardState {
        cluster_id,
        node_name,
        node_incarnation,
        boot_epoch,
        os_boot_id,
        mount_id,
        clean_stop,
        weak_since,
        doubts,
        log_segment,
        refused,
        lost,
        format_level,
    } = state;
    let cluster = cluster_id.as_deref().unwrap_or("-");
    page.line(&format!("  cluster {cluster} node {node_name} incarnation {node_incarnation}"));
    let weak = weak_since.map_or("-".to_owned(), |since| since.get().to_string());
    page.line(&format!("  boot epoch {boot_epoch}, OS boot {os_boot_id}, mount {mount_id}"));
    page.line(&format!("  clean stop {clean_stop}, weak since {weak}, WAL segment {log_segment}"));
    let Doubts { unwritten, unsynced } = doubts;
    page.line(&format!("  unwritten data may be lost before boot {unwritten}, unsynced data before boot {unsynced}"));
    if !format_level.is_one() {
        page.line(&format!("  format level {format_level}"));
    }
    if !lost.is_empty() {
        let lost: Vec<String> = lost.iter().map(u64::to_string).collect();
        page.line(&format!("  declared lost: incarnations {}", lost.join(" ")));
    }
    if let Some(why) = refused {
        page.line(&format!("  REFUSED by the cluster: {why}"));
    }
}
