//! `kubectl headwater`: a plugin for people. It shows what the operator wrote into objects, and asks nodes only where
//! that is not enough.

mod cli;
mod convert;
mod discard_lost;
mod nodes;
mod objects;
mod proxy;
mod replace;
mod roll;
mod show;
mod transfer;

use std::io::{Read as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser as _;

use cli::{Cli, Command, ConvertArgs, RecoveryArgs, RollArgs};
use objects::Kubernetes;

/// Pause between two looks with `--watch`.
const PACE: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match &cli.command {
        Command::Convert(args) => convert(args),
        _ => run(&cli),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            tell(&format!("error: {}\n", said(&error)));
            ExitCode::FAILURE
        }
    }
}

/// What went wrong, from the outside in; of an answer of the API server only its sentence.
fn said(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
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

/// Writes to standard error; that nobody reads it is no reason to fail.
fn tell(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

fn print(text: &str) -> anyhow::Result<()> {
    std::io::stdout().write_all(text.as_bytes()).context("standard output is closed")
}

fn run(cli: &Cli) -> anyhow::Result<ExitCode> {
    // The HTTP clients take the process-wide provider; nobody else has installed one.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(ask(cli))
}

async fn ask(cli: &Cli) -> anyhow::Result<ExitCode> {
    let kubernetes = Kubernetes::connect(&cli.place).await?;
    match &cli.command {
        Command::Status(wide) => {
            let objects = kubernetes.read(*wide).await?;
            print(&objects.nothing().unwrap_or_else(|| show::status(&objects)))?;
            print(&show::consumers::status(&objects, &kubernetes.consumers(*wide).await?))?;
            let (accounts, users) = kubernetes.access(*wide).await?;
            print(&show::access::status(&objects, &accounts, &users))?;
        }
        Command::WhyBlocked(wide) => {
            let objects = kubernetes.read(*wide).await?;
            let mut blocked = objects.nothing().unwrap_or_else(|| show::blocked(&objects));
            blocked.push_str(&show::consumers::blocked(&objects, &kubernetes.consumers(*wide).await?));
            let (accounts, users) = kubernetes.access(*wide).await?;
            blocked.push_str(&show::access::blocked(&objects, &accounts, &users));
            print(if blocked.is_empty() { "nothing is blocked\n" } else { &blocked })?;
        }
        Command::Recovery(args) => return recovery(&kubernetes, args).await,
        Command::Replace(args) => print(&Box::pin(replace::run(&kubernetes, args)).await?)?,
        Command::Roll(args) => roll(&kubernetes, args).await?,
        Command::DiscardLost(args) => print(&discard_lost::run(&kubernetes, args).await?)?,
        Command::TransferLeader(args) => print(&Box::pin(transfer::run(&kubernetes, args)).await?)?,
        Command::Convert(args) => return convert(args),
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
        let (text, recovered) = show::recovery(&objects);
        if text != last {
            print(&text)?;
            last = text;
        }
        if recovered || !args.watch {
            return Ok(if recovered { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        tokio::time::sleep(PACE).await;
    }
}

async fn roll(kubernetes: &Kubernetes, args: &RollArgs) -> anyhow::Result<()> {
    let cluster = kubernetes.cluster(&args.cluster).await?;
    if args.what.dry_run {
        return print(&roll::dry_run(kubernetes, &cluster).await?);
    }
    roll::check_managed(&cluster)?;
    kubernetes.pause(&args.cluster, args.what.pause).await?;
    print(if args.what.pause { "paused; a restart in progress still finishes\n" } else { "resumed\n" })
}

#[expect(clippy::disallowed_methods, reason = "a manifest, not a store")]
fn convert(args: &ConvertArgs) -> anyhow::Result<ExitCode> {
    let mut text = String::new();
    if args.file.as_os_str() == "-" {
        std::io::stdin().read_to_string(&mut text).context("standard input cannot be read")?;
    } else {
        text =
            std::fs::read_to_string(&args.file).with_context(|| format!("{} cannot be read", args.file.display()))?;
    }
    let options = convert::Options { cluster: args.cluster.clone(), accept_loss: args.accept_loss };
    match convert::convert(&text, &options) {
        Ok(converted) => {
            for warning in &converted.warnings {
                tell(&format!("warning: {warning}\n"));
            }
            print(&converted.yaml)?;
            Ok(ExitCode::SUCCESS)
        }
        Err(problems) => {
            for problem in &problems {
                tell(&format!("error: {problem}\n"));
            }
            Ok(ExitCode::FAILURE)
        }
    }
}
