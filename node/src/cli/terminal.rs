//! Output for all commands. These macros replace the standard ones, which panic on a closed pipe and pass invisible
//! characters on to the terminal.

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use headwater_admin::table::printable;
use headwater_admin_client::without_login;

macro_rules! print {
    ($($arg:tt)*) => { $crate::cli::terminal::out(&format!($($arg)*)) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($arg:tt)*) => { print!("{}\n", format_args!($($arg)*)) };
}

macro_rules! eprintln {
    ($($arg:tt)*) => { $crate::cli::terminal::err(&format!("{}\n", format_args!($($arg)*))) };
}

static OUTPUT_FAILED: AtomicBool = AtomicBool::new(false);

/// The command continues whether or not this succeeds, so that it never stops halfway through a change.
pub(crate) fn out(text: &str) {
    write_raw(&printable(text));
}

pub(crate) fn err(text: &str) {
    let _nowhere_to_report = std::io::stderr().write_all(printable(text).as_bytes());
}

/// Writes to standard output without escaping. Returns false if there is no point in writing more.
pub(crate) fn write_raw(text: &str) -> bool {
    let mut stdout = std::io::stdout().lock();
    let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) else { return true };
    if error.kind() != ErrorKind::BrokenPipe && !OUTPUT_FAILED.swap(true, Ordering::Relaxed) {
        eprintln!("headwater: cannot write to standard output: {error}");
    }
    false
}

/// Turns success into failure if output was lost, as on a full disk.
pub(crate) fn exit_code(code: ExitCode) -> ExitCode {
    if code == ExitCode::SUCCESS && OUTPUT_FAILED.load(Ordering::Relaxed) { ExitCode::FAILURE } else { code }
}

/// Prints help or a usage error. clap quotes a misplaced argument, which may be a URL with a password or
/// hold invisible characters.
pub(crate) fn usage(error: &clap::Error) -> ExitCode {
    let quoted = error.context().map(|(_, value)| value.to_string());
    let text = quoted.fold(error.to_string(), |text, value| text.replace(&value, &without_login(&value)));
    if !error.use_stderr() || printable(&text) == error.to_string() {
        error.exit();
    }
    err(&text);
    ExitCode::from(super::USAGE)
}
