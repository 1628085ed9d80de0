//! Converts a replica's state to the admin API's types.

use headwater_admin::ReplicaPhase;
use headwater_admin::ReplicaRole;
use headwater_admin::wire;
use headwater_core::loss::{Loss, LossKind};
use headwater_core::recovery::Phase;
use headwater_core::watermark::Watermarks;
use headwater_protocol::rfc3339;
use headwater_raft::Role;

// `leads_a_quorum` must say of a report what `GroupState::leads_a_majority` says of its replica. Neither crate depends
// on the other, so each has the constant.
const _: () = assert!(headwater_admin::quorum::QUORUM_SILENT_MS == headwater_raft::QUORUM_SILENT_MS);

/// What a replica reports if it does not know its group's durability. No setting is weaker, so it never overstates.
#[doc(hidden)]
pub const WEAKEST_PROMISE: wire::Durability =
    wire::Durability { sync_mode: headwater_admin::SyncMode::NoWait, sync_interval_ms: None, allow_async_flush: true };

pub fn role(role: Role) -> ReplicaRole {
    match role {
        Role::Leader => ReplicaRole::Leader,
        Role::Follower => ReplicaRole::Follower,
        Role::Candidate => ReplicaRole::Candidate,
        Role::Learner => ReplicaRole::Learner,
        Role::Stopped => ReplicaRole::Unknown,
    }
}

pub fn phase(phase: &Phase) -> (ReplicaPhase, Option<String>) {
    match phase {
        Phase::LoadingSnapshot => (ReplicaPhase::LoadingSnapshot, None),
        Phase::ReplayingLog => (ReplicaPhase::ReplayingLog, None),
        Phase::CatchingUp => (ReplicaPhase::CatchingUp, None),
        Phase::Persisting => (ReplicaPhase::Persisting, None),
        Phase::Recovered => (ReplicaPhase::Recovered, None),
        Phase::Repairing => (ReplicaPhase::Repairing, None),
        Phase::Quarantined { why } => (ReplicaPhase::Quarantined, Some(why.clone())),
        Phase::Failed { why } => (ReplicaPhase::Failed, Some(why.clone())),
    }
}

pub fn durability(d: headwater_core::durability::Durability) -> wire::Durability {
    use headwater_core::durability::{FlushMode, SyncMode};
    let (sync_mode, sync_interval_ms) = match d.sync {
        SyncMode::Always => (headwater_admin::SyncMode::Always, None),
        SyncMode::Interval => (headwater_admin::SyncMode::Interval, Some(u64::from(d.interval_ms))),
        SyncMode::NoWait => (headwater_admin::SyncMode::NoWait, None),
    };
    wire::Durability { sync_mode, sync_interval_ms, allow_async_flush: d.flush == FlushMode::Async }
}

pub fn wire_marks(w: &Watermarks) -> wire::Watermarks {
    wire::Watermarks {
        purged: w.purged.get(),
        persisted: w.persisted.get(),
        stored: w.stored.get(),
        applied: w.applied.get(),
        committed: w.committed.get(),
        accepted: w.accepted.get(),
        synced: w.synced.get(),
        written: w.written.get(),
    }
}

pub fn loss(loss: &Loss) -> wire::Loss {
    wire::Loss {
        kind: match loss.kind {
            LossKind::Damaged => wire::LossKind::Damaged,
            LossKind::Unsynced => wire::LossKind::Unsynced,
        },
        first_seq: loss.first.get(),
        last_seq: loss.last.get(),
        messages: loss.messages,
        since: rfc3339::format(loss.since.get()),
        why: loss.why.clone(),
    }
}
