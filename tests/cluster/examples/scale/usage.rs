//! CPU time and memory of the node processes.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use headwater_cluster_tests::Cluster;

/// One sample of every node.
pub(crate) struct Usage {
    at: Instant,
    cpu: Vec<Duration>,
    resident: Vec<u64>,
}

const MIB: f64 = 1_048_576.0;

impl Usage {
    /// # Errors
    /// If a node does not run.
    #[expect(clippy::disallowed_methods, reason = "no file of a store")]
    pub(crate) fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        let tick = 1e3 / rustix::param::clock_ticks_per_second() as f64;
        let (mut cpu, mut resident) = (Vec::new(), Vec::new());
        for node in cluster.nodes() {
            let pid = node.pid().with_context(|| format!("{} does not run", node.name()))?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace().collect();
            let ticks: u64 = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
            cpu.push(Duration::from_secs_f64(ticks as f64 * tick / 1e3));
            let pages: u64 = fields[21].parse()?;
            resident.push(pages * rustix::param::page_size() as u64);
        }
        Ok(Self { at: Instant::now(), cpu, resident })
    }

    /// Processor time of all nodes since `before`.
    pub(crate) fn cpu_since(&self, before: &Self) -> Duration {
        self.cpu.iter().zip(&before.cpu).map(|(now, then)| now.saturating_sub(*then)).sum()
    }

    /// Share of one core that the busiest node used since `before`, in percent.
    pub(crate) fn busiest_since(&self, before: &Self) -> f64 {
        let most = self.cpu.iter().zip(&before.cpu).map(|(now, then)| now.saturating_sub(*then)).max();
        most.unwrap_or_default().as_secs_f64() / self.at.duration_since(before.at).as_secs_f64() * 100.0
    }

    /// Resident memory of the largest node, MiB.
    pub(crate) fn largest_mib(&self) -> f64 {
        self.resident.iter().max().map_or(0.0, |bytes| *bytes as f64 / MIB)
    }

    /// The growth of all nodes' resident memory since `before`, in bytes.
    pub(crate) fn more_than(&self, before: &Self) -> f64 {
        self.resident.iter().sum::<u64>() as f64 - before.resident.iter().sum::<u64>() as f64
    }
}
