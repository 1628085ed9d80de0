//! Remembers a node's unclean boots: those that followed a crash, a power loss or a WAL failure.
//!
//! After an unclean boot, each replica must be checked for acknowledged entries that it may have lost. The process can
//! stop again before it has checked them all, and the next boot would then see only that later stop, which may be
//! clean. So the node stores the *boot epochs* of its latest unclean boots; the epoch grows with each start of the
//! process. Each replica stores an epoch too, `judged`, up to which unclean boots no longer concern it. Comparing the
//! two gives the right answer however many boots lie between.

use serde::{Deserialize, Serialize};

use super::LastRun;
use crate::durability::SyncMode;

/// How a process ended, as far as the next one can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The shutdown was graceful, and everything was fsynced.
    pub clean: bool,
    /// The operating system has not rebooted since, and the volume was not remounted. False if either cannot be
    /// determined.
    pub same_boot_and_mount: bool,
    /// A WAL write or fsync failed, and the process was able to record that. After a failed fsync the kernel may drop
    /// dirty pages that it had accepted.
    pub log_failed: bool,
}

impl Stop {
    /// Whether everything that the process wrote is still in the page cache or on disk.
    pub fn kept_written(self) -> bool {
        self.same_boot_and_mount && !self.log_failed
    }
}

/// The boot epochs of a node's latest unclean boots. Zero means that there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Doubts {
    /// The last boot that followed an unclean stop, which loses entries that were only in memory.
    pub unwritten: u64,
    /// The last boot that followed a possible loss of the page cache, and so of writes that were not fsynced.
    pub unsynced: u64,
}

impl Doubts {
    /// Records how the previous process ended. `epoch` is that of the current boot. A clean stop has fsynced
    /// everything, so even a reboot after it loses nothing.
    #[must_use]
    pub fn started(self, stop: Stop, epoch: u64) -> Self {
        if stop.clean && !stop.log_failed {
            return self;
        }
        Self { unwritten: epoch, unsynced: if stop.kept_written() { self.unsynced } else { epoch } }
    }

    /// What a replica may have lost through the unclean boots after the epoch `judged`.
    pub fn since(self, judged: u64, weakest: SyncMode) -> LastRun {
        LastRun { unwritten_lost: self.unwritten > judged, unsynced_lost: self.unsynced > judged, weakest }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RejoinReason;
    use super::*;

    const CLEAN: Stop = Stop { clean: true, same_boot_and_mount: true, log_failed: false };
    const KILLED: Stop = Stop { clean: false, ..CLEAN };
    const POWER_LOST: Stop = Stop { same_boot_and_mount: false, ..KILLED };
    const SYNC_FAILED: Stop = Stop { log_failed: true, ..KILLED };

    /// What a replica in each sync mode may have lost if it was checked in boot 1, and `stops` preceded boots 2, 3, ...
    fn lost(stops: &[Stop]) -> [Option<RejoinReason>; 3] {
        let starts = (2..).zip(stops);
        let doubts = starts.fold(Doubts::default(), |doubts, (epoch, stop)| doubts.started(*stop, epoch));
        [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait].map(|mode| doubts.since(1, mode).may_have_lost())
    }

    #[test]
    fn possible_loss_depends_on_the_stop_and_the_sync_mode() {
        let (unwritten, unsynced) = (Some(RejoinReason::UnwrittenConfirmed), Some(RejoinReason::UnsyncedConfirmed));
        assert_eq!(lost(&[CLEAN]), [None; 3]);
        assert_eq!(lost(&[Stop { same_boot_and_mount: false, ..CLEAN }]), [None; 3], "a reboot after a clean stop");
        assert_eq!(lost(&[KILLED]), [None, None, unwritten]);
        assert_eq!(lost(&[POWER_LOST]), [None, unsynced, unwritten]);
        assert_eq!(lost(&[SYNC_FAILED]), [None, unsynced, unwritten]);
    }

    #[test]
    fn an_unclean_boot_is_remembered_until_the_replica_is_checked() {
        for stop in [POWER_LOST, SYNC_FAILED] {
            let once = lost(&[stop]);
            assert_eq!(lost(&[stop, KILLED]), once);
            assert_eq!(lost(&[stop, CLEAN]), once);
        }
        assert_eq!(lost(&[KILLED, CLEAN]), lost(&[KILLED]));
        let doubts = Doubts::default().started(SYNC_FAILED, 7);
        assert_eq!(doubts.since(7, SyncMode::NoWait).may_have_lost(), None, "checked in that boot");
    }
}
