//! The file of `-l`. Each line is written at once, as to standard error, so the last ones survive an abort.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use tracing_subscriber::fmt::writer::BoxMakeWriter;

const REOPEN_EVERY: Duration = Duration::from_secs(1);
/// The form of what follows the name of a rotated file, as in nats-server.
const SUFFIX: &str = ".0000.00.00.00.00.00.000000000";

/// When the node rotates the file itself.
#[derive(Clone, Copy)]
pub(super) struct Rotation {
    pub(super) bytes_max: Option<u64>,
    /// The current file counts too.
    pub(super) files_max: Option<usize>,
}

/// Opens the file, and starts a thread that reopens it so that it can be rotated without a signal.
pub(super) fn open(path: PathBuf, rotation: Rotation) -> io::Result<BoxMakeWriter> {
    let open = |path: &Path| File::options().create(true).append(true).open(path).map(Arc::new);
    let current = Arc::new(Mutex::new(open(&path)?));
    let shared = Arc::clone(&current);
    std::thread::Builder::new().name("log-file".to_owned()).spawn(move || {
        let mut has_warned = false;
        loop {
            std::thread::sleep(REOPEN_EVERY);
            let rotated = rotation.apply(&path);
            // After a failure, lines still go to the previous file.
            if let Ok(mut file) = open(&path) {
                std::mem::swap(&mut *shared.lock().unwrap_or_else(PoisonError::into_inner), &mut file);
            }
            if let Some(error) = rotated.as_ref().err().filter(|_| !has_warned) {
                tracing::warn!(%error, file = %path.display(), "cannot rotate the log");
            }
            has_warned = rotated.is_err();
        }
    })?;
    Ok(BoxMakeWriter::new(move || Arc::clone(&current.lock().unwrap_or_else(PoisonError::into_inner))))
}

impl Rotation {
    /// Renames a file that is too large, and deletes the oldest of those that were renamed.
    #[expect(clippy::disallowed_methods, reason = "no file of the store")]
    fn apply(self, path: &Path) -> io::Result<()> {
        let is_full = |max| path.symlink_metadata().is_ok_and(|file| file.is_file() && file.len() > max);
        let Some(name) = path.file_name().filter(|_| self.bytes_max.is_some_and(is_full)) else { return Ok(()) };
        let name = name.to_string_lossy();
        let now =
            humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(headwater_host::clock::now().get()))
                .to_string();
        let stamp = now.trim_end_matches('Z').replace(['-', 'T', ':'], ".");
        std::fs::rename(path, path.with_file_name(format!("{name}.{stamp}")))?;
        let Some(files_max) = self.files_max else { return Ok(()) };
        let is_rotated = |other: &Path| {
            let suffix = other.file_name().and_then(|other| other.to_str()?.strip_prefix(&*name));
            suffix.is_some_and(|suffix| suffix.replace(|c: char| c.is_ascii_digit(), "0") == SUFFIX)
        };
        let beside = path.with_file_name(".").read_dir()?.flatten().map(|entry| entry.path());
        let mut rotated: Vec<PathBuf> = beside.filter(|other| is_rotated(other)).collect();
        rotated.sort();
        rotated.iter().rev().skip(files_max.saturating_sub(1)).try_for_each(std::fs::remove_file)
    }
}
