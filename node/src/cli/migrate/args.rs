//! The flags of `headwater migrate`.

use std::path::PathBuf;
use std::time::Duration;

use headwater_remote::{Endpoint, Settings};

use crate::cli::endpoint::endpoint;
use crate::cli::home;

/// Arguments of `headwater migrate`.
#[derive(clap::Args)]
#[command(after_help = "Copies messages while the source is in use; run it again to continue. Then stop the source's \
publishers and consumers, and run it with --cut-over. No message is deleted or acknowledged at the source.\n\n\
Exit code: 0 on success; 1 on failure, or if a stream cannot be migrated; 2 for bad flags.")]
pub(crate) struct MigrateArgs {
    /// List what would be migrated and what cannot be carried over; change nothing
    #[arg(long, conflicts_with = "cut_over")]
    pub(super) dry_run: bool,
    /// Copy the rest, compare every message, copy the consumers, and make the copies writable
    #[arg(long)]
    pub(super) cut_over: bool,
    /// How long to retry a request while either side is unavailable
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub(super) retry_for: Duration,
    /// Print the result as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Migrate only this stream; repeatable. A bucket's stream is KV_NAME or OBJ_NAME
    #[arg(long, value_name = "STREAM", help_heading = "Streams")]
    pub(super) stream: Vec<String>,
    /// Leave out a stream, or a consumer given as STREAM.CONSUMER; repeatable
    #[arg(long, value_name = "NAME", help_heading = "Streams")]
    pub(super) exclude: Vec<String>,
    /// Replica count on the target [default: that of an existing copy, or else the source's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5), help_heading = "Streams")]
    pub(super) replicas: Option<u8>,
    /// Comma-separated NATS URLs of the source, with USER:PASSWORD@ or TOKEN@ if needed
    #[arg(long, env = "HEADWATER_MIGRATE_FROM", hide_env_values = true, value_name = "URLS", help_heading = "Source")]
    from: String,
    /// NATS credentials file (JWT and seed) for the source
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Source")]
    from_creds: Option<PathBuf>,
    /// File with an nkey seed for the source
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Source")]
    from_nkey: Option<PathBuf>,
    /// Connect to the source with TLS, using ca.crt from this directory, and tls.crt and tls.key for mutual TLS
    #[arg(long, value_name = "DIR", value_parser = home::path(), help_heading = "Source")]
    from_tls_dir: Option<PathBuf>,
    /// Begin with the TLS handshake at the source
    #[arg(long, help_heading = "Source")]
    from_tls_first: bool,
    /// Comma-separated NATS URLs of the target, a Headwater cluster
    #[arg(long, env = "HEADWATER_MIGRATE_TO", hide_env_values = true, value_name = "URLS", help_heading = "Target")]
    to: String,
    /// File with an nkey seed for the target
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Target")]
    to_nkey: Option<PathBuf>,
    /// As --from-tls-dir, for the target
    #[arg(long, value_name = "DIR", value_parser = home::path(), help_heading = "Target")]
    to_tls_dir: Option<PathBuf>,
    /// Begin with the TLS handshake at the target
    #[arg(long, help_heading = "Target")]
    to_tls_first: bool,
}

impl MigrateArgs {
    /// The source and the target.
    pub(super) fn endpoints(&self) -> anyhow::Result<(Endpoint, Endpoint)> {
        let from = Settings {
            credentials_file: self.from_creds.clone(),
            nkey_file: self.from_nkey.clone(),
            tls_first: self.from_tls_first,
            ..Settings::default()
        };
        let to = Settings { nkey_file: self.to_nkey.clone(), tls_first: self.to_tls_first, ..Settings::default() };
        Ok((
            endpoint("--from", &self.from, "--from-tls-dir", self.from_tls_dir.as_deref(), from)?,
            endpoint("--to", &self.to, "--to-tls-dir", self.to_tls_dir.as_deref(), to)?,
        ))
    }
}
