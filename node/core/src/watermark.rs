//! The watermarks of one replica: how far its entries have come through the Raft log and the store. The code and the
//! status use these names throughout. The *store* is the stream's own message files, which are written after an entry
//! is applied. The Raft log is in the node's WAL.
//!
//! ```text
//! purged ≤ persisted ≤ stored ≤ applied ≤ committed ≤ accepted     synced ≤ written ≤ accepted
//!                                                                 persisted ≤ synced
//! ```
//!
//! This order is invariant I-4. `purged ≤ persisted` means that every entry is still in the log or already in a
//! checkpoint. `committed` and `synced` have no order: a quorum may not include this replica, and the weak sync modes
//! commit before fsync.

use serde::{Deserialize, Serialize};

use crate::ids::LogIndex;

/// Each watermark is the Raft log index of the last entry that has reached that stage. An R1 stream (one replica) has
/// no Raft log. It numbers its operations instead, and its `written` and `synced` refer to the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermarks {
    /// Removed from the Raft log.
    pub purged: LogIndex,
    /// Fsynced in the store's files, and covered by a checkpoint.
    pub persisted: LogIndex,
    /// Written to the store's files, but not necessarily fsynced.
    pub stored: LogIndex,
    /// Applied to the store's state in memory.
    pub applied: LogIndex,
    /// Acknowledged by a quorum, as far as this replica knows.
    pub committed: LogIndex,
    /// Queued for the WAL.
    pub accepted: LogIndex,
    /// Fsynced in the WAL.
    pub synced: LogIndex,
    /// Written to the WAL, but not necessarily fsynced.
    pub written: LogIndex,
}

/// Two watermarks in the wrong order (I-4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{lower_name} {lower} is above {upper_name} {upper}")]
pub struct Violation {
    /// The name of the watermark that must not exceed the other.
    pub lower_name: &'static str,
    /// Its value.
    pub lower: LogIndex,
    /// Name of the other.
    pub upper_name: &'static str,
    /// Its value.
    pub upper: LogIndex,
}

impl Watermarks {
    /// Checks the order. A node calls this when it reports status, and only logs a violation, because a client can ask
    /// for status at any time. The code that moves a watermark asserts the order that it relies on.
    pub fn check(&self) -> Result<(), Violation> {
        ordered("purged", self.purged, "persisted", self.persisted)?;
        ordered("persisted", self.persisted, "stored", self.stored)?;
        ordered("stored", self.stored, "applied", self.applied)?;
        ordered("applied", self.applied, "committed", self.committed)?;
        ordered("committed", self.committed, "accepted", self.accepted)?;
        ordered("synced", self.synced, "written", self.written)?;
        ordered("written", self.written, "accepted", self.accepted)?;
        ordered("persisted", self.persisted, "synced", self.synced)
    }
}

fn ordered(
    lower_name: &'static str,
    lower: LogIndex,
    upper_name: &'static str,
    upper: LogIndex,
) -> Result<(), Violation> {
    if lower <= upper { Ok(()) } else { Err(Violation { lower_name, lower, upper_name, upper }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid() -> Watermarks {
        let at = LogIndex::new;
        Watermarks {
            purged: at(1),
            persisted: at(2),
            stored: at(3),
            applied: at(4),
            committed: at(5),
            accepted: at(8),
            synced: at(2),
            written: at(7),
        }
    }

    #[test]
    fn a_valid_order_passes() {
        assert_eq!(valid().check(), Ok(()));
        assert_eq!(Watermarks::default().check(), Ok(()));
    }

    #[test]
    fn each_inversion_is_named() {
        type Break = fn(&mut Watermarks);
        let cases: [(Break, &str); 8] = [
            (|w| w.purged = LogIndex::new(3), "purged 3 is above persisted 2"),
            (|w| w.persisted = LogIndex::new(4), "persisted 4 is above stored 3"),
            (|w| w.stored = LogIndex::new(5), "stored 5 is above applied 4"),
            (|w| w.applied = LogIndex::new(6), "applied 6 is above committed 5"),
            (|w| w.committed = LogIndex::new(9), "committed 9 is above accepted 8"),
            (|w| w.synced = LogIndex::new(8), "synced 8 is above written 7"),
            (|w| w.written = LogIndex::new(9), "written 9 is above accepted 8"),
            (|w| w.synced = LogIndex::new(1), "persisted 2 is above synced 1"),
        ];
        for (break_it, text) in cases {
            let mut marks = valid();
            break_it(&mut marks);
            assert_eq!(marks.check().unwrap_err().to_string(), text);
        }
    }
}
