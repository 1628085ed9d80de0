//! The handle of an open replica.

mod carried_pulls;
mod consumers;
mod copies;
mod dead_letters;
mod export;
mod failover;
mod lag;
mod reads;
mod report;
mod transfer;
mod writes;

use std::path::Path;
use std::sync::Arc;

use headwater_core::consumer::EndReason;
use headwater_core::ids::{NodeId, RaftNodeId, Timestamp, UntypedNodeId};
use headwater_core::loss::LossKind;
use headwater_core::replica::lifecycle::Failure;
use headwater_raft::{GroupState, RaftGroup};
use headwater_storage::FileError;

pub use self::carried_pulls::CarriedPulls;
pub use self::dead_letters::{DeadLetterStatus, DeadLetterTargetStatus};
pub use self::transfer::Parked;
use crate::driver::Driver;
use crate::machine::{Log, Machine, failure_of};
use crate::{AckWriter, ReplicaSpec};

/// One replica of one stream. Calls run directly on the caller's thread. Clones refer to the same replica.
#[derive(Clone)]
pub struct Replica(pub(crate) Arc<Driver>);

impl PartialEq for Replica {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// These methods never wait for the replica's lock, so ports and [`Replica::read`] may call them.
impl Replica {
    pub fn spec(&self) -> &ReplicaSpec {
        &self.0.spec
    }

    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    pub fn is_replicated(&self) -> bool {
        self.0.spec.is_replicated
    }

    /// Whether it belongs to an in-memory stream. Never waits.
    #[doc(hidden)]
    pub fn keeps_messages_in_memory(&self) -> bool {
        self.0.env.is_in_memory()
    }

    /// Whether it takes publishes.
    pub fn leads(&self) -> bool {
        self.0.status.leads()
    }

    /// Whether no other replica can have been elected. A leader that was paused or cut off must first hear from a
    /// quorum. Always true for an R1 stream.
    pub fn has_leader_lease(&self) -> bool {
        self.0.has_leader_lease()
    }

    /// Whether it has failed or is closed.
    pub fn is_stopped(&self) -> bool {
        self.0.status.has_ended()
    }

    /// Whether the first configuration is applied. Until then the stream must not take messages.
    pub fn is_configured(&self) -> bool {
        self.0.status.is_configured()
    }

    pub fn followed_leader(&self) -> Option<UntypedNodeId> {
        self.0.status.leader().map(NodeId::untyped)
    }

    /// Whether [`followed_leader`](Self::followed_leader) is more reliable than what other nodes announce.
    pub fn knows_its_leader(&self) -> bool {
        self.0.status.has_had_leader() && !self.is_stopped()
    }

    /// Whether its group is idle and exchanges no heartbeats.
    pub fn is_asleep(&self) -> bool {
        self.0.log.is_asleep()
    }

    /// `None` for an R1 stream, and before the group runs.
    pub fn raft(&self) -> Option<RaftGroup> {
        self.0.log.group()
    }

    pub fn raft_state(&self) -> Option<GroupState> {
        self.0.log.state()
    }

    pub fn ack_writer(&self) -> &AckWriter {
        &self.0.acks
    }
}

/// Health and lifecycle.
impl Replica {
    /// Must be called whenever [`begin_tick`](crate::Replicas::begin_tick) returns this replica.
    pub fn tick(&self) {
        self.0.tick();
    }

    pub fn voters(&self) -> Vec<RaftNodeId> {
        self.read(|view| view.voters())
    }

    pub fn is_recovered(&self) -> bool {
        self.0.read(|machine| machine.health().phase.is_recovered())
    }

    /// Whether it has no log, and is corrupt or has lost messages to corruption.
    #[doc(hidden)]
    pub fn is_corrupt_r1(&self) -> bool {
        self.0.read(|machine| {
            let health = machine.health();
            matches!(machine.log(), Log::Local(_))
                && health.integrity.corruption().or(health.corruption_loss(machine.state())).is_some()
        })
    }

    /// Recovered, running and without known corruption.
    pub fn is_healthy(&self) -> bool {
        self.is_recovered()
            && !self.is_stopped()
            && self.0.read(|machine| machine.health().integrity.corruption().is_none())
    }

    /// Known corruption, unless the stream is R1 and has moved past its lost messages, or an administrator has accepted
    /// the loss.
    pub fn corruption(&self) -> Option<String> {
        self.0.read(|machine| machine.corruption().map(str::to_owned))
    }

    /// Reports an error from reading the replica's files. False if it is transient, and so ignored.
    pub fn report_corruption(&self, error: &FileError) -> bool {
        let is_corruption = !failure_of(error).is_transient;
        if is_corruption {
            self.0.turn(|machine, _| machine.report_corruption(error, self.0.now()));
        }
        is_corruption
    }

    /// Records that an administrator accepts the known losses, tells the replicas that answer, and returns how many
    /// there were. The others learn of it when they are back.
    pub async fn accept_losses(&self) -> Result<usize, FileError> {
        let now = self.0.env.host.now();
        let (count, driver) = (self.0.turn(|machine, _| machine.accept_losses(now)), Arc::clone(&self.0));
        self.0.env.blocking(move |_| driver.save_losses()).await?;
        self.0.copy_losses().await;
        Ok(count)
    }

    /// As [`accept_losses`](Self::accept_losses), for the unsynced losses that were noticed up to `until`. Unlike
    /// accepting damage, that drops no message. `None` if it could not be saved.
    #[doc(hidden)]
    pub async fn accept_unsynced_losses(&self, until: Timestamp) -> Option<usize> {
        let mut losses = self.0.read(Machine::current_losses);
        losses.withdraw(|loss| loss.accepted || loss.kind != LossKind::Unsynced || loss.since > until);
        let count = losses.iter().count();
        losses.accept_at(self.0.env.host.now());
        self.0.adopt_losses(losses).await?;
        self.0.copy_losses().await;
        Some(count)
    }

    /// Permanently stops taking publishes and commands. The replica keeps its Raft role, and still applies what its
    /// group commits.
    pub fn close_intake(&self) {
        let why = if self.0.env.told_to_stop.is_cancelled() {
            EndReason::ServerShutdown
        } else {
            EndReason::LeadershipChange
        };
        self.0.turn(|machine, fx| machine.drain(why, fx));
    }

    /// Returns when everything applied is in a checkpoint, or the replica has stopped.
    pub async fn persist_all(&self) {
        self.0.persist_all().await;
    }

    /// As [`persist_all`](Self::persist_all), but it does not wait for the memory to copy held dead letters. The caller
    /// must fsync the WAL afterwards.
    #[doc(hidden)]
    pub async fn persist_for_stop(&self) {
        self.0.flush_until(Machine::persist_for_stop).await;
    }

    /// Stops the replica and reports it as quarantined, because the cluster has rejected this node's store, for example
    /// as outdated.
    pub fn quarantine(&self, why: &str) {
        self.0.turn(|machine, fx| {
            machine.show_quarantined(why);
            machine.fail(Failure::permanent(why), fx);
        });
    }
}
