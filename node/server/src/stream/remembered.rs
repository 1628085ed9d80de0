//! What the disk remembers of a replica, beside its files: the weakest mode that it ever confirmed by, whether it may have
//! lost something, and whether it leaves its group.

use std::sync::Arc;

use headwater_core::durability::SyncMode;
use headwater_storage::FileError;
use headwater_storage::replica_file::ReplicaFile;

use super::replica::{Inner, StreamReplica};

impl StreamReplica {
    /// Something is to be confirmed by this weaker mode: the node's hard state and the replica's file say so before, or a
    /// loss could go unnoticed.
    pub(super) fn promise_weaker(self: &Arc<Self>, inner: &mut Inner, mode: SyncMode) {
        if inner.to_note >= mode {
            return;
        }
        inner.to_note = mode;
        // Whoever removes this replica's files waits for this.
        let (this, running) = (Arc::clone(self), inner.flushing.running());
        self.context.runtime.spawn(async move {
            let that = Arc::clone(&this);
            let noted = this.context.aside(move |context| {
                // Of one that was closed before it ran nothing may be left.
                if !that.is_stopped() {
                    context.identity.weak_promise();
                    that.note_weakest(mode);
                }
            });
            noted.await;
            drop(running);
            let mut inner = this.lock();
            if inner.failed.is_none() {
                inner.noted = inner.noted.max(mode);
                this.adopt_durability(&mut inner);
                this.open_gate(&mut inner);
            }
        });
    }

    /// Changes what the disk remembers of this member, and then what `file` says. Blocking.
    fn change_file(&self, change: impl FnOnce(&mut ReplicaFile)) -> Result<(), FileError> {
        let _alone = self.changing_file.lock();
        let mut next = *self.file.lock();
        change(&mut next);
        next.save(&*self.context.disk, &self.context.config.store_dir, self.spec.stream)?;
        *self.file.lock() = next;
        Ok(())
    }

    /// Blocking.
    fn note_weakest(&self, mode: SyncMode) {
        if self.file.lock().weakest >= mode {
            return;
        }
        let noted = self.change_file(|file| {
            file.weakest = file.weakest.max(mode);
            file.judged = self.context.identity.boot_epoch();
        });
        if let Err(error) = noted {
            // Without it a loss could go unnoticed, so nothing weaker may be promised.
            tracing::error!(stream = self.spec.name, %error, "the replica's file is not saved; this node stops");
            std::process::exit(74);
        }
    }

    /// What earlier stops have cost this replica is known. Blocking.
    pub(super) fn note_judged(&self) {
        if let Err(error) = self.change_file(|file| file.judged = self.context.identity.boot_epoch()) {
            // The next start judges it once more.
            tracing::warn!(stream = self.spec.name, %error, "the replica's file is not saved");
        }
    }

    /// There is a leader over what is left: this replica is as good as any other. Written down in the background: first what
    /// may be lost, then that nothing more needs to be found out.
    pub(super) fn is_let_in(self: &Arc<Self>) {
        // Whoever removes this replica's files waits for this.
        let (this, running) = (Arc::clone(self), self.lock().flushing.running());
        self.context.runtime.spawn_blocking(move || {
            let _running = running;
            // It says itself what went wrong.
            if this.save_losses().is_err() || !this.file.lock().may_have_lost {
                return;
            }
            let noted = this.change_file(|file| {
                file.may_have_lost = false;
                file.judged = this.context.identity.boot_epoch();
            });
            if let Err(error) = noted {
                // The next start keeps it out once more, which costs time and no data.
                tracing::warn!(stream = this.spec.name, %error, "the replica's file is not saved");
            }
        });
    }

    /// Writes down that this replica leaves its group, with everything in its files. Blocking.
    pub(super) fn note_that_it_leaves(&self) {
        if let Err(error) = self.change_file(|file| file.leaves_group = true) {
            tracing::warn!(stream = self.spec.name, %error, "it stays in its group for now");
        }
    }

    pub(super) fn leaves_group(&self) -> bool {
        self.file.lock().leaves_group
    }
}
