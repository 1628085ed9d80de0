//! Corruption in a stream's only full copy: an R1 stream, or the only voter of a group (ADR 79).
//!
//! No peer can repair such a replica, and no learner can copy its corrupt block. So the voter gives up the learners
//! that lack a copy, and becomes an R1 stream again, which serves around the corruption. That stream reads all of its
//! blocks to report what is lost. If it has to move, or once the loss is accepted, it reopens without the unreadable
//! messages, and *salvages* the corrupt blocks: it replaces them with files that have the rest.
//! A move then starts over.
//!
//! A page that the device fails to read may be readable later. It is given up only after two searches have failed to
//! read it, and an administrator has accepted what is lost with it. The same holds for a page that keeps the stream
//! from opening, which is the case in a block without an index, unless it holds only removed messages.

mod progress;
mod sole_voter;

use headwater_core::catalog::StreamEntry;
use headwater_storage::FileError;
use headwater_storage::blocks::{CorruptBlock, scrub_block};
use headwater_storage::checkpoint::{BlockExtent, Checkpoint};
use tokio::time::Instant;

pub(crate) use self::progress::Salvage;
use self::progress::{Facts, Step};
pub(super) use self::sole_voter::is_corrupt_sole_voter;
use super::resize;
use crate::{Replica, Replicas};

/// Whether a peer could copy this R1 stream now. Otherwise takes a step towards that.
pub(super) fn prepare_copy(replica: &Replica, entry: &StreamEntry) -> bool {
    let env = &replica.0.env;
    let must_move = env.read_catalog(|catalog| entry.replicas.iter().any(|own| catalog.must_move(entry, own)));
    take_step(replica, must_move) == Step::Copy
}

/// Whether the device can read the newest block of an R1 stream, which has no index. If not, the stream could not
/// reopen for a new placement, so it keeps serving and reports the error.
pub(super) async fn can_reopen(replica: &Replica) -> bool {
    if replica.0.env.is_in_memory() {
        return true;
    }
    let (stream, dir) = (replica.spec().stream, replica.dir().to_owned());
    let read = replica.0.env.blocking(move |env| {
        let newest = *Checkpoint::load_without_image(&*env.disk, &dir).ok()??.blocks.last()?;
        scrub_block(&*env.disk, &dir, stream, newest, &mut |_| true).err()
    });
    let Some(error) = read.await.filter(FileError::is_failed_read) else { return true };
    replica.report_corruption(&error);
    false
}

/// Takes a step towards salvaging an R1 stream whose loss is accepted, or that has lost nothing. Until then it is not
/// healthy, and while it has unreadable messages no backup of it succeeds.
pub(super) fn step_if_wanted(replica: &Replica) {
    if replica.0.read(|machine| machine.health().wants_salvage(machine.state())) {
        take_step(replica, false);
    }
}

fn take_step(replica: &Replica, must_move: bool) -> Step {
    // A search reports its losses before it takes this lock, so the facts are no older than the stage.
    let mut salvage = replica.0.recovery.salvage.lock();
    let step = salvage.step(replica.0.read(|machine| {
        let (health, state) = (machine.health(), machine.state());
        Facts {
            must_move,
            reports_loss: health.corruption_loss(state).is_some(),
            has_corrupt_block: health.integrity.corruption().is_some() || health.wants_salvage(state),
            is_salvaging: machine.is_salvaging(),
        }
    }));
    drop(salvage);
    if step == Step::Reopen {
        tracing::warn!(stream = replica.spec().name, "the R1 stream drops its unreadable messages");
        resize::retire(replica, "its corrupt blocks are replaced".to_owned());
    }
    step
}

async fn examine(replica: &Replica, extent: BlockExtent) -> Option<CorruptBlock> {
    let (stream, dir) = (replica.spec().stream, replica.dir().to_owned());
    let examined = replica.0.env.blocking(move |env| CorruptBlock::examine(&*env.disk, &dir, stream, extent)).await;
    examined.inspect_err(|error| tracing::warn!(stream = replica.spec().name, %error, "a block cannot be read")).ok()
}

impl Replicas {
    /// Reads all blocks of an R1 stream in the background, if that is due. This reports what is lost.
    pub(super) fn search_if_suspected(&self, replica: &Replica) {
        if replica.0.read(|machine| machine.health().has_unreported_error()) {
            replica.0.recovery.salvage.lock().suspect();
        }
        if !replica.0.recovery.salvage.lock().begin_search(Instant::now()) {
            return;
        }
        let (set, searched) = (self.clone(), replica.clone());
        replica.0.spawn(async move {
            let corrupt = set.search(&searched).await;
            if corrupt.as_ref().is_some_and(Vec::is_empty) {
                searched.0.turn(|machine, _| machine.report_intact());
            }
            searched.0.recovery.salvage.lock().end_search(corrupt, Instant::now());
        });
    }

    /// Finds the corrupt blocks, and reports their lost messages. `None` if not all blocks could be examined.
    async fn search(&self, replica: &Replica) -> Option<Vec<CorruptBlock>> {
        // While a device keeps failing in the same way, the other blocks are not read again.
        let doubtful = replica.0.recovery.salvage.lock().doubtful.clone();
        let has_new_error = replica.0.read(|machine| machine.health().has_unreported_error());
        let mut is_unchanged = !doubtful.is_empty() && !has_new_error;
        for known in &doubtful {
            is_unchanged = is_unchanged && examine(replica, known.extent).await.as_ref() == Some(known);
        }
        if is_unchanged {
            return Some(doubtful);
        }
        let mut corrupt = Vec::new();
        for (extent, error) in self.find_corrupt_blocks(replica, usize::MAX).await? {
            let found = examine(replica, extent).await?;
            if error.is_failed_read() && found.unreadable.is_empty() {
                // The error has passed, but the rest of the block has not been verified.
                return None;
            }
            replica.0.turn(|machine, _| machine.report_block(&found, &error, replica.0.now()));
            corrupt.push(found);
        }
        replica.0.turn(|machine, _| machine.forget_unreported_error());
        Some(corrupt)
    }
}
