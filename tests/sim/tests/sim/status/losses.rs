//! Every loss is reported, and nothing else is.

use anyhow::{Result, ensure};
use headwater_admin::wire::{GroupReport, Loss, LossKind, RecoveryReport};

use crate::stream::Stream;

pub(super) fn check_none_false(stream: &Stream, host: usize, group: &GroupReport) -> Result<()> {
    let all = stream.world.witness.facts();
    for loss in &group.losses {
        match loss.kind {
            LossKind::Unsynced if stream.is_in_memory => {
                ensure!(stream.audit.lock().memory.has_regrouped(), "it has never continued without a quorum");
            }
            LossKind::Unsynced => ensure!(
                all.streams.get(&stream.id).is_some_and(|facts| facts.may_have_lost),
                "no fault has hit a majority in a mode that allows a loss"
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

/// Every replica reports every loss. `reports` has the answer of every node.
pub(super) fn check_none_missing(stream: &Stream, reports: &[RecoveryReport]) -> Result<()> {
    let (entry, world) = (stream.entry(), &stream.world);
    let groups = entry.members().map(|member| {
        let report = reports.iter().find(|report| report.node == member.node.as_str())?;
        report.stream(&entry.key.account, &entry.key.name)
    });
    let losses = Vec::from_iter(groups.map(|group| group.map_or(&[][..], |group| &group.losses)));
    let told_losses = stream.audit.lock().history.told_losses.clone();
    for first in told_losses {
        if losses.iter().all(|losses| losses.iter().any(|loss| covers(loss, first))) {
            world.journal.count("loss-reported", 1);
            continue;
        }
        let facts = world.witness.facts();
        let is_excused = facts.streams.get(&stream.id).is_some_and(|facts| facts.excused.range(..=first).count() > 0);
        ensure!(is_excused, "the messages from {first} on were lost, and the replicas report {losses:?}");
        world.journal.count("loss-report-excused", 1);
    }
    Ok(())
}

fn covers(loss: &Loss, seq: u64) -> bool {
    loss.kind == LossKind::Unsynced && loss.first_seq <= seq
}
