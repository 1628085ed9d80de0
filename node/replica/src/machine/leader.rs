//! The state that exists only while a replica leads: its sequencer, and the waiters of each frame in flight.
//!
//! The *sequencer* (`Admission`) checks publishes, assigns their sequences and packs them into *frames*, one for each
//! log entry. A frame's *ordinal* is its number within the term.

use std::collections::VecDeque;

use bytes::Bytes;
use headwater_core::consumer::{ConsumerId, PumpAction, Token};
use headwater_core::ids::{LogIndex, Ordinal, StreamSeq, Term, Timestamp};
use headwater_core::stream::{Admission, Applied, Rejection, StreamState};
use tokio::sync::oneshot;

use super::pumps::Pumps;
use super::{Capacity, Effect, Effects};
use crate::PublishOutcome;
use crate::acks::{PendingAck, Recipient};
use crate::fast_batches::FastBatches;

/// Why a command is not known to have taken effect.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("this replica does not lead")]
    NotLeader,
    #[error("refused: {0:?}")]
    Rejected(Rejection),
    #[error("the outcome is unknown")]
    Unknown,
}

pub(crate) type CommandResult = Result<Box<Applied>, CommandError>;
pub(crate) type CommandWaiter = oneshot::Sender<CommandResult>;

/// The publishers, command and consumer proposals that wait for one frame to be applied.
#[derive(Default)]
pub(super) struct Waiters {
    pub(super) acks: Vec<PendingAck>,
    pub(super) command: Option<CommandWaiter>,
    pub(super) tokens: Vec<(ConsumerId, Token)>,
    /// The tag of a frame of consumer operations.
    pub(super) dispatches: Vec<u8>,
}

impl Waiters {
    /// Gives up on the frame, and returns the consumer proposals that were in it.
    pub(super) fn abandon(mut self, outcome: &PublishOutcome, fx: &mut Effects) -> Vec<(ConsumerId, Token)> {
        for ack in &mut self.acks {
            ack.outcome = outcome.clone();
        }
        let command = self.command.map(|waiter| (waiter, Err(CommandError::Unknown)));
        Answers { acks: self.acks, command, ..Answers::default() }.send(fx);
        self.tokens
    }
}

/// What is sent once an applied entry is durable enough.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) acks: Vec<PendingAck>,
    pub(super) command: Option<(CommandWaiter, CommandResult)>,
    /// Inboxes of clients that want a reply to their consumer ack.
    pub(super) ack_replies: Vec<Bytes>,
    /// Settled messages whose keys are released then, for consumers that keep the order per key.
    pub(super) keys: Vec<(ConsumerId, Vec<StreamSeq>)>,
}

impl Answers {
    pub(super) fn send(self, fx: &mut Effects) {
        if !self.acks.is_empty() {
            fx.push(Effect::Acks(self.acks));
        }
        for to in self.ack_replies {
            fx.push(Effect::Status { to, headers: String::new() });
        }
        if let Some((waiter, result)) = self.command {
            fx.push(Effect::CommandDone(waiter, result));
        }
    }

    pub(super) fn abandon(self, outcome: &PublishOutcome, fx: &mut Effects) {
        let command = self.command.map(|(waiter, _)| waiter);
        Waiters { acks: self.acks, command, ..Waiters::default() }.abandon(outcome, fx);
    }
}

pub(crate) struct Leader {
    pub(crate) term: Term,
    pub(crate) admission: Admission,
    pub(crate) pumps: Pumps,
    /// Pump actions that wait for the leader lease.
    pub(super) held_actions: Vec<(ConsumerId, PumpAction)>,
    pub(crate) fast_batches: FastBatches,
    /// The waiters of frames that are not applied yet, sorted by ordinal.
    pub(super) in_flight: VecDeque<(Ordinal, Waiters)>,
    /// Proposed frames whose outcome Raft has not reported. The sequencer restarts only when there are none, because an
    /// earlier frame may be in the log although a later one was rejected.
    pub(super) undecided: usize,
    pub(super) capacity: Capacity,
    /// The index that must be persisted before the other voters are removed.
    pub(super) sole_voter_barrier: Option<LogIndex>,
    /// Frames up to this one get no tag, because their waiters do not list every forwarded publish in them.
    pub(super) untagged_through: Ordinal,
    /// The oldest frame in flight while the quorum is out of reach, and since when it has been that.
    pub(super) cut_off: Option<(Ordinal, Timestamp)>,
}

impl Leader {
    pub(super) fn new(state: &StreamState, term: Term, pumps: Pumps, capacity: Capacity) -> Self {
        Self {
            term,
            admission: Admission::new(state, term),
            pumps,
            held_actions: Vec::new(),
            fast_batches: FastBatches::default(),
            in_flight: VecDeque::new(),
            undecided: 0,
            capacity,
            sole_voter_barrier: None,
            untagged_through: Ordinal::default(),
            cut_off: None,
        }
    }

    pub(super) fn waiters(&mut self, ordinal: Ordinal) -> &mut Waiters {
        // It is nearly always the newest frame.
        let at = match self.in_flight.iter().rposition(|(other, _)| *other <= ordinal) {
            Some(at) if self.in_flight[at].0 == ordinal => at,
            before => {
                let at = before.map_or(0, |before| before + 1);
                self.in_flight.insert(at, (ordinal, Waiters::default()));
                at
            }
        };
        &mut self.in_flight[at].1
    }

    /// Makes the republished copies of newly admitted messages wait like their acks.
    pub(super) fn queue_republished(&mut self) {
        while let Some((ordinal, copy)) = self.admission.next_republished() {
            let outcome = PublishOutcome::Stored { seq: copy.seq.get() };
            self.waiters(ordinal).acks.push(PendingAck { to: Recipient::Republish(Box::new(copy)), outcome });
        }
    }
}
