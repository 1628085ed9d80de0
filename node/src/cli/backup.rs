//! `headwater backup`: runs a subcommand and prints its result.

mod args;
mod output;

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use headwater_backup::{
    self as backup, BackupId, Cluster, Location, Pruned, Reason, Repository, Restoration, RestorePlan, Result,
    Retention, S3Credentials, S3Options, Selection,
};
use headwater_protocol::api::backup::RestoreOptions;
use headwater_protocol::count::counted;
use indicatif::HumanBytes;
use serde_json::json;

pub(crate) use self::args::BackupArgs;
use self::args::{ClusterArgs, CreateArgs, Credentials, RestoreArgs, RetentionArgs, StorageArgs, Verb};
use self::output::Output;
use super::recover::admin_client;
use super::recovery::base_url;

const PERMANENT_FAILURE: u8 = 3;

pub(crate) async fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    super::telemetry("info,object_store=off");
    let (mut output, mut code) = (Output::default(), ExitCode::SUCCESS);
    if let Err(error) = Box::pin(execute(args.verb, &mut output)).await {
        eprintln!("headwater: {error}");
        code = if error.reason.is_transient() { ExitCode::FAILURE } else { PERMANENT_FAILURE.into() };
        output.add_error(error);
    }
    if let Some(path) = args.result_file {
        let written = std::fs::File::create(&path).and_then(|mut file| file.write_all(output.short_json().as_bytes()));
        written.with_context(|| format!("--result-file {}", path.display()))?;
    }
    print!("{}", if args.json { format!("{}\n", output.json) } else { output.text });
    Ok(code)
}

/// A command that fails may still have an `output`.
async fn execute(verb: Verb, output: &mut Output) -> Result<()> {
    *output = match verb {
        Verb::Create(args) => return create(args, output).await,
        Verb::Restore(args) => return restore(*args, output).await,
        Verb::List(storage) => {
            let (backups, unreadable) = storage.open(false)?.list_with_partial().await?;
            unreadable.iter().for_each(|error| tracing::warn!("{error}"));
            Output::of_listing(&backups, &unreadable)
        }
        Verb::Verify { storage, id } => {
            Output::of_backup(&backup::verify_allowing_partial(&storage.open(false)?, id.as_ref()).await?)
        }
        Verb::Prune { storage, retention, dry_run } => {
            let retention = retention.rules().expect("clap requires a rule");
            let result @ Pruned { pruned, kept, freed_bytes } =
                backup::prune(&storage.open(false)?, &retention, dry_run).await?;
            let verb = if dry_run { "Would prune" } else { "Pruned" };
            let (all, freed) = (counted(pruned + kept, "backup"), HumanBytes(freed_bytes));
            Output { json: json!(result), text: format!("{verb} {pruned} of {all}, freeing {freed}.\n") }
        }
    };
    Ok(())
}

async fn create(args: CreateArgs, output: &mut Output) -> Result<()> {
    let ((cluster, selection), repository) = (args.cluster.connect(&args.storage)?, args.storage.open(true)?);
    let id = args.id.unwrap_or_else(BackupId::generate);
    let mut created = backup::create_allowing_partial(&repository, &cluster, &id, &selection).await?;
    let id = created.summary.id.clone();
    *output = Output::of_backup(&created);
    if args.verify && !created.summary.verified {
        created = backup::verify_allowing_partial(&repository, Some(&id)).await?;
        *output = Output::of_backup(&created);
    }
    output.json["pruned"] = 0.into();
    if let Some(retention) = args.retention.rules() {
        match backup::prune(&repository, &retention, false).await {
            Ok(result) => output.json["pruned"] = result.pruned.into(),
            Err(error) if error.reason == Reason::Locked => tracing::warn!("pruning is left to the next run: {error}"),
            Err(error) => {
                let state = if created.is_partial() { "partial, and" } else { "complete, but" };
                return Err(error.reason.error(format_args!("backup {id} is {state} pruning failed: {error}")));
            }
        }
    }
    created.require_complete()
}

async fn restore(args: RestoreArgs, output: &mut Output) -> Result<()> {
    let RestoreArgs { id, rename, replicas, wait, up_to_seq, up_to_time, no_consumers, restore_id, .. } = args;
    let (cluster, selection) = args.cluster.connect(&args.storage)?;
    let plan = RestorePlan {
        id,
        selection,
        rename,
        subjects: args.subject,
        replicas,
        drops_placement: args.no_placement,
        drops_origins: args.no_origins,
        skips_existing: args.skip_existing,
        wait,
        options: RestoreOptions { up_to_seq, up_to_time, no_consumers, restore_id, ..RestoreOptions::default() },
    };
    let restoration = Restoration::new(&cluster, &plan);
    let result = match args.storage.open(false) {
        Ok(repository) if args.if_exists => restoration.run_if_exists(&repository).await,
        Ok(repository) => restoration.run(&repository).await.map(Some),
        Err(error)
            if args.if_exists && error.reason == Reason::NotFound && args.storage.location().is_new_directory() =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    };
    *output = Output::of_restore(&result, &restoration.report(result.is_err()).await);
    result.map(drop)
}

impl StorageArgs {
    fn location(&self) -> Location {
        Location {
            url: self.storage.clone(),
            endpoint: self.s3_endpoint.clone(),
            region: self.s3_region.clone(),
            ca_file: self.s3_ca_file.clone(),
            retry_for: self.s3_retry_for,
        }
    }

    fn open(&self, may_create: bool) -> Result<Repository> {
        let mut options = S3Options::default();
        options.credentials = match self.s3_credentials {
            Credentials::Static => S3Credentials::Static,
            Credentials::WebIdentity => S3Credentials::WebIdentity,
            Credentials::PodIdentity => S3Credentials::PodIdentity,
        };
        options.sts_endpoint.clone_from(&self.s3_sts_endpoint);
        options.request_timeout = self.request_timeout;
        self.location().open_with(may_create, &options)
    }
}

impl ClusterArgs {
    fn connect(self, storage: &StorageArgs) -> Result<(Cluster, Selection)> {
        let client = admin_client(self.admin_token_file.as_deref())
            .map_err(|error| Reason::Rejected.error(format_args!("{error:#}")))?;
        Ok((
            Cluster::new(client, base_url(&self.url)).with_request_timeout(storage.request_timeout),
            Selection { streams: self.stream, accounts: self.account, excluded: self.exclude },
        ))
    }
}

impl RetentionArgs {
    fn rules(&self) -> Option<Retention> {
        let rules =
            Retention { last: self.keep_last.map_or(0, usize::from), within: self.keep_within.unwrap_or_default() };
        (self.keep_last.is_some() || self.keep_within.is_some()).then_some(rules)
    }
}
