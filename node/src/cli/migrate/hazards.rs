//! Settings that the target accepts, but under which a cut-over would lose or repeat messages. No I/O.

use headwater_protocol::api::stream_config::Retention;
use headwater_protocol::subject;

use super::plan::Plan;
use super::report::Stage;

/// Adds notes and blockers to the plans, which are sorted by name.
pub(super) fn check(plans: &mut [Plan], is_cut_over: bool) {
    let contested: Vec<_> = plans.iter().map(|plan| contested_queues(plan, plans)).collect();
    for (plan, contested) in plans.iter_mut().zip(contested) {
        plan.report.blockers.extend(contested);
        check_consumers(plan, is_cut_over);
        if !plan.report.blockers.is_empty() {
            plan.report.stage = Stage::Blocked;
        }
    }
}

fn check_consumers(plan: &mut Plan, is_cut_over: bool) {
    let is_interest = plan.config.retention == Retention::Interest;
    for consumer in &plan.source_consumers {
        let mut add = |blocks: bool, why: &str| {
            let list = if blocks { &mut plan.report.blockers } else { &mut plan.report.notes };
            list.push(format!("consumer {} {why}", consumer.name));
        };
        if !consumer.is_durable() {
            if is_interest {
                add(is_cut_over, "has no durable name, so the cut-over would remove the messages that only it needs");
            }
            continue;
        }
        if consumer.config["inactive_threshold"].as_i64() > Some(0) {
            add(is_interest, "can expire on either side while its clients are stopped; remove its inactive_threshold");
        }
        if consumer.has_unknown_start() {
            add(is_cut_over, "shows no start position; let it acknowledge its first message before the cut-over");
        }
    }
}

/// In Headwater, a mirror or source of a work queue counts as one of its consumers, which must not overlap.
fn contested_queues(plan: &Plan, all: &[Plan]) -> Vec<String> {
    let contested = plan.config.origins().filter_map(|origin| {
        let queue = &all[all.binary_search_by(|other| other.name().cmp(&origin.name)).ok()?];
        (queue.config.retention == Retention::WorkQueue).then_some(())?;
        let own = origin.filters();
        let overlaps = |filter: &&str| own.iter().any(|own| subject::overlaps(own.as_bytes(), filter.as_bytes()));
        let rival = queue.consumers.iter().map(|consumer| &consumer.config).find(|config| {
            let filters = config.filters();
            own.is_empty() || filters.is_empty() || filters.iter().any(overlaps)
        })?;
        Some(format!("it overlaps with consumer {} of the work queue {}", rival.name, origin.name))
    });
    contested.collect()
}
