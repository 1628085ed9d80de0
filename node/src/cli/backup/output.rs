//! The results of `headwater backup`, as JSON and as text.

use std::slice;

use headwater_admin::table::Table;
use headwater_backup::{Backup, EarlierCopy, Error, Missing, RestoreReport, Restored, Result};
use headwater_protocol::count::counted;
use headwater_protocol::rfc3339;
use indicatif::HumanBytes;
use serde_json::{Value, json};

/// Kubernetes cuts a container's termination message at 4 KiB.
const RESULT_FILE_BYTES_MAX: usize = 4000;
const MESSAGE_BYTES_MAX: usize = 1500;
/// The lists of streams. Each has its full length in the field `NAME_count`.
const LISTS: [&str; 4] = ["missing", "from_earlier", "restored", "skipped"];
/// Held dead letters follow the size of the messages, if a listed backup has any.
const LETTERS_COLUMN: usize = 6;

#[derive(Default)]
pub(super) struct Output {
    pub(super) json: Value,
    pub(super) text: String,
}

impl Output {
    pub(super) fn of_backup(backup: &Backup) -> Self {
        let mut text = table(slice::from_ref(backup));
        for Missing { stream, message, .. } in &backup.missing {
            text += &format!("Missing stream {stream}: {message}\n");
        }
        Self { json: describe(backup), text }
    }

    pub(super) fn of_listing(backups: &[Backup], unreadable: &[Error]) -> Self {
        let described: Vec<_> = backups.iter().map(describe).collect();
        Self { json: json!({ "backups": described, "unreadable": unreadable }), text: table(backups) }
    }

    /// The `result` is `None` if the storage has no backup.
    pub(super) fn of_restore(result: &Result<Option<Restored>>, report: &RestoreReport) -> Self {
        let nothing_restored = report.restored.is_empty() && !report.is_in_doubt;
        let (mut json, mut text) = match result {
            Ok(Some(restored @ Restored { id, streams, messages, bytes })) => (
                json!(restored),
                format!("Restored backup {id}. Streams: {streams}, messages: {messages} ({}).\n", HumanBytes(*bytes)),
            ),
            Ok(None) => (
                json!({ "id": null, "streams": 0, "messages": 0, "bytes": 0 }),
                "The storage has no backup, so nothing was restored.\n".to_owned(),
            ),
            Err(_) if nothing_restored => (json!({}), "Nothing was restored.\n".to_owned()),
            Err(_) => {
                let doubt = if report.is_in_doubt { ", and possibly more" } else { "" };
                (json!({}), format!("Restored {}{doubt}.\n", counted(report.restored.len(), "stream")))
            }
        };
        json["no_backup"] = matches!(result, Ok(None)).into();
        json["nothing_restored"] = nothing_restored.into();
        json["partial"] = report.is_partial.into();
        if report.dead_letters_held > 0 {
            json["dead_letters_held"] = report.dead_letters_held.into();
            let letters = counted(report.dead_letters_held, "dead letter");
            text += &format!("The restored streams also held {letters} when they were backed up.\n");
        }
        let mut earlier = Vec::new();
        for EarlierCopy { stream, id, started, .. } in &report.from_earlier {
            earlier.push(json!({ "stream": stream.to_string(), "id": id, "started": started }));
            text += &format!("The backup lacks stream {stream}. Its newest copy is in backup {id} of {started}.\n");
        }
        let skipped: Vec<String> = report.skipped.iter().map(ToString::to_string).collect();
        if !skipped.is_empty() {
            let streams = counted(skipped.len(), "existing stream");
            text += &format!("Skipped {streams}, whose data was not restored: {}.\n", skipped.join(", "));
        }
        add_list(&mut json, "skipped", skipped.into_iter().map(Value::from).collect());
        add_list(&mut json, "from_earlier", earlier);
        add_list(&mut json, "missing", missing(&report.missing));
        add_list(&mut json, "restored", report.restored.iter().map(|name| name.to_string().into()).collect());
        Self { json, text }
    }

    pub(super) fn add_error(&mut self, mut error: Error) {
        error.message.truncate(error.message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.json["error"] = json!(error);
    }

    /// The JSON, with its lists of streams cut to fit a termination message.
    pub(super) fn short_json(&self) -> String {
        let mut json = self.json.clone();
        loop {
            let text = format!("{json}\n");
            let lists = LISTS.into_iter().filter(|name| json[name].as_array().is_some_and(|list| !list.is_empty()));
            let longest = lists.max_by_key(|name| json[name].to_string().len());
            match longest.and_then(|name| json[name].as_array_mut()) {
                Some(list) if text.len() > RESULT_FILE_BYTES_MAX => list.truncate(list.len() * 3 / 4),
                _ => return text,
            }
        }
    }
}

fn describe(backup: &Backup) -> Value {
    let mut json = json!(backup.summary);
    json["partial"] = backup.is_partial().into();
    if backup.dead_letters_held > 0 {
        json["dead_letters_held"] = backup.dead_letters_held.into();
    }
    add_list(&mut json, "missing", missing(&backup.missing));
    json
}

fn missing(streams: &[Missing]) -> Vec<Value> {
    let describe =
        |each: &Missing| json!({ "stream": each.stream.to_string(), "reason": each.reason, "message": each.message });
    streams.iter().map(describe).collect()
}

fn add_list(json: &mut Value, name: &str, items: Vec<Value>) {
    json[format!("{name}_count")] = items.len().into();
    json[name] = items.into();
}

fn table(backups: &[Backup]) -> String {
    let has_letters = backups.iter().any(|backup| backup.dead_letters_held > 0);
    let mut columns = vec!["ID", "CLUSTER", "STARTED", "STREAMS", "MESSAGES", "SIZE", "UPLOADED", "VERIFIED", "STATE"];
    if has_letters {
        columns.insert(LETTERS_COLUMN, "HELD-LETTERS");
    }
    let mut table = Table::kubectl(&columns);
    for Backup { summary, missing, dead_letters_held, .. } in backups {
        let mut row = vec![
            summary.id.to_string(),
            summary.cluster.chars().take(8).collect(),
            rfc3339::format(summary.started.ns().map_or(0, |ns| ns - ns % 1_000_000_000)),
            summary.streams.to_string(),
            summary.messages.to_string(),
            HumanBytes(summary.bytes).to_string(),
            HumanBytes(summary.uploaded_bytes).to_string(),
            if summary.verified { "yes" } else { "no" }.to_owned(),
            match missing.len() {
                0 => "complete".to_owned(),
                count => format!("partial, {count} missing"),
            },
        ];
        if has_letters {
            row.insert(LETTERS_COLUMN, dead_letters_held.to_string());
        }
        table.row(row);
    }
    table.render()
}
