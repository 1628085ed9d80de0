//! Publishes and commands.

use headwater_core::durability::DurabilityCommand;
use headwater_core::ids::{Generation, RaftNodeId};
use headwater_core::stream::{Applied, Command, Publish};

use crate::acks::Recipient;
use crate::machine::Publisher;
use crate::{AckTo, CommandError, Replica};

impl Replica {
    /// Admits or rejects one message, and answers `to` when the outcome is as durable as the stream promises. False if
    /// this replica does not lead.
    pub fn publish(&self, subject: &[u8], headers: &[u8], payload: &[u8], to: Option<AckTo>) -> bool {
        let message = Publish { subject, headers, payload, now: self.0.now() };
        self.0.admit(|machine, facts, fx| {
            if machine.must_defer(&message) {
                machine.defer(message, Publisher::Plain(to), facts, fx);
                return true;
            }
            machine.publish(message, to.map(Recipient::Publisher), facts, fx)
        })
    }

    /// As [`publish`](Self::publish), for a message of a fast-ingest batch.
    pub fn publish_fast(&self, subject: &[u8], headers: &[u8], payload: &[u8], reply: &[u8]) -> bool {
        let message = Publish { subject, headers, payload, now: self.0.now() };
        self.0.admit(|machine, facts, fx| {
            if machine.must_defer(&message) {
                machine.defer(message, Publisher::Fast(reply.into()), facts, fx);
                return true;
            }
            machine.publish_fast(message, reply, facts, fx)
        })
    }

    /// Whether publishers must wait.
    pub fn is_full(&self) -> bool {
        self.0.status.is_full()
    }

    /// Callers continue in the order in which they came, so a fast publisher cannot starve the others.
    pub async fn until_not_full(&self) {
        let _next = self.0.next_publisher.lock().await;
        self.0.until(|machine| !machine.is_full()).await;
    }

    /// Samples the voters' free space and the WAL's queue ahead of the next tick.
    pub fn refresh_capacity(&self) {
        let capacity = self.0.capacity(self.0.log.log_state().as_ref());
        self.0.turn(|machine, _| machine.set_capacity(capacity));
    }

    /// Proposes a command, and waits until it is applied and as durable as the stream promises.
    pub async fn command(&self, command: Command) -> Result<Box<Applied>, CommandError> {
        self.0.command(command, None).await
    }

    /// Logs that `replica` may switch to the durability mode that the change `generation` asks for.
    pub async fn grant(&self, generation: Generation, replica: RaftNodeId) -> Result<(), CommandError> {
        self.command(Command::Durability(DurabilityCommand::Grant { generation, replica })).await.map(drop)
    }
}
