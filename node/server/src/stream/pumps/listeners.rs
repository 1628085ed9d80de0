//! The broker's answers to what pumps ask about subscribers.

use headwater_core::consumer::{ConsumerEvent, Listeners};
use headwater_core::ids::Account;

use crate::stream::StreamReplica;

impl Listeners for StreamReplica {
    fn generation(&self) -> u64 {
        self.context.broker.router(&Account::GLOBAL).generation()
    }

    fn has_subscriber(&self, inbox: &[u8]) -> bool {
        self.context.broker.router(&Account::GLOBAL).has_interest(inbox)
    }

    fn is_bound(&self, subject: &[u8], group: Option<&[u8]>) -> bool {
        self.context.broker.router(&Account::GLOBAL).is_bound(self.spec.stream, subject, group)
    }

    fn is_captured(&self, consumer: &str, event: &ConsumerEvent) -> bool {
        self.context
            .broker
            .router(&Account::GLOBAL)
            .stream_for(self.event_subject(consumer, event).as_bytes())
            .is_some()
    }
}
