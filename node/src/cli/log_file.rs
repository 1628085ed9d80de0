//! The file of `-l`. Each line is written at once, as to standard error, so the last ones survive an abort.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tracing_subscriber::fmt::writer::BoxMakeWriter;

const REOPEN_EVERY: Duration = Duration::from_secs(1);

/// Opens the file, and starts a thread that reopens it so that it can be rotated without a signal.
pub(super) fn open(path: PathBuf) -> io::Result<BoxMakeWriter> {
    let open = move || File::options().create(true).append(true).open(&path).map(Arc::new);
    let current = Arc::new(Mutex::new(open()?));
    let shared = Arc::clone(&current);
    std::thread::Builder::new().name("log-file".to_owned()).spawn(move || {
        loop {
            std::thread::sleep(REOPEN_EVERY);
            // After a failure, lines still go to the previous file.
            if let Ok(mut file) = open() {
                std::mem::swap(&mut *shared.lock().unwrap_or_else(PoisonError::into_inner), &mut file);
            }
        }
    })?;
    Ok(BoxMakeWriter::new(move || Arc::clone(&current.lock().unwrap_or_else(PoisonError::into_inner))))
}
