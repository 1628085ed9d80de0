//! `headwater-operator`: watches the `headwater.dev` objects and reconciles clusters with them.
//!
//! This crate does the IO: it reads Kubernetes and the nodes, asks the planner (`headwater-plan`) for the next safe
//! step, executes it and reports the status. The planner makes the decisions.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use tracing_subscriber::EnvFilter;

mod access;
mod backup;
mod bucket;
mod certificates;
mod cli;
mod clock;
mod cluster;
mod consumer;
mod kubernetes;
mod observer;
mod ownership;
mod reconciler;
mod resources;
mod run;
mod stop;
mod stream;
mod telemetry;

use cli::{Cli, Command, LogFormat, Settings};

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Crds => print(&crds()),
        Command::Completions { shell } => print(&completions(shell)),
        Command::Run(args) => match args.validate() {
            Ok(settings) => run_until_stopped(&settings),
            Err(problems) => {
                for problem in problems {
                    print_error(&problem);
                }
                ExitCode::from(2)
            }
        },
    }
}

/// All CRDs as one YAML stream.
fn crds() -> String {
    let documents: Vec<String> = headwater_crds::crd::all().iter().map(headwater_crds::crd::yaml).collect();
    documents.join("---\n")
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), env!("CARGO_BIN_NAME"), &mut script);
    // The bash generator escapes a hyphen in the program's name in two ways, so no subcommand would match.
    String::from_utf8_lossy(&script).replace("headwater__subcmd__operator", "headwater__operator")
}

fn run_until_stopped(settings: &Settings) -> ExitCode {
    start_log(settings.log_format);
    // Both HTTP clients take the process-wide provider; a second installation would fail, and there is none before.
    #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
    if rustls::crypto::ring::default_provider().install_default().is_err() {
        print_error("a TLS provider was installed already");
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(&format!("cannot start: {error}"));
            return ExitCode::FAILURE;
        }
    };
    // Dropping the runtime afterwards ends every task, which is what losing the lease demands.
    match runtime.block_on(run::run(settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "stopped");
            ExitCode::FAILURE
        }
    }
}

fn start_log(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // Reporting a failed write would panic on a closed standard error.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
}

fn print(text: &str) -> ExitCode {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!("cannot write: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Writes one line to standard error. A failure to do so cannot be reported, and is ignored.
fn print_error(text: &str) {
    let _ = writeln!(std::io::stderr(), "headwater-operator: {text}");
}
