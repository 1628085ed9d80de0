//! A cluster on one thread. Replicas, Raft, the transport, the WAL, the stores and the catalog's state machine are
//! production code. The clock, network, disks, clients and the catalog's Raft group are simulated, and a seed
//! determines all of them.
//!
//! `seeds` injects random faults, and `scenarios` scripted ones. Both run under the same `invariants`.
//! `HEADWATER_SIM_LOG=info` prints the nodes' logs.

mod catalog;
mod clients;
mod disk;
mod faults;
mod invariants;
mod journal;
mod node;
mod ports;
mod scenarios;
mod seeds;
mod stream;
mod world;

use std::sync::Arc;

use anyhow::{Result, anyhow};

use self::journal::Report;
use self::world::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs `test` on a new cluster, and then audits every stream.
fn run(seed: u64, hosts: usize, test: impl AsyncFnOnce(&Arc<World>) -> Result<()>) -> Result<Report> {
    let _logs = std::env::var("HEADWATER_SIM_LOG").ok().map(|filter| {
        let logs = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_test_writer();
        tracing::subscriber::set_default(logs.with_timer(LogPrefix::default()).finish())
    });
    headwater_sim::simulate(seed, async |net| {
        let world = World::new(net, hosts);
        let outcome = async {
            world.start_all()?;
            test(&world).await?;
            world.audit().await
        };
        match Box::pin(outcome).await {
            Ok(()) => Ok(world.journal.report()),
            Err(error) => Err(anyhow!("{error:#}\n{}\n{}", world.journal.last_events(), world.describe())),
        }
    })
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Starts a log line with the simulated time and the node.
#[derive(Default)]
struct LogPrefix(std::sync::OnceLock<tokio::time::Instant>);

impl tracing_subscriber::fmt::time::FormatTime for LogPrefix {
    fn format_time(&self, out: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        write!(out, "{:6}", self.0.get_or_init(tokio::time::Instant::now).elapsed().as_millis())?;
        headwater_sim::Process::current().map_or(Ok(()), |process| write!(out, " n{}", process.host()))
    }
}
