//! `rollout status`: follows Streams, buckets and clusters until each matches its spec.
//!
//! The outcome depends on the objects' statuses alone. The nodes' reports, where the user can get them, only make the
//! progress of each pod more recent.

mod live;
mod progress;
#[cfg(test)]
mod tests;
mod watched;

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::{ArgAction, Args};
use headwater_crds::{GoDuration, StreamCluster};
use kube_client::Api;
use kube_client::api::ListParams;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::MissedTickBehavior;

use self::live::Live;
use self::progress::Progress;
use self::watched::{Name, Watched};
use crate::cli::{Output, Wide};
use crate::objects::{Kubernetes, shared_note};

/// How often the objects are evaluated.
const TICK: Duration = Duration::from_millis(250);
/// The shortest pause between two reports of progress.
const REPORT_PAUSE: Duration = Duration::from_secs(2);
/// How long an object must stay `Stalled`. The cause may be another object that the same apply has just corrected.
const STALL_GRACE: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// A Stream's name, keyvalue/NAME, objectstore/NAME or streamcluster/NAME (default: all of these kinds)
    #[arg(value_name = "NAME", conflicts_with_all = ["selector", "all_namespaces"])]
    names: Vec<Name>,
    /// Follow only the objects with these labels, such as team=shop
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    wide: Wide,
    /// Fail after this long, such as 5m; 0s waits forever
    #[arg(long, value_name = "DURATION", default_value = "0s")]
    timeout: GoDuration,
    /// With --watch=false, report once, and fail unless everything has rolled out
    #[arg(
        short, long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true,
        num_args = 0..=1, require_equals = true, default_missing_value = "true"
    )]
    watch: bool,
    #[command(flatten)]
    output: Output,
}

/// Prints progress that has changed.
struct Reporter {
    output: Output,
    latest: Option<Progress>,
    printed: Option<(Instant, String)>,
}

impl Reporter {
    fn flush(&mut self) -> anyhow::Result<()> {
        let Some(progress) = &self.latest else { return Ok(()) };
        let text = self.output.choose(progress.text(), &progress.json());
        if self.printed.as_ref().is_none_or(|(_, last)| *last != text) {
            crate::print(&text)?;
            self.printed = Some((Instant::now(), text));
        }
        Ok(())
    }

    fn update(&mut self, progress: Progress) -> anyhow::Result<()> {
        self.latest = Some(progress);
        let is_due = self.printed.as_ref().is_none_or(|(at, _)| at.elapsed() >= REPORT_PAUSE);
        if is_due { self.flush() } else { Ok(()) }
    }
}

/// Returns once everything has rolled out.
///
/// # Errors
/// If an object is stalled or missing, or at the timeout.
pub(crate) async fn run(kubernetes: &Kubernetes, args: &StatusArgs) -> anyhow::Result<()> {
    let mut reporter = Reporter { output: args.output, latest: None, printed: None };
    // Returning, instead of dying from the signal, ends `kubectl port-forward` too.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let timeout = tokio::time::sleep(Duration::from_millis(args.timeout.as_millis()));
    let ended = tokio::select! {
        result = Box::pin(follow(kubernetes, args, &mut reporter)) => result.map(|()| "not rolled out".to_owned()),
        () = timeout, if args.timeout != GoDuration::ZERO => Ok(format!("timed out after {}", args.timeout)),
        _ = interrupt.recv() => Ok("interrupted".to_owned()),
        _ = terminate.recv() => Ok("interrupted".to_owned()),
    };
    reporter.flush()?;
    let ended = ended?;
    let Some(progress) = &reporter.latest else { bail!("{ended}, before the API server had listed the objects") };
    match (progress.stalled.first(), progress.waiting.first()) {
        (Some(stalled), _) => bail!("stalled: {stalled}"),
        (None, Some(waiting)) => bail!("{ended}: {waiting}"),
        (None, None) => Ok(()),
    }
}

/// Says so if other namespaces may have Streams that are not followed. The clusters are listed without the selector,
/// which can match those Streams and not their cluster. A user who may not list them has been warned already.
async fn note_other_namespaces(kubernetes: &Kubernetes, args: &StatusArgs) {
    if args.wide.all_namespaces || !args.names.is_empty() {
        return;
    }
    let api: Api<StreamCluster> = Api::namespaced(kubernetes.client.clone(), &kubernetes.namespace);
    let Ok(clusters) = api.list(&ListParams::default()).await else { return };
    if let Some(note) = shared_note(&clusters.items, args.wide) {
        crate::print_stderr(&note);
    }
}

/// Returns when there is nothing more to wait for.
async fn follow(kubernetes: &Kubernetes, args: &StatusArgs, reporter: &mut Reporter) -> anyhow::Result<()> {
    let mut watched = Box::pin(Watched::start(kubernetes, args)).await?;
    Box::pin(note_other_namespaces(kubernetes, args)).await;
    let mut live = Live::new(kubernetes);
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stalled_since = None;
    loop {
        tokio::select! {
            result = watched.advance() => result?,
            () = live.advance() => {}
            _ = ticks.tick(), if watched.is_listed() => {
                let objects = watched.objects(&args.names, &kubernetes.place(args.wide))?;
                ensure!(
                    !objects.is_empty(),
                    "no Stream, bucket or StreamCluster in {} matches; check --namespace and --selector",
                    kubernetes.place(args.wide)
                );
                let progress = Progress::of(&objects, live.reports(), args.wide.all_namespaces);
                stalled_since = (!progress.stalled.is_empty()).then(|| stalled_since.unwrap_or_else(Instant::now));
                let is_over = !args.watch
                    || progress.done == progress.total
                    || stalled_since.is_some_and(|since: Instant| since.elapsed() >= STALL_GRACE);
                live.follow(&progress.changing);
                reporter.update(progress)?;
                if is_over {
                    return Ok(());
                }
            }
        }
    }
}
