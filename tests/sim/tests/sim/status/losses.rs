//! Every loss is reported, and nothing else is.

use anyhow::{Result, ensure};
use headwater_admin::wire::{GroupReport, Loss, LossKind, RecoveryReport};

use crate::stream::Stream;

pub(super) fn check_none_false(stream: &Stream, host: usize, group: &GroupReport) -> Result<()> {
    let all = stream.world.witness.facts();
    for loss in &group.losses {
        match loss.kind {
            LossKind::Unsynced => ensure!(
                all.streams.get(&stream.id).is_some_and(|facts| facts.may_have_lost && facts.risked.contains(&host)),
                "no fault has hit this replica and a majority in a mode that allows a loss"
            ),
            // The nemesis corrupts only streams with peers, and those must keep an intact copy when they shrink.
            LossKind::Damaged => ensure!(
                loss.is_total() && group.voters.len() <= 1 && all.hosts.get(&host).is_some_and(|host| host.is_harmed),
                "no fault has damaged the only copy"
            ),
        }
    }
    Ok(())
}

/// `reports` has the answer of every node.
pub(super) fn check_none_missing(stream: &Stream, reports: &[RecoveryReport]) -> Result<()> {
    let (key, world) = (stream.entry().key, &stream.world);
    let groups = reports.iter().filter_map(|report| report.stream(&key.account, &key.name));
    let losses = Vec::from_iter(groups.flat_map(|group| &group.losses));
    let told_losses = stream.audit.lock().history.told_losses.clone();
    for first in told_losses {
        if losses.iter().any(|loss| covers(loss, first)) {
            world.journal.count("loss-reported", 1);
            continue;
        }
        // A report is stored by the replicas that recorded it, and is not copied to those that replace them.
        let facts = world.witness.facts();
        let has_departed =
            facts.streams.get(&stream.id).is_some_and(|facts| facts.departed.range(..=first).count() > 0);
        ensure!(has_departed, "the messages from {first} on were lost, and the nodes report {losses:?}");
        world.journal.count("loss-report-departed", 1);
    }
    Ok(())
}

fn covers(loss: &Loss, seq: u64) -> bool {
    loss.kind == LossKind::Unsynced && loss.first_seq <= seq
}
