//! The cut-over. No stream is promoted until all are verified and the source has been idle throughout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use headwater_host::clock;
use headwater_protocol::api::level::META_SERVER_PREFIX;
use headwater_protocol::count::counted;
use headwater_remote::{Error, StreamInfo};
use serde_json::Value;
use tokio::time::Instant;

use super::consumers::Consumer;
use super::plan::Plan;
use super::report::Stage;
use super::{MigrateArgs, Migration};

/// The source is watched for at least this long, however little there is to compare.
const IDLE_MIN: Duration = Duration::from_secs(1);

impl Migration {
    pub(super) async fn cut_over(&self, args: &MigrateArgs, plans: &mut [Plan]) -> anyhow::Result<()> {
        let began = Instant::now();
        let ends: BTreeMap<_, _> =
            plans.iter().map(|plan| (plan.name().to_owned(), plan.source.state.last_seq)).collect();
        // This fails before the long steps if a client is obviously still there.
        self.each("check", plans, async |plan| self.check_idle(args, plan).await).await?;
        self.each("copy", plans, async |plan| self.copy(plan).await).await?;
        self.each("compare", plans, async |plan| self.compare(plan).await).await?;
        self.each("copy consumers", plans, async |plan| self.copy_consumers(plan).await).await?;
        tokio::time::sleep_until(began + IDLE_MIN).await;
        // A letter that leaves its stream after this check moves its target's last sequence before the next one.
        if plans.iter().any(Plan::makes_letters) {
            self.each("check dead letters", plans, async |plan| self.check_no_letters(plan).await).await?;
        }
        self.each("check again", plans, async |plan| {
            self.check_caught_up(plan, began).await?;
            self.check_idle(args, plan).await?;
            let consumers = self.target.names(&format!("CONSUMER.NAMES.{}", plan.name()), "consumers").await?;
            ensure!(consumers.len() == plan.consumers.len(), "a consumer of the copy has expired or was added");
            Ok(())
        })
        .await?;
        if let Some(name) = self.select(args).await?.iter().find(|name| !ends.contains_key(*name)) {
            bail!("stream {name} was created at the source during the cut-over; run it again");
        }
        while let Some(plan) = next_to_promote_early(plans) {
            Box::pin(self.promote(plan, &ends)).await.with_context(|| format!("stream {}", plan.name()))?;
        }
        self.each("promote", plans, async |plan| self.promote(plan, &ends).await).await
    }

    /// Returns the source's stream, if it is as the run found it.
    pub(super) async fn check_not_written(&self, plan: &Plan) -> anyhow::Result<StreamInfo> {
        let info = self.source.info(plan.name()).await?;
        self.check_not_recreated(plan, info.incarnation()).await?;
        let (before, now) = (plan.source.state, info.state);
        ensure!(
            now.last_seq == before.last_seq,
            "the source is still in use: its last sequence moved from {} to {}; stop its publishers",
            before.last_seq,
            now.last_seq
        );
        ensure!(
            now.messages == before.messages || plan.expires(clock::now().get()),
            "the source is still in use: it went from {} to {}; stop its clients",
            before.messages,
            counted(now.messages, "message")
        );
        Ok(info)
    }

    /// The lag of a mirror or source is as of its last contact with its origin, which must be after `began`.
    async fn check_caught_up(&self, plan: &Plan, began: Instant) -> anyhow::Result<()> {
        let attempt = async || {
            let idle = began.elapsed();
            let info = self.source.connection.stream_info(plan.name()).await?;
            let is_current = |origin: &Value| {
                origin["lag"] == 0
                    && origin["error"].is_null()
                    && origin["active"].as_u64().is_some_and(|ns| Duration::from_nanos(ns) < idle)
            };
            match info.mirror.iter().chain(&info.sources).find(|origin| !is_current(origin)) {
                Some(origin) => Err(Error::Unavailable(format!("not caught up with stream {}", origin["name"]))),
                None => Ok(()),
            }
        };
        self.source.retry(attempt).await
    }

    async fn check_idle(&self, args: &MigrateArgs, plan: &Plan) -> anyhow::Result<()> {
        let config = self.check_not_written(plan).await?.config;
        ensure!(settings(&config) == settings(&plan.source.config), "its configuration changed at the source");
        let mut now = self.consumers(args, plan.name()).await?;
        now.retain(Consumer::is_durable);
        let before = plan.source_consumers.iter().filter(|consumer| consumer.is_durable());
        ensure!(
            now.iter().map(|own| &own.name).eq(before.clone().map(|own| &own.name)),
            "the source is still in use: a consumer was created or deleted"
        );
        for (now, before) in now.iter().zip(before) {
            ensure!(settings(&now.config) == settings(&before.config), "consumer {} changed at the source", now.name);
            let is_used = now.has_clients() || now.has_moved(before, plan.expires(clock::now().get()));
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

/// A target that rejects a stream of format level 4 must do so before any other is promoted. Dead-letter streams are
/// among those, and go before their senders: a later run would copy letters that a promoted sender has made too.
fn next_to_promote_early(plans: &mut [Plan]) -> Option<&mut Plan> {
    let is_open = |plan: &Plan| plan.needs_level_4() && plan.report.stage != Stage::Promoted;
    let open: BTreeSet<String> = plans.iter().filter(|plan| is_open(plan)).map(|plan| plan.name().to_owned()).collect();
    let candidates = plans.iter_mut().filter(|plan| is_open(plan));
    candidates.min_by_key(|plan| plan.letter_targets().any(|target| open.contains(target)))
}

/// A configuration without the metadata that depends on which server answers.
fn settings(config: &Value) -> Value {
    let mut config = config.clone();
    if let Some(metadata) = config.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|key, _| !key.starts_with(META_SERVER_PREFIX));
    }
    config
}
