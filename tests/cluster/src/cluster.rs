//! A cluster of node processes.

mod faults;
mod members;
mod streams;

use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use async_nats::{Client, jetstream};
use futures::future::{Either, select};
use serde_json::json;
use tempfile::TempDir;

use crate::cgroup::Cgroup;
use crate::client::{api, connect};
use crate::networks::Networks;
use crate::node::{Build, Node};
use crate::ports::free_port;
use crate::power_disk::{COMMITS, PowerDisk, SYNCS_ONLY};
use crate::server::{Ports, Server};
use crate::small_disk::SmallDisk;

pub use self::streams::DIRECT_VIEWS;

/// Measures elapsed time and checks it against a limit.
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts measuring.
    pub fn start() -> Stopwatch {
        Stopwatch(Instant::now())
    }

    /// Returns the elapsed time.
    ///
    /// # Errors
    /// If more than `limit` has passed.
    pub fn within(&self, limit: Duration, what: &str) -> anyhow::Result<Duration> {
        let took = self.0.elapsed();
        ensure!(took <= limit, "{what} took {took:.1?}, the limit is {limit:?}");
        Ok(took)
    }
}

/// Nodes, indexed from 0.
pub struct Cluster {
    server: Server,
    nodes: Vec<Node>,
    /// Dropped after the processes that use them.
    disks: Vec<SmallDisk>,
    power: Vec<PowerDisk>,
    networks: Option<Networks>,
    dir: Option<TempDir>,
    pub(crate) http: reqwest::Client,
}

impl Cluster {
    /// Starts three nodes and waits until JetStream answers.
    ///
    /// # Errors
    /// If there's no binary to test, or the cluster doesn't come up within 30 s.
    pub async fn start() -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(3)?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Directories and ports for `count` nodes; none is started.
    ///
    /// # Errors
    /// If there's no binary to test, no port or no directory.
    pub fn prepare(count: usize) -> anyhow::Result<Cluster> {
        Cluster::prepare_of(Server::find()?, false, count)
    }

    /// As [`Cluster::prepare`], for the given server. With `always`, nats-server fsyncs before each ack.
    ///
    /// # Errors
    /// If there's no port or no directory.
    pub fn prepare_of(server: Server, always: bool, count: usize) -> anyhow::Result<Cluster> {
        Cluster::prepare_below(&std::env::temp_dir(), server, always, count)
    }

    /// Prepares one node for each cgroup. The stores are in `/var/tmp`, because a file in a tmpfs would count as
    /// memory.
    ///
    /// # Errors
    /// As [`Cluster::prepare`].
    pub fn in_cgroups(cgroups: &[Cgroup]) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare_below(Path::new("/var/tmp"), Server::find()?, false, cgroups.len())?;
        cluster.nodes.iter_mut().zip(cgroups).for_each(|(node, cgroup)| node.cgroup_procs = Some(cgroup.procs()));
        Ok(cluster)
    }

    fn prepare_below(parent: &Path, server: Server, always: bool, count: usize) -> anyhow::Result<Cluster> {
        let dir = tempfile::Builder::new().prefix("headwater-cluster-").tempdir_in(parent)?;
        let ports: Vec<Ports> = (0..count)
            .map(|_| {
                let host = Ipv4Addr::LOCALHOST;
                Ok(Ports { host, client: free_port()?, http: free_port()?, cluster: free_port()? })
            })
            .collect::<anyhow::Result<_>>()?;
        let nodes =
            (0..count).map(|i| Node::new(i, ports.clone(), dir.path().join(format!("n{}", i + 1)), always)).collect();
        Ok(Cluster {
            server,
            nodes,
            disks: Vec::new(),
            power: Vec::new(),
            networks: None,
            dir: Some(dir),
            http: reqwest::Client::new(),
        })
    }

    /// Prepares `count` nodes, of which the first `initial_members` bootstrap the cluster. Only those are in `--peers`,
    /// so that the others can join and leave. None is started.
    ///
    /// # Errors
    /// As [`Cluster::prepare`].
    pub fn bootstrapped_by(initial_members: usize, count: usize) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(count)?;
        for node in &mut cluster.nodes {
            node.initial_members = initial_members;
        }
        Ok(cluster)
    }

    /// Three nodes, each with a network of its own. Needs root.
    ///
    /// # Errors
    /// As [`Cluster::start`], or if there can't be such networks.
    pub async fn on_networks() -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare_networks()?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// As [`Cluster::on_networks`], but the nodes find each other by host name, as in Kubernetes.
    ///
    /// # Errors
    /// As [`Cluster::on_networks`].
    pub async fn on_named_networks() -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare_networks()?;
        cluster.set_dns(&[0, 1, 2])?;
        for node in &mut cluster.nodes {
            node.by_name = true;
        }
        cluster.start_all().await?;
        Ok(cluster)
    }

    fn prepare_networks() -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(3)?;
        let networks = Networks::new(cluster.nodes.len())?;
        for node in &mut cluster.nodes {
            node.namespace = Some(networks.namespace(node.index));
            for (i, ports) in node.ports.iter_mut().enumerate() {
                ports.host = networks.address(i);
            }
        }
        cluster.networks = Some(networks);
        Ok(cluster)
    }

    /// Three nodes, each with its store on a file system of `bytes`. Needs root.
    ///
    /// # Errors
    /// As [`Cluster::start`], or if one can't be mounted.
    pub async fn on_small_disks(bytes: u64) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(3)?;
        cluster.disks =
            cluster.nodes.iter().map(|node| SmallDisk::mount(&node.store(), bytes)).collect::<Result<_, _>>()?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Three nodes, each with its WAL on a tmpfs of `bytes`, which is its [disk](Cluster::disk). Needs root.
    ///
    /// # Errors
    /// As [`Cluster::start`], or if one can't be mounted.
    pub async fn with_wal_volumes(bytes: u64) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(3)?;
        cluster.add_wal_volumes(bytes)?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Gives all nodes' next processes such a volume.
    ///
    /// # Errors
    /// If one can't be mounted.
    pub fn add_wal_volumes(&mut self, bytes: u64) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            self.disks.push(SmallDisk::mount(&node.wal_volume(), bytes)?);
            node.env.push(("HEADWATER_WAL_DIR", node.wal_volume().display().to_string()));
        }
        Ok(())
    }

    /// `count` nodes, each with its store on an image of `bytes` whose power can be cut. Needs root.
    ///
    /// # Errors
    /// As [`Cluster::start`], or if one can't be mounted.
    pub async fn on_power_disks(count: usize, bytes: u64) -> anyhow::Result<Cluster> {
        Cluster::prepare(count)?.mount_power_disks(bytes, SYNCS_ONLY).await
    }

    /// Starts three nodes of `server` as [`Cluster::on_power_disks`] does, but with ext4's default commit interval, for
    /// a fair comparison of the servers. With `always`, nats-server fsyncs before each ack.
    ///
    /// # Errors
    /// As [`Cluster::on_power_disks`].
    pub async fn for_comparison(server: Server, always: bool, bytes: u64) -> anyhow::Result<Cluster> {
        Cluster::prepare_of(server, always, 3)?.mount_power_disks(bytes, COMMITS).await
    }

    /// As [`Cluster::on_power_disks`], on three file systems of this kind. Every process has its own mount namespace,
    /// as in a container.
    ///
    /// # Errors
    /// As [`Cluster::on_power_disks`].
    pub async fn in_containers(file_system: &str, bytes: u64) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(3)?;
        for node in &mut cluster.nodes {
            node.in_container = true;
            let mut mkfs = Command::new(format!("mkfs.{file_system}"));
            cluster.power.push(PowerDisk::format(&node.store(), bytes, &mut mkfs, "noatime".to_owned())?);
        }
        cluster.start_all().await?;
        Ok(cluster)
    }

    async fn mount_power_disks(mut self, bytes: u64, commit: u32) -> anyhow::Result<Cluster> {
        let mount = |node: &Node| PowerDisk::mount(&node.store(), bytes, commit);
        self.power = self.nodes.iter().map(mount).collect::<Result<_, _>>()?;
        self.start_all().await?;
        Ok(self)
    }

    /// Waits until node `i` has exited by itself, and returns the end of its log.
    ///
    /// # Errors
    /// If it still runs after `limit`.
    pub async fn ended(&mut self, i: usize, limit: Duration) -> anyhow::Result<String> {
        self.until(limit, &format!("n{} exits", i + 1), async |cluster: &mut Cluster| {
            ensure!(cluster.nodes[i].check_alive().is_err(), "it runs");
            Ok(())
        })
        .await?;
        Ok(self.nodes[i].log_tail())
    }

    /// Awaits `answer`. Returns `None` if node `i` exits first, or after two seconds.
    pub async fn unless_ended<T>(&mut self, i: usize, answer: impl Future<Output = T>) -> Option<T> {
        let ended = async {
            for _ in 0..200 {
                tokio::time::sleep(Duration::from_millis(10)).await;
                if self.nodes[i].check_alive().is_err() {
                    break;
                }
            }
        };
        match select(pin!(answer), pin!(ended)).await {
            Either::Left((answer, _)) => Some(answer),
            Either::Right(_) => None,
        }
    }

    /// Whether the server under test is Headwater, with its admin API and durability settings.
    pub fn is_headwater(&self) -> bool {
        matches!(self.server, Server::Headwater(_))
    }

    /// The server's program.
    pub(crate) fn binary(&self) -> &Path {
        let (Server::Headwater(path) | Server::NatsServer(path)) = &self.server;
        path
    }

    /// The nodes.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Starts every node that doesn't run, and waits until JetStream answers.
    ///
    /// # Errors
    /// If it doesn't within 30 s.
    pub async fn start_all(&mut self) -> anyhow::Result<()> {
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_none()) {
            node.start(&self.server)?;
        }
        self.wait_jetstream().await
    }

    /// Waits until JetStream answers on any node.
    ///
    /// # Errors
    /// If it doesn't within 30 s.
    pub async fn wait_jetstream(&mut self) -> anyhow::Result<()> {
        let client = self.any_client().await?;
        self.until(Duration::from_secs(30), "JetStream answers", async |cluster: &mut Cluster| {
            cluster.check_alive()?;
            let info = api(&client, "INFO", &json!({})).await?;
            ensure!(info.get("error").is_none() && info.get("limits").is_some(), "INFO answers {info}");
            Ok(())
        })
        .await
    }

    /// Sets an environment variable of all nodes' next processes.
    pub fn set_env(&mut self, name: &'static str, value: &str) {
        for node in &mut self.nodes {
            node.env.push((name, value.to_owned()));
        }
    }

    /// Sets the soft and hard limit of open files of all nodes' next processes.
    pub fn limit_open_files(&mut self, files: u32) {
        for node in &mut self.nodes {
            node.open_files_max = Some(files);
        }
    }

    /// Chooses what the next processes of these nodes run.
    pub fn set_build(&mut self, nodes: &[usize], build: &Build) {
        for i in nodes {
            self.nodes[*i].build = build.clone();
        }
    }

    /// The `--peers` of these nodes, from their next start on.
    pub fn set_peers(&mut self, nodes: &[usize], peers: &str) {
        for i in nodes {
            self.nodes[*i].seeds = Some(peers.to_owned());
        }
    }

    /// A clean stop (SIGTERM) of node `i`.
    ///
    /// # Errors
    /// If it isn't clean, or takes more than 20 s.
    pub fn stop(&mut self, i: usize) -> anyhow::Result<()> {
        self.nodes[i].stop(Duration::from_secs(20))
    }

    /// Starts node `i` again on its directory.
    ///
    /// # Errors
    /// If it runs already or can't be spawned.
    pub fn restart(&mut self, i: usize) -> anyhow::Result<()> {
        self.nodes[i].start(&self.server)
    }

    /// Checks that no node has exited by itself.
    ///
    /// # Errors
    /// If one has. The error includes the end of its log.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().try_for_each(Node::check_alive)
    }

    /// A client of node `i` only.
    ///
    /// # Errors
    /// If it can't connect within 10 s.
    pub async fn client(&self, i: usize) -> anyhow::Result<Client> {
        connect(vec![self.nodes[i].url()]).await
    }

    /// A client that uses whichever node is there.
    ///
    /// # Errors
    /// If it can't connect to any within 10 s.
    pub async fn any_client(&self) -> anyhow::Result<Client> {
        connect(self.urls()).await
    }

    /// Where clients connect.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(Node::url).collect()
    }

    /// JetStream through [`Cluster::any_client`].
    ///
    /// # Errors
    /// As [`Cluster::any_client`].
    pub async fn jetstream(&self) -> anyhow::Result<jetstream::Context> {
        Ok(jetstream::new(self.any_client().await?))
    }

    /// Tries `attempt` every 100 ms until it succeeds.
    ///
    /// # Errors
    /// If it hasn't within `limit`: the last attempt's error.
    pub async fn until<T>(
        &mut self,
        limit: Duration,
        what: &str,
        mut attempt: impl AsyncFnMut(&mut Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + limit;
        loop {
            match attempt(self).await {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() >= deadline => {
                    return Err(error.context(format!("waited {limit:?} until {what}")));
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear(); // kills them
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            let kept: PathBuf = dir.keep();
            // The test has already failed, so a failure to print is ignored.
            let _ = writeln!(io::stderr(), "kept: logs and stores in {}", kept.display());
        }
    }
}
