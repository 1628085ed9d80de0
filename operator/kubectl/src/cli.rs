//! Command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

/// Inspect and operate Headwater clusters and streams.
#[derive(Debug, Parser)]
#[command(name = "kubectl-headwater", bin_name = "kubectl headwater", version, about, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) place: Place,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The namespace, the context and whom to impersonate. All other settings come from the kubeconfig.
#[derive(Args, Clone, Debug)]
pub(crate) struct Place {
    /// Namespace (default: the context's)
    #[arg(short, long, global = true, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    /// Kubeconfig context (default: the current one)
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// User or service account to impersonate
    #[arg(long = "as", global = true, value_name = "USER")]
    pub(crate) as_user: Option<String>,
    /// Group to impersonate; repeatable
    #[arg(long, global = true, value_name = "GROUP", requires = "as_user")]
    pub(crate) as_group: Vec<String>,
}

impl Place {
    /// The flags that make kubectl use the same API server with the same rights.
    pub(crate) fn kubectl_flags(&self) -> Vec<String> {
        let context = self.context.iter().map(|context| format!("--context={context}"));
        let user = self.as_user.iter().map(|user| format!("--as={user}"));
        context.chain(user).chain(self.as_group.iter().map(|group| format!("--as-group={group}"))).collect()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List clusters, streams, buckets and consumers, and what each is waiting for
    Status(ListArgs),
    /// Show the recovery progress and the last recovery of every replica
    Recovery(RecoveryArgs),
    /// Explain why objects are unhealthy or blocked
    WhyBlocked(ListArgs),
    /// List the streams that no object owns: those of clients, and those whose object is gone
    Unowned(crate::unowned::UnownedArgs),
    /// Preview, pause or resume a rolling restart
    Roll(RollArgs),
    /// Follow changes as they roll out
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Say what applying manifests would do; changes nothing
    Plan(crate::plan::PlanArgs),
    /// Replace a pod whose Kubernetes node is dead or whose store is unusable, keeping its old volume
    Replace(crate::replace::ReplaceArgs),
    /// Open the web console of a cluster
    Console(crate::console::ConsoleArgs),
    /// Transfer leadership of a stream, or of every group that a node leads
    TransferLeader(TransferArgs),
    /// Delete an R1 stream whose volume is lost, so that it can be recreated empty
    DiscardLost(crate::discard_lost::DiscardLostArgs),
    /// Convert NACK manifests (jetstream.nats.io) to Headwater manifests
    Convert(ConvertArgs),
    /// Print a shell completion script
    Completions {
        /// Shell that will load the script
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Wait until streams, buckets and clusters match their specs, and show the progress
    Status(crate::rollout::StatusArgs),
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wide {
    /// Include all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Output {
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl Output {
    pub(crate) fn choose(self, text: String, json: &serde_json::Value) -> String {
        if self.json { format!("{json}\n") } else { text }
    }
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) wide: Wide,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Debug)]
pub(crate) struct RecoveryArgs {
    /// Show only this object: a Stream's name, keyvalue/NAME or objectstore/NAME
    #[arg(value_name = "STREAM")]
    pub(crate) stream: Option<String>,
    #[command(flatten)]
    pub(crate) wide: Wide,
    /// List the last recoveries of the object's replicas, oldest first, as their nodes remember them
    #[arg(long, requires = "stream", conflicts_with_all = ["watch", "all_namespaces"])]
    pub(crate) history: bool,
    /// Show every change until all replicas have recovered
    #[arg(short, long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Debug)]
pub(crate) struct RollArgs {
    /// StreamCluster name
    #[arg(default_value = headwater_crds::DEFAULT_CLUSTER, value_name = "CLUSTER")]
    pub(crate) cluster: String,
    #[command(flatten)]
    pub(crate) what: RollWhat,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Copy, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct RollWhat {
    /// Print the restart order and what the next restart is waiting for; changes nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Restart no more pods until resumed
    #[arg(long)]
    pub(crate) pause: bool,
    /// Resume a paused rolling restart
    #[arg(long)]
    pub(crate) resume: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TransferArgs {
    /// Stream name
    #[arg(value_name = "STREAM", required_unless_present = "from", conflicts_with = "from")]
    pub(crate) stream: Option<String>,
    /// New leader (default: the most up-to-date replica)
    #[arg(long, value_name = "NODE", conflicts_with = "from")]
    pub(crate) to: Option<String>,
    /// Move all leadership, including the catalog's, off this node and keep it off for one minute
    #[arg(long, value_name = "NODE")]
    pub(crate) from: Option<String>,
    /// StreamCluster of the --from node
    #[arg(long, value_name = "NAME", default_value = headwater_crds::DEFAULT_CLUSTER)]
    pub(crate) cluster: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Debug)]
pub(crate) struct ConvertArgs {
    /// Manifest files or directories, or `-` for standard input; accepts the output of
    /// `kubectl get streams.jetstream.nats.io -A -o yaml`
    #[arg(value_name = "FILE", required_unless_present = "filename")]
    pub(crate) file: Vec<PathBuf>,
    /// Same as FILE, in kubectl's spelling; repeatable
    #[arg(short, long, value_name = "FILE")]
    pub(crate) filename: Vec<PathBuf>,
    /// Also read the subdirectories of a directory
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// StreamCluster that the converted streams refer to
    #[arg(long, default_value = headwater_crds::DEFAULT_CLUSTER, value_name = "NAME")]
    pub(crate) cluster: String,
    /// Drop objects and fields that have no counterpart, even if that changes behavior
    #[arg(long)]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_roll_is_shown_or_paused_or_resumed() {
        let parse = |args: &[&str]| Cli::try_parse_from([&["kubectl-headwater"], args].concat());
        assert!(parse(&["roll", "--dry-run", "-n", "shop"]).is_ok());
        assert!(parse(&["roll", "main", "--pause"]).is_ok());
        for wrong in [
            &["roll"][..],
            &["roll", "--pause", "--resume"],
            &["rollout", "status", "orders", "-l", "a=b"],
            &["rollout", "status", "orders", "-A"],
            &["rollout", "status", "--timeout", "5"],
            &["plan"],
            &["plan", "-f", "a.yaml", "--force-conflicts"],
            &["transfer-leader"],
            &["transfer-leader", "s", "--from", "n"],
        ] {
            assert!(parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
