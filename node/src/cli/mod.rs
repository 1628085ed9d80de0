//! The commands of the binary. Printing to the terminal is their purpose.

#[macro_use]
pub(crate) mod terminal;

pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod inspect;
pub(crate) mod local;
mod log_filter;
pub(crate) mod migrate;
pub(crate) mod nodes;
mod planner;
pub(crate) mod recover;
pub(crate) mod recovery;

use std::future::Future;
use std::io::IsTerminal;
use std::process::ExitCode;

use headwater_server::config::{self, NodeArgs};

/// Exit code for bad flags or settings, as clap has it.
const USAGE: u8 = 2;

pub(crate) fn node(args: NodeArgs) -> ExitCode {
    // Recoveries are timed from here.
    headwater_server::boot::process_start();
    let config = match config::load(args) {
        Ok(config) => config,
        Err(problems) => {
            for problem in problems {
                eprintln!("headwater: {problem}");
            }
            return ExitCode::from(USAGE);
        }
    };
    telemetry("info");
    headwater_replica::panics::end_on_panic();
    // As a task, the node can also be stopped while a WAL write hangs.
    run_with(|runtime| {
        headwater_host::data_thread::block_on(runtime, runtime.spawn(headwater_server::boot::run(config)))??
    })
}

/// Runs a command on one thread.
pub(crate) fn run(command: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    run_with(|runtime| runtime.block_on(command))
}

fn run_with(command: impl FnOnce(&tokio::runtime::Runtime) -> anyhow::Result<ExitCode>) -> ExitCode {
    let outcome = match headwater_host::shard_threads::runtime() {
        Ok(runtime) => command(&runtime),
        Err(e) => Err(e.into()),
    };
    outcome.map(terminal::exit_code).unwrap_or_else(|error| {
        eprintln!("headwater: {error:#}");
        ExitCode::FAILURE
    })
}

/// Logs to stderr; `HEADWATER_LOG` takes a filter, `HEADWATER_LOG_FORMAT=json` one object a line.
pub(crate) fn telemetry(default: &str) {
    let fallback = format!("{default},async_nats=off,{}", headwater_raft::LOG_FILTER);
    let filter = std::env::var("HEADWATER_LOG")
        .ok()
        .filter(|filter| !filter.trim().is_empty())
        .and_then(|filter| tracing_subscriber::EnvFilter::try_new(log_filter::expand(&filter)).ok())
        .unwrap_or_else(|| tracing_subscriber::EnvFilter::new(fallback));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // It would say so on stderr, and panic if that fails too: a full disk under the log is no reason to end.
        .log_internal_errors(false)
        .with_target(false);
    if std::env::var("HEADWATER_LOG_FORMAT").is_ok_and(|v| v == "json") {
        builder.json().init();
    } else {
        builder.init();
    }
}
