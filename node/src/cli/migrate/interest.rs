//! Messages of an interest stream that no consumer will deliver. Promotion removes them unless a consumer holds them.

use headwater_protocol::api::consumer_position::{CreateAtRequest, EXHAUSTED_MAX};
use headwater_protocol::api::stream_config::Retention;
use headwater_protocol::copy::Message;
use headwater_protocol::count::counted;
use headwater_protocol::subject;

use super::plan::Plan;

/// Counts the messages that promotion will remove.
#[derive(Default)]
pub(super) struct Unclaimed(u64);

impl Unclaimed {
    /// The source keeps a message that reached `max_deliver`, so a consumer that can have caused that holds it on the
    /// target.
    pub(super) fn observe(&mut self, plan: &mut Plan, message: &Message) {
        let matches = |consumer: &CreateAtRequest| {
            let filters = consumer.config.filters();
            filters.is_empty() || filters.iter().any(|filter| subject::matches(filter.as_bytes(), &message.subject))
        };
        let will_deliver = |consumer: &CreateAtRequest| consumer.position.stream_seq < message.seq && matches(consumer);
        if plan.config.retention != Retention::Interest || plan.consumers.iter().any(will_deliver) {
            return;
        }
        let sources = &plan.source_consumers;
        let can_hold = |CreateAtRequest { config, position, .. }: &CreateAtRequest| {
            sources.binary_search_by(|own| own.name.cmp(&config.name)).is_ok_and(|at| sources[at].may_have_exhausted())
                && (position.exhausted.len() as u64) < position.consumer_seq.min(EXHAUSTED_MAX as u64)
        };
        match plan.consumers.iter_mut().find(|consumer| can_hold(consumer) && matches(consumer)) {
            Some(consumer) => consumer.position.exhausted.push(message.seq),
            None => self.0 += 1,
        }
    }

    pub(super) fn note(&self) -> Option<String> {
        (self.0 > 0).then(|| {
            format!("interest retention removes {} that no migrated consumer needs", counted(self.0, "message"))
        })
    }
}
