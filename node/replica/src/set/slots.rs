//! The table of known streams and their replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::{GroupId, RaftNodeId, StreamId, Timestamp};
use headwater_core::rejoin::Standing;
use tokio::time::Instant;

use crate::driver::Recovery;
use crate::{Replica, Replicas};

/// How long a stream that was just created or opened may take to get a leader.
const STARTING: Duration = Duration::from_secs(5);

struct Slot {
    /// A stopped replica stays until its successor is open.
    replica: Option<Replica>,
    /// Present while a supervisor runs.
    recovery: Option<Arc<Recovery>>,
    open_error: Option<String>,
    /// What a member waits for that is quarantined without being opened.
    waiting: Option<String>,
    /// When the files of an R1 stream were found to be gone.
    lost_since: Option<Timestamp>,
    /// When the stream became known, or its replica was last opened.
    since: Instant,
}

impl Slot {
    fn quarantine(&self) -> Option<(RaftNodeId, Standing)> {
        *self.recovery.as_ref()?.quarantine.lock()
    }
}

#[derive(Default)]
pub(super) struct Slots {
    by_stream: BTreeMap<StreamId, Slot>,
    by_group: BTreeMap<GroupId, Replica>,
}

impl Replicas {
    fn with_slot<T>(&self, stream: StreamId, f: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.slots.lock().by_stream.get_mut(&stream).map(f)
    }

    pub fn get(&self, stream: StreamId) -> Option<Replica> {
        self.with_slot(stream, |slot| slot.replica.clone())?
    }

    pub fn in_group(&self, group: GroupId) -> Option<Replica> {
        self.slots.lock().by_group.get(&group).cloned()
    }

    /// Every open replica, by stream id.
    pub fn all(&self) -> Vec<Replica> {
        self.slots.lock().by_stream.values().filter_map(|slot| slot.replica.clone()).collect()
    }

    /// The replicas to [tick](Replica::tick) now. Must be called about ten times a second.
    pub fn begin_tick(&self) -> Vec<Replica> {
        self.matching(self.ticks.begin())
    }

    /// The open replicas that `is_due` selects, and all that are not idle. An idle one has a group that exchanges no
    /// heartbeats, has nothing due, and has not changed since its last tick.
    pub fn busy_or(&self, is_due: impl Fn(StreamId) -> bool) -> Vec<Replica> {
        let busy = self.ticks.busy();
        self.matching(|id| is_due(id) || busy.binary_search(&id).is_ok())
    }

    fn matching(&self, is_wanted: impl Fn(StreamId) -> bool) -> Vec<Replica> {
        let slots = self.slots.lock();
        slots.by_stream.iter().filter(|(id, _)| is_wanted(**id)).filter_map(|(_, slot)| slot.replica.clone()).collect()
    }

    /// Every stream that was reconciled and not closed, wherever it is placed.
    pub fn known(&self) -> Vec<StreamId> {
        self.slots.lock().by_stream.keys().copied().collect()
    }

    /// The replicas that are not open yet, each with the last error if there was one.
    pub fn unopened(&self) -> Vec<(StreamId, Option<String>)> {
        let slots = self.slots.lock();
        let unopened = slots.by_stream.iter().filter(|(_, slot)| slot.recovery.is_some() && slot.replica.is_none());
        unopened.map(|(stream, slot)| (*stream, slot.open_error.clone())).collect()
    }

    /// Records that an administrator accepts the loss of the unreadable pages that keep this R1 stream from opening.
    /// False if there are none.
    #[doc(hidden)]
    pub fn accept_unreadable(&self, stream: StreamId) -> bool {
        let recovery = self.with_slot(stream, |slot| slot.recovery.clone()).flatten();
        recovery.is_some_and(|recovery| recovery.salvage.lock().accept_failed_open())
    }

    /// When the files of this R1 stream were found to be gone.
    pub fn lost_since(&self, stream: StreamId) -> Option<Timestamp> {
        self.with_slot(stream, |slot| slot.lost_since)?
    }

    /// Why the stream's replica is quarantined, if it is not open.
    #[doc(hidden)]
    pub fn waiting(&self, stream: StreamId) -> Option<String> {
        self.with_slot(stream, |slot| slot.waiting.clone())?
    }

    /// Whether the stream is being created or opened, so that a request should wait for its leader.
    pub fn is_starting(&self, stream: StreamId) -> bool {
        let is_starting = |slot: &mut Slot| {
            let is_opening = match &slot.replica {
                Some(replica) if replica.is_stopped() => return false,
                Some(replica) => replica.is_replicated() && replica.raft().is_none() && slot.quarantine().is_none(),
                None => slot.recovery.is_some() && slot.waiting.is_none(),
            };
            slot.open_error.is_none() && (is_opening || slot.since.elapsed() < STARTING)
        };
        self.with_slot(stream, is_starting) == Some(true)
    }

    pub(super) fn is_known(&self, stream: StreamId) -> bool {
        self.slots.lock().by_stream.contains_key(&stream)
    }

    pub(super) fn quarantine_of(&self, stream: StreamId) -> Option<(RaftNodeId, Standing)> {
        self.with_slot(stream, |slot| slot.quarantine())?
    }

    /// True if the stream was not known.
    pub(super) fn insert(&self, stream: StreamId) -> bool {
        let mut is_new = false;
        self.slots.lock().by_stream.entry(stream).or_insert_with(|| {
            is_new = true;
            Slot {
                replica: None,
                recovery: None,
                open_error: None,
                waiting: None,
                lost_since: None,
                since: Instant::now(),
            }
        });
        is_new
    }

    /// Returns once no attempt to open the replica is running.
    pub(super) async fn forget(&self, stream: StreamId) -> Option<Replica> {
        let Slot { replica, recovery, .. } = {
            let mut slots = self.slots.lock();
            let slot = slots.by_stream.remove(&stream)?;
            if let Some(replica) = &slot.replica {
                slots.by_group.remove(&replica.spec().group);
            }
            slot
        };
        self.env.routing.replica_changed(stream, None);
        if let Some(recovery) = recovery {
            drop(recovery.opening.lock().await);
        }
        replica
    }

    /// `None` if the stream already has a supervisor.
    pub(super) fn begin_supervision(&self, stream: StreamId) -> Option<Arc<Recovery>> {
        self.with_slot(stream, |slot| {
            let new = || Arc::new(Recovery { histories: Arc::clone(&self.histories), ..Recovery::default() });
            slot.recovery.is_none().then(|| Arc::clone(slot.recovery.insert(new())))
        })?
    }

    pub(super) fn end_supervision(&self, stream: StreamId) {
        self.replace(stream, None);
        self.with_slot(stream, |slot| (slot.recovery, slot.open_error, slot.lost_since) = (None, None, None));
    }

    /// False if the stream was closed while its replica was being opened.
    pub(super) fn opened(&self, replica: &Replica) -> bool {
        let stream = replica.spec().stream;
        self.replace(stream, Some(replica.clone()));
        self.ticks.request(stream);
        self.with_slot(stream, |slot| (slot.open_error, slot.lost_since, slot.since) = (None, None, Instant::now()))
            .is_some()
    }

    pub(super) fn report_unopened(&self, stream: StreamId, why: String) {
        self.with_slot(stream, |slot| (slot.open_error, slot.lost_since) = (Some(why), None));
    }

    pub(super) fn report_waiting(&self, stream: StreamId, why: Option<String>) {
        self.with_slot(stream, |slot| slot.waiting = why);
    }

    pub(super) fn report_lost(&self, stream: StreamId, why: String) {
        self.replace(stream, None);
        self.with_slot(stream, |slot| {
            slot.open_error = Some(why);
            slot.lost_since.get_or_insert_with(|| self.env.host.now());
        });
    }

    fn replace(&self, stream: StreamId, new: Option<Replica>) -> Option<Replica> {
        let mut slots = self.slots.lock();
        let old = std::mem::replace(&mut slots.by_stream.get_mut(&stream)?.replica, new.clone());
        if let Some(old) = &old {
            slots.by_group.remove(&old.spec().group);
        }
        slots.by_group.extend(new.clone().map(|new| (new.spec().group, new)));
        drop(slots);
        self.env.routing.replica_changed(stream, new);
        old
    }
}
