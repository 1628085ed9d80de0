//! Writes the two small files beside a replica's directory: its member file and its losses.

use std::sync::Arc;

use headwater_core::durability::SyncMode;
use headwater_storage::replica_file::ReplicaFile;
use headwater_storage::{FileError, loss_file};
use parking_lot::Mutex;

use super::Driver;
use crate::machine::FileUse;
use crate::no_sync_mutex::NoSyncMutex;

pub(super) struct SideFiles {
    /// The member file as it is on disk.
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

    /// Logs a failure and returns false. Blocking.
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

    pub(super) fn record_weak_mode(self: &Arc<Self>, mode: SyncMode, in_use: FileUse) {
        self.in_background(in_use, move |this| {
            // A replica that was closed meanwhile must leave no file behind.
            if this.status.has_ended() {
                return;
            }
            this.env.host.record_weak_promise();
            let weaken = |file: &mut ReplicaFile| {
                file.weakest = file.weakest.max(mode);
                file.judged = this.env.node.boot_epoch;
            };
            if this.member_file().weakest >= mode || this.update_member_file(weaken) {
                // The mode changes on the shard's thread, between two appends.
                let driver = Arc::clone(this);
                this.spawn(async move { driver.turn(|machine, fx| machine.weak_mode_recorded(mode, fx)) });
            } else {
                tracing::error!(stream = this.spec.name, "a weaker sync mode cannot be recorded; this node stops");
                this.env.host.abort();
            }
        });
    }

    /// Saves the possible loss first, and then that the quarantine is over. After a failure the next start quarantines
    /// the replica again, which costs time but no data.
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

    /// Blocking. After an error the next tick retries.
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
