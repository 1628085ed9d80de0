//! `headwater backup`: runs a subcommand and prints its result.

mod args;

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use headwater_admin::table::Table;
use headwater_admin_client::AdminClient;
use headwater_backup::{
    self as backup, BackupId, Cluster, Listing, Location, Pruned, Reason, Repository, RestorePlan, Restored, Result,
    Retention, Selection, Summary,
};
use headwater_protocol::api::backup::RestoreOptions;
use headwater_protocol::count::counted;
use headwater_protocol::rfc3339;
use indicatif::HumanBytes;
use serde_json::{Value, json};

pub(crate) use self::args::BackupArgs;
use self::args::{ClusterArgs, CreateArgs, RestoreArgs, RetentionArgs, StorageArgs, Verb};
use super::recover::read_token;
use super::recovery::base_url;

const PERMANENT_FAILURE: u8 = 3;
/// Keeps an error within the 4 KiB of a container's termination message.
const MESSAGE_BYTES_MAX: usize = 1500;

pub(crate) async fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    super::telemetry("info,object_store=off");
    let ((json, text), code) = match Box::pin(execute(args.verb)).await {
        Ok(output) => (output, ExitCode::SUCCESS),
        Err(mut error) => {
            eprintln!("headwater: {error}");
            error.message.truncate(error.message.floor_char_boundary(MESSAGE_BYTES_MAX));
            let code = if error.reason.is_transient() { ExitCode::FAILURE } else { PERMANENT_FAILURE.into() };
            ((json!({ "error": error }), String::new()), code)
        }
    };
    let json = format!("{json}\n");
    if let Some(path) = args.result_file {
        let written = std::fs::File::create(&path).and_then(|mut file| file.write_all(json.as_bytes()));
        written.with_context(|| format!("--result-file {}", path.display()))?;
    }
    print!("{}", if args.json { json } else { text });
    Ok(code)
}

/// Returns the result as JSON and as text.
async fn execute(verb: Verb) -> Result<(Value, String)> {
    match verb {
        Verb::Create(args) => create(args).await,
        Verb::Restore(args) => restore(*args).await,
        Verb::List(storage) => {
            let Listing { backups, unreadable } = storage.open(false)?.list().await?;
            unreadable.iter().for_each(|error| tracing::warn!("{error}"));
            Ok((json!({ "backups": backups, "unreadable": unreadable }), table(&backups)))
        }
        Verb::Verify { storage, id } => {
            let summary = backup::verify(&storage.open(false)?, id.as_ref()).await?;
            Ok((json!(summary), table(&[summary])))
        }
        Verb::Prune { storage, retention, dry_run } => {
            let retention = retention.rules().expect("clap requires a rule");
            let result @ Pruned { pruned, kept, freed_bytes } =
                backup::prune(&storage.open(false)?, &retention, dry_run).await?;
            let verb = if dry_run { "Would prune" } else { "Pruned" };
            Ok((
                json!(result),
                format!(
                    "{verb} {pruned} of {}, freeing {}.\n",
                    counted(pruned + kept, "backup"),
                    HumanBytes(freed_bytes)
                ),
            ))
        }
    }
}

async fn create(args: CreateArgs) -> Result<(Value, String)> {
    let ((cluster, selection), repository) = (args.cluster.connect()?, args.storage.open(true)?);
    let id = args.id.unwrap_or_else(BackupId::generate);
    let mut summary = backup::create(&repository, &cluster, &id, &selection).await?;
    if args.verify && !summary.verified {
        summary = backup::verify(&repository, Some(&id)).await?;
    }
    let mut json = json!(summary);
    json["pruned"] = 0.into();
    if let Some(retention) = args.retention.rules() {
        match backup::prune(&repository, &retention, false).await {
            Ok(result) => json["pruned"] = result.pruned.into(),
            Err(error) if error.reason == Reason::Locked => tracing::warn!("pruning is left to the next run: {error}"),
            Err(error) => {
                return Err(error.reason.error(format_args!("backup {id} is complete, but pruning failed: {error}")));
            }
        }
    }
    Ok((json, table(&[summary])))
}

async fn restore(args: RestoreArgs) -> Result<(Value, String)> {
    let RestoreArgs { id, rename, replicas, wait, up_to_seq, up_to_time, no_consumers, restore_id, .. } = args;
    let (cluster, selection) = args.cluster.connect()?;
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
    let restored = backup::restore(&args.storage.open(false)?, &cluster, &plan).await?;
    let Restored { id, streams, messages, bytes } = &restored;
    Ok((
        json!(restored),
        format!("Restored backup {id}. Streams: {streams}, messages: {messages} ({}).\n", HumanBytes(*bytes)),
    ))
}

fn table(backups: &[Summary]) -> String {
    let mut table =
        Table::kubectl(&["ID", "CLUSTER", "STARTED", "STREAMS", "MESSAGES", "SIZE", "UPLOADED", "VERIFIED"]);
    for backup in backups {
        table.row(vec![
            backup.id.to_string(),
            backup.cluster.chars().take(8).collect(),
            rfc3339::format(backup.started.ns().map_or(0, |ns| ns - ns % 1_000_000_000)),
            backup.streams.to_string(),
            backup.messages.to_string(),
            HumanBytes(backup.bytes).to_string(),
            HumanBytes(backup.uploaded_bytes).to_string(),
            if backup.verified { "yes" } else { "no" }.to_owned(),
        ]);
    }
    table.render()
}

impl StorageArgs {
    fn open(self, may_create: bool) -> Result<Repository> {
        let Self {
            storage: url,
            s3_endpoint: endpoint,
            s3_region: region,
            s3_ca_file: ca_file,
            s3_retry_for: retry_for,
        } = self;
        Location { url, endpoint, region, ca_file, retry_for }.open(may_create)
    }
}

impl ClusterArgs {
    fn connect(self) -> Result<(Cluster, Selection)> {
        let token = self.admin_token_file.as_deref().map(read_token).transpose();
        let client = token
            .and_then(|token| Ok(AdminClient::new(token)?))
            .map_err(|error| Reason::Rejected.error(format_args!("{error:#}")))?;
        Ok((
            Cluster::new(client, base_url(&self.url)),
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
