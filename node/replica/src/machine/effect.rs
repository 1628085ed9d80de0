//! What handlers ask the driver to do. The driver performs the effects in order, in the same *turn*: before it unlocks
//! the machine.

use std::collections::VecDeque;

use bytes::Bytes;
use headwater_core::consumer::{ConsumerId, Notice, Pending, PumpAction};
use headwater_core::durability::{Durability, SyncMode};
use headwater_core::fast_batch::Told;
use headwater_core::ids::Timestamp;
use headwater_storage::blocks::PendingRead;
use tokio::time::Instant;

use super::flush::Job;
use super::leader::{CommandResult, CommandWaiter};
use crate::acks::PendingAck;
use crate::fast_batches::BatchMessage;

pub(crate) enum Effect {
    /// Wake the log task, which proposes sealed frames, follows leadership and reports checkpoints.
    WakeLog,
    /// As `WakeLog`, for an entry that no caller waits for. It is proposed with the next one, if that comes soon.
    WakeLogSoon,
    /// Wake the task that polls consumers.
    WakeConsumers,
    /// Wake callers that wait for capacity, a flush or an applied entry.
    WakeWaiters,
    /// Include the replica in the next tick.
    RequestTick,
    Ack(PendingAck),
    Acks(Vec<PendingAck>),
    /// Send flow control to the publisher of a fast-ingest batch.
    BatchProgress(BatchMessage, Vec<Told>),
    CommandDone(CommandWaiter, CommandResult),
    /// Send a message without a payload: a status, or with no headers the reply to a consumer ack.
    Status {
        to: Bytes,
        headers: String,
    },
    /// Perform deliveries and proposals in order. A delivery that fails changes the proposals after it.
    Consumers(Vec<(ConsumerId, PumpAction)>),
    Notices(Vec<(ConsumerId, Notice)>),
    /// Watch the subscribers of a push consumer.
    Watch(ConsumerId),
    Advise(Advisory),
    /// Publish advisories for messages that left the stream unacknowledged. There were `unlisted` more.
    Abandoned {
        messages: Vec<(ConsumerId, Pending)>,
        unlisted: usize,
    },
    Flush(Box<Job>),
    /// Poll for a job at this time, when the sync of an R1 stream in `interval` is due.
    PollFlushAt(Instant),
    /// Write a snapshot mark: the state's digest at an entry that the WAL has fsynced.
    WriteMark,
    /// Have the WAL remove the bytes of all entries up to the last one that erased (securely deleted) a message.
    EraseLog,
    /// Add this many entries of an R1 stream to the node's count of appends that wait for an overdue fsync.
    CountOverdue(u64),
    /// Make the WAL acknowledge appends in this mode.
    SetLogMode(Durability),
    /// Record on disk that this mode, which acknowledges before fsync, is about to be used.
    RecordWeakMode(SyncMode),
    /// Record on disk that everything acknowledged is as durable as this mode requires.
    RecordStricterMode(SyncMode),
    /// Resume the work that needed a message that was not loaded: after this read, or else in the next turn.
    ResumeAfter(Option<PendingRead>),
    SaveLosses,
    /// Drop something large on another thread.
    Discard(Box<dyn Send>),
    /// Start the next round of expiry without waiting for a tick.
    RunTimers,
    /// Replace this corrupt member once the group can spare it.
    Repair,
}

/// An event for `$JS.EVENT.ADVISORY`. Consumers are given by name.
pub(crate) enum Advisory {
    ConsumerCreated(String),
    ConsumerDeleted(String),
    ConsumerLeaderElected(String),
    ConsumerPause(String, Option<Timestamp>),
    BatchAbandoned { batch: Box<[u8]>, reason: &'static str },
}

/// The effects of one turn, in order. The buffer is reused.
#[derive(Default)]
pub(crate) struct Effects(VecDeque<Effect>);

impl Effects {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.0.push_back(effect);
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.0.pop_front()
    }

    /// Frees the capacity that a burst left behind.
    pub(super) fn shrink(&mut self) {
        self.0.shrink_to(32);
    }
}
