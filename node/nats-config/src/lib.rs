//! nats-server's flags and configuration format, translated into a node's settings. The caller does all I/O.
//!
//! Any value may be a secret, so no type that holds one has `Debug`.

mod flags;
mod report;
mod settings;
mod syntax;

use std::path::{Path, PathBuf};

pub use self::flags::{Action, Flags};
pub use self::report::{Origin, Report};
pub use self::settings::{Given, Settings};

/// Stands for bytes that are not UTF-8, which only a comment may have. It is a noncharacter.
const NOT_UTF8: char = '\u{ffff}';

/// Makes a file's bytes valid UTF-8, in such a way that the parser rejects a key or a value that was not.
pub fn mark_invalid_utf8(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend((!chunk.invalid().is_empty()).then_some(NOT_UTF8));
    }
    text
}

/// What a configuration can refer to.
pub trait Sources {
    /// The text of a file.
    ///
    /// # Errors
    /// Why it cannot be read.
    fn file(&self, path: &Path) -> Result<String, String>;
    /// An environment variable.
    fn variable(&self, name: &str) -> Option<String>;
    /// A path with its leading `~` replaced.
    ///
    /// # Errors
    /// Why it cannot be.
    fn expand_home(&self, path: PathBuf) -> Result<PathBuf, &'static str> {
        Ok(path)
    }
}

/// Reads the file that the flags name, and applies the flags over it. After errors, the settings are incomplete.
pub fn load(flags: &Flags, sources: &dyn Sources) -> (Settings, Report) {
    let mut report = flags.report.clone();
    // A path that cannot be expanded is then reported as missing.
    let path = flags.config.clone().map(|path| sources.expand_home(path.clone()).unwrap_or(path));
    let file = path.and_then(|path| syntax::parse(&path, sources, &mut report));
    let (is_whole, file) = (report.errors.is_empty(), file.unwrap_or_default());
    let layers = [file.as_slice(), &flags.entries];
    let mut settings = settings::translate(&layers, &mut report);
    settings.listed_logins = is_whole.then(|| settings::listed_logins(&layers));
    settings.expand_homes(sources, &mut report);
    (settings, report)
}
