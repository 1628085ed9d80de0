//! Reads, and when their results may be sent.
//!
//! A *turn* is one change of the replica under its lock. A large entry is applied over several turns, in *slices*. An
//! R1 stream applies an entry before it is durable, so a result must wait until the state is
//! [`settled`](Replica::settled).

use headwater_core::budget::Budget;
use headwater_core::ids::StreamSeq;
use headwater_core::memory::{Charge, Pool};
use headwater_core::read_batch::WaitingRead;
use headwater_core::read_lease::ReadFrom;
use headwater_core::recovery::Phase;
use headwater_core::stream::Footprint;
use headwater_protocol::api::error::{self, ApiError};

use crate::machine::{Machine, Shown};
use crate::{PublishOutcome, Replica, View};

impl Replica {
    /// Runs `read` between two turns. It may call only those methods of this replica that never wait.
    ///
    /// The state may be [within an entry](headwater_core::stream::StreamState::is_applying). Messages, subjects and
    /// consumers are read with [`read_in_slices`](Self::read_in_slices).
    pub fn read<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        self.0.read(|machine| read(&machine.view()))
    }

    /// What another replica of the stream would need of its node's memory.
    #[doc(hidden)]
    pub fn footprint(&self) -> Footprint {
        self.0.read(|machine| machine.footprint())
    }

    /// Repeats `slice` between entries until it has a result. Other tasks run between the calls, and records that were
    /// not ready are loaded. `None` if the replica stops first, or if a search meets a block that cannot be read.
    pub async fn read_in_slices<T>(&self, mut slice: impl FnMut(&View<'_>, &mut Budget) -> Option<T>) -> Option<T> {
        self.0.in_slices(|machine, _, budget| slice(&machine.view(), budget)).await
    }

    /// Why [`read_in_slices`](Self::read_in_slices) has just returned `None`.
    #[doc(hidden)]
    pub fn read_failure(&self) -> ApiError {
        self.take_read_error().map_or(error::CLUSTER_NOT_AVAILABLE, error::stream_general)
    }

    /// Waits until no entry is partly applied. On the stream's thread, that holds until the caller next yields.
    pub async fn between_entries(&self) {
        self.0.until(|machine| machine.unfinished().is_none()).await;
    }

    /// Charges the node's memory budget for a request that has to wait. `None` if too many wait.
    pub fn charge_request(&self, bytes: usize) -> Option<Charge> {
        let budget = &self.0.env.budget;
        let mut charge = (!budget.is_full(Pool::Requests)).then(|| budget.charge(Pool::Requests))?;
        charge.set(bytes);
        Some(charge)
    }

    /// Explains a message that [`read`](Self::read) found unreadable, and starts a repair if one is needed.
    pub fn take_read_error(&self) -> Option<String> {
        self.0.turn(|machine, _| machine.take_read_error(self.0.now())).map(|failure| failure.why)
    }

    /// Waits until every message and removal applied so far is as durable as the stream promises (I-5). False if the
    /// replica stops.
    pub async fn settled(&self) -> bool {
        self.until_settled(Shown::Messages).await
    }

    /// As [`settled`](Self::settled), for an answer that also shows consumers.
    #[doc(hidden)]
    pub async fn consumers_settled(&self) -> bool {
        self.until_settled(Shown::Consumers).await
    }

    async fn until_settled(&self, shown: Shown) -> bool {
        let (last, change) = self
            .0
            .read(|machine| (machine.log().unsettled_entries().map(|(_, last)| last), machine.unsettled_change(shown)));
        match change {
            Some(change) => self.0.turn(|machine, fx| machine.settle(change, fx)),
            None if last.is_none() => return true,
            None => {}
        }
        let is_settled = |machine: &Machine| {
            machine.log().unsettled_entries().is_none_or(|(first, _)| Some(first) > last)
                && change.is_none_or(|(index, need)| machine.store_progress().meets(index, need))
        };
        self.0.until(|machine| machine.lifecycle().has_ended() || is_settled(machine)).await;
        !self.is_stopped()
    }

    /// Whether it leads, or is running, has caught up since it was opened and is not installing a snapshot.
    pub fn serves_reads(&self) -> bool {
        self.leads()
            || self.0.read(|machine| {
                let has_caught_up = matches!(machine.health().phase.phase(), Phase::Recovered | Phase::Persisting);
                has_caught_up && !machine.lifecycle().has_ended() && !machine.flush().is_suspended()
            })
    }

    /// Whether the configuration allows direct gets.
    pub fn allows_direct(&self) -> bool {
        self.0.read(Machine::allows_direct)
    }

    /// Whether this follower or its leader answers a read. Renews the read lease when that is due.
    pub fn read_from(&self) -> ReadFrom {
        self.0.read_from()
    }

    /// Whether the applied configuration or the catalog asks for linearizable reads. Never waits.
    #[doc(hidden)]
    pub fn has_linearizable_reads(&self) -> bool {
        self.0.status.has_linearizable_reads()
    }

    /// As [`read_from`](Self::read_from), for a linearizable read, on a leader too. A read that has just arrived passes
    /// `None`. After [`ReadFrom::Nobody`] it must be queued, and ask again when the stream has
    /// [progressed](crate::ports::Routing::progressed). Requests a read index when one is needed.
    #[doc(hidden)]
    pub fn linearizable_read_from(&self, waiting: Option<WaitingRead>) -> ReadFrom {
        self.0.linearizable_read_from(waiting)
    }

    /// Waits until this leader has applied everything that a follower may have shown. False if it has no lease, or
    /// takes too long.
    #[doc(hidden)]
    pub async fn apply_read_index(&self) -> bool {
        let Some(index) = self.0.read_index() else { return false };
        self.poll_until(move |machine| machine.state().applied() >= index).await
    }

    /// Records that a client of this node may have seen a change to the stream, which its next read must reflect.
    pub fn note_change(&self) {
        self.0.turn(|machine, _| machine.reads.lease.changed(headwater_raft::uptime()));
    }

    /// As [`note_change`](Self::note_change), for publish acks from the leader.
    pub fn note_acks<'a>(&self, outcomes: impl Iterator<Item = &'a PublishOutcome>) {
        use PublishOutcome::{Batch, Counted, Duplicate, Kept, Refused, Stored, Unknown};
        self.0.turn(|machine, _| {
            for outcome in outcomes {
                match outcome {
                    Stored { seq } | Duplicate { seq } | Batch { seq, .. } | Counted { seq, .. } => {
                        machine.reads.lease.acknowledged(StreamSeq::new(*seq))
                    }
                    Unknown | Kept => {}
                    // After a failed compare-and-set, the client reads the value that won.
                    Refused(_) => machine.reads.lease.changed(headwater_raft::uptime()),
                }
            }
        });
    }
}
