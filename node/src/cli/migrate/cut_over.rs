//! The cut-over. No stream is promoted until all are verified and the source has been idle throughout.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use headwater_remote::StreamInfo;

use super::consumers::Consumer;
use super::plan::Plan;
use super::report::Stage;
use super::{MigrateArgs, Migration};

/// The source is watched for at least this long, however little there is to compare.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// A source's lag is as of its last contact with its origin, which must be this recent.
const SILENCE_NS_MAX: u64 = 5_000_000_000;

impl Migration {
    pub(super) async fn cut_over(&self, args: &MigrateArgs, plans: &mut [Plan]) -> anyhow::Result<()> {
        let idle = tokio::time::sleep(IDLE_MIN);
        let ends: BTreeMap<_, _> =
            plans.iter().map(|plan| (plan.name().to_owned(), plan.source.state.last_seq)).collect();
        // This fails before the long steps if a client is obviously still there.
        self.each("check", plans, async |plan| self.check_idle(args, plan).await).await?;
        self.each("copy", plans, async |plan| self.copy(plan).await).await?;
        self.each("compare", plans, async |plan| self.compare(plan).await).await?;
        self.each("copy consumers", plans, async |plan| self.copy_consumers(plan).await).await?;
        idle.await;
        self.each("check again", plans, async |plan| self.check_idle(args, plan).await).await?;
        if let Some(name) = self.select(args).await?.iter().find(|name| !ends.contains_key(*name)) {
            bail!("stream {name} was created at the source during the cut-over; run it again");
        }
        self.each("promote", plans, async |plan| self.promote(plan, &ends).await).await
    }

    /// Returns the source's stream, if it is as the run found it.
    pub(super) async fn check_not_written(&self, plan: &Plan) -> anyhow::Result<StreamInfo> {
        let info = self.source.info(plan.name()).await?;
        ensure!(info.incarnation() == plan.source.incarnation(), "the source's stream was recreated");
        let (before, now) = (plan.source.state, info.state);
        ensure!(
            now.last_seq == before.last_seq,
            "the source is still in use: its last sequence moved from {} to {}; stop its publishers",
            before.last_seq,
            now.last_seq
        );
        ensure!(
            now.messages == before.messages || plan.expires(),
            "the source is still in use: it went from {} to {} messages; stop its clients",
            before.messages,
            now.messages
        );
        Ok(info)
    }

    async fn check_idle(&self, args: &MigrateArgs, plan: &Plan) -> anyhow::Result<()> {
        for source in self.check_not_written(plan).await?.sources {
            let is_current = source["lag"] == 0
                && source["error"].is_null()
                && source["active"].as_u64().is_some_and(|ns| ns < SILENCE_NS_MAX);
            ensure!(is_current, "at the source, it has not caught up with stream {}", source["name"]);
        }
        let mut now = self.consumers(args, plan.name()).await?;
        now.retain(Consumer::is_durable);
        let before = plan.source_consumers.iter().filter(|consumer| consumer.is_durable());
        ensure!(
            now.iter().map(|own| &own.name).eq(before.clone().map(|own| &own.name)),
            "the source is still in use: a consumer was created or deleted"
        );
        for (now, before) in now.iter().zip(before) {
            let is_used = now.has_clients() || now.has_moved(before, plan.expires());
            ensure!(!is_used, "the source is still in use: stop the clients of consumer {}", now.name);
        }
        Ok(())
    }

    /// `ends` has the last sequence of every stream.
    async fn promote(&self, plan: &mut Plan, ends: &BTreeMap<String, u64>) -> anyhow::Result<()> {
        for source in &mut plan.config.sources {
            source.opt_start_seq = source.opt_start_seq.max(ends[&source.name] + 1);
            source.opt_start_time = None;
        }
        self.target.call(&format!("STREAM.UPDATE.{}", plan.name()), &plan.config).await?;
        plan.report.stage = Stage::Promoted;
        Ok(())
    }
}
