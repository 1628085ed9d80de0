use super::*;

fn at(index: u64) -> LogIndex {
    LogIndex::new(index)
}

const CLEAN: LastRun = LastRun { unwritten_lost: false, unsynced_lost: false, weakest: SyncMode::NoWait };

fn healthy() -> OpenFacts {
    OpenFacts {
        last_run: Some(CLEAN),
        checkpoint: CheckpointFound::Sound { persisted: at(10) },
        log_end: LogEnd::Clean,
        log_purged: at(5),
        log_last: at(20),
        rolled_back: false,
        is_replicated: true,
        in_memory: false,
    }
}

fn stopped(unwritten_lost: bool, unsynced_lost: bool, weakest: SyncMode) -> Option<LastRun> {
    Some(LastRun { unwritten_lost, unsynced_lost, weakest })
}

#[test]
fn decision_table() {
    let replay = RecoveryPlan::Replay { from: at(10) };
    let rejoin = |why| RecoveryPlan::RejoinAsLearner { why };
    let repair = |why| RecoveryPlan::Repair { why };
    let refuse = |why| RecoveryPlan::Refuse { why };
    let torn = LogEnd::TornTail { last_complete: at(18), within_synced: false };
    let power_cut = |weakest| stopped(true, true, weakest);
    let kill_nine = |weakest| stopped(true, false, weakest);
    let (always, interval, no_wait) = (SyncMode::Always, SyncMode::Interval, SyncMode::NoWait);
    let s = healthy();
    let cases = [
        ("clean stop", s, replay),
        ("power cut or failed sync, in always", OpenFacts { last_run: power_cut(always), ..s }, replay),
        (
            "power cut, torn tail, in always",
            OpenFacts { last_run: power_cut(always), log_end: torn, ..s },
            RecoveryPlan::TruncateTail { keep: at(18), from: at(10) },
        ),
        ("kill -9 in interval: the page cache survived", OpenFacts { last_run: kill_nine(interval), ..s }, replay),
        (
            "power cut or failed sync in interval",
            OpenFacts { last_run: power_cut(interval), ..s },
            rejoin(RejoinReason::UnsyncedConfirmed),
        ),
        (
            "kill -9 or failed write in noWait",
            OpenFacts { last_run: kill_nine(no_wait), ..s },
            rejoin(RejoinReason::UnwrittenConfirmed),
        ),
        (
            "wiped disk",
            OpenFacts { last_run: None, checkpoint: CheckpointFound::None, ..s },
            rejoin(RejoinReason::Wiped),
        ),
        ("memory stream", OpenFacts { in_memory: true, ..s }, rejoin(RejoinReason::InMemory)),
        ("rolled back", OpenFacts { rolled_back: true, ..s }, refuse(RefuseReason::RolledBack)),
        (
            "bad record",
            OpenFacts { log_end: LogEnd::Corrupt { last_good: at(7) }, ..s },
            repair(RepairReason::LogCorrupt),
        ),
        (
            "a tear below what was synced",
            OpenFacts { log_end: LogEnd::TornTail { last_complete: at(18), within_synced: true }, ..s },
            repair(RepairReason::LogCorrupt),
        ),
        (
            "checkpoint lost",
            OpenFacts { checkpoint: CheckpointFound::Lost, ..s },
            repair(RepairReason::CheckpointCorrupt),
        ),
        (
            "checkpoint corrupt",
            OpenFacts { checkpoint: CheckpointFound::Corrupt, ..s },
            repair(RepairReason::CheckpointCorrupt),
        ),
        (
            "blocks differ",
            OpenFacts { checkpoint: CheckpointFound::BlocksDiffer { persisted: at(10) }, ..s },
            repair(RepairReason::BlocksDiffer),
        ),
        ("log starts after the checkpoint", OpenFacts { log_purged: at(11), ..s }, repair(RepairReason::LogGap)),
        ("log ends before the checkpoint", OpenFacts { log_last: at(9), ..s }, repair(RepairReason::LogShort)),
        (
            "fresh replica",
            OpenFacts { checkpoint: CheckpointFound::None, log_purged: at(0), ..s },
            RecoveryPlan::Replay { from: at(0) },
        ),
        (
            "an R1 stream, corrupt",
            OpenFacts { is_replicated: false, checkpoint: CheckpointFound::Corrupt, ..s },
            refuse(RefuseReason::OnlyCopyDamaged(RepairReason::CheckpointCorrupt)),
        ),
        (
            "an R1 stream after a power cut",
            OpenFacts { is_replicated: false, last_run: power_cut(no_wait), log_last: at(0), ..s },
            replay,
        ),
    ];
    for (name, facts, plan) in cases {
        assert_eq!(decide(&facts), plan, "{name}");
    }
}

fn progress(applied: u64, persisted: u64, committed: u64, leader_known: bool) -> Progress {
    Progress { applied: at(applied), persisted: at(persisted), committed: at(committed), leader_known, counts: true }
}

#[test]
fn recovered_means_caught_up_and_persisted_and_stays() {
    let mut latch = PhaseLatch::new(&RecoveryPlan::Replay { from: at(10) }, at(20));
    assert_eq!(latch.phase(), &Phase::LoadingSnapshot);
    assert!(!latch.observe(progress(20, 20, 20, true)), "nothing counts before the checkpoint is loaded");
    latch.loaded();
    assert_eq!(latch.phase(), &Phase::ReplayingLog);
    assert!(!latch.observe(progress(15, 10, 15, false)));
    assert!(latch.observe(progress(20, 10, 20, false)));
    assert_eq!(latch.phase(), &Phase::CatchingUp);
    assert!(!latch.observe(progress(25, 20, 40, true)));
    assert!(latch.observe(progress(40, 20, 90, true)), "the target is the commit index heard first");
    assert_eq!(latch.phase(), &Phase::Persisting);
    assert_eq!(latch.barrier(), Some(at(40)));
    assert!(!latch.observe(progress(80, 39, 90, true)));
    assert!(latch.observe(progress(80, 40, 90, true)));
    assert!(latch.is_recovered());
    assert!(!latch.observe(progress(80, 40, 5_000, true)));
    assert!(latch.is_recovered(), "new writes do not undo it");
}

#[test]
fn a_replica_that_needed_a_snapshot_recovers_only_close_to_its_leader() {
    let mut latch = PhaseLatch::new(&RecoveryPlan::Replay { from: at(10) }, at(10));
    latch.loaded();
    latch.observe(progress(10, 10, 10, true));
    assert!(latch.is_recovered() && latch.needs_snapshot());
    // The snapshot is at 100. The replica gains 10 entries on the leader with each observation.
    for step in 0..50 {
        latch.observe(progress(100 + 20 * step, 100 + 20 * step, 1000 + 10 * step, true));
        assert_eq!(latch.phase(), &Phase::CatchingUp, "at step {step}");
    }
    // After another snapshot it keeps up, and is never quite level.
    assert!(!latch.needs_snapshot());
    for applied in 2000..2020 {
        latch.observe(progress(applied, applied, applied + 3, true));
    }
    assert!(latch.is_recovered());
    latch.failed("no disk");
    assert!(!latch.needs_snapshot() && latch.phase().as_str() == "Failed");
}

#[test]
fn a_learner_that_awaits_promotion_is_not_recovered() {
    let mut latch = PhaseLatch::new(&RecoveryPlan::Replay { from: at(0) }, at(0));
    latch.loaded();
    latch.observe(Progress { counts: false, ..progress(40, 40, 40, true) });
    assert_eq!(latch.phase(), &Phase::Persisting);
    latch.observe(progress(41, 41, 41, true));
    assert!(latch.is_recovered());
}

#[test]
fn failures_latch_and_a_repair_starts_over() {
    let mut latch = PhaseLatch::new(&RecoveryPlan::Repair { why: RepairReason::LogCorrupt }, at(20));
    assert_eq!(latch.phase(), &Phase::Repairing);
    assert!(!latch.observe(progress(30, 30, 30, true)));
    latch.repaired();
    assert_eq!(latch.phase(), &Phase::CatchingUp);
    latch.observe(progress(30, 30, 30, true));
    assert!(latch.is_recovered());
    latch.repairing();
    assert_eq!(latch.phase().as_str(), "Repairing");
    latch.failed("no peers");
    latch.failed("later");
    latch.repairing();
    assert_eq!(latch.phase(), &Phase::Failed { why: "no peers".into() });
    let why = RefuseReason::RolledBack;
    let mut latch = PhaseLatch::new(&RecoveryPlan::Refuse { why }, at(0));
    assert_eq!(latch.phase().as_str(), "Quarantined");
    latch.failed("and stays so");
    assert_eq!(latch.phase().as_str(), "Quarantined");
}
