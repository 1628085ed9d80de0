//! Reads both sides, and plans each stream. It changes nothing.

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt};

use super::plan::{Plan, Setting};
use super::report::Stage;
use super::side::is_headwater;
use super::{MigrateArgs, Migration, STREAMS_AT_ONCE};

impl Migration {
    pub(super) async fn survey(&self, args: &MigrateArgs) -> anyhow::Result<Vec<Plan>> {
        let (source, target) = (self.source.connect("--from").await?, self.target.connect("--to").await?);
        ensure!(is_headwater(&target), "the target is not Headwater: are --from and --to swapped?");
        let selected = self.select(args).await?;
        let taken = self.target.names("STREAM.NAMES", "streams").await?;
        let setting = Setting {
            selected: &selected,
            now_ns: headwater_host::clock::now().get(),
            is_cut_over: args.cut_over,
            is_from_headwater: is_headwater(&source),
            replicas: args.replicas,
            nodes: target.connect_urls.len().max(1),
            is_clustered: target.cluster.is_some_and(|name| !name.is_empty()),
            source_max_payload: source.max_payload,
            target_max_payload: target.max_payload,
        };
        let plan = async |name: &str| {
            let existing = if taken.contains(name) { Some(self.target.info(name).await?) } else { None };
            let (info, mut consumers) = (self.source.info(name).await?, self.consumers(args, name).await?);
            Box::pin(self.find_unmatched(name, &mut consumers)).await;
            let existing = match &existing {
                Some(existing) => Some((existing, self.is_copy(name, existing, &info).await?)),
                None => None,
            };
            let mut plan = Plan::new(name, info, consumers, existing, &setting);
            if !taken.is_empty() {
                self.check_subjects(&mut plan).await?;
            }
            if (args.cut_over || args.dry_run) && plan.report.stage != Stage::Promoted {
                Box::pin(self.survey_letters(&mut plan, args.cut_over)).await?;
            }
            anyhow::Ok(plan)
        };
        let plans = futures::stream::iter(&selected)
            .map(async |name| Box::pin(plan(name)).await.with_context(|| format!("stream {name}")));
        plans.buffered(STREAMS_AT_ONCE).try_collect().await
    }

    /// The source's streams that the flags select, sorted.
    pub(super) async fn select(&self, args: &MigrateArgs) -> anyhow::Result<Vec<String>> {
        let mut names = self.source.names("STREAM.NAMES", "streams").await?;
        for name in &args.stream {
            ensure!(names.contains(name), "--stream {name}: the source has no such stream");
        }
        for name in &args.exclude {
            let stream = name.split_once('.').map_or(name.as_str(), |(stream, _)| stream);
            ensure!(names.contains(stream), "--exclude {name}: the source has no such stream");
        }
        names.retain(|name| (args.stream.is_empty() || args.stream.contains(name)) && !args.exclude.contains(name));
        ensure!(
            !names.is_empty(),
            "the source has no stream to migrate in this user's account; check the user in --from, and any --exclude"
        );
        Ok(names.into_iter().collect())
    }

    /// A copy has no subjects, so the target would report an overlap only at promotion.
    async fn check_subjects(&self, plan: &mut Plan) -> anyhow::Result<()> {
        for subject in &plan.config.subjects {
            let found = self.target.call("STREAM.NAMES", &serde_json::json!({"subject": subject})).await?;
            if let Some(other) = found["streams"].as_array().into_iter().flatten().find(|name| *name != plan.name()) {
                plan.report.blockers.push(format!("subject {subject} overlaps with the target's stream {other}"));
            }
        }
        Ok(())
    }
}
