//! The subcommands of `headwater`, and what they share: the runtime, logging and exit codes.

#[macro_use]
pub(crate) mod terminal;

pub(crate) mod advice;
pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod demo;
pub(crate) mod dev;
mod endpoint;
mod home;
pub(crate) mod inspect;
pub(crate) mod local;
mod log_file;
mod log_filter;
mod logging;
pub(crate) mod migrate;
pub(crate) mod nats_server;
pub(crate) mod nodes;
mod planner;
pub(crate) mod recover;
pub(crate) mod recovery;
pub(crate) mod redrive;
mod signal;

use std::future::Future;
use std::process::ExitCode;

use headwater_admin::lists::capped;
use headwater_server::config::{self, NodeArgs};

/// Exit code for bad flags or settings, the same as clap's.
const USAGE: u8 = 2;
/// The most errors, warnings or findings that a command lists. It counts the rest.
const LISTED_MAX: usize = 50;

pub(crate) fn node(args: NodeArgs) -> ExitCode {
    // Recoveries are timed from here.
    headwater_server::boot::process_start();
    let config = match config::load(args) {
        Ok(config) => config,
        // A supervisor starts the node again after a 1, and not after a mistake in the settings.
        Err(problems) if config::are_transient(&problems) => return reject(&problems, 1),
        Err(problems) => return reject(&problems, USAGE),
    };
    telemetry("info");
    serve(config)
}

pub(crate) fn reject(problems: &[String], code: u8) -> ExitCode {
    for problem in capped(problems, LISTED_MAX) {
        eprintln!("headwater: {problem}");
    }
    ExitCode::from(code)
}

fn serve(config: config::NodeConfig) -> ExitCode {
    headwater_replica::panics::end_on_panic();
    run_with(|runtime| headwater_server::boot::serve(runtime, config))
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

/// Logs to stderr; `HEADWATER_LOG` takes a filter, `HEADWATER_LOG_FORMAT=json` prints one object per line.
pub(crate) fn telemetry(default: &str) {
    logging::start(default, logging::Output::default());
}
