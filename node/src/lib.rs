//! `headwater`: a durable, replicated stream store that speaks NATS and JetStream.
//!
//! This library holds the command line, and `main.rs` only calls it. [`decoders`] serves the fuzz targets.
#![cfg_attr(not(test), warn(clippy::print_stdout))]

mod cli;
#[doc(hidden)]
pub mod decoders;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use headwater_server::config;

/// A durable, replicated stream store that speaks the NATS protocol and the JetStream API.
#[derive(Parser)]
#[command(name = "headwater", version, max_term_width = 100)]
#[command(
    after_help = "Without a command, nats-server's flags start a node, as in `headwater -js -sd DIR`; see -help."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node
    Node(Box<config::NodeArgs>),
    /// Run a local development cluster and apply manifests of streams, consumers and buckets to it
    Dev(cli::dev::DevArgs),
    /// Show the recovery phase and the applied and persisted indexes of every replica
    ///
    /// A legend and each replica's last recovery follow the table. This command changes nothing.
    ///
    /// Exit code: 0 if any node answered, or with --check if all did and every replica has recovered; 1 otherwise.
    Recovery(cli::recovery::RecoveryArgs),
    /// Back up streams to a directory or S3, and restore them
    Backup(Box<cli::backup::BackupArgs>),
    /// List or decommission nodes
    Nodes(cli::nodes::NodesArgs),
    /// Force a new quorum from the surviving replicas after a permanent loss of nodes; can lose messages
    #[command(visible_alias = "force-quorum")]
    Recover(cli::recover::RecoverArgs),
    /// Publish to three local nodes through two crashes and a durability change, then count lost messages
    Demo(cli::demo::DemoArgs),
    /// Publish test messages to a cluster and read them back
    Check(cli::check::CheckArgs),
    /// Move streams, buckets and durable consumers from nats-server or another Headwater cluster
    Migrate(Box<cli::migrate::MigrateArgs>),
    /// List the dead letters in a stream, or send them back to where they came from
    Redrive(Box<cli::redrive::RedriveArgs>),
    /// Print the contents of a data directory as text
    Inspect(cli::inspect::InspectArgs),
    /// Print a shell completion script
    Completions {
        /// Shell that will load the script
        shell: clap_complete::Shell,
    },
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    if let Err(why) = headwater_admin_client::files::check_variables(&["SSL_CERT_FILE"]) {
        return cli::reject(&[why.to_string()], 2);
    }
    if let Some(code) = cli::nats_server::run_if_meant() {
        return code;
    }
    let command = match Cli::try_parse() {
        Ok(parsed) => parsed.command,
        Err(error) => return cli::terminal::usage(&error),
    };
    match command {
        Command::Node(args) => cli::node(*args),
        Command::Dev(args) => cli::run(cli::dev::run(args)),
        Command::Recovery(args) => cli::run(cli::recovery::run(args)),
        Command::Backup(args) => cli::run(cli::backup::run(*args)),
        Command::Nodes(args) => cli::run(cli::advice::advised(cli::nodes::run(args))),
        Command::Recover(args) => cli::run(cli::advice::advised(cli::recover::run(args))),
        Command::Demo(args) => cli::run(cli::demo::run(args)),
        Command::Check(args) => cli::run(cli::check::run(args)),
        Command::Migrate(args) => cli::run(cli::migrate::run(*args)),
        Command::Redrive(args) => cli::run(cli::redrive::run(*args)),
        Command::Inspect(args) => cli::inspect::run(&args),
        Command::Completions { shell } => cli::completions::run(shell),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn check_help(command: &mut clap::Command) {
        let name = command.get_name().to_owned();
        let ungrouped = command.get_arguments().filter(|arg| arg.get_help_heading().is_none()).count();
        assert!(ungrouped <= 8, "{name} has {ungrouped} flags without a heading");
        for help in [command.render_help(), command.render_long_help()] {
            for line in help.to_string().lines() {
                assert!(line.chars().count() <= 100, "{name}: {line}");
            }
        }
        command.get_subcommands_mut().for_each(check_help);
    }

    #[test]
    fn help_is_grouped_and_wrapped_for_every_command() {
        let mut command = Cli::command().term_width(100);
        command.build();
        check_help(&mut command);
    }

    #[test]
    fn force_quorum_is_an_alias_of_recover() {
        for (name, flag) in [("recover", "--catalogue"), ("force-quorum", "--catalog")] {
            let parsed = Cli::try_parse_from(["headwater", name, flag, "--voters=n1"]).unwrap();
            assert!(matches!(parsed.command, Command::Recover(_)), "{name}");
        }
    }
}
