//! `headwater completions`.

use std::process::ExitCode;

use clap::CommandFactory as _;

pub(crate) fn run(shell: clap_complete::Shell) -> ExitCode {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut crate::Cli::command(), "headwater", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    ExitCode::SUCCESS
}
