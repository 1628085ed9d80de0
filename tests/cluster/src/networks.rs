//! A network namespace for each node, all on one bridge with the test. The test can partition running nodes from each
//! other and still reach all of them.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, ensure};

use crate::node::host_name;
use crate::ports::reserve;

static CREATED: AtomicU32 = AtomicU32::new(0);

/// Network namespaces, removed when dropped.
#[derive(Debug)]
pub(crate) struct Networks {
    bridge: String,
    /// Third byte of every address.
    subnet: u8,
    /// Last byte of each node's address.
    hosts: Vec<u8>,
    /// Directed links (from, to) whose packets are dropped.
    cuts: Vec<(usize, usize)>,
}

fn ip(arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("ip").args(arguments).output().context("ip, of the Debian package iproute2")?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    ensure!(output.status.success(), "ip {}: {} {stderr}", arguments.join(" "), output.status);
    Ok(())
}

impl Networks {
    pub(crate) fn new(count: usize) -> anyhow::Result<Networks> {
        // The kernel removes devices asynchronously, so each set of networks gets new names.
        let (process, nth) = (std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        let subnet =
            (0..251).map(|offset| (process + offset) % 251).find(|subnet| reserve(&format!("subnet-{subnet}")));
        let subnet = u8::try_from(subnet.context("no free subnet")?)?;
        // If a step fails, dropping `networks` removes what has been created so far.
        let hosts = (1..).take(count).collect();
        let networks = Networks { bridge: format!("hw{process}x{nth}"), subnet, hosts, cuts: Vec::new() };
        let bridge = networks.bridge.as_str();
        // This route is never removed, so that a client that outlives its nodes cannot reach a real network with the
        // same addresses.
        ip(&["route", "replace", "blackhole", &format!("10.77.{subnet}.0/24"), "metric", "9999"])?;
        ip(&["link", "add", bridge, "type", "bridge"])?;
        ip(&["address", "add", &format!("10.77.{subnet}.254/24"), "dev", bridge])?;
        ip(&["link", "set", bridge, "up"])?;
        for node in 0..count {
            let (namespace, end) = (networks.namespace(node), format!("{bridge}v{node}"));
            ip(&["netns", "add", &namespace])?;
            ip(&["link", "add", &end, "type", "veth", "peer", "name", "eth0", "netns", &namespace])?;
            ip(&["link", "set", &end, "master", bridge, "up"])?;
            ip(&["-n", &namespace, "address", "add", &format!("{}/24", networks.address(node)), "dev", "eth0"])?;
            ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
            ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        }
        Ok(networks)
    }

    pub(crate) fn namespace(&self, node: usize) -> String {
        format!("{}n{node}", self.bridge)
    }

    pub(crate) fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.subnet, self.hosts[node])
    }

    /// Gives a node, which must not run, an address that has not been used before.
    pub(crate) fn move_away(&mut self, node: usize) -> anyhow::Result<Ipv4Addr> {
        let namespace = self.namespace(node);
        ip(&["-n", &namespace, "address", "del", &format!("{}/24", self.address(node)), "dev", "eth0"])?;
        let highest = self.hosts.iter().max().copied().unwrap_or(0);
        self.hosts[node] = highest + 1;
        ip(&["-n", &namespace, "address", "add", &format!("{}/24", self.address(node)), "dev", "eth0"])?;
        Ok(self.address(node))
    }

    /// Rewrites every node's hosts file so that the names of exactly these nodes resolve.
    pub(crate) fn set_dns(&self, nodes: &[usize]) -> anyhow::Result<()> {
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for node in nodes {
            hosts += &format!("{} {}\n", self.address(*node), host_name(*node));
        }
        for node in 0..self.hosts.len() {
            // `ip netns exec` bind-mounts this file over /etc/hosts, so it must be rewritten in place.
            let dir = self.names(node);
            fs::create_dir_all(&dir)?;
            fs::File::create(dir.join("hosts"))?.write_all(hosts.as_bytes())?;
        }
        Ok(())
    }

    fn names(&self, node: usize) -> PathBuf {
        Path::new("/etc/netns").join(self.namespace(node))
    }

    /// Drops all packets from `from` to `to`. Packets in the other direction arrive, but their TCP acks are dropped.
    pub(crate) fn cut(&mut self, from: usize, to: usize) -> anyhow::Result<()> {
        self.route("add", from, to)?;
        self.cuts.push((from, to));
        Ok(())
    }

    /// Ends all cuts.
    pub(crate) fn heal(&mut self) -> anyhow::Result<()> {
        for (from, to) in std::mem::take(&mut self.cuts) {
            self.route("delete", from, to)?;
        }
        Ok(())
    }

    fn route(&self, change: &str, from: usize, to: usize) -> anyhow::Result<()> {
        ip(&["-n", &self.namespace(from), "route", change, "blackhole", &format!("{}/32", self.address(to))])
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        let namespaces = (0..self.hosts.len()).map(|node| {
            if self.names(node).exists() {
                fs::remove_dir_all(self.names(node))?;
            }
            ip(&["netns", "delete", &self.namespace(node)])
        });
        let removed = namespaces.fold(Ok(()), Result::and).and(ip(&["link", "delete", &self.bridge]));
        if let Err(error) = removed {
            let _closed = writeln!(std::io::stderr(), "{error:#}");
        }
    }
}
