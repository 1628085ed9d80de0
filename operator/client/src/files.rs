//! Reads the credential and certificate files that a user names, up to [their size limit](BYTES_MAX).

use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use crate::credential_file::{BYTES_MAX, read_limited};

/// The content of a file.
///
/// # Errors
/// If it cannot be read, or is too large.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?)
}

/// An environment variable names a file that is over the limit.
#[derive(Debug, thiserror::Error)]
#[error("{variable} {}: {why}", path.display())]
#[non_exhaustive]
pub struct FileTooLarge {
    variable: String,
    path: PathBuf,
    why: io::Error,
}

/// Checks the files that these environment variables name, which libraries would read without a limit.
/// A pipe is left unread, and other errors are left to the library.
///
/// # Errors
/// If a file is too large.
pub fn check_variables(names: &[&str]) -> Result<(), FileTooLarge> {
    for name in names {
        for path in std::env::split_paths(&std::env::var_os(name).unwrap_or_default()) {
            if path.metadata().is_ok_and(|file| file.file_type().is_char_device() || file.len() > BYTES_MAX)
                && let Err(why) = read(&path)
                && why.kind() == io::ErrorKind::FileTooLarge
            {
                return Err(FileTooLarge { variable: (*name).to_owned(), path, why });
            }
        }
    }
    Ok(())
}
