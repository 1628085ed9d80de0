//! Prints the letters as they are handled, so that memory does not grow with their number, and then the totals.

use headwater_admin::table::{Table, escape};
use headwater_protocol::count::counted;
use headwater_protocol::rfc3339;
use headwater_remote::PubAck;
use serde::Serialize;
use serde_json::{Value, json};

use super::args::RedriveArgs;
use super::letter::Letter;
use crate::cli::LISTED_MAX;

/// A longer list is printed as several tables.
const TABLE_ROWS: u64 = 1000;
const DETAIL_CHARS_MAX: usize = 80;
const SECOND_NS: u64 = 1_000_000_000;
const COLUMNS: [(&str, bool); 9] = [
    ("SEQ", true),
    ("TIME", false),
    ("STREAM", false),
    ("STREAM SEQ", true),
    ("CONSUMER", false),
    ("SUBJECT", false),
    ("DELIVERIES", true),
    ("REASON", false),
    ("DETAIL", false),
];

#[derive(Default, Serialize)]
struct Totals {
    selected: u64,
    sent: u64,
    /// The sent letters that their stream already had.
    duplicates: u64,
    deleted: u64,
    not_sent: u64,
    not_letters: u64,
    error: Option<String>,
}

pub(super) struct Output<'a> {
    args: &'a RedriveArgs,
    table: Table,
    totals: Totals,
    warnings: usize,
}

impl<'a> Output<'a> {
    pub(super) fn begin(args: &'a RedriveArgs) -> Self {
        if args.json {
            print!("{{\"letters\":[");
        }
        Self { args, table: Table::new(&COLUMNS), totals: Totals::default(), warnings: 0 }
    }

    pub(super) fn list(&mut self, letter: &Letter) {
        self.add(letter, None);
        if !self.args.json {
            self.table.row(row(letter));
            if self.totals.selected.is_multiple_of(TABLE_ROWS) {
                self.flush();
            }
        }
    }

    pub(super) fn sent(&mut self, letter: &Letter, ack: &PubAck) {
        self.totals.sent += 1;
        self.totals.duplicates += u64::from(ack.duplicate);
        self.add(letter, Some(("sent", json!({"stream": ack.stream, "seq": ack.seq, "duplicate": ack.duplicate}))));
    }

    /// For a letter that the run skips.
    pub(super) fn not_sent(&mut self, letter: &Letter, why: &str) {
        self.warnings += 1;
        if self.warnings <= LISTED_MAX {
            eprintln!("headwater: letter {} is not sent: {}", letter.message.seq, escape(why));
        }
        self.failed(letter, why);
    }

    /// For a letter whose publish was not acknowledged.
    pub(super) fn failed(&mut self, letter: &Letter, why: &str) {
        self.totals.not_sent += 1;
        self.add(letter, Some(("error", why.into())));
    }

    pub(super) fn count_deleted(&mut self, count: usize) {
        self.totals.deleted += count as u64;
    }

    pub(super) fn count_other_message(&mut self) {
        self.totals.not_letters += 1;
    }

    /// Returns whether no letter was left unsent.
    pub(super) fn end(mut self, error: Option<&anyhow::Error>) -> bool {
        if self.warnings > LISTED_MAX {
            eprintln!("headwater: and {} more", self.warnings - LISTED_MAX);
        }
        self.totals.error = error.map(|error| format!("{error:#}"));
        if self.args.json {
            // The totals are further fields of the object that `begin` opened.
            println!("\n],{}", json!(self.totals).to_string().trim_start_matches('{'));
        } else {
            self.flush();
            self.print_totals();
        }
        self.totals.not_sent == 0
    }

    fn print_totals(&self) {
        let Totals { selected, sent, duplicates, deleted, not_letters, .. } = self.totals;
        let (letters, target) = (counted(selected, "dead letter"), &self.args.target);
        if self.args.send {
            println!("Sent {sent} of {letters}, and deleted {deleted} from {target}.");
        } else {
            println!("Listed {letters} in {target}.");
        }
        if duplicates > 0 {
            println!("Already stored by an earlier attempt, and not stored again: {duplicates}.");
        }
        if not_letters > 0 {
            println!("Skipped {} without the headers of a dead letter.", counted(not_letters, "message"));
        }
    }

    fn add(&mut self, letter: &Letter, outcome: Option<(&str, Value)>) {
        self.totals.selected += 1;
        if self.args.json {
            let mut object = json!({
                "seq": letter.message.seq,
                "time": rfc3339::format(letter.message.time_ns),
                "stream": letter.stream,
                "stream_seq": letter.stream_seq,
                "stream_time": letter.stream_time,
                "consumer": letter.consumer,
                "subject": String::from_utf8_lossy(&letter.message.subject),
                "deliveries": letter.deliveries,
                "reason": letter.reason,
                "detail": letter.detail,
                "damaged": letter.is_damaged,
            });
            if let Some((field, value)) = outcome {
                object[field] = value;
            }
            print!("{}\n{object}", if self.totals.selected > 1 { "," } else { "" });
        }
    }

    fn flush(&mut self) {
        let table = std::mem::replace(&mut self.table, Table::new(&COLUMNS));
        if !table.is_empty() {
            println!("{}", table.render());
        }
    }
}

fn row(letter: &Letter) -> Vec<String> {
    let (message, detail) = (&letter.message, letter.detail.as_deref().unwrap_or_default());
    let shown: String = detail.chars().take(DETAIL_CHARS_MAX).collect();
    vec![
        message.seq.to_string(),
        rfc3339::format(message.time_ns - message.time_ns % SECOND_NS),
        letter.stream.clone(),
        letter.stream_seq.to_string(),
        letter.consumer.clone(),
        String::from_utf8_lossy(&message.subject).into_owned(),
        letter.deliveries.to_string(),
        if letter.is_damaged { format!("{} (damaged)", letter.reason) } else { letter.reason.clone() },
        if shown.len() < detail.len() { format!("{shown}...") } else { shown },
    ]
}
