//! The input and output of `convert`.

use std::process::ExitCode;

use headwater_manifest::Sources;
use serde_json::json;

use super::{Options, convert};
use crate::cli::ConvertArgs;
use crate::{print, print_stderr};

pub(crate) fn run(args: &ConvertArgs) -> anyhow::Result<ExitCode> {
    let loaded = Sources::new([&args.file[..], &args.filename].concat(), args.recursive).load();
    for (path, why) in &loaded.skipped {
        print_stderr(&format!("warning: {path}: {why}\n"));
    }
    let options = Options { cluster: args.cluster.clone(), accept_loss: args.accept_loss };
    let converted = convert(&loaded.files, &options);
    for warning in &converted.warnings {
        print_stderr(&format!("warning: {warning}\n"));
    }
    for error in &converted.errors {
        print_stderr(&format!("error: {error}\n"));
    }
    if !converted.objects.is_empty() {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": converted.objects});
        print(&args.output.choose(converted.yaml, &list))?;
    }
    Ok(if converted.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
