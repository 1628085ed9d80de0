//! The result, as text or JSON.

use headwater_admin::lists::capped;
use headwater_admin::table::escape;
use indicatif::HumanBytes;
use serde::Serialize;

/// The notes, and the blockers, that the text shows for one stream. JSON has them all.
const LISTED_MAX: usize = 20;

/// The last step of the migration that a stream has reached.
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

/// One stream. `docs/from-nats-server.md#migrate-the-data` describes the fields.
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
    let widths = streams.iter().map(|stream| escape(&stream.name).len().max("STREAM".len()));
    let Some(width) = widths.max() else { return };
    println!("{:width$}  STAGE       MESSAGES        SIZE  CONSUMERS      COPIED  REMOVED  DIGEST", "STREAM");
    for Report { name, stage, messages, bytes, consumers, copied, removed, digest, .. } in streams {
        let (stage, size) = (format!("{stage:?}").to_lowercase(), HumanBytes(*bytes).to_string());
        let (name, digest) = (escape(name), digest.as_deref().unwrap_or("-"));
        println!(
            "{name:width$}  {stage:8}  {messages:10}  {size:>10}  {consumers:9}  {copied:10}  {removed:7}  {digest:.12}"
        );
    }
    for Report { name, notes, blockers, .. } in streams {
        let name = escape(name);
        capped(notes, LISTED_MAX).iter().for_each(|note| println!("note: {name}: {note}"));
        capped(blockers, LISTED_MAX).iter().for_each(|blocker| println!("blocked: {name}: {blocker}"));
    }
    if error.is_none() && streams.iter().any(|stream| stream.stage == Stage::Copied) {
        println!("To finish, stop the source's publishers and consumers, and run this again with --cut-over.");
    }
}
