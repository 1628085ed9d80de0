//! Storage locks, which keep a prune from running at the same time as any other command.
//!
//! Each command writes a lock and then lists the locks, so of two that start together at least one sees the other.
//! A lock is a lease: its holder rewrites it, and others ignore one that is stale by the storage's clock.

use std::cell::Cell;
use std::time::Duration;

use headwater_core::ids::Timestamp;
use headwater_host::clock;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use crate::repository::{LOCKS, MANIFESTS};
use crate::{BackupId, Reason, Repository, Result};

const REFRESH: Duration = Duration::from_secs(30);
/// A holder stops after this long without a refresh. The rest of [`STALE`] lets its requests in flight finish.
const VALID: Duration = Duration::from_secs(4 * 60);
const STALE: Duration = Duration::from_secs(10 * 60);
const WAIT_MAX: Duration = Duration::from_secs(30 * 60);
const POLL: Duration = Duration::from_secs(1);
/// Short, because a command that was told to stop may soon be killed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose<'a> {
    Create(&'a BackupId),
    /// Continues without a lock if the storage is read-only or full.
    Read,
    Prune,
}

pub(crate) struct Lock<'a> {
    repository: &'a Repository,
    /// `RANDOM.PURPOSE`.
    name: String,
    /// The last refresh by both clocks, because only the wall clock advances while the host is suspended.
    refreshed: Cell<(Instant, Timestamp)>,
    is_written: Cell<bool>,
}

/// Runs `work` under a lock, which is also released on SIGINT and SIGTERM.
pub(crate) async fn locked<T>(
    repository: &Repository,
    purpose: Purpose<'_>,
    work: impl AsyncFnOnce(&Lock<'_>) -> Result<T>,
) -> Result<T> {
    let suffix = match purpose {
        Purpose::Create(id) => &format!("create.{id}"),
        Purpose::Read => "read",
        Purpose::Prune => "prune",
    };
    let name = format!("{:016x}.{suffix}", rand::random::<u64>());
    let lock =
        Lock { repository, name, refreshed: Cell::new((Instant::now(), clock::now())), is_written: Cell::new(false) };
    let acquired_work = Box::pin(async {
        match lock.refresh().await {
            Ok(()) => lock.wait_for_others(purpose).await?,
            Err(error) if purpose == Purpose::Read => tracing::warn!("reading without a lock: {error}"),
            Err(error) => return Err(error),
        }
        work(&lock).await
    });
    let refreshing = async {
        loop {
            sleep(REFRESH).await;
            if let Err(error) = lock.refresh().await
                && lock.is_written.get()
            {
                tracing::warn!("the lock was not renewed: {error}");
            }
        }
    };
    let result = tokio::select! {
        biased;
        Ok(()) = interrupted() => Err(Reason::Interrupted.error("interrupted")),
        result = acquired_work => result,
        never = refreshing => never,
    };
    lock.release().await;
    result
}

async fn interrupted() -> std::io::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

impl Lock<'_> {
    /// Fails if the lease has expired, which is permanent. Call it before each step that relies on the lock.
    pub(crate) fn check(&self) -> Result<()> {
        let (instant, time) = self.refreshed.get();
        if instant.elapsed().max(Duration::from_nanos(clock::now().since_ns(time))) > VALID {
            return Err(Reason::Locked.error("this command's lock expired while it was paused or the storage was down"));
        }
        Ok(())
    }

    async fn refresh(&self) -> Result<()> {
        let began = (Instant::now(), clock::now());
        self.repository.mark(LOCKS, &self.name).await?;
        self.is_written.set(true);
        self.check().map(|()| self.refreshed.set(began))
    }

    async fn release(&self) {
        let names = [&self.name];
        let delete = || timeout(RELEASE_TIMEOUT, self.repository.delete(LOCKS, &names));
        let mut deleted = delete().await;
        // The delete was only a precaution, because a write that failed may still have taken effect.
        if !self.is_written.get() {
            return;
        }
        if deleted.is_err() {
            deleted = delete().await;
        }
        if let Err(error) = deleted.unwrap_or_else(|_| Err(Reason::StorageUnavailable.error("the storage is down"))) {
            tracing::warn!(
                "{LOCKS}/{} was not removed, and may block other commands for {} minutes: {error}",
                self.name,
                STALE.as_secs() / 60
            );
        }
    }

    /// Waits for a running prune to finish. A prune itself does not wait: it fails if any other command holds a lock.
    async fn wait_for_others(&self, purpose: Purpose<'_>) -> Result<()> {
        let (began, mut has_waited) = (Instant::now(), false);
        while let Some(other) = self.conflict(purpose).await? {
            let why = format!(
                "another command holds {LOCKS}/{other}; if it was killed, the lock expires after {} minutes",
                STALE.as_secs() / 60
            );
            if purpose == Purpose::Prune || began.elapsed() > WAIT_MAX {
                return Err(Reason::Locked.error(why));
            }
            if !std::mem::replace(&mut has_waited, true) {
                tracing::info!("waiting: {why}");
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    async fn conflict(&self, purpose: Purpose<'_>) -> Result<Option<String>> {
        let mut locks = self.repository.entries(LOCKS).await?;
        let unlisted = || Reason::StorageUnavailable.error("the storage does not list an object that was just written");
        let stale_before = locks.remove(&self.name).ok_or_else(unlisted)?.modified_ms - STALE.as_millis() as i64;
        let is_prune = purpose == Purpose::Prune;
        let complete = if is_prune { self.repository.entries(MANIFESTS).await? } else { Default::default() };
        for (name, entry) in locks {
            let parts: Vec<&str> = name.splitn(3, '.').collect();
            let is_superseded = match parts[1..] {
                // A retry has completed that backup, so the first attempt will write no manifest.
                ["create", id] if is_prune => complete.contains_key(id),
                ["read"] if is_prune => false,
                ["prune"] => false,
                _ => continue,
            };
            if entry.modified_ms < stale_before {
                if let Err(error) = self.repository.delete(LOCKS, &[&name]).await {
                    tracing::warn!("{LOCKS}/{name} has expired, but was not removed: {error}");
                }
            } else if !is_superseded {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}
