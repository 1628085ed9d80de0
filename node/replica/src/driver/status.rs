//! A copy of the few facts that are read for every message, so that they need no lock.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};

use headwater_core::ids::NodeId;

use crate::machine::Machine;

const LEADS: u8 = 1;
const ENDED: u8 = 2;
const CONFIGURED: u8 = 4;
const FULL: u8 = 8;
const LINEARIZABLE_READS: u8 = 16;

/// Values of [`Status::leader`] that are not node ids.
const NO_LEADER: u64 = 0;
const NEVER_HAD_ONE: u64 = u64::MAX;

pub(crate) struct Status {
    /// Copied from the machine after each handler, before its effects are performed.
    flags: AtomicU8,
    sideload_bytes_min: AtomicUsize,
    leader: AtomicU64,
}

impl Status {
    pub(super) fn new(machine: &Machine) -> Self {
        let leader = if machine.flush().head().is_some() { NO_LEADER } else { NEVER_HAD_ONE };
        Self { flags: AtomicU8::new(0), sideload_bytes_min: AtomicUsize::new(0), leader: AtomicU64::new(leader) }
    }

    pub(super) fn update(&self, machine: &Machine) {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = flag(LEADS, machine.leader().is_some())
            | flag(ENDED, machine.lifecycle().has_ended())
            | flag(CONFIGURED, machine.state().generation().get() > 0)
            | flag(LINEARIZABLE_READS, machine.reads.is_linearizable || machine.reads.is_linearizable_in_catalog)
            | flag(FULL, machine.is_full());
        // Other shards read the flags for every batch, and a needless write would invalidate their cache line.
        if self.flags.load(Ordering::Relaxed) != flags {
            self.flags.store(flags, Ordering::Release);
        }
        let bytes_min = machine.store().sideload_bytes_min();
        if self.sideload_bytes_min() != bytes_min {
            self.sideload_bytes_min.store(bytes_min, Ordering::Release);
        }
    }

    /// The store need not see an append that has only smaller entries.
    pub(super) fn sideload_bytes_min(&self) -> usize {
        self.sideload_bytes_min.load(Ordering::Acquire)
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.load(Ordering::Acquire) & flag != 0
    }

    pub(crate) fn leads(&self) -> bool {
        self.has(LEADS)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has(ENDED)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.has(FULL)
    }

    pub(crate) fn has_linearizable_reads(&self) -> bool {
        self.has(LINEARIZABLE_READS)
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.has(CONFIGURED)
    }

    /// Only the log task calls this.
    pub(super) fn set_leader(&self, leader: Option<NodeId>) {
        if leader.is_some() || self.has_had_leader() {
            self.leader.store(leader.map_or(NO_LEADER, NodeId::get), Ordering::Release);
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.leader.load(Ordering::Acquire) {
            NO_LEADER | NEVER_HAD_ONE => None,
            node => Some(NodeId::new(node)),
        }
    }

    /// Whether the replica has followed a leader, since it was opened or as its files show.
    pub(crate) fn has_had_leader(&self) -> bool {
        self.leader.load(Ordering::Acquire) != NEVER_HAD_ONE
    }
}
