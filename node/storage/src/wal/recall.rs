//! *Recalls* sideloaded payloads: copies them from the end of a block into ordinary records, so that the store may
//! truncate the block there (`sideload.rs`).
//!
//! The copies are rewritten records, like the keeper's. A recall returns only when they are synced, together with the
//! records that removed other entries in that range. So no crash can revive a reference to the truncated bytes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::ids::StreamId;

use super::failure::{Damage, WalFailure};
use super::index::Slot;
use super::link::{Link, LinkId};
use super::sideload::Lease;
use super::{Need, Wal, wait_for};
use crate::block_number::BlockNumber;

/// This much is copied at a time, because publishes queue behind it.
const RECALL_BYTES: usize = if cfg!(test) { 2 << 10 } else { 1 << 20 };

#[derive(Debug)]
pub(crate) enum RecallError {
    Wal(WalFailure),
    Damaged(Damage),
}

impl Wal {
    /// Recalls the payloads from `offset` on through every link to a block, including those found at open. Blocking.
    pub(crate) fn recall_block(&self, stream: StreamId, block: BlockNumber, offset: u64) -> Result<(), RecallError> {
        let state = self.shared.state.lock();
        let links = state.links.iter().map(|tracked| &tracked.link);
        let links: Vec<_> = links.filter(|link| (link.stream, link.block) == (stream, block)).cloned().collect();
        drop(state);
        links.iter().try_for_each(|link| self.recall(link, offset))
    }

    fn recall(&self, link: &Arc<Link>, offset: u64) -> Result<(), RecallError> {
        link.close();
        let is_recalled =
            |slot: &Slot| slot.sideloaded.is_some_and(|at| at.link == link.id && offset <= at.offset.into());
        loop {
            self.wait_for_link(link.id, Need::Written).map_err(RecallError::Wal)?;
            let mut picks = Vec::new();
            self.shared.state.lock().add_entries(&mut picks, link.group, RECALL_BYTES, is_recalled);
            if picks.is_empty() {
                return self.wait_for_link(link.id, Need::Synced).map_err(RecallError::Wal);
            }
            self.shared.rewrite_all(picks).map_err(RecallError::Damaged)?;
            let mut state = self.shared.state.lock();
            let copied = state.enqueued;
            state.links.find(link.id).into_iter().for_each(|tracked| tracked.newest = copied);
        }
    }

    /// Waits until the last record that concerns a link is written or synced.
    pub(super) fn wait_for_link(&self, id: LinkId, need: Need) -> Result<(), WalFailure> {
        wait_for(|done| {
            let mut state = self.shared.state.lock();
            if let Some(failure) = state.refusal() {
                drop(state);
                return done(Err(failure));
            }
            let newest = state.links.find(id).map(|tracked| tracked.newest).unwrap_or_default();
            let is_reached = state.has_reached(newest, need);
            self.complete_when(state, newest, need, done);
            if !is_reached && self.shared.inline.load(Ordering::Relaxed) {
                self.drive_write();
                while need == Need::Synced && self.shared.sync_step(false) {}
            }
        })
    }
}

impl Lease {
    /// Recalls the payloads from `offset` on, and closes the lease. Blocking.
    pub(crate) fn recall(&self, offset: u64) -> Result<(), RecallError> {
        self.wal.recall(&self.link, offset)
    }

    /// Truncates the file after a [`recall`](Self::recall). That is durable on return, so that the next payloads are
    /// written over zeros, by which recovery recognizes a torn write.
    pub(crate) fn truncate(&self, len: u64) -> io::Result<()> {
        if self.link.file().is_none() {
            return Ok(());
        }
        // A descriptor reports a failed writeback once, and the WAL's must still see it (I-6).
        let file = self.wal.shared.disk.open(self.path())?;
        if file.len()? > len {
            file.set_len(len)?;
            file.sync_data()?;
        }
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.link.path
    }
}
