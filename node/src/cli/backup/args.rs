//! The flags of `headwater backup`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use headwater_backup::{BackupId, StreamName};
use headwater_protocol::rfc3339::ApiTime;

use crate::cli::home;

#[derive(clap::Args)]
#[command(
    after_help = "Static S3 keys come from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if set, AWS_SESSION_TOKEN. \
A web identity needs AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE. \
A pod identity needs AWS_CONTAINER_CREDENTIALS_FULL_URI and AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE. \
Exit code: 0 on success, 1 if a retry may succeed, 3 if it will not. \
Creating a partial backup is a failure."
)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(super) verb: Verb,
    /// Print the result or the error as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Also write that JSON to this file
    #[arg(long, value_name = "FILE", global = true, value_parser = home::path())]
    pub(super) result_file: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Back up streams with their consumers, uploading only what the storage lacks
    Create(CreateArgs),
    /// List the backups, oldest first
    List(StorageArgs),
    /// Read a backup and check every message
    Verify {
        #[command(flatten)]
        storage: StorageArgs,
        /// Backup to verify [default: the latest]
        #[arg(long)]
        id: Option<BackupId>,
    },
    /// Create streams from a backup; existing streams are never overwritten
    Restore(Box<RestoreArgs>),
    /// Delete old backups, except the latest and latest verified of each cluster and selection
    #[command(mut_group("RetentionArgs", |group| group.required(true)))]
    Prune {
        #[command(flatten)]
        storage: StorageArgs,
        #[command(flatten)]
        retention: RetentionArgs,
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(clap::Args)]
pub(super) struct StorageArgs {
    /// A directory, `file:///directory` or `s3://bucket/prefix`
    #[arg(long, value_name = "URL", value_parser = home::text(), help_heading = "Storage")]
    pub(super) storage: String,
    /// URL of an S3-compatible service other than AWS
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL", hide_env_values = true, help_heading = "Storage")]
    pub(super) s3_endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long, value_name = "REGION", env = "AWS_REGION", default_value = "us-east-1", help_heading = "Storage")]
    pub(super) s3_region: String,
    /// PEM file with further CAs to trust for S3
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Storage")]
    pub(super) s3_ca_file: Option<PathBuf>,
    /// How long to retry a failed S3 request, at most 3m
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = retry_time, help_heading = "Storage")]
    pub(super) s3_retry_for: Duration,
    /// Source of the S3 credentials; no other is tried
    #[arg(long, value_name = "SOURCE", value_enum, default_value = "static", help_heading = "Storage")]
    pub(super) s3_credentials: Credentials,
    /// HTTPS URL of the token service for web-identity [default: AWS STS in the bucket's region]
    #[arg(long, value_name = "URL", help_heading = "Storage")]
    pub(super) s3_sts_endpoint: Option<String>,
    /// Timeout of a request to S3 or to a node, for tests
    #[arg(long, hide = true, value_parser = humantime::parse_duration, help_heading = "Storage")]
    pub(super) request_timeout: Option<Duration>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Credentials {
    Static,
    WebIdentity,
    PodIdentity,
}

#[derive(clap::Args)]
pub(super) struct ClusterArgs {
    /// Admin URL of any node
    #[arg(long, default_value = "http://127.0.0.1:8222", help_heading = "Connection")]
    pub(super) url: String,
    /// File containing the admin token
    #[arg(long, value_name = "FILE", value_parser = home::text(), help_heading = "Connection")]
    pub(super) admin_token_file: Option<String>,
    /// Include this stream, as ACCOUNT/NAME outside $G; repeatable [default: all streams]
    #[arg(long, value_name = "NAME", help_heading = "Streams")]
    pub(super) stream: Vec<StreamName>,
    /// Include all streams of this account; repeatable
    #[arg(long, help_heading = "Streams")]
    pub(super) account: Vec<String>,
    /// Leave out this stream; repeatable
    #[arg(long, value_name = "NAME", help_heading = "Streams")]
    pub(super) exclude: Vec<StreamName>,
}

#[derive(clap::Args)]
pub(super) struct RetentionArgs {
    /// Prune, and keep the latest N backups
    #[arg(long, value_name = "N", help_heading = "Retention")]
    pub(super) keep_last: Option<NonZeroUsize>,
    /// Prune, and keep the backups younger than this, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = "Retention")]
    pub(super) keep_within: Option<Duration>,
}

#[derive(clap::Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// Name of the backup; if it exists, nothing is copied [default: the time and a random suffix]
    #[arg(long)]
    pub(super) id: Option<BackupId>,
    /// Verify the backup before pruning
    #[arg(long)]
    pub(super) verify: bool,
    #[command(flatten)]
    pub(super) retention: RetentionArgs,
}

#[derive(clap::Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// Backup to restore [default: the latest]
    #[arg(long)]
    pub(super) id: Option<BackupId>,
    /// Succeed without restoring anything if the storage is reachable and has no backup at all
    #[arg(long)]
    pub(super) if_exists: bool,
    /// Leave existing streams as they are, and restore the others
    #[arg(long)]
    pub(super) skip_existing: bool,
    /// Name of this restore; a retry accepts the streams that were restored under it
    #[arg(long, value_name = "TOKEN")]
    pub(super) restore_id: Option<String>,
    /// How long to wait for the replicas after the upload
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    pub(super) wait: Duration,
    /// Last sequence to restore of a single stream
    #[arg(long, value_name = "SEQ", help_heading = "Restored messages and consumers")]
    pub(super) up_to_seq: Option<u64>,
    /// Leave out messages newer than this RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = time, help_heading = "Restored messages and consumers")]
    pub(super) up_to_time: Option<u64>,
    /// Leave out the consumers
    #[arg(long, help_heading = "Restored messages and consumers")]
    pub(super) no_consumers: bool,
    /// New name of a single stream; ACCOUNT/NAME also changes its account
    #[arg(long = "as", value_name = "NAME", help_heading = "Restored configuration")]
    pub(super) rename: Option<String>,
    /// New subject of a single stream; repeatable. Stored messages keep theirs
    #[arg(long, help_heading = "Restored configuration")]
    pub(super) subject: Vec<String>,
    /// Replicas of each stream [default: as backed up, at most the number of nodes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    #[arg(help_heading = "Restored configuration")]
    pub(super) replicas: Option<u8>,
    /// Drop placement tags, for a cluster that lacks them
    #[arg(long, help_heading = "Restored configuration")]
    pub(super) no_placement: bool,
    /// Restore mirrors and streams with sources as ordinary streams
    #[arg(long, help_heading = "Restored configuration")]
    pub(super) no_origins: bool,
}

/// A request must end well before its command's lock can go stale.
fn retry_time(text: &str) -> anyhow::Result<Duration> {
    let time = humantime::parse_duration(text)?;
    anyhow::ensure!(time <= Duration::from_secs(180), "expected at most 3m");
    Ok(time)
}

fn time(text: &str) -> Result<u64, &'static str> {
    serde_json::from_value(text.into()).ok().and_then(ApiTime::ns).ok_or("expected a time such as 2026-01-31T12:00:00Z")
}
