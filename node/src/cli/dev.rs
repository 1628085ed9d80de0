//! `headwater dev`: runs a local cluster and reconciles it with manifests, without Kubernetes.

mod dry_run;
pub(crate) mod keeper;
mod kinds;
pub(crate) mod manifests;
mod progress;
mod server_rules;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use headwater_core::backoff::Backoff;
use headwater_manifest::Sources;
use headwater_protocol::count::counted;

use self::keeper::Keeper;
use self::manifests::{ManifestFiles, Manifests};
use super::home;
use super::local::LocalCluster;
use crate::cli::planner::{AdminClient, Fleet, Member, Reconciler};

/// How often the manifest files and the child processes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the streams are reconciled while all of them are in sync.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// How long the nodes have to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long they have to stop. A node's own grace period is 25 s, and it usually needs a fraction of a second.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a stop waits for the fence to be released. If that fails, the next start takes the fence over anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first and the longest delay before a node that has exited is restarted.
const RESTART_PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Running for this long resets the delay.
const STABLE: Duration = Duration::from_secs(60);

/// Arguments of `headwater dev`.
#[derive(clap::Args)]
pub(crate) struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5), help_heading = "Cluster")]
    nodes: u16,
    /// Client port of the first node; its HTTP port is 4000 higher and its cluster port 2000 higher. Further nodes use
    /// consecutive ports
    #[arg(long, default_value_t = 4222, value_parser = clap::value_parser!(u16).range(1..=61_000))]
    #[arg(help_heading = "Cluster")]
    port: u16,
    /// Data directory [default: headwater/dev in the user's data directory]
    #[arg(long, value_name = "DIR", value_parser = home::path(), help_heading = "Cluster")]
    dir: Option<PathBuf>,
    /// File or directory of Stream, Consumer, KeyValue and ObjectStore manifests, reloaded on change, or `-` for
    /// standard input; repeatable. While any manifest is invalid, none is applied: the cluster does not start or, if it
    /// is running, keeps its streams unchanged
    #[arg(short, long = "file", alias = "filename", value_name = "FILE", num_args = 1.., value_parser = home::path())]
    #[arg(help_heading = "Manifests")]
    file: Vec<PathBuf>,
    /// Also read the subdirectories of a directory
    #[arg(short = 'R', long, requires = "file", help_heading = "Manifests")]
    recursive: bool,
    /// Validate the manifests and exit, without starting nodes
    #[arg(long, requires = "file", help_heading = "Manifests")]
    dry_run: bool,
    /// Print the result of --dry-run as JSON
    #[arg(long, requires = "dry_run", help_heading = "Manifests")]
    json: bool,
}

pub(crate) async fn run(args: DevArgs) -> anyhow::Result<ExitCode> {
    // Before the signal handlers, so that Ctrl-C ends a wait for standard input.
    let mut files = ManifestFiles::new(Sources::new(args.file, args.recursive), args.nodes.into());
    let manifests = files.changed().unwrap_or_default();
    if args.dry_run || manifests.has_errors() {
        return Ok(dry_run::report(&manifests, args.json));
    }
    let stop = headwater_server::boot::stop_signal()?;
    let dir = match args.dir {
        Some(dir) => dir,
        None => default_dir()?,
    };
    std::fs::create_dir_all(&dir)
        .map_err(|error| anyhow!("--dir {}: cannot create it: {error}; choose a writable directory", dir.display()))?;
    same_size(&dir, args.nodes)?;
    let mut cluster = LocalCluster::new(args.nodes, args.port, &dir, false)?;
    let client = AdminClient::new(None)?;

    let mut keeper = Keeper::new(reconciler(&cluster, &client, "headwater-dev"));

    let outcome = tokio::select! {
        result = supervise(&mut cluster, &client, &dir, &mut keeper, files, manifests) => result,
        () = stop.cancelled() => {
            println!("\nstopping");
            Ok(())
        }
    };
    // The nodes are stopped even if they no longer answer.
    let _released_or_late = tokio::time::timeout(RELEASE_TIMEOUT, keeper.release()).await;
    cluster.stop(STOP_TIMEOUT).await;
    outcome?;
    println!("stopped; the data stays in {}", dir.display());
    Ok(ExitCode::SUCCESS)
}

/// Starts the nodes, restarts those that exit, and reconciles the streams. Returns only with an error.
async fn supervise(
    cluster: &mut LocalCluster,
    client: &AdminClient,
    dir: &Path,
    keeper: &mut Keeper,
    mut files: ManifestFiles,
    first: Manifests,
) -> anyhow::Result<()> {
    cluster.start()?;
    wait_until_ready(cluster, client).await?;
    print_header(cluster, dir);

    let mut backoffs: Vec<RestartBackoff> = cluster.nodes.iter().map(|_| RestartBackoff::default()).collect();
    set_manifests(keeper, first);
    let mut reconciled_at: Option<Instant> = None;
    loop {
        restart_exited(cluster, &mut backoffs)?;
        if let Some(changed) = files.changed() {
            println!("manifests changed");
            set_manifests(keeper, changed);
            reconciled_at = None;
        }
        if reconciled_at.is_none_or(|at| !keeper.is_done() || at.elapsed() >= IDLE_INTERVAL) {
            for line in keeper.reconcile().await {
                println!("{line}");
            }
            reconciled_at = Some(Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn set_manifests(keeper: &mut Keeper, manifests: Manifests) {
    for remark in &manifests.remarks {
        println!("{}: {remark}", remark.severity());
    }
    if manifests.has_errors() {
        // A half-written file must not look like one that no longer wants its streams.
        println!("nothing was changed; fix the errors and save again");
        return;
    }
    for line in keeper.set(manifests.streams).into_iter().chain(keeper.set_consumers(manifests.consumers)) {
        println!("{line}");
    }
}

/// The reconciler of a local cluster.
///
/// `holder` does not identify the process, so that a restart after a crash renews the previous process's fence instead
/// of waiting for it to expire. That is safe because there is never a second holder: the nodes are children of this
/// process, and exit with it.
pub(crate) fn reconciler(cluster: &LocalCluster, client: &AdminClient, holder: &str) -> Reconciler {
    Reconciler::new(Fleet::new(client.clone(), members(cluster), holder.to_owned()))
}

pub(crate) fn members(cluster: &LocalCluster) -> Vec<Member> {
    cluster.nodes.iter().map(|n| Member { name: n.name.clone(), url: n.admin_url() }).collect()
}

/// Waits until every node accepts clients and knows all the others. Fails if one of them exits.
pub(crate) async fn wait_until_ready(cluster: &mut LocalCluster, client: &AdminClient) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        if let Some((name, status)) = cluster.ended().into_iter().next() {
            bail!("node {name} exited during startup: {status}; see its log");
        }
        let mut missing = Vec::new();
        for node in &cluster.nodes {
            let url = node.admin_url();
            let known = client.members(&url).await.map_or(0, |members| members.len());
            if known < cluster.nodes.len() || !client.is_ready(&url).await {
                missing.push(node.name.clone());
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!("{} did not become ready in {} s; see the logs", missing.join(", "), START_TIMEOUT.as_secs());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn print_header(cluster: &LocalCluster, dir: &Path) {
    let clients: Vec<String> = cluster.nodes.iter().map(super::local::LocalNode::client_url).collect();
    let admins: Vec<String> = cluster.nodes.iter().map(super::local::LocalNode::admin_url).collect();
    let (Some(client), Some(admin)) = (clients.first(), admins.first()) else { return };
    println!(
        "Headwater {}: {} on this machine. Ctrl-C stops; the data stays.",
        env!("CARGO_PKG_VERSION"),
        counted(clients.len(), "node")
    );
    println!();
    println!("  clients  {}", clients.join(","));
    println!("  admin    {}", admins.join(" "));
    println!("  console  {admin}/ui");
    println!("  data     {}", dir.display());
    println!();
    println!("  nats --server {client} stream ls");
    println!("  headwater recovery --url {admin} --watch");
    println!();
}

/// The exponential backoff between the restarts of one node.
#[derive(Default)]
struct RestartBackoff {
    started: Option<Instant>,
    pauses: Option<Backoff>,
    due: Option<Instant>,
}

impl RestartBackoff {
    /// Records that the node has exited, and returns the delay before its restart.
    fn ended(&mut self, now: Instant) -> Duration {
        let was_stable = self.started.is_none_or(|at| now.duration_since(at) >= STABLE);
        self.pauses.take_if(|_| was_stable);
        let pause = self.pauses.get_or_insert(RESTART_PAUSE).advance();
        self.due = Some(now + pause);
        pause
    }

    /// Whether the restart is due. If so, it counts as done.
    fn is_due(&mut self, now: Instant) -> bool {
        let due = self.due.is_some_and(|at| at <= now);
        if due {
            self.due = None;
            self.started = Some(now);
        }
        due
    }
}

fn restart_exited(cluster: &mut LocalCluster, backoffs: &mut [RestartBackoff]) -> anyhow::Result<()> {
    let now = Instant::now();
    for (name, status) in cluster.ended() {
        let backoff = cluster.nodes.iter().zip(backoffs.iter_mut()).find(|(node, _)| node.name == name);
        if let Some((_, backoff)) = backoff {
            let pause = backoff.ended(now);
            println!("{name} exited ({status}); restarting it in {} s", pause.as_secs());
        }
    }
    for (i, backoff) in backoffs.iter_mut().enumerate() {
        if backoff.is_due(now) {
            cluster.start_node(i)?;
        }
    }
    Ok(())
}

fn default_dir() -> anyhow::Result<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute("XDG_DATA_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".local/share")))
        .map(|data| data.join("headwater/dev"))
        .context("neither XDG_DATA_HOME nor HOME is set: name a directory with --dir")
}

/// Rejects a directory of another number of nodes: one node of three, for example, would have no quorum.
fn same_size(dir: &Path, nodes: u16) -> anyhow::Result<()> {
    let found = (1..=u16::from(u8::MAX)).take_while(|i| dir.join(format!("n{i}")).is_dir()).count();
    if found > 0 && found != usize::from(nodes) {
        bail!("{} holds the data of {}: use --nodes {found}, or another --dir", dir.display(), counted(found, "node"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restart_delay_doubles_while_a_node_keeps_crashing() {
        let (mut backoff, start) = (RestartBackoff::default(), Instant::now());
        let mut now = start;
        let mut pauses = Vec::new();
        for _ in 0..7 {
            pauses.push(backoff.ended(now).as_secs());
            assert!(!backoff.is_due(now));
            now += Duration::from_secs(30);
            assert!(backoff.is_due(now) && !backoff.is_due(now));
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(backoff.ended(now + STABLE).as_secs(), 1, "a stable run resets the delay");
    }

    #[test]
    fn data_of_another_number_of_nodes_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(same_size(dir.path(), 3).is_ok());
        for name in ["n1", "n2", "n3"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert!(same_size(dir.path(), 3).is_ok());
        let why = same_size(dir.path(), 1).unwrap_err().to_string();
        assert!(why.contains("--nodes 3"), "{why}");
    }
}
