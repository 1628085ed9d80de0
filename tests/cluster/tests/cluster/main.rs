//! Real node processes, killed, paused, wiped and reconfigured under load.
//!
//! A test that needs root, loop devices or network namespaces fails without them. `.config/nextest.toml` lists those
//! tests, and says how many tests run side by side.
//!
//! `make test` runs one test of each kind of fault, and leaves the permutations to the simulator. `make soak` runs them
//! here too: the cases behind [`is_long`] and [`permutations`], and the tests that `.config/nextest.toml` leaves out,
//! which are a few whole files and every test whose name ends in `_long`.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use headwater_cluster_tests::is_long;

use self::crashes::{power, soak};

mod crashes;
mod disks;
mod floods;
mod operations;
mod releases;
mod replication;
mod streams;

/// Runs one test on a runtime of its own, and panics with its error, so that the cluster's
/// directory is kept: the cluster must be dropped while panicking.
fn run(test: impl AsyncFnOnce(&mut headwater_cluster_tests::Cluster) -> anyhow::Result<()>) {
    run_on(headwater_cluster_tests::Cluster::start(), test);
}

/// A cluster of one node, for [`run_on`].
async fn one_node() -> anyhow::Result<headwater_cluster_tests::Cluster> {
    let mut cluster = headwater_cluster_tests::Cluster::prepare(1)?;
    cluster.start_all().await?;
    Ok(cluster)
}

/// The timeout for each round of a test, over twice what any needs. A test that exceeds it has hung.
const ROUND_TIMEOUT: Duration = Duration::from_secs(300);

/// As [`run`], on the cluster that `start` creates.
fn run_on(
    start: impl Future<Output = anyhow::Result<headwater_cluster_tests::Cluster>>,
    test: impl AsyncFnOnce(&mut headwater_cluster_tests::Cluster) -> anyhow::Result<()>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut cluster = start.await.unwrap_or_else(|error| panic!("{error:#}"));
        let limit = ROUND_TIMEOUT * (power::rounds() + soak::rounds() + if is_long() { 24 } else { 0 });
        let ended = tokio::time::timeout(limit, test(&mut cluster)).await;
        let ended = ended.unwrap_or_else(|_| Err(anyhow::anyhow!("still running after {limit:?}")));
        if let Err(error) = ended.and_then(|()| nobody_panicked(&cluster)) {
            let logs: Vec<_> = cluster
                .nodes()
                .iter()
                .map(|node| format!("--- log of {} ends:\n{}", node.name(), node.log_tail()))
                .collect();
            panic!("{error:#}\n{}", logs.join("\n"));
        }
    });
}

/// A node survives a panic in openraft by reopening the group, so only its log shows one.
fn nobody_panicked(cluster: &headwater_cluster_tests::Cluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let log = node.log_text();
        let panic: Vec<_> = log.lines().skip_while(|line| !line.contains("panicked at")).take(3).collect();
        anyhow::ensure!(panic.is_empty(), "{}: {}", node.name(), panic.join("\n"));
    }
    Ok(())
}

/// The first `short` of `all`, or all of them in the long form.
fn permutations<T, const N: usize>(short: usize, all: [T; N]) -> impl Iterator<Item = T> {
    all.into_iter().take(if is_long() { N } else { short })
}

/// Corrupts a byte of a file. A second call undoes it.
fn flip_bit(path: &Path, at: u64) -> anyhow::Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], at)?)
}

async fn sleep(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// A killed node must be recovered within this time of its restart.
const RECOVERED: Duration = Duration::from_secs(10);
/// Writes must resume within this time of the leader's death. nats-server's elections take longer.
fn resumed(cluster: &headwater_cluster_tests::Cluster) -> Duration {
    Duration::from_secs(if cluster.is_headwater() { 5 } else { 20 })
}
