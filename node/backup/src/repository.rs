//! The objects under one storage prefix.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload};

use crate::manifest::{Manifest, Object, sha256};
use crate::{BackupId, CONCURRENCY, Error, Reason, Result, Summary, blocking};

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const OBJECTS: &str = "objects";
/// Empty markers, named after the checksum of a manifest that passed verification.
pub(crate) const VERIFIED: &str = "verified";
/// Empty markers, named after an object that failed verification.
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const LOCKS: &str = "locks";

pub struct Repository {
    pub(crate) store: Box<dyn ObjectStore>,
    /// Set if the storage is a directory.
    pub(crate) dir: Option<PathBuf>,
}

pub(crate) struct Entry {
    pub(crate) size: u64,
    /// By the storage's clock.
    pub(crate) modified_ms: i64,
}

#[derive(Default)]
pub struct Listing {
    /// Oldest first.
    pub backups: Vec<Summary>,
    pub unreadable: Vec<Error>,
}

pub(crate) fn path(dir: &str, name: &str) -> Path {
    Path::from_iter([dir, name])
}

impl Repository {
    pub(crate) async fn entries(&self, dir: &str) -> Result<BTreeMap<String, Entry>> {
        let (mut found, mut listing) = (BTreeMap::new(), self.store.list(Some(&dir.into())));
        while let Some(meta) = listing.try_next().await? {
            // Anything deeper may belong to another repository.
            if let Some(name) = meta.location.filename().filter(|_| meta.location.parts_count() == 2) {
                found.insert(
                    name.to_owned(),
                    Entry { size: meta.size, modified_ms: meta.last_modified.timestamp_millis() },
                );
            }
        }
        Ok(found)
    }

    pub(crate) async fn put(&self, dir: &str, name: &str, payload: PutPayload) -> Result<()> {
        let written = self.store.put(&path(dir, name), payload).await;
        written.map(drop).map_err(|error| Error::from(error).about(format_args!("cannot write {dir}/{name}")))
    }

    pub(crate) async fn mark(&self, dir: &str, name: &str) -> Result<()> {
        self.put(dir, name, PutPayload::new()).await
    }

    /// Deletes objects. A name that does not exist is not an error.
    pub(crate) async fn delete(&self, dir: &str, names: &[impl AsRef<str>]) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(path(dir, name.as_ref()))).collect();
        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                result?;
            }
        }
        Ok(())
    }

    /// Reads an object, and verifies its size and checksum.
    pub(crate) async fn object(&self, object: &Object) -> Result<Bytes> {
        let path = path(OBJECTS, &object.sha256);
        let corrupt = |why: &str| Err(Reason::Corrupt.error(format_args!("{path} {why}")));
        let found = match self.store.get(&path).await {
            Err(object_store::Error::NotFound { .. }) => return corrupt("is missing"),
            found => found?,
        };
        if found.meta.size != object.size {
            return corrupt(&format!("has {} bytes instead of {}", found.meta.size, object.size));
        }
        let bytes = found.bytes().await?;
        let (checksum, bytes) = blocking(move || (sha256(&[&bytes]), bytes)).await;
        if checksum == object.sha256 { Ok(bytes) } else { corrupt("does not match its checksum") }
    }

    pub(crate) async fn manifest(&self, id: &BackupId) -> Result<Option<Manifest>> {
        let path = path(MANIFESTS, &id.0);
        match self.store.get(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Manifest::decode(&found?.bytes().await?).map(Some).map_err(|error| error.about(path)),
        }
    }

    /// The named backup, or the latest. If a manifest is unreadable it fails, rather than choose an older backup.
    pub(crate) async fn resolve(&self, id: Option<&BackupId>) -> Result<(BackupId, Manifest)> {
        let id = match id {
            Some(id) => id.clone(),
            None => {
                let Listing { mut backups, mut unreadable } = self.list().await?;
                if let Some(error) = unreadable.pop() {
                    return Err(error.about("cannot tell which backup is the latest, so name one with --id"));
                }
                if backups.windows(2).any(|pair| pair[0].cluster != pair[1].cluster) {
                    return Err(
                        Reason::Rejected.error("the storage has backups of several clusters, so name one with --id")
                    );
                }
                backups.pop().ok_or_else(|| Reason::NotFound.error("the storage has no backups"))?.id
            }
        };
        let manifest =
            self.manifest(&id).await?.ok_or_else(|| Reason::NotFound.error(format_args!("there is no backup {id}")))?;
        Ok((id, manifest))
    }

    /// Returns a predicate: whether a backup passed verification and none of its objects has been marked damaged since.
    pub(crate) async fn verification(&self) -> Result<impl Fn(&Manifest) -> bool> {
        let (verified, damaged) = (self.entries(VERIFIED).await?, self.entries(DAMAGED).await?);
        Ok(move |manifest: &Manifest| {
            verified.contains_key(&manifest.checksum)
                && !manifest.objects().any(|object| damaged.contains_key(&object.sha256))
        })
    }

    /// Every complete backup.
    pub async fn list(&self) -> Result<Listing> {
        let (is_verified, mut listing) = (self.verification().await?, Listing::default());
        let ids = self.entries(MANIFESTS).await?.into_keys().filter_map(|name| name.parse::<BackupId>().ok());
        let mut manifests = stream::iter(ids).map(|id| async { (self.manifest(&id).await, id) }).buffered(CONCURRENCY);
        while let Some((manifest, id)) = manifests.next().await {
            match manifest {
                Ok(found) => {
                    listing.backups.extend(found.map(|manifest| manifest.summary(&id, is_verified(&manifest))))
                }
                Err(error) if matches!(error.reason, Reason::Corrupt | Reason::Rejected) => {
                    listing.unreadable.push(error)
                }
                Err(error) => return Err(error),
            }
        }
        listing.backups.sort_by_key(|backup| backup.started);
        Ok(listing)
    }
}
