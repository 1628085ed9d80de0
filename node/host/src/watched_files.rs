//! Files that are read again when they change: secrets, credentials and certificates.
//!
//! Kubernetes updates mounted files by swapping a symbolic link above them, which file events miss. So the files are
//! polled, and their contents compared.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::loaded_config::LoadedFiles;
use headwater_credentials::credential_file;
use parking_lot::Mutex;
use tokio::sync::watch;

/// File contents by flag.
pub type Contents = BTreeMap<String, String>;

/// How often the files are read. A change is applied once two polls in a row see the same content.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One file, and the flag that names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedFile {
    pub flag: &'static str,
    pub path: PathBuf,
}

impl WatchedFile {
    /// An error that names this file.
    fn error(&self, why: impl fmt::Display) -> FileError {
        FileError { file: self.clone(), why: why.to_string() }
    }

    fn read(&self) -> Result<String, FileError> {
        let bytes = std::fs::File::open(&self.path).and_then(credential_file::read_limited);
        let bytes = bytes.map_err(|error| self.error(error))?;
        credential_file::decode(&bytes).map_err(|error| self.error(error))
    }
}

/// A file that cannot be read or parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {}: {why}", file.flag, file.path.display())]
pub struct FileError {
    file: WatchedFile,
    why: String,
}

/// What is wrong with one of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unusable {
    /// Its index in the list of files.
    pub file: usize,
    pub why: String,
}

impl From<String> for Unusable {
    /// For a list of one file.
    fn from(why: String) -> Unusable {
        Unusable { file: 0, why }
    }
}

type Texts = Result<Vec<String>, FileError>;

/// Finds the part of a rejected change that applies nevertheless, such as a revocation.
///
/// It gets the texts in force and the rejected ones, with `None` for a file that cannot be read. It returns the texts
/// to put in force, and their parsed value.
pub type Salvage<T> = fn(&Watched<T>, &[String], &[Option<String>]) -> Option<(Vec<String>, T)>;

/// Parses the texts of the files into a value.
pub trait Parse<T>: Fn(&[String]) -> Result<T, Unusable> + Send + Sync + 'static {}

impl<T, F: Fn(&[String]) -> Result<T, Unusable> + Send + Sync + 'static> Parse<T> for F {}

/// The current value that is parsed from a set of files. Clones share it.
pub struct Watched<T>(Arc<Inner<T>>);

struct Inner<T> {
    files: Vec<WatchedFile>,
    parse: Arc<dyn Parse<T>>,
    /// The texts that `now` was parsed from.
    loaded: Mutex<Vec<String>>,
    now: watch::Sender<Arc<T>>,
    report: Mutex<LoadedFiles>,
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Watched(Arc::clone(&self.0))
    }
}

/// Prints only the names of the files, because their contents are secret.
impl<T> fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watched").field(&self.0.files).finish()
    }
}

impl<T: Send + Sync + 'static> Watched<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// The flag and the path of the file that cannot be used, and why.
    pub fn open(files: Vec<WatchedFile>, parse: impl Parse<T>) -> Result<Watched<T>, FileError> {
        let first = read(&files)?;
        Self::from_texts(files, Arc::new(parse), first)
    }

    /// Like [`Self::open`], but falls back to the backup if the files cannot be used.
    ///
    /// # Errors
    /// What is wrong with the files, if the backup does not have them.
    pub fn open_or_restore(
        files: Vec<WatchedFile>,
        parse: impl Parse<T>,
        backup: &Contents,
    ) -> Result<Watched<T>, FileError> {
        let parse: Arc<dyn Parse<T>> = Arc::new(parse);
        read(&files).and_then(|first| Self::from_texts(files.clone(), Arc::clone(&parse), first)).or_else(|why| {
            let texts: Option<Vec<String>> = files.iter().map(|file| backup.get(file.flag).cloned()).collect();
            let Some(Ok(restored)) = texts.map(|texts| Self::from_texts(files, parse, texts)) else { return Err(why) };
            restored.0.report.lock().reload_error = Some(why.to_string());
            Ok(restored)
        })
    }

    /// A value that has no file of its own. Only [`Self::replace`] changes it.
    pub fn given(flag: &str, value: T) -> Watched<T> {
        let report = LoadedFiles { flags: vec![flag.to_owned()], loaded_unix_ms: unix_ms(), ..LoadedFiles::default() };
        Watched(Arc::new(Inner {
            files: Vec::new(),
            parse: Arc::new(|_: &[String]| unreachable!("without files, no change is ever seen")),
            loaded: Mutex::default(),
            report: Mutex::new(report),
            now: watch::Sender::new(Arc::new(value)),
        }))
    }

    /// Records a reload. After an error, the previous value stays in force.
    pub fn replace(&self, new: Result<T, String>) {
        let mut report = self.0.report.lock();
        report.reload_error = new.map(|new| self.0.now.send_replace(Arc::new(new))).err();
        if report.reload_error.is_none() {
            report.loaded_unix_ms = unix_ms();
            report.reloads += 1;
        }
    }

    /// Records a reload of which only a part applied.
    pub fn replace_in_part(&self, new: T, why: String) {
        let mut report = self.0.report.lock();
        self.0.now.send_replace(Arc::new(new));
        report.reload_error = Some(why);
    }

    /// The value of these texts, if they are valid.
    pub fn try_parse(&self, texts: &[String]) -> Option<T> {
        (self.0.parse)(texts).ok()
    }

    fn from_texts(
        files: Vec<WatchedFile>,
        parse: Arc<dyn Parse<T>>,
        first: Vec<String>,
    ) -> Result<Watched<T>, FileError> {
        let now = parse(&first).map_err(|unusable| files[unusable.file].error(unusable.why))?;
        let flags = files.iter().map(|file| file.flag.to_owned()).collect();
        let report = Mutex::new(LoadedFiles { flags, loaded_unix_ms: unix_ms(), ..LoadedFiles::default() });
        Ok(Watched(Arc::new(Inner {
            files,
            parse,
            loaded: Mutex::new(first),
            report,
            now: watch::Sender::new(Arc::new(now)),
        })))
    }

    pub fn now(&self) -> Arc<T> {
        Arc::clone(&self.0.now.borrow())
    }

    /// The content in use, by flag.
    pub fn contents(&self) -> Contents {
        let texts = self.0.loaded.lock().clone();
        self.0.files.iter().map(|file| file.flag.to_owned()).zip(texts).collect()
    }

    /// When the files were loaded, and whether the last reload failed.
    pub fn report(&self) -> LoadedFiles {
        self.0.report.lock().clone()
    }

    /// Notifies the receiver of every change that is applied.
    pub fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.0.now.subscribe()
    }

    /// Keeps polling the files. An unusable change is logged once, and the previous value stays in force.
    pub async fn follow(self) {
        self.follow_with(|_, _, _| None).await;
    }

    /// Like [`Self::follow`], but applies what `salvage` finds in a rejected change.
    pub async fn follow_with(self, salvage: Salvage<T>) {
        // After a start from the backup, the files are reloaded even if they have not changed.
        let is_restored = self.report().reload_error.is_some();
        let mut seen: Vec<_> = self.0.loaded.lock().iter().filter(|_| !is_restored).cloned().map(Ok).collect();
        let mut handled = seen.clone();
        while !self.0.files.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let inner = Arc::clone(&self.0);
            let read = move || inner.files.iter().map(WatchedFile::read).collect::<Vec<_>>();
            // A hung volume must not block the runtime.
            let Ok(read) = tokio::task::spawn_blocking(read).await else { return };
            // Wait for two equal reads, because the files may be half written or only partly swapped.
            let settled = read == seen;
            seen = read;
            if settled && seen != handled {
                handled.clone_from(&seen);
                self.reload(&handled, salvage);
            }
        }
    }

    fn reload(&self, read: &[Result<String, FileError>], salvage: Salvage<T>) {
        let Inner { files, parse, loaded, .. } = &*self.0;
        let to_error = |unusable: Unusable| files[unusable.file].error(unusable.why);
        let texts: Texts = read.iter().cloned().collect();
        let why = match texts.and_then(|texts| Ok((parse(&texts).map_err(to_error)?, texts))) {
            Ok((new, texts)) => {
                let flags: Vec<&str> = files.iter().map(|file| file.flag).collect();
                tracing::info!(files = flags.join(" "), "reloaded files that have changed");
                *loaded.lock() = texts;
                return self.replace(Ok(new));
            }
            Err(why) => why,
        };
        let in_force = loaded.lock().clone();
        let rejected: Vec<_> = read.iter().map(|text| text.as_ref().ok().cloned()).collect();
        if let Some((texts, new)) = salvage(self, &in_force, &rejected) {
            *loaded.lock() = texts;
            self.replace_in_part(new, why.to_string());
            tracing::error!(%why, "a changed file cannot be used: only the change's revocations take effect");
        } else {
            tracing::error!(%why, "a changed file cannot be used: what it held before stays in force");
            self.replace(Err(why.to_string()));
        }
    }
}

fn unix_ms() -> i64 {
    i64::try_from(crate::clock::now().get() / 1_000_000).unwrap_or(i64::MAX)
}

fn read(files: &[WatchedFile]) -> Texts {
    files.iter().map(WatchedFile::read).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn number(texts: &[String]) -> Result<u32, Unusable> {
        texts[0].trim().parse().map_err(|_| format!("{:?} is not a number", texts[0]).into())
    }

    #[expect(clippy::disallowed_methods, reason = "a setting, not the store")]
    fn write(path: &Path, text: &str) {
        std::fs::write(path, text).unwrap();
    }

    #[tokio::test]
    async fn a_swapped_link_is_noticed_and_a_bad_file_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        for (version, text) in [("v1", "1"), ("v2", "2"), ("v3", "bad"), ("v4", "4")] {
            std::fs::create_dir(dir.path().join(version)).unwrap();
            write(&dir.path().join(version).join("file"), text);
        }
        // As kubelet does it: the file is a link into `..data`, and that is replaced by a rename.
        let point_to = |version: &str| {
            std::os::unix::fs::symlink(version, dir.path().join("..new")).unwrap();
            rustix::fs::rename(dir.path().join("..new"), dir.path().join("..data")).unwrap();
        };
        point_to("v1");
        let path = dir.path().join("file");
        std::os::unix::fs::symlink("..data/file", &path).unwrap();
        let watched = Watched::open(vec![WatchedFile { flag: "--number-file", path }], number).unwrap();
        assert_eq!(*watched.now(), 1);
        let mut changes = watched.subscribe();
        let following = tokio::spawn(watched.clone().follow());
        point_to("v2");
        changes.changed().await.unwrap();
        assert_eq!(*watched.now(), 2);
        point_to("v3");
        assert!(tokio::time::timeout(POLL_INTERVAL * 4, changes.changed()).await.is_err());
        assert_eq!(*watched.now(), 2);
        point_to("v4");
        changes.changed().await.unwrap();
        assert_eq!(*watched.now(), 4);
        following.abort();
    }

    #[test]
    fn a_byte_order_mark_does_not_reach_the_parser() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.path(), "\u{feff}7");
        let watched = Watched::open(vec![WatchedFile { flag: "--number-file", path: file.path().into() }], number);
        assert_eq!(*watched.unwrap().now(), 7);
    }

    #[test]
    fn an_unusable_file_is_reported_with_its_flag_and_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n");
        let open = || Watched::open(vec![WatchedFile { flag: "--number-file", path: path.clone() }], number);
        let missing = open().unwrap_err().to_string();
        assert!(missing.starts_with(&format!("--number-file {}: No such file", path.display())), "{missing}");
        write(&path, "x");
        assert_eq!(open().unwrap_err().to_string(), format!("--number-file {}: \"x\" is not a number", path.display()));
    }
}
