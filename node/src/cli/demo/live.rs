//! The demo's output: permanent lines on stdout, and below them a progress bar on stderr.

use std::io::IsTerminal as _;
use std::time::Duration;

use headwater_admin::table::printable;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// The width of the bar in characters.
const BAR: usize = 30;

/// Without a terminal, it prints one line per event.
pub(super) struct Live {
    /// The count at which the bar is full, and what is counted, such as "acknowledged".
    total: u64,
    verb: &'static str,
    /// Leaves standard output to the JSON result.
    to_stderr: bool,
    /// Exists from [`Live::start`] until [`Live::clear`].
    bar: Option<ProgressBar>,
    /// The progress and the replicas' states that were last printed without a terminal.
    quarters: u64,
    states: Vec<String>,
}

impl Live {
    pub(super) fn new(to_stderr: bool) -> Self {
        Self { total: 1, verb: "", to_stderr, bar: None, quarters: 0, states: Vec::new() }
    }

    /// Starts a bar that counts to `total`. The rate is measured from this call.
    pub(super) fn start(&mut self, total: u64, verb: &'static str) {
        (self.total, self.verb, self.quarters) = (total.max(1), verb, 0);
        self.bar = Some(match std::io::stdout().is_terminal() {
            true => ProgressBar::new(self.total).with_style(style(verb)),
            false => ProgressBar::hidden(),
        });
    }

    /// Prints a permanent line.
    pub(super) fn say(&self, line: &str) {
        let write = || if self.to_stderr { eprintln!("{line}") } else { println!("{line}") };
        match &self.bar {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    /// Shows `table` above the bar. Without a terminal, prints each quarter and the `states` that changed.
    pub(super) fn draw(&mut self, done: u64, table: String, states: Vec<String>) {
        let Some(bar) = &self.bar else { return };
        if !bar.is_hidden() {
            bar.set_position(done);
            bar.set_message(printable(&table));
            return;
        }
        let (quarters, elapsed) = ((done * 4 / self.total).min(4), bar.elapsed());
        if std::mem::replace(&mut self.quarters, quarters) != quarters {
            self.say(&format!("  {}", counts(done, self.total, self.verb, elapsed)));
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

fn style(verb: &'static str) -> ProgressStyle {
    let write_counts = move |state: &ProgressState, out: &mut dyn std::fmt::Write| {
        // indicatif passes a String, so the write cannot fail.
        let _ = out.write_str(&counts(state.pos(), state.len().unwrap_or(0), verb, state.elapsed()));
    };
    ProgressStyle::with_template(&format!("{{msg}}[{{bar:{BAR}}}] {{counts}}"))
        .expect("the template is constant")
        .progress_chars("#.")
        .with_key("counts", write_counts)
}

/// `done` can exceed `total`, because publishing continues until the killed nodes have recovered.
fn counts(done: u64, total: u64, verb: &str, elapsed: Duration) -> String {
    let rate = done as f64 / elapsed.as_secs_f64().max(0.001);
    format!("{} of {} {verb}, {} per second", grouped(done.min(total)), grouped(total), grouped(rate as u64))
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
    fn the_count_stops_at_its_total() {
        let text = counts(38_906, 5_000, "acknowledged", Duration::from_secs(2));
        assert_eq!(text, "5 000 of 5 000 acknowledged, 19 453 per second");
    }

    #[test]
    fn digits_are_grouped() {
        for (n, text) in [(0, "0"), (999, "999"), (1_000, "1 000"), (12_345_678, "12 345 678")] {
            assert_eq!(grouped(n), text);
        }
    }
}
