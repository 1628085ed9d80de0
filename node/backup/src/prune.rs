//! Removes expired backups, and then the objects that no remaining backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use crate::lock::{Lock, Purpose, locked};
use crate::manifest::is_sha256;
use crate::repository::{DAMAGED, MANIFESTS, OBJECTS, VERIFIED};
use crate::{Listing, Reason, Repository, Result, Summary, blocking};

/// The lock is checked between batches. S3 takes this many in one request.
const DELETE_BATCH: usize = 1000;

/// A backup stays if either rule keeps it. The latest and the latest verified always stay.
///
/// The rules apply to each cluster and selection separately, so that a backup never expires one of different data.
pub struct Retention {
    pub last: usize,
    pub within: Duration,
}

#[derive(Serialize)]
pub struct Pruned {
    pub pruned: usize,
    pub kept: usize,
    pub freed_bytes: u64,
}

impl Retention {
    /// Splits backups, which are oldest first, into those to keep and those to remove.
    fn split<'a>(&self, backups: &'a [Summary], now_ns: u64) -> (Vec<&'a Summary>, Vec<&'a Summary>) {
        let (mut kept, mut newer, mut has_verified) = (BTreeSet::new(), BTreeMap::new(), BTreeSet::new());
        for backup in backups.iter().rev() {
            let series = (&backup.cluster, &backup.selection);
            let is_latest_verified = backup.verified && has_verified.insert(series);
            let newer = newer.entry(series).or_insert(0);
            if *newer < self.last.max(1) || is_latest_verified {
                kept.insert(&backup.id);
            }
            *newer += 1;
        }
        let age = |backup: &Summary| Duration::from_nanos(now_ns.saturating_sub(backup.started.ns().unwrap_or(0)));
        backups.iter().partition(|backup| kept.contains(&backup.id) || age(backup) < self.within)
    }
}

pub async fn prune(repository: &Repository, retention: &Retention, is_dry_run: bool) -> Result<Pruned> {
    locked(repository, if is_dry_run { Purpose::Read } else { Purpose::Prune }, async |lock| {
        let Listing { backups, mut unreadable } = repository.list().await?;
        if let Some(error) = unreadable.pop() {
            return Err(error.about("nothing was pruned, because an unreadable backup may need any object"));
        }
        let (kept, expired) = retention.split(&backups, headwater_host::clock::now().get());
        let mut needed = BTreeSet::new();
        for backup in &kept {
            let (_, manifest) = repository.resolve(Some(&backup.id)).await?;
            needed.extend(manifest.objects().map(|object| object.sha256.clone()));
            needed.insert(manifest.checksum);
        }
        let expired: Vec<&String> = expired.iter().map(|backup| &backup.id.0).collect();
        expired.iter().for_each(|id| tracing::info!("backup {id} has expired"));
        if !is_dry_run {
            delete(repository, lock, MANIFESTS, &expired).await?;
            if let Some(dir) = repository.dir.clone() {
                let failed = move |error| {
                    Reason::StorageUnavailable.error(format_args!("cannot clean up the directory: {error}"))
                };
                blocking(move || clean_up_directory(&dir)).await.map_err(failed)?;
            }
        }
        let mut freed_bytes = 0;
        for dir in [OBJECTS, DAMAGED, VERIFIED] {
            let mut unused = repository.entries(dir).await?;
            unused.retain(|name, _| is_sha256(name) && !needed.contains(name));
            freed_bytes += unused.values().map(|entry| entry.size).sum::<u64>();
            if !is_dry_run {
                delete(repository, lock, dir, &Vec::from_iter(unused.keys())).await?;
            }
        }
        Ok(Pruned { pruned: expired.len(), kept: kept.len(), freed_bytes })
    })
    .await
}

async fn delete(repository: &Repository, lock: &Lock<'_>, dir: &str, names: &[&String]) -> Result<()> {
    for batch in names.chunks(DELETE_BATCH) {
        lock.check()?;
        repository.delete(dir, batch).await?;
    }
    Ok(())
}

/// Cleans up a local directory in two ways that `object_store` does not. It fsyncs the removal of manifests before
/// their objects are deleted, and it deletes the partial uploads `NAME#N`, which listings hide.
fn clean_up_directory(dir: &Path) -> io::Result<()> {
    let (manifests, objects) = (dir.join(MANIFESTS), dir.join(OBJECTS));
    if manifests.try_exists()? {
        std::fs::File::open(manifests)?.sync_all()?;
    }
    if objects.try_exists()? {
        for entry in objects.read_dir()? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().split_once('#').is_some_and(|(name, _)| is_sha256(name)) {
                std::fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}
