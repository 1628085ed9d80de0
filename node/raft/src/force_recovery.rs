//! Restarts a Raft group from the log of one member, without the consent of a quorum.
//!
//! A group that has permanently lost most of its voters can commit nothing, not even a membership change. When an
//! administrator forces a recovery, [`force_single_voter`] writes a membership entry straight to one member's WAL,
//! which makes that member the only voter. The member is then opened on that log, elects itself and commits all of it.
//! Entries that only the other voters had are lost, even if they were acknowledged.
//!
//! The caller must keep the old voters from reaching the recovered group. The catalog keeps its group id, so the
//! remaining nodes first record the lost nodes and reject their connections. A stream continues in a new group, to
//! which [`copy_log`] first copies the member's log. An R1 stream (one replica, no Raft group) that gains replicas
//! bootstraps its first group the same way.
//!
//! All of these functions block. The member must not be running while its log is written.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, LogIndex, RaftNodeId, Term};
use headwater_storage::wal::{AppendBatch, Done, Need, Wal, WalEntry};

use super::codec::{self, ENTRY_MEMBERS};
use super::in_memory::check_payloads;
use super::types::*;

/// Bytes of a log that are read at a time. A copy fsyncs after each such chunk.
const COPY_BYTES: usize = 4 << 20;

/// Replaces the log of group `to` with the entries of group `from` that follow `base`, the position of the replica's
/// checkpoint. Without a checkpoint, the whole log is copied.
///
/// `from` is not changed, and `to` is emptied first, so a copy that a crash interrupted can be repeated. The log of a
/// stream that is kept in memory needs the handle from `in_memory_log`, or the copy's payloads are written to the disk.
pub fn copy_log(wal: &Wal, from: GroupId, to: GroupId, base: Option<LogPos>) -> io::Result<()> {
    wal.drop_group(to).map_err(io::Error::other)?;
    if let Some(base) = base {
        wal.purge(to, base).map_err(io::Error::other)?;
    }
    let Some(log) = wal.group(from) else { return Ok(()) };
    let purged = log.purged.map(|at| at.index);
    if purged > base.map(|at| at.index) {
        return Err(io::Error::other(format!("the Raft log of group {from} was purged past the checkpoint")));
    }
    let Some(last) = log.last.filter(|last| Some(*last) > base) else { return Ok(()) };
    let mut next = base.map_or(log.first.unwrap_or(last.index), |base| base.index.next());
    while next <= last.index {
        let entries = wal.read(from, next..last.index.next(), COPY_BYTES).map_err(io::Error::other)?;
        let Some(end) = entries.last().map(|entry| entry.index) else {
            return Err(io::Error::other(format!("the Raft log of group {from} has no entry {next}")));
        };
        check_payloads(from, &entries)?;
        append(wal, to, entries)?;
        next = end.next();
    }
    Ok(())
}

/// Appends a membership entry that makes `voter` the group's only voter, and `learners` its other members. Returns the
/// entry's position once it is fsynced.
///
/// The entry starts a new term, higher than those of the log and of `last_vote`, the member's last vote as the WAL
/// stores it. A vote for that term is fsynced first. A crash between the two writes leaves only a higher term, and the
/// call can be repeated.
pub fn force_single_voter(
    wal: &Wal,
    group: GroupId,
    voter: RaftNodeId,
    learners: &BTreeSet<RaftNodeId>,
    last_vote: Option<Bytes>,
) -> io::Result<LogPos> {
    let last = wal.group(group).and_then(|log| log.last);
    let voted = match last_vote {
        Some(bytes) => codec::read_vote(&mut SharedReader::new(bytes)).map_err(io::Error::other)?.leader_id().term,
        None => 0,
    };
    let term = voted.max(last.map_or(0, |last| last.term.get())) + 1;
    wait(|done| wal.vote(group, codec::vote_bytes(&Vote::new(term, voter.get())), done))?;
    let members =
        Members { at: None, configs: vec![[voter].into()], nodes: learners.iter().copied().chain([voter]).collect() };
    let payload = Bytes::from(serde_json::to_vec(&members).expect("plain data"));
    let index = last.map_or(LogIndex::new(0), |last| last.index.next());
    append(wal, group, vec![WalEntry { index, term: Term::new(term), kind: ENTRY_MEMBERS, payload }])?;
    Ok(log_pos(term, index.get()))
}

/// The newest membership among the entries that follow `after` in a group's log. `None` if there is none, or the log
/// cannot be read.
pub fn last_members(wal: &Wal, group: GroupId, after: LogIndex) -> Option<Members> {
    let log = wal.group(group)?;
    let (mut next, last) = (after.next().max(log.first?), log.last?.index);
    let mut newest = None;
    while next <= last {
        let entries = wal.read(group, next..last.next(), COPY_BYTES).ok()?;
        next = entries.last()?.index.next();
        let members = entries.iter().rev().find(|entry| entry.kind == ENTRY_MEMBERS);
        newest = members.and_then(|entry| serde_json::from_slice(&entry.payload).ok()).or(newest);
    }
    newest
}

fn append(wal: &Wal, group: GroupId, entries: Vec<WalEntry>) -> io::Result<()> {
    wait(|done| wal.append(AppendBatch { group, entries, need: Need::Synced, done }))
}

/// Starts a WAL operation and blocks until its callback.
fn wait(start: impl FnOnce(Done)) -> io::Result<()> {
    let (done, ended) = sync_channel(1);
    start(Box::new(move |result| {
        // Cannot fail, because the receiver waits below.
        let _gone = done.send(result);
    }));
    ended.recv().map_err(io::Error::other)?.map_err(io::Error::other)
}
