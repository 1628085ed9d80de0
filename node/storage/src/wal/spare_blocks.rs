//! Keeps *spare blocks*: empty links whose space is allocated, from which busy streams get their next blocks (ADR 71).
//!
//! An append to an ordinary file can wait for the device while an fsync allocates that file's space. Allocating it
//! beforehand can take as long, so the keeper does it. A spare block only saves time: no record refers to it, the next
//! open removes it, and a stream that finds none gets an ordinary file.

use std::cmp::Ordering;
use std::io;

use super::link::LinkId;
use super::shared::Shared;
use super::state::State;

#[derive(Default)]
pub(super) struct SpareBlocks {
    ready: Vec<LinkId>,
    /// The size of a full block, or 0 if the file system cannot preallocate.
    pub(super) bytes: u64,
    is_check_due: bool,
}

impl SpareBlocks {
    pub(super) fn take(&mut self) -> Option<LinkId> {
        self.ready.pop()
    }

    /// How many to keep, if `surplus` bytes are free beyond the WAL's needs (`None` if it is short). Creating one never
    /// leaves it short, so the keeper does not create and remove one in turn.
    fn target(&self, wanted: usize, surplus: Option<u64>) -> usize {
        match surplus {
            Some(surplus) if surplus >= 2 * self.bytes => wanted,
            Some(_) => wanted.min(self.ready.len()),
            None => 0,
        }
    }
}

impl State {
    /// One for each stream that sideloads, unless all acknowledgements wait for the device anyway.
    fn spare_blocks_wanted(&self) -> usize {
        if self.has_interval_groups() && self.links.spares.bytes > 0 { self.links.sideloaders } else { 0 }
    }
}

impl Shared {
    /// Has the keeper adjust the number of spare blocks.
    pub(super) fn check_spare_blocks(&self, state: &mut State) {
        if state.spare_blocks_wanted() > 0 || !state.links.spares.ready.is_empty() {
            state.links.spares.is_check_due = true;
            self.nudge_keeper(state);
        }
    }

    /// The keeper creates or removes a spare block. Returns whether it did. After an error it waits for the next tick.
    pub(super) fn spare_block_step(&self) -> bool {
        if !std::mem::take(&mut self.state.lock().links.spares.is_check_due) {
            return false;
        }
        let surplus = self.surplus_bytes();
        let mut state = self.state.lock();
        let wanted = if state.refusal().is_some() { 0 } else { state.spare_blocks_wanted() };
        match state.links.spares.ready.len().cmp(&state.links.spares.target(wanted, surplus)) {
            Ordering::Equal => return false,
            Ordering::Greater => {
                let unwanted = state.links.spares.take();
                drop(state);
                unwanted.into_iter().for_each(|id| self.remove_spare_block(id));
            }
            Ordering::Less => {
                let (id, bytes) = (state.links.next_id(), state.links.spares.bytes);
                drop(state);
                if let Err(error) = self.disk.create_preallocated(&self.dir.join(id.file_name()), bytes) {
                    if error.kind() == io::ErrorKind::Unsupported {
                        self.state.lock().links.spares.bytes = 0;
                    }
                    self.remove_spare_block(id);
                    return false;
                }
                self.state.lock().links.spares.ready.push(id);
            }
        }
        self.state.lock().links.spares.is_check_due = true;
        true
    }

    fn remove_spare_block(&self, id: LinkId) {
        let _the_next_open_retries = self.disk.remove(&self.dir.join(id.file_name()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spare_block_that_was_just_created_is_kept_however_little_space_there_is() {
        for surplus in 0..400 {
            let mut spares = SpareBlocks { bytes: 64, ..SpareBlocks::default() };
            let left = |spares: &SpareBlocks| u64::checked_sub(surplus, 64 * spares.ready.len() as u64);
            while spares.ready.len() < spares.target(3, left(&spares)) {
                spares.ready.push(LinkId::FIRST);
            }
            assert_eq!(spares.target(3, left(&spares)), spares.ready.len(), "{surplus}");
            assert_eq!(spares.ready.len() as u64, (surplus / 64).saturating_sub(1).min(3));
        }
    }
}
