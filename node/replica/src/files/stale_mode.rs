//! Corrects the weakest sync mode in a member file that was written below format level 4. That file records the weakest
//! mode in which a replica has acknowledged entries that may not be fsynced. The *format level* is the cluster's
//! version of its formats, which rises once every node's build supports it.
//!
//! Builds of those levels kept a weak mode in the file until a clean stop, long after a change to a stricter mode was
//! complete. After a crash, such a file would quarantine a replica that has lost nothing. The checkpoint and the log
//! show which mode was really in force.

use std::ops::RangeInclusive;

use headwater_core::durability::{DurabilityCommand, SyncMode};
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{LogIndex, Ordinal};
use headwater_core::stream::{Command, StreamState, decode_command};
use headwater_storage::FileError;
use headwater_storage::replica_file::ReplicaFile;

use crate::ReplicaSpec;
use crate::ports::Env;

const READ_BYTES: usize = 1 << 20;

/// If the mode in the member file suggests a loss, replaces it with the stricter mode that the replica had finished
/// changing to, if any. Blocking.
pub(crate) fn correct(
    env: &Env,
    spec: &ReplicaSpec,
    state: &StreamState,
    file: &mut ReplicaFile,
) -> Result<(), FileError> {
    let suggests_loss = env.host.doubts().since(file.judged, file.weakest).may_have_lost().is_some();
    if !suggests_loss || env.catalog.format_level() >= FormatLevel::CURRENT_MEMBER_FILES {
        return Ok(());
    }
    let Some(mode) = logged_mode(env, spec, state).filter(|mode| *mode < file.weakest) else { return Ok(()) };
    tracing::info!(stream = spec.name, %mode, "the replica had finished changing to a stricter mode than its file shows");
    // If the stale mode has already caused a quarantine, that decision is made again.
    (file.weakest, file.may_have_lost) = (mode, false);
    file.save(&*env.disk, &env.node.store_dir, spec.stream)
}

/// The weakest mode in which the replica can have acknowledged entries: the one that it had finished changing to, or
/// one that it may have been changing to. `None` if its log cannot be read.
fn logged_mode(env: &Env, spec: &ReplicaSpec, state: &StreamState) -> Option<SyncMode> {
    let (mut modes, mut uncommitted) = (state.durability().clone(), SyncMode::Always);
    if let Some(log) = env.wal.group(spec.group).filter(|_| spec.is_replicated) {
        let committed = log.committed.unwrap_or_default().index;
        let tail = state.applied().index.next()..=log.last.unwrap_or_default().index;
        for (index, command) in commands(env, spec, tail)? {
            if index <= committed {
                modes.apply(index, &command);
            } else if let DurabilityCommand::Change { desired, .. } = command {
                // The commit index on disk may lag, so the replica may have acted on this change.
                uncommitted = uncommitted.max(desired.sync);
            }
        }
    }
    Some(uncommitted.max(modes.desired().sync).max(modes.effective(spec.raft_id).sync))
}

/// The durability commands among `entries`, without the *void* frames that applying would skip: those whose term is not
/// their entry's, or whose ordinal (number within the term) is out of order.
fn commands(
    env: &Env,
    spec: &ReplicaSpec,
    entries: RangeInclusive<LogIndex>,
) -> Option<Vec<(LogIndex, DurabilityCommand)>> {
    let (mut next, last) = entries.into_inner();
    let (mut found, mut ordinal) = (Vec::new(), None::<Ordinal>);
    while next <= last {
        let read = env.wal.read(spec.group, next..last.next(), READ_BYTES).ok()?;
        next = read.last()?.index.next();
        for entry in read {
            // Blank and membership entries hold no frame.
            let Ok(frame) = Frame::parse(entry.payload) else { continue };
            let header = frame.header();
            let follows = header.kind == FrameKind::Begin || ordinal.is_none_or(|last| last.next() == header.ordinal);
            if header.term != entry.term || !follows {
                continue;
            }
            ordinal = Some(header.ordinal);
            if header.kind == FrameKind::Durability
                && let Command::Durability(command) = decode_command(header.kind, frame.body()?).ok()?
            {
                found.push((entry.index, command));
            }
        }
    }
    Some(found)
}
