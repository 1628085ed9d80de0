//! `plan`: says what applying or deleting manifests would do, and writes nothing.
//!
//! The API server's dry run gives the objects that would be stored. [`headwater_plan::preview`] gives what the operator
//! would do about them.

mod access;
mod affected;
mod clusters;
mod dry_run;
mod fields;
mod input;
mod predict;
mod removals;
mod report;
#[cfg(test)]
mod tests;
mod values;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_manifest::Sources;

use self::predict::Predictor;
use crate::cli::{Output, Place};
use crate::objects::Kubernetes;
use crate::{print, print_stderr};

/// Objects that are worked on at a time.
const CONCURRENCY: usize = 16;

#[derive(Args, Debug)]
pub(crate) struct PlanArgs {
    /// Manifest file or directory, or `-` for standard input; repeatable
    #[arg(short, long, value_name = "FILE", required = true)]
    filename: Vec<PathBuf>,
    /// Also read the subdirectories of a directory
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    mode: Mode,
    #[command(flatten)]
    output: Output,
}

/// How the manifests will be applied. But for `--delete`, the flags are those of `kubectl apply`.
#[derive(Args, Debug)]
struct Mode {
    /// Plan for `kubectl delete` of the objects
    #[arg(long, conflicts_with = "server_side")]
    delete: bool,
    /// Plan for a server-side apply, as Helm 4 does it
    #[arg(long)]
    server_side: bool,
    /// Field manager of the server-side apply, such as helm
    #[arg(long, value_name = "NAME", default_value = "kubectl", requires = "server_side")]
    field_manager: String,
    /// Take fields from other field managers
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
}

/// Fails if an object would be refused or stalled.
pub(crate) async fn run(kubernetes: &Kubernetes, place: &Place, args: &PlanArgs) -> anyhow::Result<ExitCode> {
    let loaded = Sources::new(args.filename.clone(), args.recursive).load();
    for (path, why) in &loaded.skipped {
        print_stderr(&format!("warning: {path}: {why}\n"));
    }
    let input = match input::read(&loaded.files, &kubernetes.namespace, place.namespace.is_some()) {
        Ok(input) if input.manifests.is_empty() && input.others.is_empty() => bail!("the files hold no objects"),
        Ok(input) => input,
        Err(problems) => {
            problems.iter().for_each(|problem| print_stderr(&format!("error: {problem}\n")));
            return Ok(ExitCode::FAILURE);
        }
    };
    let runs = input.manifests.iter().map(|manifest| {
        let is_namespace_new = input.creates_namespace(&manifest.id.namespace);
        Box::pin(dry_run::run(&kubernetes.client, manifest, &args.mode, is_namespace_new))
    });
    let edits: Vec<_> = stream::iter(runs).buffered(CONCURRENCY).try_collect().await?;
    let predictor = Box::pin(Predictor::new(kubernetes, &edits, &args.mode)).await?;
    let entries = stream::iter(&edits).map(|edit| Box::pin(predictor.entry(edit)));
    let mut entries: Vec<_> = entries.buffered(CONCURRENCY).collect().await;
    Box::pin(predictor.add_joint_removals(&mut entries)).await;
    Box::pin(predictor.add_side_effects(&mut entries)).await;
    let (text, json) = (report::text(&entries, &input.others), report::json(&entries, &input.others));
    print(&args.output.choose(text, &json))?;
    Ok(if entries.iter().any(report::Entry::fails) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
