//! The demo's output: permanent lines on stdout, and below them a progress bar on stderr.

use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// The width of the bar in characters.
const BAR: usize = 30;

/// Without a terminal, it prints one line per event.
pub(super) struct Live {
    wanted: u64,
    /// Leaves standard output to the JSON result.
    to_stderr: bool,
    /// Exists from the first [`Live::draw`] until [`Live::clear`].
    bar: Option<ProgressBar>,
    /// The progress and the replicas' states that were last printed without a terminal.
    quarters: u64,
    states: Vec<String>,
}

impl Live {
    /// `wanted` is the number of messages to publish.
    pub(super) fn new(wanted: u64, to_stderr: bool) -> Self {
        Self { wanted, to_stderr, bar: None, quarters: 0, states: Vec::new() }
    }

    /// Prints a permanent line.
    pub(super) fn say(&self, line: &str) {
        let write = || if self.to_stderr { eprintln!("{line}") } else { println!("{line}") };
        match &self.bar {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    /// Shows `table` above the bar. Without a terminal, prints each quarter of the load and the `states` that changed.
    pub(super) fn draw(&mut self, acknowledged: u64, table: String, states: Vec<String>) {
        let bar = self.bar.get_or_insert_with(|| match std::io::stdout().is_terminal() {
            true => ProgressBar::new(self.wanted).with_style(style()),
            false => ProgressBar::hidden(),
        });
        if !bar.is_hidden() {
            bar.set_position(acknowledged);
            bar.set_message(table);
            return;
        }
        let (quarters, elapsed) = ((acknowledged * 4 / self.wanted).min(4), bar.elapsed());
        if std::mem::replace(&mut self.quarters, quarters) != quarters {
            self.say(&format!("  {}", counts(acknowledged, self.wanted, elapsed)));
        }
        if !states.is_empty() {
            let before = std::mem::replace(&mut self.states, states);
            self.states
                .iter()
                .filter(|state| !before.contains(state))
                .for_each(|state| self.say(&format!("  {state}")));
        }
    }

    /// Removes the bar and the table.
    pub(super) fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

fn style() -> ProgressStyle {
    let write_counts = |state: &ProgressState, out: &mut dyn std::fmt::Write| {
        // indicatif passes a String, so the write cannot fail.
        let _ = out.write_str(&counts(state.pos(), state.len().unwrap_or(0), state.elapsed()));
    };
    ProgressStyle::with_template(&format!("{{msg}}[{{bar:{BAR}}}] {{counts}}"))
        .expect("the template is constant")
        .progress_chars("#.")
        .with_key("counts", write_counts)
}

fn counts(acknowledged: u64, wanted: u64, elapsed: Duration) -> String {
    let rate = acknowledged as f64 / elapsed.as_secs_f64().max(0.001);
    format!("{} of {} acknowledged, {rate:.0} a second", grouped(acknowledged), grouped(wanted))
}

/// Digits in groups of three.
pub(super) fn grouped(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(' ');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped() {
        for (n, text) in [(0, "0"), (999, "999"), (1_000, "1 000"), (12_345_678, "12 345 678")] {
            assert_eq!(grouped(n), text);
        }
    }
}
