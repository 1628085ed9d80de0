//! Errors and warnings, each with its file and line or its flag.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Errors beyond this many are dropped, and so are warnings.
const LINES_MAX: usize = 200;

/// Where a setting was given.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The file and the line, unless it is a flag.
    pub(crate) place: Option<(Arc<Path>, usize)>,
    /// The key or flag. Empty if it may be part of a secret.
    pub(crate) name: Arc<str>,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((file, line)) = &self.place {
            write!(f, "{}:{line}{}", file.display(), if self.name.is_empty() { "" } else { ": " })?;
        }
        write!(f, "{}", self.name.escape_debug())
    }
}

/// The errors and warnings of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// With any of these, the node must not start.
    pub errors: Vec<String>,
    /// For the log.
    pub warnings: Vec<String>,
}

impl Report {
    /// Adds an error.
    pub fn error(&mut self, at: &Origin, why: impl fmt::Display) {
        add(&mut self.errors, at, why);
    }

    pub(crate) fn warn(&mut self, at: &Origin, why: impl fmt::Display) {
        add(&mut self.warnings, at, why);
    }

    /// Reports the error of `result`, or returns its value.
    pub(crate) fn check<T>(&mut self, at: &Origin, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_err(|why| self.error(at, why)).ok()
    }
}

/// A variable's mistake is found wherever the variable is used, and is reported once.
fn add(lines: &mut Vec<String>, at: &Origin, why: impl fmt::Display) {
    if lines.len() < LINES_MAX {
        let line = format!("{at}: {why}").replace(char::is_control, " ");
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
}
