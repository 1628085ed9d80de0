//! Removes expired backups, and then the objects that no remaining backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use crate::lock::{Lock, Purpose, locked};
use crate::manifest::is_sha256;
use crate::repository::{DAMAGED, MANIFESTS, OBJECTS, VERIFIED};
use crate::store::Store;
use crate::{Backup, Reason, Repository, Result, StreamName, blocking};

/// The lock is checked between batches. S3 takes this many in one request.
const DELETE_BATCH: usize = 1000;

/// A backup stays if either rule keeps it. The latest and the latest verified always stay.
///
/// The rules apply to each cluster and selection separately, so that a backup never expires one of different data.
///
/// A partial backup never expires a complete one. While it stays, so does the newest earlier copy of each stream that
/// it lacks.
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

/// The newer backups of one cluster and selection.
#[derive(Default)]
struct Newer<'a> {
    runs: BTreeSet<&'a str>,
    complete: usize,
    has_verified: bool,
    has_verified_complete: bool,
}

impl<'a> Newer<'a> {
    fn add(&mut self, backup: &'a Backup) {
        self.runs.insert(&backup.run);
        self.has_verified |= backup.summary.verified;
        if !backup.is_partial() {
            self.complete += 1;
            self.has_verified_complete |= backup.summary.verified;
        }
    }
}

impl Retention {
    /// Splits backups, which are oldest first, into those to keep and those to remove.
    fn split<'a>(&self, backups: &'a [Backup], now_ns: u64) -> (Vec<&'a Backup>, Vec<&'a Backup>) {
        let (mut kept, mut series) = (BTreeSet::new(), BTreeMap::<_, Newer<'_>>::new());
        let mut lacking = BTreeSet::<(&str, &StreamName)>::new();
        for backup in backups.iter().rev() {
            let (summary, lacked) = (&backup.summary, lacking.len());
            lacking.retain(|(cluster, stream)| !backup.has(cluster, stream));
            // What this backup lacks in turn is not kept for it, or streams that fail in turns would keep every backup.
            if lacking.len() < lacked {
                kept.insert(&summary.id);
            }
            let newer = series.entry((&summary.cluster, &summary.selection)).or_default();
            if self.keeps(backup, newer, now_ns) {
                kept.insert(&summary.id);
                lacking.extend(backup.missing.iter().map(|missing| (summary.cluster.as_str(), &missing.stream)));
            }
            newer.add(backup);
        }
        backups.iter().partition(|backup| kept.contains(&backup.summary.id))
    }

    fn keeps(&self, backup: &Backup, newer: &Newer<'_>, now_ns: u64) -> bool {
        let age = Duration::from_nanos(now_ns.saturating_sub(backup.summary.started.ns().unwrap_or(0)));
        let is_covered = |newer: usize| newer < self.last.max(1) || age < self.within;
        if backup.is_partial() {
            // The attempts of a run count once, so that a Job's retries do not expire the earlier runs.
            let is_last_attempt = !newer.runs.contains(backup.run.as_str());
            (is_last_attempt && is_covered(newer.runs.len())) || (backup.summary.verified && !newer.has_verified)
        } else {
            is_covered(newer.complete) || (backup.summary.verified && !newer.has_verified_complete)
        }
    }
}

pub async fn prune(repository: &Repository, retention: &Retention, is_dry_run: bool) -> Result<Pruned> {
    locked(repository, if is_dry_run { Purpose::Read } else { Purpose::Prune }, async |lock| {
        let (backups, mut unreadable) = repository.list_with_partial().await?;
        if let Some(error) = unreadable.pop() {
            return Err(error.about("nothing was pruned, because an unreadable backup may need any object"));
        }
        let (kept, expired) = retention.split(&backups, headwater_host::clock::now().get());
        let mut needed = BTreeSet::new();
        for backup in &kept {
            let (_, manifest) = repository.resolve(Some(&backup.summary.id)).await?;
            needed.extend(manifest.objects().map(|object| object.sha256.clone()));
            needed.insert(manifest.checksum);
        }
        let expired: Vec<&String> = expired.iter().map(|backup| &backup.summary.id.0).collect();
        expired.iter().for_each(|id| tracing::info!("backup {id} has expired"));
        if !is_dry_run {
            delete(repository, lock, MANIFESTS, &expired).await?;
            if let Store::Directory(_, dir) = &repository.store {
                let dir = dir.clone();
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
        // Otherwise a power loss could revive a manifest whose objects are gone.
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use headwater_protocol::rfc3339::ApiTime;

    use super::*;
    use crate::{BackupId, Missing, Selection, Summary};

    const SECOND: u64 = 1_000_000_000;

    /// The backup at `second`, written `RUN:STREAMS`. It lacks the streams in lower case, and `!` means verified.
    fn backup(second: usize, text: &str) -> Backup {
        let (run, streams) = text.split_once(':').unwrap();
        let name = |letter: char| letter.to_ascii_uppercase().to_string().parse::<StreamName>().unwrap();
        let missing = |stream| Missing { stream, reason: Reason::ClusterUnavailable, message: String::new() };
        let started = ApiTime::from_ns(second as u64 * SECOND);
        Backup {
            dead_letters_held: 0,
            summary: Summary {
                id: BackupId(second.to_string()),
                cluster: String::new(),
                selection: Selection { streams: Vec::new(), accounts: Vec::new(), excluded: Vec::new() },
                started,
                finished: started,
                streams: 0,
                messages: 0,
                bytes: 0,
                uploaded_bytes: 0,
                verified: streams.contains('!'),
            },
            missing: streams.chars().filter(char::is_ascii_lowercase).map(name).map(missing).collect(),
            run: run.to_owned(),
            streams: Arc::new(streams.chars().filter(char::is_ascii_uppercase).map(name).collect()),
        }
    }

    fn history(text: &str) -> Vec<Backup> {
        text.split(' ').enumerate().map(|(second, text)| backup(second, text)).collect()
    }

    /// The positions of the backups that stay, a second after the last one.
    fn kept(backups: &[Backup], last: usize, within_seconds: u64) -> Vec<usize> {
        let retention = Retention { last, within: Duration::from_secs(within_seconds) };
        let (kept, _) = retention.split(backups, backups.len() as u64 * SECOND);
        kept.iter().map(|backup| backup.summary.id.0.parse().unwrap()).collect()
    }

    #[test]
    fn partial_backups_expire_no_complete_one() {
        assert_eq!(kept(&history("a:AB b:AB c:AB d:Ab e:Ab f:Ab"), 2, 0), [1, 2, 4, 5]);
        assert_eq!(kept(&history("a:AB! b:AB c:Ab! d:Ab"), 1, 0), [0, 1, 2, 3]);
        assert_eq!(kept(&history("a:AB b:Ab c:Ab d:Ab e:Ab"), 0, 4), [0, 2, 3, 4]);
    }

    #[test]
    fn the_newest_copy_of_a_lacking_stream_stays() {
        assert_eq!(kept(&history("a:ABC b:ABc c:ABc d:Abc e:Abc"), 1, 0), [0, 2, 4]);
        assert_eq!(kept(&history("a:aB a:Ab"), 1, 0), [0, 1]);
    }

    #[test]
    fn a_copy_from_another_cluster_does_not_replace_the_newest_one() {
        let mut backups = history("a:aB b:AB c:Ab");
        backups[1].summary.cluster = "other".to_owned();
        assert_eq!(kept(&backups, 1, 0), [0, 1, 2]);
    }

    #[test]
    fn the_attempts_of_a_run_count_once() {
        assert_eq!(kept(&history("a:AB b:Ab b:Ab c:Ab c:Ab c:Ab"), 2, 0), [0, 2, 5]);
        assert_eq!(kept(&history("a:AB b:Ab b:AB"), 5, 60), [0, 2]);
    }

    #[test]
    fn partial_backups_expire_once_the_stream_is_back_or_deleted() {
        assert_eq!(kept(&history("a:AB b:Ab c:AB d:AB"), 2, 0), [2, 3]);
        assert_eq!(kept(&history("a:AB b:Ab c:A d:A"), 2, 0), [2, 3]);
    }

    #[test]
    fn streams_that_fail_in_turns_do_not_keep_every_backup() {
        let backups: Vec<_> = (0..100).map(|n| backup(n, &format!("{n}:{}", ["Ab", "aB"][n % 2]))).collect();
        assert_eq!(kept(&backups, 2, 0), [97, 98, 99]);
    }
}
