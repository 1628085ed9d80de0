//! The demo's output: permanent lines on stdout, and below them a progress bar on stderr.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// The width of the bar in characters.
const BAR: usize = 30;

/// Without a terminal, progress is printed as plain lines when it changes significantly.
pub(super) struct Live {
    wanted: u64,
    /// Exists from the first [`Live::draw`] until [`Live::clear`].
    bar: Option<ProgressBar>,
    /// The tenth of the load and the key that were last printed without a terminal.
    printed: Option<(u64, String)>,
}

impl Live {
    /// `wanted` is the number of messages to publish.
    pub(super) fn new(wanted: u64) -> Self {
        Self { wanted, bar: None, printed: None }
    }

    /// Prints a permanent line.
    pub(super) fn say(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| println!("{line}")),
            None => println!("{line}"),
        }
    }

    /// Shows `table` above the bar. Without a terminal, it prints once per tenth of the load and when `key` changes.
    pub(super) fn draw(&mut self, acknowledged: u64, table: String, key: String) {
        let bar = self.bar.get_or_insert_with(|| ProgressBar::new(self.wanted).with_style(style()));
        if !bar.is_hidden() {
            bar.set_position(acknowledged);
            bar.set_message(table);
            return;
        }
        let state = Some((share(acknowledged, self.wanted, 10), key));
        if self.printed != state {
            self.printed = state;
            println!("{table}{}", plain_line(acknowledged, self.wanted, bar.elapsed()));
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

/// The progress line for a log file, to which indicatif does not draw.
fn plain_line(acknowledged: u64, wanted: u64, elapsed: Duration) -> String {
    let filled = "#".repeat(share(acknowledged, wanted, BAR as u64) as usize);
    format!("[{filled:.<BAR$}] {}", counts(acknowledged, wanted, elapsed))
}

fn share(done: u64, wanted: u64, steps: u64) -> u64 {
    (done.saturating_mul(steps) / wanted.max(1)).min(steps)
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

    #[test]
    fn the_bar_fills_up_and_stays_in_its_bounds() {
        for (confirmed, full) in [(0, 0), (500, 15), (1_000, 30), (5_000, 30)] {
            let text = plain_line(confirmed, 1_000, Duration::ZERO);
            assert_eq!(text.matches('#').count(), full, "{text}");
        }
        assert_eq!(
            plain_line(100, 1_000, Duration::from_secs(2)),
            "[###...........................] 100 of 1 000 acknowledged, 50 a second"
        );
    }
}
