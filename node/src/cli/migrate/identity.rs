//! Recognizes the source's stream, although some versions of nats-server change its creation time.

use anyhow::ensure;
use headwater_remote::{Landmark, StreamInfo};

use super::Migration;
use super::plan::{Plan, origin_of};

impl Migration {
    /// Whether the target's stream is a copy of the source's, finished or not.
    pub(super) async fn is_copy(&self, name: &str, copy: &StreamInfo, source: &StreamInfo) -> anyhow::Result<bool> {
        let Some((incarnation, through)) = origin_of(copy) else { return Ok(false) };
        if incarnation == source.incarnation() || through == 0 {
            return Ok(true);
        }
        let reader = self.target.reader(name);
        let last = self.target.retry(async || reader.landmark(through).await).await?;
        let last = last.or_else(|| Landmark::end_of(copy).filter(|_| copy.state.last_seq == through));
        self.is_same_stream(name, [incarnation, source.incarnation()], through, last).await
    }

    /// Fails unless the source's stream, which now has this `incarnation`, is the one that the run began with.
    pub(super) async fn check_not_recreated(&self, plan: &Plan, incarnation: u64) -> anyhow::Result<()> {
        let (through, last) = (plan.source.state.last_seq, Landmark::end_of(&plan.source));
        let before = plan.source.incarnation();
        ensure!(
            incarnation == before || self.is_same_stream(plan.name(), [before, incarnation], through, last).await?,
            "the source's stream was recreated"
        );
        Ok(())
    }

    pub(super) async fn is_same_stream(
        &self,
        name: &str,
        incarnations: [u64; 2],
        through: u64,
        last: Option<Landmark>,
    ) -> anyhow::Result<bool> {
        let reader = self.source.reader(name);
        self.source.retry(async || reader.is_same_stream(incarnations, through, last).await).await
    }
}
