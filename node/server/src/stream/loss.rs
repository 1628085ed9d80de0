//! What a stream has lost, kept beside its replica until the stream has moved on past it or a person has accepted it.

use std::sync::Arc;

use headwater_core::ids::StreamSeq;
use headwater_core::loss::{Loss, LossKind, Losses};
use headwater_core::stream::Live as _;
use headwater_plan::wire;
use headwater_protocol::rfc3339;
use headwater_storage::{FileError, loss_file};

use super::replica::{Inner, StreamReplica};

/// The losses of a replica, and whether its disk has yet to hear of the last ones.
#[derive(Default)]
pub(crate) struct KnownLosses {
    known: Losses,
    unsaved: bool,
}

impl KnownLosses {
    pub(super) fn new(known: Losses) -> Self {
        Self { known, unsaved: false }
    }

    /// Those that a stream which begins with `first` has not moved on past, as the admin API has them.
    pub(super) fn report(&self, first: StreamSeq) -> Vec<wire::Loss> {
        let said = |loss: &Loss| wire::Loss {
            kind: match loss.kind {
                LossKind::Damaged => wire::LossKind::Damaged,
                LossKind::Unsynced => wire::LossKind::Unsynced,
            },
            first_seq: loss.first.get(),
            last_seq: loss.last.get(),
            messages: loss.messages,
            since: rfc3339::format(loss.since.get()),
            why: loss.why.clone(),
        };
        self.known.since(first).map(said).collect()
    }

    /// Why messages of the only copy cannot be read, unless that is over or accepted.
    pub(super) fn damage(&self, first: StreamSeq) -> Option<String> {
        self.known.since(first).find(|loss| loss.kind == LossKind::Damaged).map(|loss| loss.why.clone())
    }
}

impl StreamReplica {
    /// Messages of the only copy cannot be read: notes those that are still to be there.
    pub(super) fn note_damaged(&self, inner: &mut Inner, error: &FileError, why: &str) {
        let Some((first, last)) = inner.store.messages_at(error) else { return };
        let live = inner.state.live_count(first..=last);
        if live > 0 {
            self.note_loss(inner, LossKind::Damaged, (first, last), live, why.to_owned());
        }
    }

    /// Whether damage to the only copy is of no more concern: no message that cannot be read is still to be there.
    pub(super) fn damage_is_over(&self, inner: &Inner) -> bool {
        let is_live = |loss: &Loss| inner.state.live_count(loss.first..=loss.last) > 0;
        !inner.losses.known.iter().any(|loss| loss.kind == LossKind::Damaged && is_live(loss))
    }

    /// What comes behind the last message may have been there, and been confirmed.
    pub(super) fn note_unsynced(&self, inner: &mut Inner, why: String) {
        let next = inner.state.last_seq().next();
        self.note_loss(inner, LossKind::Unsynced, (next, next), 0, why);
    }

    pub(super) fn note_loss(
        &self,
        inner: &mut Inner,
        kind: LossKind,
        (first, last): (StreamSeq, StreamSeq),
        messages: u64,
        why: String,
    ) {
        let loss = Loss { kind, first, last, messages, since: headwater_host::clock::now(), why, accepted: false };
        let first_seq = inner.state.first_seq();
        inner.losses.known.forget_before(first_seq);
        if inner.losses.known.add(loss) {
            inner.losses.unsaved = true;
        }
    }

    /// Writes down what is new of it. Blocking.
    ///
    /// # Errors
    /// Whatever the disk reports; it is tried again with the next tick.
    pub(crate) fn save_losses(&self) -> Result<(), FileError> {
        let _saving = self.saving_losses.lock();
        let losses = {
            let mut inner = self.lock();
            if !std::mem::take(&mut inner.losses.unsaved) {
                return Ok(());
            }
            inner.losses.known.clone()
        };
        loss_file::save(&losses, &*self.context.disk, &self.context.config.store_dir, self.spec.stream).inspect_err(
            |error| {
                tracing::warn!(stream = self.spec.name, %error, "what is lost is not written down, and tried again");
                self.lock().losses.unsaved = true;
            },
        )
    }

    /// As [`StreamReplica::save_losses`], in the background, if there is anything new. Called with every tick.
    pub(super) fn keep_losses(self: &Arc<Self>) {
        let inner = self.lock();
        if inner.losses.unsaved && !self.is_stopped() && !self.saving_losses.is_locked() {
            // Whoever removes this replica's files waits for this.
            let (this, running) = (Arc::clone(self), inner.flushing.running());
            tokio::task::spawn_blocking(move || {
                // It says itself what went wrong.
                let _tried_again = this.save_losses();
                drop(running);
            });
        }
    }

    /// A person has accepted what is lost here; how many losses that were. To be saved.
    pub(crate) fn accept_losses(&self) -> usize {
        let mut inner = self.lock();
        let first = inner.state.first_seq();
        let accepted = inner.losses.known.since(first).count();
        inner.losses.known.accept();
        inner.losses.unsaved = true;
        accepted
    }
}
