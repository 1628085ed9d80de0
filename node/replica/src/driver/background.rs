//! Writes the two small files that a replica has outside its directory: its member file and its record of lost
//! messages.
//!
//! After a crash, the member file tells whether the replica may have lost acknowledged entries. It must therefore show
//! a weak sync mode (`interval` or `noWait`) before the first acknowledgement in that mode, and keep showing it until
//! all those entries are persisted (I-15). The writes block, so they run in the background and report back in a later
//! turn. Each replaces its file atomically.

use std::sync::Arc;

use headwater_core::durability::SyncMode;
use headwater_core::replica::lifecycle::Failure;
use headwater_storage::replica_file::ReplicaFile;
use headwater_storage::{FileError, loss_file};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Driver;
use crate::machine::{FileUse, Machine};
use crate::no_sync_mutex::NoSyncMutex;

pub(super) struct SideFiles {
    /// The member file as last saved. After a failed save, the disk may hold either version.
    member: NoSyncMutex<ReplicaFile>,
    /// Held across a write, so that an older version cannot replace a newer one.
    writing_member: Mutex<()>,
    writing_losses: Mutex<()>,
}

impl SideFiles {
    pub(super) fn new(member: ReplicaFile) -> Self {
        Self { member: NoSyncMutex::new(member), writing_member: Mutex::new(()), writing_losses: Mutex::new(()) }
    }
}

impl Driver {
    pub(super) fn in_background(self: &Arc<Self>, in_use: FileUse, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        self.env.host.spawn_blocking(Box::new(move || {
            work(&this);
            drop(in_use);
        }));
    }

    pub(crate) fn member_file(&self) -> ReplicaFile {
        *self.side_files.member.lock()
    }

    /// Changes and saves the member file. On an error, logs it and returns false. Blocking.
    pub(crate) fn update_member_file(&self, change: impl FnOnce(&mut ReplicaFile)) -> bool {
        let _writing = self.side_files.writing_member.lock();
        let mut file = self.member_file();
        change(&mut file);
        let saved = file.save(&*self.env.disk, &self.env.node.store_dir, self.spec.stream);
        match &saved {
            Ok(()) => *self.side_files.member.lock() = file,
            Err(error) => tracing::warn!(stream = self.spec.name, %error, "the replica's file is not saved"),
        }
        saved.is_ok()
    }

    /// Records a weak mode in the member file. A replicated stream first fsyncs the entry that grants the mode, so that
    /// a restart finds that grant in the log whenever the file shows the mode. The replica acknowledges in `always`
    /// until the write is reported.
    pub(super) fn record_weak_mode(self: &Arc<Self>, mode: SyncMode, machine: &Machine) {
        let (this, in_use) = (Arc::clone(self), machine.flush().use_files());
        let grant = machine.log().has_peers().then(|| machine.applied());
        self.spawn(async move {
            if let Some(grant) = grant {
                let (done, synced) = oneshot::channel();
                this.env.wal.sync_barrier(this.spec.group, grant, Box::new(move |result| drop(done.send(result))));
                // A node whose WAL has failed stops.
                let Ok(Ok(())) = synced.await else { return };
            }
            this.in_background(in_use, move |this| this.write_weak_mode(mode));
        });
    }

    fn write_weak_mode(self: &Arc<Self>, mode: SyncMode) {
        // A replica that was closed meanwhile must leave no file behind.
        if self.status.has_ended() {
            return;
        }
        self.env.host.record_weak_promise();
        let weaken = |file: &mut ReplicaFile| {
            file.weakest = file.weakest.max(mode);
            // The mode begins in this boot, so unclean stops before it cannot have lost what it acknowledges.
            file.judged = self.env.node.boot_epoch;
        };
        if self.member_file().weakest >= mode || self.update_member_file(weaken) {
            self.report_recorded(mode);
        } else {
            tracing::error!(stream = self.spec.name, "a weaker sync mode cannot be recorded; this node stops");
            self.env.host.abort();
        }
    }

    /// Records a stricter mode. Everything that was acknowledged in a weaker one must be persisted.
    pub(super) fn record_stricter_mode(self: &Arc<Self>, mode: SyncMode, in_use: FileUse) {
        self.in_background(in_use, move |this| {
            if this.status.has_ended() {
                return;
            }
            // The record of a readmission may have failed, and its flag would quarantine the replica in any mode.
            let is_readmitted = this.recovery.quarantine.lock().is_none();
            let clears_flag = is_readmitted && this.member_file().may_have_lost;
            let tighten = |file: &mut ReplicaFile| {
                file.weakest = mode;
                if clears_flag {
                    (file.may_have_lost, file.judged) = (false, this.env.node.boot_epoch);
                }
            };
            if (!clears_flag || this.save_losses().is_ok()) && this.update_member_file(tighten) {
                this.report_recorded(mode);
            } else {
                // Only reopening tells which mode the file shows now.
                this.fail(Failure::transient("a stricter sync mode cannot be recorded in the replica's file"));
            }
        });
    }

    /// Tells the machine that `mode` is recorded. That turn runs on the stream's thread, so the mode changes between
    /// two appends to the log.
    fn report_recorded(self: &Arc<Self>, mode: SyncMode) {
        let (this, in_file) = (Arc::clone(self), self.member_file().weakest);
        self.spawn(async move { this.turn(|machine, fx| machine.mode_recorded(mode, in_file, fx)) });
    }

    /// Records that a replica which may have lost acknowledged entries is back in a group with a leader, after saving
    /// the possible loss. If either write fails, the next start quarantines the replica again, which costs time but no
    /// data.
    pub(super) fn record_readmission(self: &Arc<Self>) {
        self.in_background(self.use_files(), |this| {
            if this.save_losses().is_ok() && this.member_file().may_have_lost {
                this.update_member_file(|file| {
                    file.may_have_lost = false;
                    file.judged = this.env.node.boot_epoch;
                });
            }
        });
    }

    /// Saves the record of lost messages if it has changed. After an error the next tick retries. Blocking.
    pub(crate) fn save_losses(self: &Arc<Self>) -> Result<(), FileError> {
        let _writing = self.side_files.writing_losses.lock();
        let Some(losses) = self.turn(|machine, _| machine.take_unsaved_losses()) else { return Ok(()) };
        loss_file::save(&losses, &*self.env.disk, &self.env.node.store_dir, self.spec.stream).inspect_err(|error| {
            tracing::warn!(stream = self.spec.name, %error, "the record of lost messages is not saved; retrying");
            self.turn(|machine, _| machine.losses_not_saved());
        })
    }

    pub(super) fn save_losses_later(self: &Arc<Self>, in_use: FileUse) {
        if !self.side_files.writing_losses.is_locked() {
            self.in_background(in_use, |this| {
                let _logged = this.save_losses();
            });
        }
    }
}
