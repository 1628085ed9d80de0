//! Keeps the weakest sync mode in a replica's file (`ReplicaFile`, a small file beside its data) in step with the mode
//! that the replica must use. Modes are ordered from strictest to weakest, so a greater one is weaker.
//!
//! A restart reads that field to tell whether acknowledged entries may be lost. It must therefore become weaker before
//! the first weak acknowledgement, and stricter only once everything acknowledged before is durable (I-15). A crash
//! between the steps therefore leaves the weaker mode in the file, which can raise a false alarm but cannot hide a
//! loss.

use crate::durability::SyncMode;
use crate::ids::LogIndex;

/// What a replica must do to bring its file in step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tightening {
    /// Nothing for now.
    Wait,
    /// Persist the entries up to this index.
    Persist(LogIndex),
    /// Write this mode, and then call [`WeakestMode::written`].
    Write(SyncMode),
}

/// One write runs at a time, so an older mode cannot replace a newer one.
#[derive(Debug)]
pub struct WeakestMode {
    wanted: SyncMode,
    /// The file shows this mode, or a stricter one.
    in_file: SyncMode,
    /// The weakest mode in which entries may be acknowledged: both the file and the node's hard state (its record of
    /// how it runs and stops) are known to allow it in this boot. It starts as `Always`, which needs no record.
    allowed: SyncMode,
    is_writing: bool,
    /// Entries up to here may have been acknowledged in a weaker mode than `wanted`.
    weak_through: Option<LogIndex>,
}

impl WeakestMode {
    /// For a replica whose file shows `in_file`.
    pub fn new(in_file: SyncMode) -> Self {
        Self { wanted: SyncMode::Always, in_file, allowed: SyncMode::Always, is_writing: false, weak_through: None }
    }

    /// Takes the mode to use from now on. If it returns true, the caller must write that mode to the file and then call
    /// [`written`](Self::written). Until then the replica must not acknowledge in that mode.
    pub fn want(&mut self, mode: SyncMode) -> bool {
        if std::mem::replace(&mut self.wanted, mode) != mode {
            self.weak_through = None;
        }
        let must_write = !self.allows(mode) && !self.is_writing;
        if must_write {
            (self.is_writing, self.in_file) = (true, self.in_file.max(mode));
        }
        must_write
    }

    /// Whether entries may be acknowledged in `mode`.
    pub fn allows(&self, mode: SyncMode) -> bool {
        mode <= self.allowed
    }

    /// The mode that a restart would go by, if that is weaker than the wanted one.
    pub fn lagging(&self) -> Option<SyncMode> {
        (self.in_file > self.wanted).then_some(self.in_file)
    }

    /// The next step towards a stricter mode. The log must already acknowledge in that mode, and ends at `log_end`.
    pub fn tighten(&mut self, log_end: LogIndex, persisted: LogIndex) -> Tightening {
        if self.is_writing || self.lagging().is_none() {
            return Tightening::Wait;
        }
        // The end of the log is fixed at the first call, so that steady writes do not postpone the change. It only
        // moves back, if a new leader has truncated the log.
        let through = self.weak_through.map_or(log_end, |through| through.min(log_end));
        self.weak_through = Some(through);
        if persisted < through {
            return Tightening::Persist(through);
        }
        (self.is_writing, self.allowed) = (true, self.allowed.min(self.wanted));
        Tightening::Write(self.wanted)
    }

    /// A write has ended: `mode` is recorded, and the file shows `in_file`. [`want`](Self::want) must follow.
    pub fn written(&mut self, mode: SyncMode, in_file: SyncMode) {
        (self.is_writing, self.in_file, self.allowed) = (false, in_file, self.allowed.max(mode));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::SyncMode::{Always, Interval, NoWait};

    fn using(mode: SyncMode) -> WeakestMode {
        let mut weakest = WeakestMode::new(Always);
        assert!(weakest.want(mode) && !weakest.allows(mode));
        weakest.written(mode, mode);
        assert!(!weakest.want(mode) && weakest.allows(mode));
        weakest
    }

    fn tighten(weakest: &mut WeakestMode, log_end: u64, persisted: u64) -> Tightening {
        weakest.tighten(LogIndex::new(log_end), LogIndex::new(persisted))
    }

    #[test]
    fn a_stricter_mode_is_written_once_the_weakly_acknowledged_entries_are_persisted() {
        for (from, to) in [(NoWait, Always), (NoWait, Interval), (Interval, Always)] {
            let mut weakest = using(from);
            assert!(!weakest.want(to));
            assert_eq!(tighten(&mut weakest, 10, 4), Tightening::Persist(LogIndex::new(10)));
            assert_eq!(tighten(&mut weakest, 30, 9), Tightening::Persist(LogIndex::new(10)));
            assert_eq!(tighten(&mut weakest, 40, 10), Tightening::Write(to));
            assert_eq!((tighten(&mut weakest, 40, 40), weakest.lagging()), (Tightening::Wait, Some(from)));
            weakest.written(to, to);
            assert_eq!((tighten(&mut weakest, 40, 40), weakest.lagging()), (Tightening::Wait, None));
        }
    }

    #[test]
    fn truncated_entries_are_not_waited_for() {
        let mut weakest = using(NoWait);
        weakest.want(Always);
        assert_eq!(tighten(&mut weakest, 10, 7), Tightening::Persist(LogIndex::new(10)));
        assert_eq!(tighten(&mut weakest, 7, 7), Tightening::Write(Always));
    }

    #[test]
    fn a_return_to_the_weak_mode_moves_the_barrier() {
        let mut weakest = using(NoWait);
        weakest.want(Always);
        tighten(&mut weakest, 10, 0);
        assert!(!weakest.want(NoWait) && weakest.allows(NoWait));
        weakest.want(Always);
        assert_eq!(tighten(&mut weakest, 20, 10), Tightening::Persist(LogIndex::new(20)));
    }

    #[test]
    fn a_weak_mode_waits_for_a_stricter_write_and_is_then_written_again() {
        let mut weakest = using(NoWait);
        weakest.want(Always);
        assert_eq!(tighten(&mut weakest, 10, 10), Tightening::Write(Always));
        assert!(!weakest.want(NoWait) && !weakest.allows(NoWait));
        weakest.written(Always, Always);
        assert!(weakest.want(NoWait) && !weakest.allows(NoWait));
    }

    #[test]
    fn a_weaker_mode_from_an_earlier_boot_is_replaced() {
        let mut weakest = WeakestMode::new(NoWait);
        assert!(weakest.want(Interval), "the hard state must show it in every boot");
        weakest.written(Interval, NoWait);
        assert!(!weakest.allows(NoWait));
        assert_eq!(tighten(&mut weakest, 5, 5), Tightening::Write(Interval));
    }
}
