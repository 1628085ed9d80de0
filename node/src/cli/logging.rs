//! Sets up the log. A mistake in `HEADWATER_LOG` or `HEADWATER_LOG_FORMAT` causes a warning, never silence.

use std::io::{self, IsTerminal as _};

use headwater_admin::table::printable;
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriter};

use super::log_filter;

#[derive(Default)]
pub(super) struct Output {
    /// In place of standard error.
    pub(super) file: Option<BoxMakeWriter>,
    pub(super) omits_time: bool,
}

pub(super) fn start(default: &str, Output { file, omits_time }: Output) {
    let variable = |name| std::env::var(name).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    let given = variable("HEADWATER_LOG").map(|text| parse_filter(&text));
    let is_invalid = matches!(given, Some(None));
    let fallback = || EnvFilter::new(format!("{default},async_nats=off,{}", headwater_raft::LOG_FILTER));
    let filter = given.flatten().unwrap_or_else(fallback);
    let is_compiled_out = filter.max_level_hint().is_some_and(|level| level > STATIC_MAX_LEVEL);
    let has_colors = file.is_none() && io::stderr().is_terminal();
    let to = file.unwrap_or_else(|| BoxMakeWriter::new(io::stderr));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(has_colors)
        .with_writer(Escaping(to))
        // The library would report a failed write on stderr, and panic if that fails too. A full log disk must not stop
        // the node.
        .log_internal_errors(false)
        .with_target(false);
    let format = variable("HEADWATER_LOG_FORMAT").map(|format| format.to_lowercase());
    match format.as_deref() {
        Some("json") => builder.json().init(),
        _ if omits_time => builder.without_time().init(),
        _ => builder.init(),
    }
    if is_invalid {
        tracing::warn!(
            "HEADWATER_LOG is ignored: use off, error, warn, info, debug or trace, alone or as MODULE=LEVEL"
        );
    }
    if !matches!(format.as_deref(), None | Some("json" | "text")) {
        tracing::warn!("HEADWATER_LOG_FORMAT is ignored: use text or json");
    }
    if is_compiled_out {
        tracing::warn!("release builds have no debug or trace lines: logging at info level");
    }
}

/// Escapes the invisible characters of names in log lines. The library writes each line in one call.
struct Escaping<W>(W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for Escaping<W> {
    type Writer = Escaping<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        Escaping(self.0.make_writer())
    }
}

impl<W: io::Write> io::Write for Escaping<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // ESC starts the library's own color codes.
        let parts: Vec<String> = String::from_utf8_lossy(line).split('\x1b').map(printable).collect();
        self.0.write_all(parts.join("\x1b").as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// The library takes any unknown word for a module, and then logs nothing else.
fn parse_filter(text: &str) -> Option<EnvFilter> {
    let text = log_filter::expand(text);
    let is_module = |word: &str| ["headwater", "openraft", "audit", "async_nats"].iter().any(|it| word.starts_with(it));
    let selects = |word: &str| word.contains(['=', '[']) || word.parse::<LevelFilter>().is_ok() || is_module(word);
    EnvFilter::try_new(&text).ok().filter(|_| text.split(',').filter(|word| !word.is_empty()).any(selects))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::Escaping;

    #[test]
    fn a_log_line_keeps_its_colors_and_escapes_format_characters() {
        let mut log = Escaping(Vec::<u8>::new());
        log.write_all("\x1b[33mWARN\x1b[0m a\u{202e}b\n".as_bytes()).unwrap();
        assert_eq!(log.0, b"\x1b[33mWARN\x1b[0m a\\u202eb\n");
    }
}
