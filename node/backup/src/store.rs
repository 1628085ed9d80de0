//! The four operations on objects, in a directory or in a bucket.

use std::path::PathBuf;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload};

use crate::s3::Bucket;
use crate::{Reason, Result};

pub(crate) enum Store {
    Directory(LocalFileSystem, PathBuf),
    Bucket(Box<Bucket>),
}

impl Store {
    /// Visits the objects directly in `dir`. Anything deeper may belong to another repository.
    pub(crate) async fn list(&self, dir: &str, mut visit: impl FnMut(&ObjectMeta)) -> Result<()> {
        let dir = Path::from(dir);
        match self {
            Self::Directory(files, _) => {
                let mut listing = files.list(Some(&dir));
                while let Some(meta) = listing.try_next().await? {
                    if is_child(&meta, &dir) {
                        visit(&meta);
                    }
                }
                Ok(())
            }
            Self::Bucket(bucket) => bucket.list(&dir, visit).await,
        }
    }

    /// `None` if there is no such object. It is corrupt if it does not have the expected `size`.
    pub(crate) async fn get(&self, path: &Path, size: Option<u64>) -> Result<Option<Bytes>> {
        match self {
            Self::Directory(files, _) => read(files, path, size).await,
            Self::Bucket(bucket) => bucket.get(path, size).await,
        }
    }

    pub(crate) async fn put(&self, path: &Path, payload: PutPayload) -> Result<()> {
        match self {
            Self::Directory(files, _) => Ok(files.put(path, payload).await.map(drop)?),
            Self::Bucket(bucket) => bucket.put(path, payload).await,
        }
    }

    /// A path that does not exist is not an error.
    pub(crate) async fn delete(&self, paths: &[Path]) -> Result<()> {
        match self {
            Self::Directory(files, _) => {
                for path in paths {
                    match files.delete(path).await {
                        Err(error) if !is_absent(&error) => return Err(error.into()),
                        _ => {}
                    }
                }
                Ok(())
            }
            Self::Bucket(bucket) => bucket.delete(paths).await,
        }
    }
}

pub(crate) fn is_child(meta: &ObjectMeta, dir: &Path) -> bool {
    meta.location.parts_count() == dir.parts_count() + 1
}

/// Whether the object is absent, and not the whole bucket.
pub(crate) fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. }) && !error.to_string().contains("<Code>NoSuchBucket<")
}

pub(crate) async fn read(store: &impl ObjectStore, path: &Path, size: Option<u64>) -> Result<Option<Bytes>> {
    let found = match store.get(path).await {
        Err(error) if is_absent(&error) => return Ok(None),
        found => found?,
    };
    if let Some(size) = size.filter(|size| *size != found.meta.size) {
        return Err(Reason::Corrupt.error(format_args!("has {} bytes instead of {size}", found.meta.size)));
    }
    Ok(Some(found.bytes().await?))
}
