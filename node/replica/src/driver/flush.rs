//! Hands jobs to the flusher and reports their results to the machine.
//!
//! A job has up to two stages: it writes the store, and then may checkpoint it. `machine::flush` decides which jobs
//! run.

use std::sync::Arc;
use std::time::Duration;

use headwater_raft::SnapshotHead;
use headwater_storage::blocks::{FlushDone, FlushStage};
use tokio::time::{Instant, sleep, sleep_until};

use super::Driver;
use crate::log_check;
use crate::machine::{Effects, FileUse, FlushFacts, Job, Machine};

const RELEASE_POLL: Duration = Duration::from_millis(2);
const PERSIST_POLL: Duration = Duration::from_millis(5);

impl Driver {
    pub(super) fn poll_flush(&self, machine: &mut Machine, fx: &mut Effects) {
        machine.set_format_level(self.env.catalog.format_level());
        machine.poll_flush(FlushFacts { now: Instant::now(), is_stopping: &|| self.env.stopping.is_cancelled() }, fx);
    }

    /// The task does not keep a removed replica in memory while it sleeps.
    pub(super) fn poll_flush_at(self: &Arc<Self>, at: Instant) {
        let driver = Arc::downgrade(self);
        self.spawn(async move {
            sleep_until(at).await;
            if let Some(driver) = driver.upgrade() {
                driver.turn(|machine, fx| driver.poll_flush(machine, fx));
            }
        });
    }

    /// A turn for a handler that may request a checkpoint.
    pub(crate) fn turn_and_flush<T>(self: &Arc<Self>, handler: impl FnOnce(&mut Machine) -> T) -> T {
        self.turn(|machine, fx| {
            let result = handler(machine);
            self.poll_flush(machine, fx);
            result
        })
    }

    pub(super) fn submit_flush(self: &Arc<Self>, Job { job, head, in_use }: Job) {
        let this = Arc::clone(self);
        let on_stage = move |done| {
            let _until_the_job_ends = &in_use;
            this.flush_done(done, head.as_ref());
        };
        self.env.host.flush(job, Box::new(on_stage));
    }

    /// Runs on a flusher thread, for each of a job's reports.
    fn flush_done(self: &Arc<Self>, done: FlushDone, head: Option<&SnapshotHead>) {
        let is_checkpoint = matches!(done.stage, FlushStage::Persisted { .. }) && head.is_some();
        let is_cleared = is_checkpoint && self.clear_install_marker();
        let obsolete = self.turn(|machine, fx| {
            if is_cleared {
                machine.install_marker_cleared();
            }
            let obsolete = machine.flush_done(done, head, fx);
            // Acks must not wait for the next job to be built.
            self.perform(machine, fx);
            self.poll_flush(machine, fx);
            obsolete
        });
        if let Some(files) = obsolete {
            files.remove(&*self.env.disk);
        }
    }

    /// Removes the install marker, the file that lets the log end before a checkpoint that came from a peer. Call it
    /// after a checkpoint of the replica's own, which the log reaches. A crash before the removal only leaves the log
    /// unchecked at the next start. Returns whether it removed the marker. Blocking.
    fn clear_install_marker(&self) -> bool {
        if self.read(|machine| machine.flush().installed_at().is_none()) {
            return false;
        }
        let cleared = log_check::clear_installed(&*self.env.disk, &self.dir);
        if let Err(error) = &cleared {
            tracing::warn!(stream = self.spec.name, %error, "the snapshot marker stays until the next checkpoint");
        }
        cleared.is_ok()
    }

    /// Writes a snapshot mark in the background: the state's digest at an entry that the WAL has fsynced, against which
    /// a restart verifies its replay.
    pub(super) fn write_mark(self: &Arc<Self>, machine: &mut Machine) {
        let Some((mark, in_use)) = self.wal_synced().and_then(|synced| machine.take_mark(synced)) else { return };
        self.in_background(in_use, move |this| {
            if let Err(error) = mark.write(&*this.env.disk, &this.dir) {
                tracing::warn!(stream = this.spec.name, %error, "snapshot mark not written; a restart cannot verify its replay");
            }
        });
    }

    pub(crate) fn use_files(&self) -> FileUse {
        self.read(|machine| machine.flush().use_files())
    }

    /// Waits until no background work uses the replica's files. It does not prevent new work from starting.
    pub(crate) async fn files_released(&self) {
        while self.read(|machine| machine.flush().are_files_in_use()) {
            sleep(RELEASE_POLL).await;
        }
    }

    /// Returns when everything applied is persisted, or the replica has ended.
    pub(crate) async fn persist_all(self: &Arc<Self>) {
        self.flush_until(Machine::persist_applied).await;
    }

    /// Polls a handler that requests a checkpoint, until it returns true.
    pub(crate) async fn flush_until(self: &Arc<Self>, is_done: fn(&mut Machine) -> bool) {
        while !self.turn_and_flush(is_done) {
            sleep(PERSIST_POLL).await;
        }
    }
}
