//! `kubectl headwater`: a plugin for administrators. It shows the status that the operator wrote, and calls the nodes
//! only where that is not enough.

mod cli;
mod console;
mod convert;
mod discard_lost;
mod history;
mod nodes;
mod objects;
mod pause;
mod plan;
mod proxy;
mod replace;
mod reports;
mod roll;
mod rollout;
mod show;
mod transfer;
mod unowned;

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser as _};
use headwater_admin::table::printable;

use cli::{Cli, Command, ListArgs, RecoveryArgs, RollArgs, RolloutCommand};
use objects::Kubernetes;

/// The poll interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match &cli.command {
        Command::Completions { shell } => print(&completions(*shell)).map(|()| ExitCode::SUCCESS),
        Command::Convert(args) => convert::command::run(args),
        _ => run(&cli),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            print_stderr(&format!("error: {}\n", error_text(&error)));
            ExitCode::FAILURE
        }
    }
}

/// The error chain as one line, outermost first. Of an API server's response, only the message is shown.
fn error_text(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        // Some errors include their cause in their own text.
        if text.ends_with(&cause.to_string()) {
            continue;
        }
        if !text.is_empty() {
            text.push_str(": ");
        }
        if let Some(kube_client::Error::Api(status)) = cause.downcast_ref() {
            text.push_str(&status.message);
            break;
        }
        text.push_str(&cause.to_string());
    }
    text
}

/// Writes to standard error, and ignores a failure to do so.
fn print_stderr(text: &str) {
    let _ = std::io::stderr().write_all(printable(text).as_bytes());
}

/// A closed pipe is no error: the reader has seen enough.
fn print(text: &str) -> anyhow::Result<()> {
    print_if_open(text).map(drop)
}

fn print_if_open(text: &str) -> anyhow::Result<bool> {
    match std::io::stdout().write_all(printable(text).as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("cannot write to standard output"),
    }
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), env!("CARGO_BIN_NAME"), &mut script);
    // The bash generator escapes a hyphen in the program's name in two ways, so no subcommand would match.
    String::from_utf8_lossy(&script).replace("kubectl__subcmd__headwater", "kubectl__headwater")
}

fn run(cli: &Cli) -> anyhow::Result<ExitCode> {
    // The HTTP clients use the process-wide provider, and none has been installed yet.
    #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(ask(cli)))
}

async fn ask(cli: &Cli) -> anyhow::Result<ExitCode> {
    let kubernetes = Kubernetes::connect(&cli.place).await?;
    match &cli.command {
        Command::Status(args) | Command::WhyBlocked(args) if args.output.json => {
            let objects = kubernetes.read(args.wide).await?;
            let (consumers, access) = (kubernetes.consumers(args.wide).await?, kubernetes.access(args.wide).await?);
            let only_blocked = matches!(cli.command, Command::WhyBlocked(_));
            print(&format!("{}\n", show::json::status(&objects, &consumers, &access, only_blocked)))?;
        }
        Command::Status(ListArgs { wide, .. }) => {
            let objects = kubernetes.read(*wide).await?;
            print(&objects.nothing().unwrap_or_else(|| show::status(&objects)))?;
            print(&show::consumers::status(&objects, &kubernetes.consumers(*wide).await?))?;
            let (accounts, users) = kubernetes.access(*wide).await?;
            print(&show::access::status(&objects, &accounts, &users))?;
        }
        Command::WhyBlocked(ListArgs { wide, .. }) => {
            let objects = kubernetes.read(*wide).await?;
            let mut blocked = objects.nothing().unwrap_or_else(|| show::blocked(&objects));
            blocked.push_str(&show::consumers::blocked(&objects, &kubernetes.consumers(*wide).await?));
            let (accounts, users) = kubernetes.access(*wide).await?;
            blocked.push_str(&show::access::blocked(&objects, &accounts, &users));
            print(if blocked.is_empty() { "nothing is blocked\n" } else { &blocked })?;
        }
        Command::Recovery(args) => return recovery(&kubernetes, args).await,
        Command::Replace(args) => print(&Box::pin(replace::run(&kubernetes, args)).await?)?,
        Command::Roll(args) => Box::pin(roll(&kubernetes, args)).await?,
        Command::Rollout(RolloutCommand::Status(args)) => Box::pin(rollout::run(&kubernetes, args)).await?,
        Command::Plan(args) => return Box::pin(plan::run(&kubernetes, &cli.place, args)).await,
        Command::Console(args) => Box::pin(console::run(kubernetes, args)).await?,
        Command::Unowned(args) => print(&Box::pin(unowned::run(&kubernetes, args)).await?)?,
        Command::DiscardLost(args) => print(&Box::pin(discard_lost::run(&kubernetes, args)).await?)?,
        Command::TransferLeader(args) => print(&Box::pin(transfer::run(&kubernetes, args)).await?)?,
        Command::Completions { shell } => print(&completions(*shell))?,
        Command::Convert(args) => return convert::command::run(args),
    }
    Ok(ExitCode::SUCCESS)
}

async fn recovery(kubernetes: &Kubernetes, args: &RecoveryArgs) -> anyhow::Result<ExitCode> {
    let mut last = String::new();
    loop {
        let mut objects = kubernetes.read(args.wide).await?;
        if let Some(name) = &args.stream {
            objects.streams.retain(|stream| stream.metadata.name.as_ref() == Some(name));
            if objects.streams.is_empty() {
                anyhow::bail!(
                    "there is no Stream {name} in {}; use a name that `kubectl headwater status` lists",
                    kubernetes.place(args.wide)
                );
            }
        }
        if args.history
            && let Some(stream) = objects.streams.first()
        {
            print(&Box::pin(history::run(kubernetes, stream, args.output)).await?)?;
            return Ok(ExitCode::SUCCESS);
        }
        let (text, recovered) = show::recovery(&objects);
        let text = args.output.choose(text, &show::json::recovery(&objects, recovered));
        let is_open = text == last || print_if_open(&text)?;
        last = text;
        if recovered || !args.watch || !is_open {
            return Ok(if recovered { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

async fn roll(kubernetes: &Kubernetes, args: &RollArgs) -> anyhow::Result<()> {
    let cluster = kubernetes.cluster(&args.cluster).await?;
    if args.what.dry_run {
        return print(&roll::dry_run(kubernetes, &cluster, args.output).await?);
    }
    roll::check_managed(&cluster)?;
    match args.what.pause {
        true => Box::pin(pause::pause(kubernetes, &cluster)).await?,
        false => Box::pin(pause::resume(kubernetes, &cluster)).await?,
    }
    let text = if args.what.pause { "paused; a restart in progress still finishes\n" } else { "resumed\n" };
    print(&args.output.choose(text.to_owned(), &serde_json::json!({"paused": args.what.pause})))
}
