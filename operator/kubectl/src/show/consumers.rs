//! Consumers in `status` and `why-blocked`.

use headwater_admin::table::Table;
use headwater_crds::{Condition, Consumer};

use super::{Objects, awaits, causes, ready};

pub(super) fn conditions(consumer: &Consumer) -> &[Condition] {
    consumer.status.as_ref().map_or(&[], |status| &status.conditions)
}

/// A table that follows those of `objects`; empty without consumers.
pub(crate) fn status(objects: &Objects, consumers: &[Consumer]) -> String {
    let mut table = Table::kubectl(&["CONSUMER", "STREAM", "READY", "STATUS", "PENDING", "AWAITS"]);
    for consumer in consumers {
        let [is_ready, reason] = ready(conditions(consumer));
        let pending = consumer.status.as_ref().and_then(|status| status.pending);
        let (bound, named) =
            (consumer.status.as_ref().and_then(|it| it.account.as_deref()), consumer.spec.shared_fields());
        table.row(vec![
            objects.name(&consumer.metadata),
            headwater_plan::qualified_name(bound.unwrap_or(named.account()), &consumer.spec.stream_name),
            is_ready,
            reason,
            pending.map(|count| count.to_string()).unwrap_or_default(),
            awaits(conditions(consumer)),
        ]);
    }
    if table.is_empty() { String::new() } else { format!("\n{}", table.render()) }
}

pub(crate) fn blocked(objects: &Objects, consumers: &[Consumer]) -> String {
    causes(consumers.iter().map(|each| (format!("Consumer {}", objects.name(&each.metadata)), conditions(each))))
}
