//! A recovery record states the real cause, and its figures and the replica's phase fit together.

use anyhow::{Result, ensure};
use headwater_admin::wire::{DetailedReport, GroupReport, RecoveryRecord, Watermarks};
use headwater_admin::{RecoveryCause, ReplicaPhase, ReplicaRole};

use crate::stream::Stream;
use crate::world::World;

/// `stream` is `None` for the catalog.
pub(super) fn check(
    world: &World,
    stream: Option<&Stream>,
    host: usize,
    group: &GroupReport,
    record: Option<RecoveryRecord>,
) -> Result<()> {
    let Watermarks { persisted, applied, committed, accepted, .. } = group.watermarks;
    let is_recovered = group.phase == ReplicaPhase::Recovered && group.role != ReplicaRole::Unknown;
    ensure!(!is_recovered || [persisted, applied, committed, accepted].is_sorted(), "the watermarks are out of order");
    let needs_reason = matches!(group.phase, ReplicaPhase::Failed | ReplicaPhase::Quarantined | ReplicaPhase::Damaged);
    ensure!(!needs_reason || group.phase_why.is_some(), "the phase has no reason");

    let Some(record) = record else { return Ok(()) };
    check_figures(&record)?;
    let has_lost = stream.is_some_and(|stream| stream.audit.lock().history.losses > 0);
    let facts = world.witness.facts();
    let reuses_name = facts.hosts.get(&host).is_some_and(|host| host.reuses_name);
    let may_be_repaired = reuses_name || facts.may_need_repair(world, stream, host);
    if is_recovered && !has_lost && !may_be_repaired {
        // Without a checkpoint, the replay includes entry 0.
        let first = record.persisted_index + u64::from(record.persisted_index > 0);
        ensure!(first + record.entries_replayed <= applied + 1, "it replayed more than it has applied");
    }
    let (causes, down_at_ms) = facts.hosts.get(&host).map_or((&[][..], 0), |host| (&host.causes, host.down_at_ms));
    let is_true = match record.cause {
        RecoveryCause::Repair => may_be_repaired,
        RecoveryCause::PowerLoss if world.host(host).is_damaged => true,
        cause => causes.contains(&cause),
    };
    ensure!(is_true, "the real cause is one of {causes:?}");
    let up_ms = world.now_ms() - down_at_ms;
    ensure!(record.duration_ms <= up_ms, "the node was down {up_ms} ms ago");
    if world.journal.count_of("clock-jump") == 0 {
        let (now_ms, started_ms) =
            (headwater_sim::true_time_ns() / 1_000_000, record.started_at.ns().unwrap_or(0) / 1_000_000);
        let possible = now_ms - up_ms - 1..=now_ms + world.settings.skew_ms - record.duration_ms;
        ensure!(possible.contains(&started_ms), "it began at {started_ms}, and not within {possible:?}");
    }
    let kind = match record.cause {
        RecoveryCause::CleanStop => "recorded-clean-stop",
        RecoveryCause::Crash => "recorded-crash",
        RecoveryCause::PowerLoss => "recorded-power-loss",
        RecoveryCause::Repair => "recorded-repair",
    };
    world.journal.count(kind, 1);
    Ok(())
}

fn check_figures(record: &RecoveryRecord) -> Result<()> {
    let RecoveryRecord { snapshot_index, snapshot_async, persisted_index, bytes_fetched, .. } = *record;
    if snapshot_async {
        ensure!(snapshot_index > persisted_index, "an async snapshot is not ahead of the checkpoint");
    } else if snapshot_index != persisted_index {
        ensure!(persisted_index == 0 && bytes_fetched > 0, "the snapshot is neither the checkpoint nor a peer's");
    }
    Ok(())
}

/// In a healthy cluster every replica has recovered and finished switching, and has a record if it was restarted.
pub(super) fn check_settled(world: &World, host: usize, detailed: &DetailedReport) -> Result<()> {
    for stream in world.streams() {
        let entry = stream.entry();
        let Some(member) = entry.replica_on(&detailed.report.node) else { continue };
        let group = detailed.report.stream(&entry.key.account, &stream.name);
        let is_settled = |group: &GroupReport| {
            group.phase == ReplicaPhase::Recovered
                && group.effective == group.promise
                && group.promise.sync_mode == group.desired.sync_mode
        };
        ensure!(group.is_some_and(is_settled), "{} has not settled: {group:?}", stream.name);
        let facts = world.witness.facts();
        let member = facts.streams.get(&stream.id).and_then(|facts| facts.members.get(&member.raft_id));
        let has_restarted = member.is_some_and(|member| member.host == host && member.has_restarted);
        let has_record =
            detailed.details.get(&entry.group.get()).is_some_and(|details| details.last_recovery.is_some());
        ensure!(has_record || !has_restarted, "{} was restarted, and has no recovery record", stream.name);
    }
    Ok(())
}
