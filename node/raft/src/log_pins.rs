//! Keeps a leader's log for the members that catch up by snapshot.
//!
//! A member that has installed a snapshot needs every entry after it. If the leader had purged those meanwhile, the
//! member would need another snapshot, and under steady load it would never catch up. A transfer therefore *pins* the
//! log. openraft purges no further than the last snapshot that it knows of, so a pinned group does not tell it of new
//! checkpoints. Checkpoints themselves continue, and keeping more of the log never breaks I-4.
//!
//! A pin begins before the snapshot is read, and ends when:
//!
//! - the transfer fails or is cancelled, because the next one sends a newer snapshot;
//! - the member has replicated the log up to the leader's newest checkpoint;
//! - the member has stopped answering, which also covers its removal and a change of leader; or
//! - the node needs the entries gone, to bound its WAL, to free memory or to erase a message. That *breaks* the pin.
//!
//! Pins are not persisted, because a transfer does not outlive its leader's process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use headwater_core::ids::{GroupId, LogIndex, RaftNodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a member that has installed its snapshot may be silent. It can lose a replication stream and open the next.
const SILENCE_MAX: Duration = Duration::from_secs(30);

enum Stage {
    /// Until the transfer drops its [`TransferPin`].
    Transfer(Weak<()>),
    /// The member has installed the snapshot, and last answered at this time.
    Replication(Instant),
}

struct Pin {
    stage: Stage,
    /// The newest checkpoint that openraft was not told of.
    withheld: Option<LogIndex>,
}

impl Pin {
    fn holds(&self) -> bool {
        match &self.stage {
            Stage::Transfer(transfer) => transfer.strong_count() > 0,
            Stage::Replication(answered) => answered.elapsed() < SILENCE_MAX,
        }
    }
}

#[derive(Default)]
struct State {
    pins: BTreeMap<(GroupId, RaftNodeId), Pin>,
    broken: u64,
}

/// Keeps the pin of a running transfer.
pub(super) struct TransferPin {
    _alive: Arc<()>,
}

/// The pins of all groups on a node. Clones share them.
#[derive(Clone, Default)]
pub(super) struct LogPins(Arc<Mutex<State>>);

impl LogPins {
    /// Pins the group's log for a transfer to `member`.
    pub(super) fn pin(&self, group: GroupId, member: RaftNodeId) -> TransferPin {
        let alive = Arc::new(());
        let pin = Pin { stage: Stage::Transfer(Arc::downgrade(&alive)), withheld: None };
        self.0.lock().pins.insert((group, member), pin);
        TransferPin { _alive: alive }
    }

    /// The member has installed its snapshot. Unless its pin was broken, that now lasts until it has caught up.
    pub(super) fn installed(&self, group: GroupId, member: RaftNodeId) {
        if let Some(pin) = self.0.lock().pins.get_mut(&(group, member)) {
            pin.stage = Stage::Replication(Instant::now());
        }
    }

    /// The member has acknowledged the log up to `matched`.
    pub(super) fn replicated(&self, group: GroupId, member: RaftNodeId, matched: Option<LogIndex>) {
        let mut state = self.0.lock();
        let Some(Pin { stage: Stage::Replication(answered), withheld }) = state.pins.get_mut(&(group, member)) else {
            return;
        };
        *answered = Instant::now();
        if matched >= *withheld {
            state.pins.remove(&(group, member));
        }
    }

    /// Whether the group's newest `checkpoint` must be withheld from openraft.
    pub(super) fn withholds(&self, group: GroupId, checkpoint: LogIndex) -> bool {
        let (mut state, mut is_pinned) = (self.0.lock(), false);
        for (_, pin) in state.pins.iter_mut().filter(|((of, _), pin)| *of == group && pin.holds()) {
            (pin.withheld, is_pinned) = (Some(checkpoint), true);
        }
        is_pinned
    }

    /// Breaks the group's pins. Returns whether it had any.
    pub(super) fn break_all(&self, group: GroupId) -> bool {
        let (mut state, mut broken) = (self.0.lock(), 0);
        state.pins.retain(|(of, _), pin| {
            broken += u64::from(*of == group && pin.holds());
            *of != group
        });
        state.broken += broken;
        broken > 0
    }

    /// The groups whose logs are pinned. Also forgets the pins that have ended.
    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        let mut state = self.0.lock();
        state.pins.retain(|_, pin| pin.holds());
        state.pins.keys().map(|(group, _)| *group).collect()
    }

    /// How many pins were broken since the node started.
    pub(super) fn broken(&self) -> u64 {
        self.0.lock().broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId::new(7);
    const MEMBER: RaftNodeId = RaftNodeId::new(2);
    const CHECKPOINT: LogIndex = LogIndex::new(90);

    fn after_install() -> LogPins {
        let pins = LogPins::default();
        let _transfer = pins.pin(GROUP, MEMBER);
        pins.installed(GROUP, MEMBER);
        pins
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_pins_its_own_group_for_as_long_as_it_runs() {
        let pins = LogPins::default();
        let cancelled = pins.pin(GROUP, MEMBER);
        let transfer = pins.pin(GROUP, MEMBER);
        drop(cancelled);
        pins.replicated(GROUP, MEMBER, None);
        tokio::time::advance(2 * SILENCE_MAX).await;
        assert!(pins.withholds(GROUP, CHECKPOINT) && !pins.withholds(GroupId::new(8), CHECKPOINT));
        drop(transfer);
        assert!(!pins.withholds(GROUP, CHECKPOINT) && pins.groups().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pin_lasts_until_the_member_reaches_the_newest_checkpoint() {
        let pins = after_install();
        for matched in [10, 50, 89, 90] {
            tokio::time::advance(SILENCE_MAX / 2).await;
            assert!(pins.withholds(GROUP, CHECKPOINT), "before {matched}");
            pins.replicated(GROUP, MEMBER, Some(LogIndex::new(matched)));
        }
        assert!(!pins.withholds(GROUP, CHECKPOINT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_member_pins_nothing() {
        let pins = after_install();
        tokio::time::advance(SILENCE_MAX).await;
        assert!(!pins.withholds(GROUP, CHECKPOINT) && !pins.break_all(GROUP));
    }

    #[test]
    fn an_install_does_not_restore_a_broken_pin() {
        let pins = LogPins::default();
        let _transfer = pins.pin(GROUP, MEMBER);
        assert!(pins.break_all(GROUP));
        pins.installed(GROUP, MEMBER);
        assert_eq!((pins.withholds(GROUP, CHECKPOINT), pins.broken()), (false, 1));
    }
}
