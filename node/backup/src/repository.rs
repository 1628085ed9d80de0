//! The objects under one storage prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, PutPayload};

use crate::manifest::{Manifest, Object, sha256};
use crate::store::Store;
use crate::succession::require_succession;
use crate::{Backup, BackupId, CONCURRENCY, Error, Reason, Result, StreamName, Summary, blocking};

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const OBJECTS: &str = "objects";
/// Empty markers, named after the checksum of a manifest that passed verification.
pub(crate) const VERIFIED: &str = "verified";
/// Empty markers, named after an object that failed verification.
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const LOCKS: &str = "locks";

pub struct Repository {
    pub(crate) store: Store,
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
        let mut found = BTreeMap::new();
        let add = |meta: &ObjectMeta| {
            let entry = Entry { size: meta.size, modified_ms: meta.last_modified.timestamp_millis() };
            found.extend(meta.location.filename().map(|name| (name.to_owned(), entry)));
        };
        self.store.list(dir, add).await?;
        Ok(found)
    }

    /// Whether the storage answers and has no manifest, not even an unreadable one.
    pub(crate) async fn has_no_backup(&self) -> Result<bool> {
        if !self.entries(MANIFESTS).await?.is_empty() {
            return Ok(false);
        }
        // A web server's page can pass for an empty listing. Such a server also has a page for any name.
        if self.store.get(&path(MANIFESTS, &BackupId::generate().0), None).await?.is_some() {
            return Err(Reason::Rejected.error("the storage does not behave like S3; check --s3-endpoint"));
        }
        Ok(true)
    }

    pub(crate) async fn put(&self, dir: &str, name: &str, payload: PutPayload) -> Result<()> {
        let written = self.store.put(&path(dir, name), payload).await;
        written.map_err(|error| error.about(format_args!("cannot write {dir}/{name}")))
    }

    pub(crate) async fn mark(&self, dir: &str, name: &str) -> Result<()> {
        self.put(dir, name, PutPayload::new()).await
    }

    /// Deletes objects. A name that does not exist is not an error.
    pub(crate) async fn delete(&self, dir: &str, names: &[impl AsRef<str>]) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| path(dir, name.as_ref())).collect();
        self.store.delete(&paths).await.map_err(|error| error.about(format_args!("cannot delete in {dir}/")))
    }

    /// Reads an object, and verifies its size and checksum.
    pub(crate) async fn object(&self, object: &Object) -> Result<Bytes> {
        let path = path(OBJECTS, &object.sha256);
        let corrupt = |why: &str| Err(Reason::Corrupt.error(format_args!("{path} {why}")));
        let bytes = match self.store.get(&path, Some(object.size)).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return corrupt("is missing"),
            Err(error) if error.reason == Reason::Corrupt => return corrupt(&error.message),
            Err(error) => return Err(error),
        };
        let (checksum, bytes) = blocking(move || (sha256(&[&bytes]), bytes)).await;
        if checksum == object.sha256 { Ok(bytes) } else { corrupt("does not match its checksum") }
    }

    pub(crate) async fn manifest(&self, id: &BackupId) -> Result<Option<Manifest>> {
        let path = path(MANIFESTS, &id.0);
        let found = self.store.get(&path, None).await?;
        found.map(|bytes| Manifest::decode(&bytes)).transpose().map_err(|error| error.about(path))
    }

    pub(crate) async fn existing_manifest(&self, id: &BackupId) -> Result<Manifest> {
        self.manifest(id).await?.ok_or_else(|| Reason::NotFound.error(format_args!("there is no backup {id}")))
    }

    /// The named backup, or the latest. If a manifest is unreadable it fails, rather than choose an older backup.
    pub(crate) async fn resolve(&self, id: Option<&BackupId>) -> Result<(BackupId, Manifest)> {
        let id = match id {
            Some(id) => id.clone(),
            None => {
                let (mut backups, mut unreadable) = self.list_with_partial().await?;
                if let Some(error) = unreadable.pop() {
                    return Err(error.about("cannot tell which backup is the latest, so name one with --id"));
                }
                Box::pin(require_succession(self, &backups)).await?;
                backups.pop().ok_or_else(|| Reason::NotFound.error("the storage has no backups"))?.summary.id
            }
        };
        let manifest = self.existing_manifest(&id).await?;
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
        let (backups, unreadable) = self.list_with_partial().await?;
        let complete = backups.into_iter().filter(|backup| !backup.is_partial());
        Ok(Listing { backups: complete.map(|backup| backup.summary).collect(), unreadable })
    }

    /// Every backup, oldest first, and an error for each unreadable manifest.
    #[doc(hidden)]
    pub async fn list_with_partial(&self) -> Result<(Vec<Backup>, Vec<Error>)> {
        let (is_verified, mut backups, mut unreadable) = (self.verification().await?, Vec::new(), Vec::new());
        // Most backups have the same streams, and share one set of their names.
        let mut sets = BTreeSet::<Arc<BTreeSet<StreamName>>>::new();
        let ids = self.entries(MANIFESTS).await?.into_keys().filter_map(|name| name.parse::<BackupId>().ok());
        let mut manifests = stream::iter(ids).map(|id| async { (self.manifest(&id).await, id) }).buffered(CONCURRENCY);
        while let Some((manifest, id)) = manifests.next().await {
            match manifest {
                Ok(None) => {}
                Ok(Some(manifest)) => {
                    let mut backup = manifest.describe(&id, is_verified(&manifest));
                    backup.streams = Arc::clone(sets.get(&backup.streams).unwrap_or(&backup.streams));
                    sets.insert(Arc::clone(&backup.streams));
                    backups.push(backup);
                }
                Err(error) if matches!(error.reason, Reason::Corrupt | Reason::Rejected) => unreadable.push(error),
                Err(error) => return Err(error),
            }
        }
        backups.sort_by_key(|backup| backup.summary.started);
        Ok((backups, unreadable))
    }
}
