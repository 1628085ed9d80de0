//! Faults: partitions, power cuts, failing disks, and processes that are killed, paused or wiped.

use std::fs;
use std::io::Write;

use anyhow::{Context, ensure};

use super::Cluster;
use crate::node::Node;
use crate::small_disk::SmallDisk;

impl Cluster {
    /// Makes the host names of exactly these nodes resolve, to their current addresses.
    ///
    /// # Errors
    /// If the cluster wasn't started on networks.
    pub fn set_dns(&self, nodes: &[usize]) -> anyhow::Result<()> {
        self.networks.as_ref().context("nodes without networks")?.set_dns(nodes)
    }

    /// Gives node `i`, which must not run, a new address.
    ///
    /// # Errors
    /// If it runs, or the cluster wasn't started on networks.
    pub fn move_away(&mut self, i: usize) -> anyhow::Result<()> {
        ensure!(self.nodes[i].pid().is_none(), "{} runs", self.nodes[i].name());
        let address = self.networks.as_mut().context("nodes without networks")?.move_away(i)?;
        for node in &mut self.nodes {
            node.ports[i].host = address;
        }
        Ok(())
    }

    /// Drops all packets from node `from` to node `to`. Clients still reach both.
    ///
    /// # Errors
    /// If the cluster wasn't started on networks.
    pub fn cut(&mut self, from: usize, to: usize) -> anyhow::Result<()> {
        self.networks.as_mut().context("nodes without networks")?.cut(from, to)
    }

    /// Ends all partitions.
    ///
    /// # Errors
    /// As [`Cluster::cut`].
    pub fn heal(&mut self) -> anyhow::Result<()> {
        self.networks.as_mut().context("nodes without networks")?.heal()
    }

    /// Cuts the power of these nodes at the same time: they are killed, and their disks keep only what was synced. The
    /// nodes are not restarted.
    ///
    /// # Errors
    /// If one doesn't run, or a disk can't be copied and mounted.
    pub fn cut_power(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for i in nodes {
            self.pause(*i)?;
        }
        for i in nodes {
            self.power[*i].cut()?;
        }
        for i in nodes {
            self.kill9(*i)?;
            self.power[*i].power_on()?;
        }
        Ok(())
    }

    /// The file system of node `i`'s store, if the cluster was started on small ones.
    pub fn disk(&self, i: usize) -> &SmallDisk {
        &self.disks[i]
    }

    /// Injects disk faults into node `i`, from its next operation on. `rules` has one rule per line: see
    /// `node/storage/src/disk/faulty.rs`. Only debug builds of the server apply them.
    ///
    /// # Errors
    /// If they can't be written.
    pub fn set_faults(&self, i: usize, rules: &str) -> anyhow::Result<()> {
        let file = self.nodes[i].faults();
        // Replaces the file atomically, so that the node never reads half a rule.
        let next = file.with_extension("next");
        fs::File::create(&next)?.write_all(rules.as_bytes())?;
        #[expect(clippy::disallowed_methods, reason = "no file of a store")]
        Ok(fs::rename(next, file)?)
    }

    /// Removes the rules of [`Cluster::set_faults`].
    ///
    /// # Errors
    /// If there are no rules.
    pub fn no_faults(&self, i: usize) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.nodes[i].faults())?)
    }

    /// `kill -9` of node `i`; returns when the process is gone.
    ///
    /// # Errors
    /// If it doesn't run, or had already exited.
    pub fn kill9(&mut self, i: usize) -> anyhow::Result<()> {
        self.nodes[i].kill9()
    }

    /// `kill -9` of every node that runs, as nearly at once as can be.
    ///
    /// # Errors
    /// If one had already exited.
    pub fn kill_all(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().filter(|node| node.pid().is_some()).try_for_each(Node::kill9)
    }

    /// Stops the process (SIGSTOP): alive, but silent.
    ///
    /// # Errors
    /// If it doesn't run.
    pub fn pause(&mut self, i: usize) -> anyhow::Result<()> {
        self.nodes[i].pause()
    }

    /// Resumes a paused process (SIGCONT).
    ///
    /// # Errors
    /// If it doesn't run.
    pub fn cont(&mut self, i: usize) -> anyhow::Result<()> {
        self.nodes[i].resume()
    }

    /// Removes the whole store of node `i`, which must not run.
    ///
    /// # Errors
    /// If it runs, or the directory can't be removed.
    pub fn wipe(&mut self, i: usize) -> anyhow::Result<()> {
        ensure!(self.nodes[i].pid().is_none(), "{} runs", self.nodes[i].name());
        Ok(fs::remove_dir_all(self.nodes[i].store())?)
    }
}
