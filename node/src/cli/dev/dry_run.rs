//! `headwater dev --dry-run`: reports what the manifests declare.

use std::process::ExitCode;

use serde_json::json;

use super::keeper::label;
use super::manifests::Manifests;

pub(super) fn report(manifests: &Manifests, as_json: bool) -> ExitCode {
    let is_valid = !manifests.has_errors();
    if as_json {
        let (errors, notes): (Vec<_>, Vec<_>) = manifests.remarks.iter().partition(|remark| remark.is_error);
        let objects = if is_valid { manifests.objects.as_slice() } else { &[] };
        println!("{}", json!({"objects": objects, "errors": errors, "notes": notes}));
    } else {
        manifests.remarks.iter().for_each(|remark| eprintln!("{}: {remark}", remark.severity()));
        if is_valid {
            manifests.streams.iter().for_each(|stream| println!("stream {} is valid", stream.name));
            manifests.consumers.iter().for_each(|consumer| println!("consumer {} is valid", label(consumer)));
        }
    }
    if is_valid { ExitCode::SUCCESS } else { ExitCode::from(crate::cli::USAGE) }
}
