//! nats-server's flags and configuration format, translated into a node's settings. The caller does all I/O.
//!
//! Any value may be a secret, so no type that holds one has `Debug`.

mod flags;
mod report;
mod settings;
mod syntax;

use std::path::Path;

pub use self::flags::{Action, Flags};
pub use self::report::{Origin, Report};
pub use self::settings::{Given, Settings};

/// What a configuration can refer to.
pub trait Sources {
    /// The text of a file.
    ///
    /// # Errors
    /// Why it cannot be read.
    fn file(&self, path: &Path) -> Result<String, String>;
    /// An environment variable.
    fn variable(&self, name: &str) -> Option<String>;
}

/// Reads the file that the flags name, and applies the flags over it. After errors, the settings are incomplete.
pub fn load(flags: &Flags, sources: &dyn Sources) -> (Settings, Report) {
    let mut report = flags.report.clone();
    let file = flags.config.as_ref().and_then(|path| syntax::parse(path, sources, &mut report));
    let settings = settings::translate(&[&file.unwrap_or_default(), &flags.entries], &mut report);
    (settings, report)
}
