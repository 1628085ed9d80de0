//! `headwater inspect PATH`: prints a store directory, or one of its files, as text, even if it is damaged.

use std::path::PathBuf;
use std::process::ExitCode;

use headwater_storage::dump::Section;
use serde_json::{Value, json};

use super::home;

/// Arguments of `headwater inspect`.
#[derive(clap::Args)]
#[command(after_help = "Exit code: 0 if nothing is damaged, 1 if something is, 2 if there is nothing to show.")]
pub(crate) struct InspectArgs {
    /// A node's data directory, or a directory or file inside it
    #[arg(value_parser = home::path())]
    path: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &InspectArgs) -> ExitCode {
    // The parent directories of a file show what it belongs to.
    let path = std::path::absolute(&args.path).unwrap_or_else(|_| args.path.clone());
    if path.exists() && !path.is_file() && !path.is_dir() {
        eprintln!("headwater: {}: neither a file nor a directory", args.path.display());
        return ExitCode::from(super::USAGE);
    }
    let (dump, sections) = match headwater_storage::dump::inspect_sections(&headwater_storage::disk::RealDisk, &path) {
        Ok(found) => found,
        Err(error) => {
            // An error about a directory has that advice already.
            let is_advised = matches!(error, headwater_storage::dump::DumpError::UnknownFolder { .. });
            let advice = if is_advised { "" } else { "; name a node's --store-dir, or a file in it" };
            eprintln!("headwater: {:#}{advice}", anyhow::Error::new(error));
            return ExitCode::from(super::USAGE);
        }
    };
    if args.json {
        let entries: Value = sections.iter().map(|section| entry(section, &dump.text)).collect();
        println!("{}", json!({"damaged": dump.is_damaged, "entries": entries}));
    } else {
        print!("{}", dump.text);
    }
    if dump.is_damaged {
        eprintln!("headwater: {}: damage found; see the lines marked DAMAGED", args.path.display());
        return ExitCode::FAILURE;
    }
    super::terminal::exit_code(ExitCode::SUCCESS)
}

fn entry(section: &Section, text: &str) -> Value {
    let lines: Vec<&str> = text[section.text.clone()].lines().collect();
    json!({"path": section.path, "bytes": section.bytes, "damaged": section.is_damaged, "lines": lines})
}
