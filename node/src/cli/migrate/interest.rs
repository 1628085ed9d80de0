//! Messages of an interest stream that no consumer will deliver. Promotion removes them unless a consumer holds them.

use anyhow::bail;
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
    /// target. Fails if the message may be one that a consumer got under an earlier filter, and has not acknowledged.
    pub(super) fn observe(&mut self, plan: &mut Plan, message: &Message) -> anyhow::Result<()> {
        let matches = |consumer: &CreateAtRequest| {
            let filters = consumer.config.filters();
            filters.is_empty() || filters.iter().any(|filter| subject::matches(filter.as_bytes(), &message.subject))
        };
        let will_deliver = |consumer: &CreateAtRequest| consumer.position.stream_seq < message.seq && matches(consumer);
        if plan.config.retention != Retention::Interest || plan.consumers.iter().any(will_deliver) {
            return Ok(());
        }
        let sources = &plan.source_consumers;
        let can_hold = |CreateAtRequest { config, position, .. }: &CreateAtRequest| {
            sources.binary_search_by(|own| own.name.cmp(&config.name)).is_ok_and(|at| sources[at].may_have_exhausted())
                && (position.exhausted.len() as u64) < position.consumer_seq.min(EXHAUSTED_MAX as u64)
        };
        if let Some(consumer) = plan.consumers.iter_mut().find(|consumer| can_hold(consumer) && matches(consumer)) {
            consumer.position.exhausted.push(message.seq);
        } else if let Some(consumer) = sources.iter().find(|own| own.may_have_unmatched(message.seq)) {
            bail!(
                "the cut-over would remove message {}, which consumer {} may have got under an earlier filter; let it \
                 finish its unacknowledged messages first",
                message.seq,
                consumer.name
            );
        } else {
            self.0 += 1;
        }
        Ok(())
    }

    pub(super) fn note(&self) -> Option<String> {
        (self.0 > 0).then(|| {
            format!("interest retention removes {} that no migrated consumer needs", counted(self.0, "message"))
        })
    }
}
