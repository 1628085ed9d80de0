//! What a simulated disk keeps when its process dies or the power fails.

use std::collections::BTreeSet;

use super::file::{ByteOp, Inode, put};
use super::names::NameOp;
use super::{Inner, SimDisk};

/// Unit of a torn write, in bytes.
pub(super) const SECTOR_BYTES: usize = 512;

/// SplitMix64: enough randomness for choosing what a crash keeps, and the same on every machine.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}

/// Which unsynced changes survive a crash.
#[derive(Clone, Copy)]
enum Keep {
    Nothing,
    Everything,
    /// A prefix of the operations, the last one torn.
    Prefix,
    /// Each sector and each name is kept or lost independently.
    Random,
}

impl SimDisk {
    /// Power loss: unsynced bytes and names are kept or lost as `seed` decides, open handles die, locks and
    /// injected faults are gone.
    pub fn crash(&self, seed: u64) {
        let mut rng = Rng(seed);
        let keep = match seed % 4 {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            2 => Keep::Prefix,
            _ => Keep::Random,
        };
        let mut inner = self.inner.lock();
        for inode in inner.inodes.values_mut() {
            inode.crash(keep, &mut rng);
        }
        let mut names = std::mem::take(&mut inner.durable_names);
        let ops = std::mem::take(&mut inner.pending_names);
        let cut = match keep {
            Keep::Prefix => (rng.next() % (ops.len() as u64 + 1)) as usize,
            _ => ops.len(),
        };
        for (_, op) in &ops[..cut] {
            let kept = match keep {
                Keep::Nothing => false,
                Keep::Everything | Keep::Prefix => true,
                Keep::Random => rng.coin(),
            };
            if kept {
                op.apply(&mut names);
            }
        }
        inner.names.clone_from(&names);
        inner.durable_names = names;
        let renames = inner.pending_dir_renames.len();
        let undone = match keep {
            Keep::Nothing => renames,
            Keep::Everything => 0,
            Keep::Prefix | Keep::Random => (rng.next() % (renames as u64 + 1)) as usize,
        };
        for _ in 0..undone {
            let Some((from, to)) = inner.pending_dir_renames.pop() else { break };
            inner.move_tree(&to, &from);
        }
        inner.pending_dir_renames.clear();
        inner.restart();
    }

    /// Process crash: everything handed to the disk survives, open handles die.
    pub fn kill(&self) {
        self.inner.lock().restart();
    }
}

impl Inode {
    fn crash(&mut self, keep: Keep, rng: &mut Rng) {
        let pending = std::mem::take(&mut self.pending);
        let cut = match keep {
            Keep::Prefix => (rng.next() % (pending.len() as u64 + 1)) as usize,
            _ => pending.len(),
        };
        for (nth, (_, op)) in pending.iter().enumerate() {
            match (keep, op) {
                (Keep::Nothing, _) => {}
                (Keep::Everything, op) => op.apply(&mut self.durable),
                (Keep::Prefix, op) if nth < cut => op.apply(&mut self.durable),
                (Keep::Prefix, ByteOp::Write { offset, bytes }) if nth == cut => {
                    let sectors = bytes.len().div_ceil(SECTOR_BYTES) as u64;
                    let kept = (rng.next() % (sectors + 1)) as usize * SECTOR_BYTES;
                    // Sectors are aligned in the file, not in the buffer.
                    let kept = kept.saturating_sub(offset % SECTOR_BYTES).min(bytes.len());
                    put(&mut self.durable, *offset, &bytes[..kept]);
                }
                (Keep::Prefix, _) => {}
                (Keep::Random, ByteOp::SetLen(len)) => {
                    if rng.coin() {
                        self.durable.resize(*len, 0);
                    }
                }
                (Keep::Random, ByteOp::Write { offset, bytes }) => {
                    let mut at = 0;
                    while at < bytes.len() {
                        let to_boundary = SECTOR_BYTES - (offset + at) % SECTOR_BYTES;
                        let end = (at + to_boundary).min(bytes.len());
                        if rng.coin() {
                            put(&mut self.durable, offset + at, &bytes[at..end]);
                        }
                        at = end;
                    }
                }
            }
        }
        self.content.clone_from(&self.durable);
    }
}

impl Inner {
    fn restart(&mut self) {
        self.epoch += 1;
        self.locks.clear();
        self.faults.clear();
        self.stop_at = None;
        let used: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        let pending: BTreeSet<u64> = self
            .pending_names
            .iter()
            .filter_map(|(_, op)| match op {
                NameOp::Create { inode, .. } | NameOp::Rename { inode, .. } => Some(*inode),
                NameOp::Remove { .. } | NameOp::RemoveTree { .. } => None,
            })
            .collect();
        let kept: BTreeSet<u64> = used.union(&pending).map(|inode| self.resolve(*inode)).collect();
        self.inodes.retain(|inode, _| kept.contains(inode));
    }
}
