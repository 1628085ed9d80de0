//! Command line: the subcommands, and the check that reports every bad value at once.

use std::net::SocketAddr;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// The name of the leader-election Lease of operators that watch all namespaces.
pub(crate) const LEASE_NAME: &str = "headwater-operator";
/// The name of the Lease of operators that watch only the Lease's own namespace.
const LOCAL_LEASE_NAME: &str = "headwater-operator-local";

/// The name of the Lease of an operator that watches one namespace (`is_local`) or all. The two kinds must not share a
/// Lease: whenever a local operator won it, all other namespaces would have no operator.
pub(crate) fn lease_name(is_local: bool) -> &'static str {
    if is_local { LOCAL_LEASE_NAME } else { LEASE_NAME }
}

/// The image of the operator's own version, which also contains the node.
const DEFAULT_NODE_IMAGE: &str = concat!("headwater:", env!("CARGO_PKG_VERSION"));

/// Headwater's Kubernetes operator.
#[derive(Debug, Parser)]
#[command(name = "headwater-operator", version, about, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Reconcile all headwater.dev objects
    Run(RunArgs),
    /// Print the CustomResourceDefinitions as YAML
    Crds,
    /// Print a shell completion script
    Completions {
        /// Shell that will load the script
        shell: clap_complete::Shell,
    },
}

/// Flags of `run` as typed. [`RunArgs::validate`] turns them into [`Settings`].
#[derive(Args, Debug, Clone)]
pub(crate) struct RunArgs {
    /// Namespace to watch, or `all`
    #[arg(long, env = "HEADWATER_NAMESPACE", default_value = "all", value_name = "NS|all")]
    pub(crate) namespace: String,
    /// Namespace of the leader-election Lease; always NS with --namespace NS (default: the operator's namespace)
    #[arg(long, env = "HEADWATER_LEASE_NAMESPACE", value_name = "NS")]
    pub(crate) lease_namespace: Option<String>,
    /// Listen address for /healthz, /readyz and /metrics
    #[arg(long, env = "HEADWATER_HTTP", default_value = "127.0.0.1:9090", value_name = "ADDR")]
    pub(crate) http: String,
    /// Name of this process in the Lease and in events (default: host name, process id and start time)
    #[arg(long, env = "HEADWATER_IDENTITY", value_name = "NAME")]
    pub(crate) identity: Option<String>,
    /// Node image for StreamClusters that do not set spec.image
    #[arg(long, env = "HEADWATER_NODE_IMAGE", default_value = DEFAULT_NODE_IMAGE, value_name = "IMAGE")]
    pub(crate) node_image: String,
    /// Seconds between reconciles of an idle object (5 to 3600)
    #[arg(long, env = "HEADWATER_RESYNC_SECONDS", default_value = "20", value_name = "SECONDS")]
    pub(crate) resync_seconds: String,
    /// Log format; json writes one object per line
    #[arg(long, env = "HEADWATER_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
    /// Seconds after which a reconcile is cancelled, for tests
    #[arg(long, hide = true, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) reconcile_timeout_seconds: Option<u64>,
}

/// Shape of the log on standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// The checked configuration of `run`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// `None` watches every namespace.
    pub(crate) namespace: Option<String>,
    /// `None` leaves the choice to the kubeconfig's or the pod's own namespace.
    pub(crate) lease_namespace: Option<String>,
    pub(crate) http: SocketAddr,
    pub(crate) identity: String,
    pub(crate) node_image: String,
    pub(crate) resync_s: u64,
    /// `None` leaves each controller its own deadline.
    pub(crate) reconcile_timeout_s: Option<u64>,
    pub(crate) log_format: LogFormat,
}

impl RunArgs {
    /// Checks every flag and returns all problems, one a line and each with the flag's name.
    ///
    /// # Errors
    /// The list of problems, never empty.
    pub(crate) fn validate(&self) -> Result<Settings, Vec<String>> {
        let mut problems = Vec::new();
        let namespace = match self.namespace.as_str() {
            "all" => None,
            name => {
                check_label(name, "--namespace", &mut problems);
                Some(name.to_owned())
            }
        };
        match (&namespace, &self.lease_namespace) {
            // Operators that watch the same namespace must share a Lease, or they would take its clusters from each
            // other.
            (Some(watched), Some(name)) if name != watched => {
                problems.push(format!(
                    "--lease-namespace: leave it out; the Lease must be in the watched namespace {watched:?}"
                ));
            }
            (None, Some(name)) => check_label(name, "--lease-namespace", &mut problems),
            _ => {}
        }
        let http = self.http.parse::<SocketAddr>().unwrap_or_else(|_| {
            problems.push(format!("--http: {:?} is not an address such as 127.0.0.1:9090", self.http));
            SocketAddr::from(([127, 0, 0, 1], 0))
        });
        let identity = self.identity.clone().unwrap_or_else(default_identity);
        if identity.is_empty() || identity.len() > 128 || identity.chars().any(|c| c.is_control() || c.is_whitespace())
        {
            problems.push("--identity: must be 1 to 128 characters without spaces".to_owned());
        }
        if self.node_image.is_empty() || self.node_image.chars().any(char::is_whitespace) {
            problems.push(format!("--node-image: {:?} is not an image such as {DEFAULT_NODE_IMAGE}", self.node_image));
        }
        let resync_s = self.resync_seconds.parse::<u64>().unwrap_or(0);
        if !(5..=3600).contains(&resync_s) {
            problems.push(format!("--resync-seconds: {:?} is not a whole number from 5 to 3600", self.resync_seconds));
        }
        if problems.is_empty() {
            Ok(Settings {
                namespace,
                lease_namespace: self.lease_namespace.clone(),
                http,
                identity,
                node_image: self.node_image.clone(),
                resync_s,
                reconcile_timeout_s: self.reconcile_timeout_seconds,
                log_format: self.log_format,
            })
        } else {
            Err(problems)
        }
    }
}

/// A namespace is an RFC 1123 label.
fn check_label(name: &str, flag: &str, problems: &mut Vec<String>) {
    let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    let edge = |c: Option<&u8>| c.is_some_and(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    let bytes = name.as_bytes();
    if bytes.len() > 63 || !bytes.iter().all(|c| inner(*c)) || !edge(bytes.first()) || !edge(bytes.last()) {
        problems
            .push(format!("{flag}: {name:?} is not a namespace name (lower-case letters, digits and '-', at most 63)"));
    }
}

/// Unique for each process start, so that a restarted operator never mistakes its predecessor's Lease for its own.
fn default_identity() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_str().unwrap_or_default();
    let host = if host.is_empty() { "operator" } else { host };
    let started = jiff::Timestamp::now().as_millisecond();
    format!("{host}-{}-{started:x}", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(namespace: &str, http: &str, resync: &str) -> RunArgs {
        RunArgs {
            namespace: namespace.to_owned(),
            lease_namespace: None,
            http: http.to_owned(),
            identity: Some("me".to_owned()),
            node_image: DEFAULT_NODE_IMAGE.to_owned(),
            resync_seconds: resync.to_owned(),
            log_format: LogFormat::Text,
            reconcile_timeout_seconds: None,
        }
    }

    #[test]
    fn all_bad_flags_are_reported_at_once() {
        let mut bad = args("Not_A_Name", "nowhere", "0");
        bad.lease_namespace = Some("-x".to_owned());
        bad.identity = Some("two words".to_owned());
        bad.node_image = String::new();
        let problems = bad.validate().unwrap_err();
        let flags: Vec<_> = problems.iter().map(|p| p.split(':').next().unwrap()).collect();
        assert_eq!(
            flags,
            ["--namespace", "--lease-namespace", "--http", "--identity", "--node-image", "--resync-seconds"]
        );
    }

    #[test]
    fn all_means_every_namespace_and_a_name_means_that_one() {
        assert_eq!(args("all", "127.0.0.1:1", "20").validate().unwrap().namespace, None);
        let one = args("team-a", "[::1]:1", "20").validate().unwrap();
        assert_eq!(one.namespace.as_deref(), Some("team-a"));
    }

    #[test]
    fn the_lease_of_a_namespaced_operator_must_be_in_that_namespace() {
        let mut local = args("team-a", "127.0.0.1:1", "20");
        local.lease_namespace = Some("team-a".to_owned());
        assert!(local.validate().is_ok());
        local.lease_namespace = Some("ops".to_owned());
        assert!(local.validate().unwrap_err()[0].starts_with("--lease-namespace: leave it out"));
        local.namespace = "all".to_owned();
        assert_eq!(local.validate().unwrap().lease_namespace.as_deref(), Some("ops"));
    }

    #[test]
    fn the_default_identity_is_valid() {
        let mut settings = args("all", "127.0.0.1:1", "20");
        settings.identity = None;
        assert!(settings.validate().is_ok());
    }
}
