//! One node process.

use std::fs::{self, OpenOptions};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::server::{Ports, Server};

/// What a node runs. The default is the binary under test with its newest formats.
#[derive(Debug, Clone, Default)]
pub struct Build {
    /// Another `headwater` binary.
    pub binary: Option<PathBuf>,
    /// Its `--format-level`.
    pub format_level: Option<u16>,
}

/// Does what a container runtime does, in a new mount namespace: of all volumes only the node's own (`$0`) stays, as a
/// new bind mount.
const CONTAINER: &str = r#"for volume in "${0%/*/store}"/*/store; do [ "$volume" = "$0" ] || umount "$volume"; done
mount --bind "$0" "$0" && exec "$@""#;

/// A node of a [`crate::Cluster`]: its directory, its ports, and its process if it runs.
#[derive(Debug)]
pub struct Node {
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) index: usize,
    pub(crate) ports: Vec<Ports>,
    /// How many nodes bootstrap the cluster: all, unless [`crate::Cluster::bootstrapped_by`] says otherwise.
    pub(crate) initial_members: usize,
    /// Its `--peers`, if that is not the list of initial members.
    pub(crate) seeds: Option<String>,
    /// Whether `--peers` has host names, which [`crate::networks::Networks::set_dns`] maps to addresses.
    pub(crate) by_name: bool,
    pub(crate) always: bool,
    /// The network namespace that it runs in, if not the test's own.
    pub(crate) namespace: Option<String>,
    /// Each process gets a mount namespace of its own.
    pub(crate) in_container: bool,
    pub(crate) cgroup_procs: Option<PathBuf>,
    /// The limit of open files of its next processes.
    pub(crate) open_files_max: Option<u32>,
    /// What its next processes run.
    pub(crate) build: Build,
    /// Environment variables of its next processes.
    pub(crate) env: Vec<(&'static str, String)>,
    child: Option<Child>,
    starts: usize,
    paused: bool,
}

/// The host name of node `i`.
pub(crate) fn host_name(i: usize) -> String {
    format!("n{}.headwater.test", i + 1)
}

impl Node {
    pub(crate) fn new(index: usize, ports: Vec<Ports>, dir: PathBuf, always: bool) -> Node {
        let name = format!("n{}", index + 1);
        let initial_members = ports.len();
        Node {
            name,
            dir,
            index,
            ports,
            initial_members,
            seeds: None,
            by_name: false,
            always,
            namespace: None,
            in_container: false,
            cgroup_procs: None,
            open_files_max: None,
            build: Build::default(),
            env: Vec::new(),
            child: None,
            starts: 0,
            paused: false,
        }
    }

    /// `n1`, `n2`, `n3`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// `nats://…` of its client port.
    pub fn url(&self) -> String {
        let Ports { host, client, .. } = self.ports[self.index];
        format!("nats://{host}:{client}")
    }

    /// `http://…` of its monitoring port.
    pub fn http(&self) -> String {
        let Ports { host, http, .. } = self.ports[self.index];
        format!("http://{host}:{http}")
    }

    /// `HOST:PORT` of its cluster port.
    pub fn cluster_addr(&self) -> String {
        let Ports { host, cluster, .. } = self.ports[self.index];
        format!("{host}:{cluster}")
    }

    /// Its process id, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Its store directory.
    pub fn store(&self) -> PathBuf {
        self.dir.join("store")
    }

    /// Its `--wal-dir`, if it is given one.
    pub fn wal_volume(&self) -> PathBuf {
        self.dir.join("wal-volume")
    }

    /// Its log file: standard output and error of every one of its processes.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The file with its disk fault rules.
    pub(crate) fn faults(&self) -> PathBuf {
        self.dir.join("faults")
    }

    pub(crate) fn start(&mut self, server: &Server) -> anyhow::Result<()> {
        if self.child.is_some() {
            bail!("{} already runs", self.name);
        }
        fs::create_dir_all(&self.dir)?;
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let other = self.build.binary.clone().map(Server::Headwater);
        let server = other.as_ref().unwrap_or(server);
        let mut command = server.command(self.index, &self.ports, &self.peers(), &self.dir, self.always)?;
        if let Some(namespace) = &self.namespace {
            // `ip netns exec` execs the server, which keeps the process id.
            let mut inside = Command::new("ip");
            inside.args(["netns", "exec", namespace]).arg(command.get_program()).args(command.get_args());
            command = inside;
        }
        if let Some(files) = self.open_files_max {
            let mut limited = Command::new("prlimit");
            limited.arg(format!("--nofile={files}")).arg(command.get_program()).args(command.get_args());
            command = limited;
        }
        if self.in_container {
            let mut inside = Command::new("unshare");
            inside.args(["--mount", "sh", "-c", CONTAINER]).arg(self.store());
            inside.arg(command.get_program()).args(command.get_args());
            command = inside;
        }
        if let Some(procs) = &self.cgroup_procs {
            let mut inside = Command::new("sh");
            inside.args(["-c", r#"echo 0 >"$0" && exec "$@""#]).arg(procs);
            inside.arg(command.get_program()).args(command.get_args());
            command = inside;
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).env_remove("RUST_BACKTRACE");
        // Tests aim faults at a leader that they have looked up, so it must stay put unless they ask for balancing.
        command.env("HEADWATER_BALANCE", "none");
        command.env("HEADWATER_THREADS", self.threads());
        self.starts += 1;
        command.env("HEADWATER_DISK_FAULTS", self.faults()).envs(self.env.iter().cloned());
        if let Some(level) = self.build.format_level {
            command.env("HEADWATER_FORMAT_LEVEL", level.to_string());
        }
        self.child = Some(command.spawn().with_context(|| format!("starting {}", self.name))?);
        Ok(())
    }

    /// Alternates between four threads and one, so that peers differ and a restart changes the number. If
    /// `HEADWATER_THREADS` is set, every node uses that instead.
    fn threads(&self) -> String {
        let in_turn = if (self.index + self.starts).is_multiple_of(2) { "4" } else { "1" };
        std::env::var("HEADWATER_THREADS").unwrap_or_else(|_| in_turn.to_owned())
    }

    /// The value of `--peers`: the initial members, unless the test has set others.
    fn peers(&self) -> String {
        let host = |i: usize, ports: &Ports| match self.by_name {
            true => host_name(i),
            false => ports.host.to_string(),
        };
        let initial_members = self.ports.iter().enumerate().take(self.initial_members);
        let peers: Vec<_> = initial_members.map(|(i, p)| format!("n{}={}:{}", i + 1, host(i, p), p.cluster)).collect();
        self.seeds.clone().unwrap_or_else(|| peers.join(","))
    }

    /// Fails if the process has exited by itself, with the end of its log.
    pub(crate) fn check_alive(&mut self) -> anyhow::Result<()> {
        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait()?
        {
            self.child = None;
            bail!("{} exited by itself ({status}); its log ends:\n{}", self.name, self.log_tail());
        }
        Ok(())
    }

    /// Sends SIGKILL, and waits until the process is gone. A paused process is killed without being resumed.
    pub(crate) fn kill9(&mut self) -> anyhow::Result<()> {
        self.check_alive()?;
        let mut child = self.child.take().with_context(|| format!("{} does not run", self.name))?;
        self.paused = false;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM, and waits for the process to exit. Fails if that takes longer than `timeout` or isn't clean.
    pub(crate) fn stop(&mut self, timeout: Duration) -> anyhow::Result<()> {
        self.check_alive()?;
        self.signal(Signal::TERM)?;
        let mut child = self.child.take().with_context(|| format!("{} does not run", self.name))?;
        let deadline = Instant::now() + timeout;
        let status: ExitStatus = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() >= deadline {
                child.kill()?;
                child.wait()?;
                bail!("{} did not stop within {timeout:?} of SIGTERM; its log ends:\n{}", self.name, self.log_tail());
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        // nats-server exits with status 1 on SIGTERM, so only a signal or a higher status, such as a panic's, is a
        // failure.
        if status.signal().is_some() || status.code().is_some_and(|code| code > 1) {
            bail!("{} stopped with {status}; its log ends:\n{}", self.name, self.log_tail());
        }
        Ok(())
    }

    pub(crate) fn pause(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        self.paused = true;
        Ok(())
    }

    pub(crate) fn resume(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)?;
        self.paused = false;
        Ok(())
    }

    /// Whether it runs and isn't paused.
    pub fn is_up(&self) -> bool {
        self.child.is_some() && !self.paused
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().with_context(|| format!("{} does not run", self.name))?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("a process id out of range")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Its log, over all its starts.
    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        let text = self.log_text();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(25)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may be gone already; either way nothing is left running.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
