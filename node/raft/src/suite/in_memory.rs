//! Groups whose commands are kept in memory.

use std::collections::BTreeSet;

use headwater_storage::disk::read_file;

use super::*;
use crate::force_recovery::{copy_log, force_single_voter, last_members};
use crate::in_memory::in_memory_log;
use crate::test_support::{target, until};

const SECRET: &[u8] = b"a secret";
const OLD_GROUP: GroupId = GroupId::new(6);
const OWN: RaftNodeId = RaftNodeId::new(1);

fn open(disk: &SimDisk) -> Wal {
    let options = WalOptions { segment_bytes: 16 << 10, ..WalOptions::default() };
    in_memory_log(&Wal::open(Arc::new(disk.clone()), Path::new("/wal"), options).unwrap().0)
}

/// The WAL that the next process would find after a power loss.
fn after_crash(disk: &SimDisk) -> Wal {
    let disk = disk.fork();
    disk.crash(0);
    open(&disk)
}

fn has_secret(disk: &SimDisk) -> bool {
    let dir = Path::new("/wal");
    let mut files = disk.list(dir).unwrap().into_iter().map(|file| read_file(disk, &dir.join(file.name)).unwrap());
    files.any(|bytes| bytes.windows(SECRET.len()).any(|window| window == SECRET))
}

fn empty_replica() -> Arc<Lagging> {
    Arc::new(Lagging { found: None, stored: None, applied: Mutex::default() })
}

fn payload_at(wal: &Wal, index: u64) -> Bytes {
    wal.read(GROUP, LogIndex::new(index)..LogIndex::new(index + 1), 1).unwrap().remove(0).payload
}

/// Gives a group a membership at index 0, and a committed command after it. The command is fsynced with a later vote.
fn fill(wal: &Wal, group: GroupId) {
    force_single_voter(wal, group, OWN, &BTreeSet::new(), None).unwrap();
    let (at, payload) = (log_pos(1, 1), Bytes::from_static(SECRET));
    let entries = vec![WalEntry { index: at.index, term: at.term, kind: codec::ENTRY_COMMAND, payload }];
    wal.append(AppendBatch { group, entries, need: Need::Memory, done: Box::new(|done| done.unwrap()) });
    wal.committed(group, at);
    force_single_voter(wal, group, OWN, &BTreeSet::new(), None).unwrap();
}

#[test]
fn a_group_that_is_forced_to_start_empty_elects_its_voter_and_fills_a_learner() {
    let disks = [(); 2].map(|()| SimDisk::new());
    let (wals, replicas) = (disks.each_ref().map(open), [(); 2].map(|()| empty_replica()));
    assert_eq!(force_single_voter(&wals[0], GROUP, OWN, &BTreeSet::new(), None).unwrap(), log_pos(1, 0));
    run(async {
        let (learner, addr, _) = member(2, &wals[1], &replicas[1], Vec::new()).await.unwrap();
        let (leader, ..) = member(1, &wals[0], &replicas[0], vec![target("2", addr)]).await.unwrap();
        until("it leads and commits", || leader.state().role == Role::Leader && leader.state().commit_known).await;
        leader.write(Bytes::from_static(SECRET)).await.unwrap();
        leader.add_learner(RaftNodeId::new(2)).await.unwrap();
        until("the learner has applied the command", || replicas[1].applied.lock().starts_with(&[0, 1, 2])).await;
        assert_eq!(payload_at(&wals[1], 2), SECRET);

        // A restart relies on this to tell that the member has taken part, although it has never voted.
        let restarted = after_crash(&disks[1]);
        assert!(restarted.group(GROUP).is_some_and(|log| log.vote.is_some()));
        restarted.shutdown().unwrap();
        for group in [leader, learner] {
            assert_eq!(group.fatal(), None);
            group.shutdown().await;
        }
    });
    for (wal, disk) in wals.iter().zip(&disks) {
        wal.shutdown().unwrap();
        assert!(!has_secret(disk));
    }
}

#[test]
fn a_copied_log_stays_in_memory_and_outlives_its_source() {
    let disk = SimDisk::new();
    let wal = open(&disk);
    fill(&wal, OLD_GROUP);
    copy_log(&wal, OLD_GROUP, GROUP, None).unwrap();
    wal.drop_group(OLD_GROUP).unwrap();
    assert_eq!(payload_at(&wal, 1), SECRET);
    wal.shutdown().unwrap();
    assert!(!has_secret(&disk));
}

#[test]
fn after_a_restart_the_membership_is_known_and_no_command_is_applied_or_copied() {
    let disk = SimDisk::new();
    let before = open(&disk);
    fill(&before, GROUP);
    let wal = after_crash(&disk);
    before.shutdown().unwrap();
    assert_eq!(last_members(&wal, GROUP, LogIndex::new(0)).unwrap().voters(), BTreeSet::from([OWN]));

    let lost = "entry 1 of group 7 was kept in memory, and was lost in a restart";
    assert_eq!(copy_log(&wal, GROUP, OLD_GROUP, None).unwrap_err().to_string(), lost);
    let replica = empty_replica();
    let refused = run(alone(&wal, &replica)).map(drop).unwrap_err().to_string();
    assert!(refused.contains(lost), "{refused}");
    assert!(!replica.applied.lock().contains(&1));
    wal.shutdown().unwrap();
}
