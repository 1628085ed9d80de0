//! Implements [`headwater_raft::Replica`] for a stream: applies committed entries, and pins and installs snapshots.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::replica::lifecycle::Failure;
use headwater_core::replica::overload::DIRTY_BYTES_MAX;
use headwater_raft::transfer::{Outgoing, Staged};
use headwater_raft::{Committed, LogPos, Members, SnapshotHead, Tags};
use headwater_storage::FileError;
use headwater_storage::wal::{Need, Sideloads, WalEntry};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Driver;
use super::slices::Pause;
use crate::files::load;
use crate::files::outgoing::PinnedFiles;
use crate::machine::Machine;
use crate::panics::contain;

/// The driver, and the pause that the last entry ended with.
pub(super) struct StateMachine(Arc<Driver>, Mutex<Option<Pause>>);

impl StateMachine {
    pub(super) fn new(driver: Arc<Driver>) -> Self {
        Self(driver, Mutex::default())
    }
}

/// Backpressure: applying waits while too much is unwritten. A replica that has ended never flushes, so it must not
/// wait.
fn can_apply(machine: &Machine) -> bool {
    machine.lifecycle().has_ended() || machine.store().dirty_bytes() <= DIRTY_BYTES_MAX
}

/// Decides about the possible loss of a resumed replica, and saves it, before the `staged` snapshot is installed.
/// Blocking.
fn end_resumption(driver: &Arc<Driver>, head: &SnapshotHead, staged: &Path) -> io::Result<()> {
    let first_seq = load::staged_first_seq(&*driver.env.disk, staged)?;
    driver.turn(|machine, _| machine.end_resumption_at_snapshot(head, first_seq, driver.now()));
    driver.save_losses().map_err(io::Error::other)
}

impl headwater_raft::Replica for StateMachine {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        let start = self.0.read(|machine| machine.log().raft()?.start.clone());
        start.map(|head| (Some(head.at), head.members)).unwrap_or_default()
    }

    fn apply(&self, at: LogPos, entry: Committed<'_>) -> Bytes {
        let pause = self.0.turn_without_tick(|machine, fx| self.0.apply(machine, at, entry, fx));
        if pause.is_some() {
            *self.1.lock() = pause;
        }
        // The machine answers the proposers itself, so Raft needs no result.
        Bytes::new()
    }

    fn sideload(&self, entries: &[WalEntry], need: Need) -> Sideloads {
        let bytes_min = self.0.status.sideload_bytes_min();
        if entries.iter().all(|entry| entry.payload.len() < bytes_min) {
            return Sideloads::default();
        }
        self.0.turn_without_tick(|machine, _| machine.sideload(&self.0.env.wal, entries, need))
    }

    fn tags(&self) -> Option<Arc<dyn Tags>> {
        Some(self.0.read(|machine| Arc::clone(&machine.tags)))
    }

    fn note_awake(&self) {
        self.0.note_awake();
    }

    fn finish_apply(&self) -> Option<BoxFuture<'_, ()>> {
        let pause = self.1.lock().take()?;
        Some(Box::pin(self.0.resume(pause)))
    }

    fn applied_run(&self) {
        let has_ready_reads = self.0.turn_without_tick(|machine, fx| {
            self.0.poll_flush(machine, fx);
            machine.wake_consumers_with_work(fx);
            let applied = machine.state().applied();
            machine.reads.batches.advance(applied)
        });
        if has_ready_reads {
            self.0.env.routing.progressed(self.0.spec.stream);
        }
    }

    fn snapshot(&self) -> Option<SnapshotHead> {
        self.0.read(|machine| machine.flush().head().cloned())
    }

    fn pin(&self) -> headwater_raft::transfer::Pinning<'_> {
        Box::pin(async move {
            if self.snapshot().is_none() {
                return Ok(None);
            }
            let driver = Arc::downgrade(&self.0);
            let on_corruption = Box::new(move |error: &FileError| {
                if let Some(driver) = driver.upgrade() {
                    driver.turn(|machine, _| machine.report_corruption(error, driver.now()));
                }
            });
            // The checkpoint on disk may be newer than the machine knows, so the position is read from that file.
            let (dir, in_use) = (self.0.dir.clone(), self.0.use_files());
            let pinning = self.0.env.blocking(move |env| {
                let _in_use = in_use;
                PinnedFiles::pin(&env.disk, &env.wal.resources(), &dir, on_corruption)
            });
            let (head, pinned) = pinning.await?;
            Ok(Some((head, Box::new(pinned) as Box<dyn Outgoing>)))
        })
    }

    fn install(&self, head: SnapshotHead, staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        let driver = &self.0;
        Box::pin(async move {
            // No flush may write into the directory while it is exchanged. A crash during the exchange leaves the old
            // files or the new ones (see `files::folders`).
            driver.turn(Machine::begin_install);
            driver.files_released().await;
            if let Some(failure) = driver.failure() {
                return Err(io::Error::other(failure.why));
            }
            let (spec, in_use) = (Arc::clone(&driver.spec), driver.use_files());
            // A peer that has applied the new leader's first entry knows exactly where a loss begins.
            let resumed =
                driver.read(|machine| machine.ends_resumption(head.at)).then(|| (Arc::clone(driver), head.clone()));
            if resumed.is_some() {
                driver.fetch_losses().await;
            }
            let installing = driver.env.blocking(move |env| {
                let _in_use = in_use;
                let install = || {
                    if let Some((driver, head)) = &resumed {
                        end_resumption(driver, head, &staged.dir)?;
                    }
                    load::install(env, &spec, &staged.dir)
                };
                contain(install).map_err(io::Error::other)?
            });
            // After an error the files may no longer match the state in memory.
            let loaded = installing.await.inspect_err(|error| {
                driver.fail(Failure::transient(format!("a snapshot could not be installed: {error}")));
            })?;
            driver.recovery.recorder.lock().installed(head.at.index, loaded.lost.is_empty());
            driver.recovery.meter.lock().installed(head.at.index, Instant::now());
            driver.turn(|machine, fx| machine.finish_install(head, loaded, fx));
            Ok(())
        })
    }

    fn fetched(&self, bytes: u64) {
        self.0.recovery.recorder.lock().fetched(bytes);
    }

    fn receiving(&self, progress: Option<(u64, u64)>) {
        let mut meter = self.0.recovery.meter.lock();
        let begins = progress.is_some() && !meter.is_receiving();
        meter.receiving(progress, Instant::now());
        // A turn may lock the meter.
        drop(meter);
        // The next tick would miss a transfer that fails at once.
        if begins {
            self.0.turn(|machine, _| machine.note_snapshot());
        }
    }

    fn cannot_stage(&self, error: &io::Error) {
        self.0.fail(Failure::transient(format!("a snapshot cannot be written: {error}")));
    }

    fn diverged(&self) {
        self.0.fail(Failure::permanent("it has applied entries that its group lost in a crash"));
    }

    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        if self.0.read(can_apply) { None } else { Some(Box::pin(self.0.until(can_apply))) }
    }

    fn unflushed_fits(&self) -> Option<BoxFuture<'_, ()>> {
        if self.0.read(Machine::unflushed_fits) { None } else { Some(Box::pin(self.0.until(Machine::unflushed_fits))) }
    }
}
