//! The reported promise is never stronger than what the voters do.
//!
//! A report shows the group as one replica knows it, so only that of a leader with a lease has to be current.

use anyhow::{Result, ensure};
use headwater_admin::wire::{self, GroupReport};
use headwater_admin::{ReplicaPhase, ReplicaRole};
use headwater_core::durability::{Durability, FlushMode, SyncMode};
use headwater_replica::Replica;

use crate::stream::Stream;

const LEASE_MS: u64 = 900;
/// The voters are observed before and after a request. During a longer one, they could switch and switch back.
const REQUEST_MS_MAX: u64 = 100;

/// A stream's voters at one moment.
pub(super) struct Moment {
    at_ms: u64,
    losses: usize,
    /// The weakest settings that a running voter uses.
    weakest: Option<Durability>,
}

impl Moment {
    pub(super) fn of(stream: &Stream) -> Self {
        let entry = stream.entry();
        // A removed replica runs on with its old settings until its node learns of the removal. The catalog, too, learns
        // of it only after the leader.
        let leader = stream.leader().ok().and_then(|host| stream.replica(host)?.raft_state());
        let is_member = |id| {
            entry.replicas.iter().any(|member| member.raft_id == id)
                || leader.as_ref().is_some_and(|group| group.members.voters().contains(&id))
        };
        let votes = |replica: &Replica| {
            let (spec, takes_part) = (replica.spec(), replica.raft().is_some() || !replica.is_replicated());
            takes_part && spec.group == entry.group && is_member(spec.raft_id) && entry.votes(spec.raft_id)
        };
        let voters = stream.replicas().map(|(_, replica)| replica).filter(votes);
        let weakest = voters.map(|replica| settings_in_use(&replica)).reduce(Durability::weakest);
        Self { at_ms: stream.world.now_ms(), losses: stream.audit.lock().history.losses, weakest }
    }
}

/// A replica uses new settings from its grant on.
fn settings_in_use(replica: &Replica) -> Durability {
    let spec = replica.spec();
    // After a restart it may not have reached its grant again. It answers no publish before it has.
    let replays = replica.report().phase == ReplicaPhase::ReplayingLog;
    replica.read(|view| {
        let change = view.state.durability();
        let is_granted = change.replicas().get(&spec.raft_id).is_some_and(|own| own.granted.is_some());
        let settings = if is_granted { change.desired() } else { change.effective(spec.raft_id) };
        let settings = settings.effective(spec.is_replicated, view.state.settings().storage).durability;
        // Until it applies the first configuration, a replica acknowledges log entries but has no message to flush.
        let is_configured = view.state.generation().get() > 0;
        if is_configured && !replays { settings } else { Durability { flush: FlushMode::Sync, ..settings } }
    })
}

pub(super) fn sync_mode(settings: wire::Durability) -> SyncMode {
    match settings.sync_mode {
        headwater_admin::SyncMode::Always => SyncMode::Always,
        headwater_admin::SyncMode::Interval => SyncMode::Interval,
        headwater_admin::SyncMode::NoWait => SyncMode::NoWait,
    }
}

fn keeps(used: Durability, promise: wire::Durability) -> bool {
    used.sync <= sync_mode(promise) && (used.flush == FlushMode::Sync || promise.allow_async_flush)
}

pub(super) fn check(stream: &Stream, before: &Moment, group: &GroupReport) -> Result<()> {
    let (promise, after) = (group.promise, Moment::of(stream));
    if !group.knows_promise() {
        let is_weakest = sync_mode(promise) == SyncMode::NoWait && promise.allow_async_flush;
        ensure!(is_weakest, "the promise is neither a voter's nor the weakest there is");
        return Ok(());
    }
    let weakest_listed = group.voters.iter().map(|voter| sync_mode(voter.effective)).max();
    ensure!(weakest_listed == Some(sync_mode(promise)), "the promise is not the weakest voter's");

    let has_lease = group.voters.len() == 1 || group.quorum_acked_ms.is_some_and(|ms| ms < LEASE_MS);
    let is_current = group.role == ReplicaRole::Leader && group.phase.serves() && has_lease;
    if !is_current || after.at_ms - before.at_ms > REQUEST_MS_MAX || after.losses != before.losses {
        return Ok(());
    }
    let used = [before.weakest, after.weakest];
    ensure!(used.iter().any(|used| used.is_none_or(|used| keeps(used, promise))), "the voters use {used:?}");
    if group.voters.len() > 1 {
        let applied = group.watermarks.applied;
        // From now on, the audit holds the stream to this promise.
        stream.audit.lock().history.promise_as(applied, sync_mode(promise));
        if sync_mode(promise) == SyncMode::Always {
            check_synced(stream, group)?;
        }
    }
    stream.world.journal.count("promise-checked", 1);
    stream.world.journal.count("promise-lagged-change", (promise.sync_mode != group.desired.sync_mode).into());
    Ok(())
}

/// In `always`, a quorum has fsynced every applied entry, including those from before the change to that mode.
fn check_synced(stream: &Stream, group: &GroupReport) -> Result<()> {
    let (entry, applied) = (stream.entry(), group.watermarks.applied);
    let is_listed = |member: &headwater_core::catalog::Replica| {
        entry.votes(member.raft_id) && group.voters.iter().any(|voter| voter.node == member.node.as_str())
    };
    // While members change, an earlier quorum may have committed the entry.
    if entry.members().count() != group.voters.len() || !entry.members().all(is_listed) {
        return Ok(());
    }
    // A removed replica runs on until its node learns of the removal, but belongs to no quorum.
    let is_member = |replica: &Replica| entry.members().any(|member| member.raft_id == replica.spec().raft_id);
    let lacks =
        |replica: &Replica| is_member(replica) && replica.is_healthy() && replica.watermarks().synced.get() < applied;
    let lacking = Vec::from_iter(stream.replicas().filter(|(_, replica)| lacks(replica)).map(|(host, _)| host));
    ensure!(2 * lacking.len() <= group.voters.len(), "the hosts {lacking:?} have not synced entry {applied}");
    Ok(())
}
