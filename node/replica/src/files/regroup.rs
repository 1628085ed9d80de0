//! Converts a replica's files when its stream moves to a new Raft group, or leaves its group.
//!
//! A stream moves to a new group when an administrator forces its recovery from one replica, or when an R1 stream gains
//! replicas. It leaves its group when it shrinks to one replica. In each case the catalog's [`Regrouped`] record names
//! the replica's old Raft id (`source`) and its new one (`founder`).
//!
//! The new group's log, if there is a new group, is written first. Then the checkpoint is given the new group's id; a
//! stream that shrinks to R1 gets one too, though it runs no Raft group. Last, the new Raft id is written to the
//! *member file*, which records the owner of the files. After a crash the next open repeats the remaining steps. That
//! is safe because the old group's log is only read here, and dropped afterwards.

use std::io;
use std::path::Path;
use std::sync::Arc;

use headwater_core::catalog::Regrouped;
use headwater_core::ids::RaftNodeId;
use headwater_storage::blocks::truncate_beyond;
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk;
use headwater_storage::replica_file::ReplicaFile;
use headwater_storage::wal::Wal;

use super::OpenError;
use super::folders;
use crate::ReplicaSpec;
use headwater_raft::{Members, force_recovery};

/// Bootstraps the new group from the old member's files and log, with this replica as its only voter. Does nothing if
/// that is done already. Blocking.
pub(super) fn bootstrap_group(
    disk: &Arc<dyn Disk>,
    wal: &Wal,
    store: &Path,
    dir: &Path,
    spec: &ReplicaSpec,
    regrouped: &Regrouped,
) -> Result<ReplicaFile, OpenError> {
    let failed = |e: io::Error| OpenError::Regroup(spec.name.clone(), e);
    let found = ReplicaFile::load(&**disk, store, spec.stream)?;
    if found.is_none_or(|file| file.raft_id != regrouped.source) {
        return found
            .filter(|file| file.raft_id == regrouped.founder)
            .ok_or_else(|| OpenError::NotTheSource(spec.name.clone()));
    }
    folders::recover_install(&**disk, dir).map_err(|e| OpenError::InterruptedInstall(spec.name.clone(), e))?;
    let checkpoint = Checkpoint::load(&**disk, dir)?;
    // A checkpoint that already names the new group proves that the log was copied.
    if checkpoint.as_ref().is_none_or(|c| c.state.group != spec.group) {
        let base = checkpoint.as_ref().map(|c| c.state.applied);
        let last_vote = wal.group(regrouped.from).and_then(|log| log.vote);
        force_recovery::copy_log(wal, regrouped.from, spec.group, base).map_err(failed)?;
        let voter = RaftNodeId::new(regrouped.founder.get());
        let at = force_recovery::force_single_voter(wal, spec.group, voter, &[].into(), last_vote).map_err(failed)?;
        tracing::info!(stream = spec.name, group = %spec.group, from = %regrouped.from, entry = %at.index, "bootstrapping its Raft group");
        if let Some(mut checkpoint) = checkpoint {
            checkpoint.state.group = spec.group;
            checkpoint.publish(&**disk, dir).map_err(failed)?;
        }
    }
    // These files now define the stream, so the new member file records no weak mode and no possible loss.
    let file = ReplicaFile::new(regrouped.founder);
    file.save(&**disk, store, spec.stream)?;
    Ok(file)
}

/// Turns the files of a group's last member into those of an R1 stream. The member has checkpointed everything before
/// it stopped, so its log is not needed.
pub(super) fn convert_to_r1(
    disk: &dyn Disk,
    wal: &Wal,
    store: &Path,
    dir: &Path,
    spec: &ReplicaSpec,
    regrouped: &Regrouped,
) -> Result<ReplicaFile, OpenError> {
    let found = ReplicaFile::load(disk, store, spec.stream)?;
    if found.is_none_or(|file| file.raft_id != regrouped.source) {
        return Err(OpenError::NotTheSource(spec.name.clone()));
    }
    let failed = |e: io::Error| OpenError::Regroup(spec.name.clone(), e);
    if let Some(mut checkpoint) = Checkpoint::load(disk, dir)?
        && checkpoint.state.group != spec.group
    {
        truncate_beyond(disk, wal, dir, &checkpoint)?;
        checkpoint.state.group = spec.group;
        // An empty membership tells `log_check` that there is no log to check.
        checkpoint.state.membership = serde_json::to_vec(&Members::default()).expect("plain data").into();
        checkpoint.publish(disk, dir).map_err(failed)?;
    }
    let file = ReplicaFile::new(regrouped.founder);
    file.save(disk, store, spec.stream)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use headwater_core::durability::SyncMode;
    use headwater_core::ids::{GroupId, LogIndex, LogPosition, RaftNodeId, StreamId, Term};
    use headwater_storage::checkpoint::CheckpointImage;
    use headwater_storage::disk::SimDisk;
    use headwater_storage::wal::{AppendBatch, Need, WalEntry, WalOptions};

    use super::*;
    use crate::log_check;

    const STORE: &str = "/d";
    const REGROUPED: Regrouped = Regrouped {
        from: GroupId::new(4),
        source: RaftNodeId::new(70),
        founder: RaftNodeId::new(900),
        had_no_log: false,
    };
    /// The last entry of the old log, and the term that its member has voted in.
    const LAST: LogPosition = LogPosition { term: Term::new(6), index: LogIndex::new(30) };
    const VOTED: u64 = 8;

    fn spec() -> ReplicaSpec {
        ReplicaSpec {
            stream: StreamId::new(9),
            group: GroupId::new(7),
            raft_id: REGROUPED.founder,
            account: "$G".into(),
            name: "S".into(),
            is_replicated: true,
        }
    }

    fn dir() -> std::path::PathBuf {
        Path::new(STORE).join("streams/9")
    }

    fn open(disk: &Arc<SimDisk>) -> Wal {
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
        Wal::open(Arc::clone(disk) as Arc<dyn Disk>, &Path::new(STORE).join("wal"), options).unwrap().0
    }

    fn payload(index: u64) -> Bytes {
        Bytes::from(vec![index as u8; 500])
    }

    /// A member of group 4 with a checkpoint at `persisted`, and a log that continues after it.
    fn member(persisted: Option<u64>) -> Arc<SimDisk> {
        let disk = Arc::new(SimDisk::new());
        disk.create_dir_all(&dir()).unwrap();
        disk.sync_dir(&Path::new(STORE).join("streams")).unwrap();
        disk.sync_dir(Path::new(STORE)).unwrap();
        let file = ReplicaFile { weakest: SyncMode::NoWait, may_have_lost: true, ..ReplicaFile::new(REGROUPED.source) };
        file.save(&*disk, Path::new(STORE), StreamId::new(9)).unwrap();
        let wal = open(&disk);
        let entry = |index| WalEntry { index: LogIndex::new(index), term: LAST.term, kind: 1, payload: payload(index) };
        let entries = (0..=LAST.index.get()).map(entry).collect();
        wal.append(AppendBatch { group: REGROUPED.from, entries, need: Need::Synced, done: Box::new(|_| {}) });
        let vote = [&VOTED.to_le_bytes()[..], &[0; 9]].concat();
        wal.vote(REGROUPED.from, vote.into(), Box::new(|_| {}));
        if let Some(persisted) = persisted {
            let applied = LogPosition { term: LAST.term, index: LogIndex::new(persisted) };
            let members = Members { configs: vec![[70, 71, 72].map(RaftNodeId::new).into()], ..Members::default() };
            let state = CheckpointImage {
                group: REGROUPED.from,
                applied,
                membership: serde_json::to_vec(&members).unwrap().into(),
                snapshot: Bytes::new(),
                image: Bytes::from_static(b"image"),
                digest: 3,
            };
            let checkpoint = Checkpoint { stream: StreamId::new(9), state, blocks: Vec::new() };
            checkpoint.publish(&*disk, &dir()).unwrap();
        }
        wal.shutdown().unwrap();
        disk
    }

    fn bootstrap(disk: &Arc<SimDisk>, wal: &Wal) -> Result<ReplicaFile, OpenError> {
        let disk = Arc::clone(disk) as Arc<dyn Disk>;
        bootstrap_group(&disk, wal, Path::new(STORE), &dir(), &spec(), &REGROUPED)
    }

    /// Checks that the node starts on this disk, and that the new member has everything that the old one had.
    fn assert_bootstraps(disk: &Arc<SimDisk>, persisted: Option<u64>) {
        let wal = open(disk);
        let last = |group| wal.group(group).and_then(|log| log.last).map_or(LogIndex::new(0), |at| at.index);
        log_check::check(&**disk, Path::new(STORE), true, last).unwrap();
        let file = bootstrap(disk, &wal).unwrap();
        assert_eq!((file.raft_id, file.may_have_lost, file.weakest), (REGROUPED.founder, false, SyncMode::Always));
        assert_eq!(bootstrap(disk, &wal).unwrap(), file, "done once");
        let log = wal.group(spec().group).unwrap();
        let end = LogPosition { term: Term::new(VOTED + 1), index: LAST.index.next() };
        assert_eq!(log.last, Some(end));
        assert_eq!(log.purged.map(|at| at.index.get()), persisted);
        let from = persisted.map_or(0, |at| at + 1);
        let read = wal.read(spec().group, LogIndex::new(from)..end.index.next(), usize::MAX).unwrap();
        assert_eq!(read.len() as u64, end.index.get() + 1 - from);
        for entry in &read[..read.len() - 1] {
            assert_eq!((entry.term, &entry.payload), (LAST.term, &payload(entry.index.get())));
        }
        let members: Members = serde_json::from_slice(&read.last().unwrap().payload).unwrap();
        assert_eq!((members.configs, members.nodes), (vec![[REGROUPED.founder].into()], [REGROUPED.founder].into()));
        let checkpoint = Checkpoint::load(&**disk, &dir()).unwrap();
        assert_eq!(checkpoint.as_ref().map(|c| c.state.applied.index.get()), persisted);
        assert!(checkpoint.is_none_or(|c| c.state.group == spec().group && c.state.image == "image"));
        // From here on, the new group's log is enough.
        wal.drop_group(REGROUPED.from).unwrap();
        wal.shutdown().unwrap();
        let wal = open(disk);
        let last = |group| wal.group(group).and_then(|log| log.last).map_or(LogIndex::new(0), |at| at.index);
        log_check::check(&**disk, Path::new(STORE), true, last).unwrap();
        wal.shutdown().unwrap();
    }

    #[test]
    fn a_crash_at_any_operation_leaves_the_old_member_or_the_new_one() {
        for persisted in [None, Some(12), Some(LAST.index.get())] {
            let whole = member(persisted);
            assert_bootstraps(&whole, persisted);
            let mut stop = 0;
            loop {
                let disk = member(persisted);
                let wal = open(&disk);
                disk.stop_after(stop);
                let done = bootstrap(&disk, &wal).is_ok();
                drop(wal);
                for seed in 0..4 {
                    let crashed = Arc::new(disk.fork());
                    if seed == 0 {
                        crashed.kill()
                    } else {
                        crashed.crash(seed)
                    }
                    assert_bootstraps(&crashed, persisted);
                }
                if done {
                    break;
                }
                stop += 1;
            }
            assert!(stop > 10, "{stop} operations");
        }
    }

    #[test]
    fn another_members_files_are_left_alone() {
        let disk = member(Some(12));
        let file = ReplicaFile::new(RaftNodeId::new(71));
        file.save(&*disk, Path::new(STORE), StreamId::new(9)).unwrap();
        let wal = open(&disk);
        assert!(matches!(bootstrap(&disk, &wal), Err(OpenError::NotTheSource(_))));
        assert_eq!(Checkpoint::load(&*disk, &dir()).unwrap().unwrap().state.group, REGROUPED.from);
        wal.shutdown().unwrap();
    }
}
