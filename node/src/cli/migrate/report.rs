//! The result, as text or JSON.

use indicatif::HumanBytes;
use serde::Serialize;

/// How far a stream has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    #[default]
    Planned,
    Blocked,
    Copying,
    Copied,
    Verified,
    Promoted,
}

/// One stream. `docs/migration.md` describes the fields.
#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) name: String,
    pub(super) stage: Stage,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) consumers: usize,
    pub(super) copied: u64,
    pub(super) removed: u64,
    pub(super) digest: Option<String>,
    pub(super) notes: Vec<String>,
    pub(super) blockers: Vec<String>,
}

pub(super) fn print(streams: &[Report], error: Option<&anyhow::Error>, as_json: bool) {
    if as_json {
        println!("{:#}", serde_json::json!({"streams": streams, "error": error.map(|error| format!("{error:#}"))}));
        return;
    }
    let Some(width) = streams.iter().map(|stream| stream.name.len().max("STREAM".len())).max() else { return };
    println!("{:width$}  STAGE       MESSAGES        SIZE  CONSUMERS      COPIED  REMOVED  DIGEST", "STREAM");
    for Report { name, stage, messages, bytes, consumers, copied, removed, digest, .. } in streams {
        let (stage, size) = (format!("{stage:?}").to_lowercase(), HumanBytes(*bytes).to_string());
        let digest = digest.as_deref().unwrap_or("-");
        println!(
            "{name:width$}  {stage:8}  {messages:10}  {size:>10}  {consumers:9}  {copied:10}  {removed:7}  {digest:.12}"
        );
    }
    for Report { name, notes, blockers, .. } in streams {
        notes.iter().for_each(|note| println!("note: {name}: {note}"));
        blockers.iter().for_each(|blocker| println!("blocked: {name}: {blocker}"));
    }
    if error.is_none() && streams.iter().any(|stream| stream.stage == Stage::Copied) {
        println!("To finish, stop the source's publishers and consumers, and run this again with --cut-over.");
    }
}
