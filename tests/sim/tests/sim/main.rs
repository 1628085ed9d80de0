//! A cluster of production nodes on one thread. The clock, network, disks and clients are simulated, and a seed
//! determines all of them.
//!
//! `seeds` runs `workloads` under random `faults`, and `scenarios` scripts its own. Both run under the same
//! `invariants`, and `seeds` also judges the `status`. `HEADWATER_SIM_LOG=info` prints the nodes' logs.

mod client;
mod disk;
mod faults;
mod invariants;
mod journal;
mod machine;
mod scenarios;
mod seeds;
mod status;
mod stream;
mod suspension;
mod workloads;
mod world;

use std::sync::Arc;

use anyhow::{Result, anyhow};
use tracing_subscriber::EnvFilter;

use self::journal::Report;
use self::world::{Settings, World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs `test` on a new cluster, and then audits every stream.
fn run(
    seed: u64,
    settings: impl FnOnce() -> Settings + Send,
    test: impl AsyncFnOnce(&Arc<World>) -> Result<()> + Send,
) -> Result<Report> {
    // Each new hash map changes the order of the thread's later ones, so the filter and the schemas are built on
    // another thread.
    let logs = std::env::var("HEADWATER_SIM_LOG").ok().map(|filter| {
        let parsed = EnvFilter::try_new(&filter);
        let filter = parsed.unwrap_or_else(|error| panic!("HEADWATER_SIM_LOG={filter} is not a filter: {error}"));
        let logs = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_test_writer();
        logs.with_timer(LogPrefix).finish()
    });
    status::load_schemas();
    headwater_sim::simulate(seed, async |net| {
        let _logs = logs.map(tracing::subscriber::set_default);
        let world = World::new(net, settings());
        let outcome = async {
            if world.settings.disturbs_bootstrap {
                faults::disturb_bootstrap(&world).await?;
            }
            world.bootstrap().await?;
            test(&world).await?;
            world.audit().await
        };
        match Box::pin(outcome).await {
            Ok(()) => Ok(world.journal.report()),
            Err(error) => {
                let failure = anyhow!("{error:#}\n{}\n{}", world.journal.last_events(), world.describe());
                for host in world.hosts() {
                    let report = client::http::get(host, "/v1/recovery").await.map(|answer| answer.body);
                    tracing::info!(host, report = %report.unwrap_or_default(), "the run has failed");
                }
                Err(failure)
            }
        }
    })
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Starts a log line with the simulated time and the node.
struct LogPrefix;

impl tracing_subscriber::fmt::time::FormatTime for LogPrefix {
    fn format_time(&self, out: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        write!(out, "{:6}", headwater_sim::elapsed().as_millis())?;
        headwater_sim::Process::current().map_or(Ok(()), |process| write!(out, " n{}", process.host()))
    }
}
