//! `headwater migrate`: copies one account's streams from another cluster, and cuts over to the copies.
//!
//! The command keeps no state. A copy's last sequence is its cursor, and its metadata names its origin.

mod args;
mod blocker;
mod compare;
mod consumer_notes;
mod consumers;
mod copy;
mod cut_over;
mod hazards;
mod identity;
mod interest;
mod letters;
mod plan;
mod progress;
mod report;
mod side;
mod split;
mod survey;
mod unmatched;

use std::process::ExitCode;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt};
use headwater_protocol::count::counted;
use tokio::sync::{Mutex, OnceCell};

pub(crate) use self::args::MigrateArgs;
use self::plan::Plan;
use self::progress::Progress;
use self::report::Stage;
use self::side::Side;

/// Streams that are worked on at once.
const STREAMS_AT_ONCE: usize = 8;

/// What every step needs.
struct Migration {
    source: Side,
    target: Side,
    progress: Progress,
    /// Whether the source's JetStream is clustered, once that was needed.
    is_source_clustered: OnceCell<bool>,
    /// Held while a snapshot of the source is read, because an account may take only a few at a time.
    snapshot: Mutex<()>,
}

pub(crate) async fn run(args: MigrateArgs) -> anyhow::Result<ExitCode> {
    let (from, to) = match args.endpoints() {
        Ok(endpoints) => endpoints,
        Err(why) => {
            eprintln!("headwater: {why}");
            return Ok(ExitCode::from(super::USAGE));
        }
    };
    let progress = Progress::default();
    let side = |label, endpoint| Side::new(label, endpoint, args.retry_for, &progress);
    let (source, target) = (side("source", from), side("target", to));
    let migration =
        Migration { source, target, progress, is_source_clustered: OnceCell::new(), snapshot: Mutex::new(()) };
    let mut plans = Vec::new();
    let outcome = Box::pin(migration.run(&args, &mut plans)).await;
    let reports: Vec<_> = plans.into_iter().map(|plan| plan.report).collect();
    report::print(&reports, outcome.as_ref().err(), args.json);
    outcome.map(|()| ExitCode::SUCCESS)
}

impl Migration {
    async fn run(&self, args: &MigrateArgs, plans: &mut Vec<Plan>) -> anyhow::Result<()> {
        *plans = Box::pin(self.survey(args)).await?;
        let account = self.target.retry(async || self.target.connection.account_info().await).await?;
        hazards::check(plans, &account, args.cut_over);
        let blocked = plans.iter().filter(|plan| !plan.report.blockers.is_empty()).count();
        ensure!(
            blocked == 0,
            "{blocked} of {} cannot be migrated, so this run changed nothing: resolve the blockers or use --exclude",
            counted(plans.len(), "stream")
        );
        if plans.iter().all(|plan| plan.report.stage == Stage::Promoted) {
            self.progress.say("Nothing to do: an earlier run has cut over every stream.");
            Ok(())
        } else if args.dry_run {
            Ok(())
        } else if args.cut_over {
            Box::pin(self.cut_over(args, plans)).await
        } else {
            self.each("copy", plans, async |plan| self.copy(plan).await).await
        }
    }

    /// Runs a step on every stream that is not promoted yet, up to the first failure.
    async fn each(
        &self,
        title: &str,
        plans: &mut [Plan],
        step: impl AsyncFn(&mut Plan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let open: Vec<_> = plans.iter_mut().filter(|plan| plan.report.stage != Stage::Promoted).collect();
        let (bar, step) = (&self.progress.step(title, open.len()), &step);
        let steps = futures::stream::iter(open).map(|plan| async move {
            let outcome = Box::pin(step(plan)).await;
            bar.inc(1);
            outcome.with_context(|| format!("stream {}", plan.name()))
        });
        steps.buffer_unordered(STREAMS_AT_ONCE).try_collect().await
    }
}
