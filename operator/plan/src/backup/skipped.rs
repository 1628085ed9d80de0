//! Names the streams that a Restore skipped. One that was recreated empty would otherwise pass for restored.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use super::runs::{result, state};

const NAMES_MAX: usize = 3;

/// The end of the success message of a task with these pods. Empty if it skipped nothing, or its result does not say.
#[doc(hidden)]
pub fn skipped_note(pods: &[Pod]) -> String {
    let exits = pods.iter().filter_map(|pod| state(pod)?.terminated.as_ref()).filter(|exit| exit.exit_code == 0);
    let result = exits.max_by_key(|exit| exit.finished_at.as_ref()).map(result).unwrap_or_default();
    let (count, streams) = match result["skipped_count"].as_u64() {
        None | Some(0) => return String::new(),
        Some(1) => (1, "1 existing stream, so its".to_owned()),
        Some(count) => (count, format!("{count} existing streams, so their")),
    };
    let listed = result["skipped"].as_array().into_iter().flatten();
    let names: Vec<&str> = listed.filter_map(Value::as_str).take(NAMES_MAX).collect();
    let more = match count.saturating_sub(names.len() as u64) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("; spec.skipExisting skipped {streams} data was not restored: {}{more}", names.join(", "))
}
