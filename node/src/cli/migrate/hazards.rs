//! Valid settings under which a migration would fail halfway, or lose or repeat messages. No I/O.

use headwater_protocol::api::stream_config::Retention;
use headwater_protocol::count::counted;
use headwater_protocol::subject;
use headwater_remote::AccountInfo;

use super::plan::Plan;
use super::report::Stage;

/// Adds notes and blockers to the plans, which are sorted by name.
pub(super) fn check(plans: &mut [Plan], target: &AccountInfo, is_cut_over: bool) {
    check_limits(plans, target);
    let contested: Vec<_> = plans.iter().map(|plan| contested_queues(plan, plans)).collect();
    for (plan, contested) in plans.iter_mut().zip(contested) {
        plan.report.blockers.extend(contested);
        check_consumers(plan, is_cut_over);
        if !plan.report.blockers.is_empty() {
            plan.report.stage = Stage::Blocked;
        }
    }
}

fn check_limits(plans: &mut [Plan], target: &AccountInfo) {
    let mut streams = target.streams;
    for Plan { report, .. } in plans.iter_mut().filter(|plan| plan.report.stage != Stage::Promoted) {
        let (consumers, is_new) =
            (report.consumers as u64, report.stage == Stage::Planned && report.blockers.is_empty());
        streams += u64::from(is_new);
        if let Some(max) = target.max_streams().filter(|max| is_new && streams > *max) {
            let streams = counted(streams, "stream");
            report.blockers.push(format!("the target would have {streams}, and its max_streams is {max}"));
        }
        if let Some(max) = target.max_consumers().filter(|max| consumers > *max) {
            let consumers = counted(consumers, "consumer");
            report.blockers.push(format!("it has {consumers}, and the target's max_consumers is {max}"));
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
        if let Some(count @ 1..) = consumer.num_unmatched {
            let why = format!(
                "has {} that its filter no longer matches, which a cut-over would skip; let it finish them first",
                counted(count, "unacknowledged message")
            );
            add(is_cut_over, &why);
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
        let consumers = queue.consumers.iter().filter(|consumer| overlap(&own, &consumer.config.filters()));
        let copies = all.iter().filter(|other| {
            other.name() != plan.name()
                && other.config.origins().any(|rival| rival.name == origin.name && overlap(&own, &rival.filters()))
        });
        let consumers = consumers.map(|consumer| format!("consumer {}", consumer.config.name));
        let rival = consumers.chain(copies.map(|copy| format!("stream {}", copy.name()))).next()?;
        Some(format!("it overlaps with {rival} in reading the work queue {}", origin.name))
    });
    contested.collect()
}

/// An empty list of filters selects every subject.
fn overlap(own: &[String], others: &[impl AsRef<[u8]>]) -> bool {
    let overlaps = |own: &String| others.iter().any(|other| subject::overlaps(own.as_bytes(), other.as_ref()));
    own.is_empty() || others.is_empty() || own.iter().any(overlaps)
}
