//! The flags of `headwater redrive`, and the letters that they select.

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use headwater_protocol::subject;
use headwater_remote::{Endpoint, Settings};

use super::letter::Letter;
use super::redirect::Redirect;
use crate::cli::endpoint::endpoint;
use crate::cli::home;

const REASONS: [&str; 6] = ["max_deliver", "terminated", "expired", "max_msgs", "max_bytes", "max_msgs_per_subject"];

/// Arguments of `headwater redrive`.
#[derive(clap::Args)]
#[command(after_help = "Without --send, this command only lists. A letter that is sent becomes a new message of its \
stream, so every consumer whose filter matches it receives it.\n\n\
Exit code: 0 on success; 1 on failure, or if a selected letter was not sent; 2 for bad flags.")]
pub(crate) struct RedriveArgs {
    /// Stream that holds the dead letters
    #[arg(value_parser = name)]
    pub(super) target: String,
    /// Print the letters and the result as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Only letters that came from this stream
    #[arg(long, value_name = "NAME", value_parser = name, help_heading = "Selection")]
    stream: Option<String>,
    /// Only letters of this consumer
    #[arg(long, value_name = "NAME", value_parser = name, help_heading = "Selection")]
    consumer: Option<String>,
    /// Only letters whose subject matches this filter
    #[arg(long, value_name = "FILTER", value_parser = filter, help_heading = "Selection")]
    pub(super) subject: Option<String>,
    /// Only letters with one of these comma-separated reasons
    #[arg(long, value_parser = REASONS, value_delimiter = ',', help_heading = "Selection")]
    reason: Vec<String>,
    /// Only these sequences of the target, such as 7, 10-20 or 100- for all from 100 on; comma-separated
    #[arg(long, value_name = "RANGE", value_parser = range, value_delimiter = ',', help_heading = "Selection")]
    seq: Vec<RangeInclusive<u64>>,
    /// Stop after this many selected letters
    #[arg(long, value_name = "N", help_heading = "Selection")]
    pub(super) limit: Option<NonZeroUsize>,
    /// Publish each selected letter to its subject, and delete it from the target once that is acknowledged
    #[arg(long, help_heading = "Sending")]
    pub(super) send: bool,
    /// Leave the sent letters in the target
    #[arg(long, requires = "send", help_heading = "Sending")]
    pub(super) keep: bool,
    /// Publish to this subject instead. It may use the wildcards of --subject, as a subject transform does
    #[arg(long, value_name = "SUBJECT", requires = "send", help_heading = "Sending")]
    to: Option<String>,
    /// Most publishes that await their acknowledgment at once; 1 keeps the order even if one fails
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=4096))]
    #[arg(requires = "send", help_heading = "Sending")]
    pub(super) in_flight: u16,
    /// Comma-separated NATS URLs, with USER:PASSWORD@ or TOKEN@ if needed
    #[arg(long, env = "HEADWATER_SERVER", hide_env_values = true, default_value = "nats://127.0.0.1:4222")]
    #[arg(value_name = "URLS", help_heading = "Connection")]
    server: String,
    /// File with an nkey seed
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Connection")]
    nkey: Option<PathBuf>,
    /// Connect with TLS, using ca.crt from this directory, and tls.crt and tls.key for mutual TLS
    #[arg(long, value_name = "DIR", value_parser = home::path(), help_heading = "Connection")]
    tls_dir: Option<PathBuf>,
    /// Begin with the TLS handshake, for nodes with --tls-handshake-first
    #[arg(long, help_heading = "Connection")]
    tls_first: bool,
    /// How long to retry a request while the cluster is unavailable
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    #[arg(help_heading = "Connection")]
    pub(super) retry_for: Duration,
}

impl RedriveArgs {
    pub(super) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let settings = Settings { nkey_file: self.nkey.clone(), tls_first: self.tls_first, ..Settings::default() };
        endpoint("--server", &self.server, "--tls-dir", self.tls_dir.as_deref(), settings)
    }

    pub(super) fn redirect(&self) -> anyhow::Result<Option<Redirect>> {
        let Some(to) = &self.to else { return Ok(None) };
        let filter = self.subject.as_deref().unwrap_or(">");
        let redirect = Redirect::new(filter, to);
        redirect.map(Some).map_err(|why| anyhow!("--to: cannot map the subjects {filter} to {to:?}: {why}"))
    }

    /// The first selected sequence after `after`.
    pub(super) fn next_seq(&self, after: u64) -> Option<u64> {
        let next = after.checked_add(1)?;
        if self.seq.is_empty() {
            return Some(next);
        }
        self.seq.iter().filter(|range| *range.end() >= next).map(|range| next.max(*range.start())).min()
    }

    pub(super) fn has_seq(&self, seq: u64) -> bool {
        self.seq.is_empty() || self.seq.iter().any(|range| range.contains(&seq))
    }

    /// The reader has already applied the subject filter.
    pub(super) fn selects(&self, letter: &Letter) -> bool {
        self.stream.as_ref().is_none_or(|stream| *stream == letter.stream)
            && self.consumer.as_ref().is_none_or(|consumer| *consumer == letter.consumer)
            && (self.reason.is_empty() || self.reason.contains(&letter.reason))
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    let expected = "expected a name of 1 to 255 bytes, without white space, '.', '*', '>' or slashes";
    if subject::is_valid_name(text) { Ok(text.to_owned()) } else { Err(expected) }
}

fn filter(text: &str) -> Result<String, &'static str> {
    let expected = "expected a subject filter, such as orders.*";
    if subject::is_valid(text.as_bytes()) { Ok(text.to_owned()) } else { Err(expected) }
}

fn range(text: &str) -> Result<RangeInclusive<u64>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let last = if last.is_empty() { Ok(u64::MAX) } else { last.parse::<u64>() };
    match (first.parse::<u64>(), last) {
        (Ok(first), Ok(last)) if (1..=last).contains(&first) => Ok(first..=last),
        _ => Err("expected a sequence from 1 on, or a range such as 10-20 or 100-"),
    }
}
