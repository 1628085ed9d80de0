//! Opens the storage that a command names.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::local::LocalFileSystem;

use crate::s3::{self, is_plain};
use crate::store::Store;
use crate::{Reason, Repository, Result, S3Credentials, S3Options};

pub struct Location {
    /// A path, `file:///path` or `s3://bucket/prefix`.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: String,
    pub ca_file: Option<PathBuf>,
    /// How long a failed S3 request is retried.
    pub retry_for: Duration,
}

impl Location {
    /// With `may_create`, a missing directory is created, for its owner only. S3 is accessed with static keys.
    pub fn open(&self, may_create: bool) -> Result<Repository> {
        self.open_with(may_create, &S3Options::default())
    }

    /// Like [`Self::open`], with any source of credentials.
    #[doc(hidden)]
    pub fn open_with(&self, may_create: bool, options: &S3Options) -> Result<Repository> {
        if let Some(dir) = self.directory() {
            if options.credentials != S3Credentials::Static || options.sts_endpoint.is_some() {
                return Err(Reason::Rejected.error("--s3-credentials and --s3-sts-endpoint need an s3:// --storage"));
            }
            return directory(dir, may_create);
        }
        let invalid = || Reason::Rejected.error("--storage must be a path, file:///path or s3://bucket/prefix");
        let rest = self.url.strip_prefix("s3://").ok_or_else(invalid)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = object_store::path::Path::parse(prefix).ok().filter(|_| is_plain(bucket)).ok_or_else(invalid)?;
        Ok(Repository { store: Store::Bucket(Box::new(s3::connect(self, options, bucket, prefix)?)) })
    }

    /// Whether this is a directory that the first backup has yet to create. Its parent must exist, or its nearest
    /// existing ancestor must be a mount point. Otherwise the path is more likely wrong, or its volume not mounted.
    #[doc(hidden)]
    pub fn is_new_directory(&self) -> bool {
        let Some(dir) = self.directory().and_then(|dir| std::path::absolute(dir).ok()) else { return false };
        let is_absent = |path: &&Path| path.symlink_metadata().is_err_and(|why| why.kind() == io::ErrorKind::NotFound);
        let absent = dir.ancestors().take_while(is_absent).count();
        let mut devices = dir.ancestors().skip(absent).map(|path| path.metadata().ok().map(|found| found.dev()));
        match (absent, devices.next().flatten()) {
            (0, _) | (_, None) => false,
            (1, _) => true,
            (_, Some(device)) => devices.next().flatten().is_some_and(|outer| outer != device),
        }
    }

    fn directory(&self) -> Option<&Path> {
        match self.url.split_once("://") {
            None if !self.url.is_empty() => Some(Path::new(&self.url)),
            Some(("file", path)) if path.starts_with('/') => Some(Path::new(path)),
            _ => None,
        }
    }
}

fn directory(dir: &Path, may_create: bool) -> Result<Repository> {
    let found = if may_create { create_durably(dir) } else { dir.read_dir().map(drop) };
    found.map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::NotFound => Reason::NotFound,
            io::ErrorKind::PermissionDenied => Reason::AccessDenied,
            _ => Reason::StorageUnavailable,
        };
        reason.error(format_args!("{}: {error}", dir.display()))
    })?;
    // The library then fsyncs each object and its directory. Otherwise a power loss could take a finished backup.
    let files = LocalFileSystem::new_with_prefix(dir)?.with_fsync(true);
    Ok(Repository { store: Store::Directory(files, dir.to_owned()) })
}

fn create_durably(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    // A power loss must not take a new repository, and the backups in it, with the name of its directory.
    dir.ancestors().skip(1).take(missing).try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}
