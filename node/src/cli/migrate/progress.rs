//! Progress on stderr: bars on a terminal, and a line for each step elsewhere.

use headwater_admin::table::escape;
use headwater_protocol::count::counted;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

#[derive(Clone, Default)]
pub(super) struct Progress(MultiProgress);

impl Progress {
    pub(super) fn step(&self, title: &str, streams: usize) -> ProgressBar {
        if self.0.is_hidden() {
            eprintln!("{title}: {}", counted(streams, "stream"));
        }
        self.bar("{prefix:26!} {bar:24} {pos}/{len} streams", title, streams as u64)
    }

    pub(super) fn stream(&self, name: &str, len: u64) -> ProgressBar {
        self.bar("  {prefix:24!} {bar:24} {percent:>3}%, {eta} left", name, len)
    }

    pub(super) fn say(&self, line: &str) {
        self.0.suspend(|| eprintln!("{line}"));
    }

    fn bar(&self, template: &str, prefix: &str, len: u64) -> ProgressBar {
        let style = ProgressStyle::with_template(template).expect("the template is constant");
        let bar = self.0.add(ProgressBar::new(len).with_style(style).with_prefix(escape(prefix)));
        bar.tick();
        bar
    }
}
