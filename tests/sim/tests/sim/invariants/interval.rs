//! Sync mode `interval` puts at most one interval of acknowledged messages at risk.
//!
//! Slow disks delay acknowledgements, so that interval can end long before the fault. While the disks keep up, it is the
//! last one. Times leave out the suspensions of hosts, as the contract does.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::machine::SYNC_INTERVAL_MS;

/// The simulated timer of the WAL is up to 200 ms late, and its fsync can wait for an earlier one.
const SYNCED_MS: u64 = SYNC_INTERVAL_MS + 400;
/// A disk keeps up if its fsyncs take no longer.
pub(crate) const PROMPT_FSYNC_MS: u64 = 40;

/// Every replica that acknowledged the message wrote it after `sent_ms`, and before `acked_ms`.
#[derive(Clone, Copy)]
pub(crate) struct Publish {
    pub(crate) sent_ms: u64,
    pub(crate) acked_ms: u64,
}

#[derive(Default)]
pub(crate) struct IntervalBound {
    /// By log index.
    publishes: BTreeMap<u64, Publish>,
    /// Since when every replica has run on a disk that keeps up.
    prompt_since_ms: Option<u64>,
    /// The disks have had the time to sync what was acknowledged before this.
    synced_until_ms: u64,
}

impl IntervalBound {
    pub(super) fn acknowledged(&mut self, index: u64, publish: Publish) {
        self.publishes.insert(index, publish);
    }

    /// The bound no longer covers the messages so far, because the mode is weaker or synced data was destroyed.
    pub(crate) fn waive(&mut self) {
        self.publishes.clear();
    }

    pub(crate) fn disks_keep_up(&mut self, now_ms: u64) {
        if *self.prompt_since_ms.get_or_insert(now_ms) + SYNCED_MS <= now_ms {
            self.synced_until_ms = now_ms - SYNCED_MS;
        }
    }

    pub(crate) fn interrupt(&mut self) {
        self.prompt_since_ms = None;
    }

    /// Fails unless the entries from `from` on may be lost. Returns whether a publish is among them.
    pub(crate) fn check_at_risk(&self, from: u64) -> Result<bool> {
        let publishes = || self.publishes.range(from..).map(|(_, publish)| publish);
        let Some(first_ms) = publishes().map(|publish| publish.acked_ms).min() else { return Ok(false) };
        let span_ms = publishes().map(|publish| publish.sent_ms.saturating_sub(first_ms)).max().unwrap_or(0);
        ensure!(span_ms <= SYNC_INTERVAL_MS, "they hold {span_ms} ms of acknowledged messages");
        ensure!(first_ms >= self.synced_until_ms, "the disks have kept up for {SYNCED_MS} ms since an acknowledgement");
        Ok(true)
    }

    /// As [`Self::check_at_risk`], and forgets those entries.
    pub(super) fn lose(&mut self, from: u64) -> Result<bool> {
        let verdict = self.check_at_risk(from);
        self.publishes.split_off(&from);
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries from 1 on, each sent and acknowledged at these times.
    fn published(times: &[(u64, u64)]) -> IntervalBound {
        let publishes = times.iter().map(|&(sent_ms, acked_ms)| Publish { sent_ms, acked_ms });
        IntervalBound { publishes: (1..).zip(publishes).collect(), ..IntervalBound::default() }
    }

    #[test]
    fn a_loss_spans_one_interval_however_late_its_last_acknowledgement_arrives() {
        assert!(published(&[(0, 10), (1000, 9000)]).lose(1).unwrap());
        let three = || published(&[(0, 10), (1000, 1010), (1500, 1510)]);
        assert!(three().lose(1).is_err() && three().lose(2).unwrap() && !three().lose(4).unwrap());
    }

    #[test]
    fn an_old_message_may_be_lost_only_if_the_disks_have_not_kept_up_since() {
        let mut bound = published(&[(0, 10)]);
        bound.disks_keep_up(0);
        bound.disks_keep_up(1000);
        bound.interrupt();
        bound.disks_keep_up(5000);
        assert!(bound.check_at_risk(1).is_ok());
        bound.disks_keep_up(5000 + SYNCED_MS);
        assert!(bound.check_at_risk(1).is_err());
    }
}
