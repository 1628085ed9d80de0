//! The streams this node knows: those with a replica here, and who leads each of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::{GroupId, LogIndex, StreamId, Term, Timestamp};
use headwater_core::rejoin::Standing;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::reads::FollowerReads;
use super::replica::StreamReplica;
use crate::stream::recorder::Recorder;
use headwater_transport::NodeId;

/// More claims for unknown streams than this are not remembered.
const EARLY_CLAIMS_MAX: usize = 1 << 16;
/// How long a stream that was just created or opened may take to get a leader.
const STARTING: Duration = Duration::from_secs(5);
/// Not every change is signalled, a link that comes up for one. Waiters check again after this long.
const RECHECK: Duration = Duration::from_millis(20);

/// Who answers for a stream.
pub(crate) enum Owner {
    /// Its leader is here.
    Here(Arc<StreamReplica>),
    Node(NodeId),
    Nobody,
}

struct Slot {
    name: String,
    replica: Option<Arc<StreamReplica>>,
    /// A task opens the replica here, and opens it again when it has failed.
    kept_open: bool,
    /// Why it could not be opened.
    not_opened: Option<String>,
    /// When it was found that the only replica belongs here and its files are gone.
    lost_since: Option<Timestamp>,
    recorder: Arc<Mutex<Recorder>>,
    /// Where its replica here stands, while it is kept out of its group.
    kept_out: Option<Standing>,
    /// The newest claim of leadership that was heard: term and node.
    claim: Option<(Term, NodeId)>,
    /// The only node of a stream with one replica.
    only: Option<NodeId>,
    /// When the stream became known here, or its replica was last opened.
    since: Instant,
    reads: FollowerReads,
    progress: Arc<Notify>,
}

#[derive(Default)]
struct Inner {
    slots: HashMap<StreamId, Slot>,
    names: HashMap<String, StreamId>,
    /// Claims for streams that this node's copy of the catalogue does not have yet: each is made once.
    early_claims: HashMap<StreamId, (Term, NodeId)>,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct Streams {
    inner: Mutex<Inner>,
    /// The catalog index that is in effect here.
    reconciled: watch::Sender<Option<LogIndex>>,
}

impl Streams {
    /// Makes a stream known; a replica that is already open stays. True if it was not known before.
    pub(crate) fn know(&self, id: StreamId, name: &str, only: Option<NodeId>) -> bool {
        let mut inner = self.inner.lock();
        let is_new = !inner.slots.contains_key(&id);
        let claim = inner.early_claims.remove(&id);
        inner.names.insert(name.to_owned(), id);
        let slot = inner.slots.entry(id).or_insert_with(|| Slot {
            name: name.to_owned(),
            replica: None,
            kept_open: false,
            not_opened: None,
            lost_since: None,
            recorder: Arc::default(),
            kept_out: None,
            claim,
            only,
            since: Instant::now(),
            reads: FollowerReads::default(),
            progress: Arc::default(),
        });
        slot.only = only;
        is_new
    }

    /// True for the one caller that is to open the replica here and keep it open.
    pub(crate) fn start_opening(&self, id: StreamId) -> bool {
        let mut inner = self.inner.lock();
        inner.slots.get_mut(&id).is_some_and(|slot| !std::mem::replace(&mut slot.kept_open, true))
    }

    /// The stream has no replica here any more, and no task keeps one open.
    pub(crate) fn given_up(&self, id: StreamId) {
        if let Some(slot) = self.inner.lock().slots.get_mut(&id) {
            (slot.replica, slot.kept_open, slot.not_opened, slot.kept_out) = (None, false, None, None);
            (slot.lost_since, slot.recorder) = (None, Arc::default());
        }
    }

    /// Whether the stream is still known.
    pub(crate) fn is_wanted(&self, id: StreamId) -> bool {
        self.inner.lock().slots.contains_key(&id)
    }

    /// The replica here is open, in place of the one before it. False if the stream is gone: then it is not.
    pub(crate) fn open(&self, replica: Arc<StreamReplica>) -> bool {
        let mut inner = self.inner.lock();
        let Some(slot) = inner.slots.get_mut(&replica.spec.stream) else { return false };
        slot.replica = Some(replica);
        slot.not_opened = None;
        slot.lost_since = None;
        slot.since = Instant::now();
        slot.reads = FollowerReads::default();
        true
    }

    /// The replica here could not be opened.
    pub(crate) fn not_opened(&self, id: StreamId, why: String) {
        if let Some(slot) = self.inner.lock().slots.get_mut(&id) {
            (slot.not_opened, slot.lost_since) = (Some(why), None);
        }
    }

    /// The replica here cannot be opened because its files are gone, and the stream has no other.
    pub(super) fn report_lost(&self, id: StreamId, why: String) {
        if let Some(slot) = self.inner.lock().slots.get_mut(&id) {
            (slot.replica, slot.not_opened) = (None, Some(why));
            slot.lost_since.get_or_insert_with(headwater_host::clock::now);
        }
    }

    /// When [`Streams::report_lost`] was first called, if it still holds.
    pub(crate) fn lost_since(&self, id: StreamId) -> Option<Timestamp> {
        self.inner.lock().slots.get(&id)?.lost_since
    }

    /// The recorder of the replica here. An unknown stream gets one that nobody reads.
    pub(super) fn recorder(&self, id: StreamId) -> Arc<Mutex<Recorder>> {
        self.inner.lock().slots.get(&id).map(|slot| Arc::clone(&slot.recorder)).unwrap_or_default()
    }

    /// The replica here is kept out of its group, or is not any more.
    pub(crate) fn keep_out(&self, id: StreamId, standing: Option<Standing>) {
        if let Some(slot) = self.inner.lock().slots.get_mut(&id) {
            slot.kept_out = standing;
        }
    }

    /// Where the replica here stands, if it is kept out of its group.
    pub(crate) fn kept_out(&self, id: StreamId) -> Option<Standing> {
        self.inner.lock().slots.get(&id)?.kept_out
    }

    /// The streams whose replica here is not open, and why if it could not be opened.
    pub(crate) fn unopened(&self) -> Vec<(StreamId, Option<String>)> {
        let inner = self.inner.lock();
        let unopened = inner.slots.iter().filter(|(_, slot)| slot.kept_open && slot.replica.is_none());
        unopened.map(|(id, slot)| (*id, slot.not_opened.clone())).collect()
    }

    /// Forgets a stream; its replica, if there was one here.
    pub(crate) fn forget(&self, id: StreamId) -> Option<Arc<StreamReplica>> {
        let mut inner = self.inner.lock();
        let slot = inner.slots.remove(&id)?;
        if inner.names.get(&slot.name) == Some(&id) {
            inner.names.remove(&slot.name);
        }
        slot.replica
    }

    pub(crate) fn known(&self) -> Vec<StreamId> {
        self.inner.lock().slots.keys().map(|id| *id).collect()
    }

    pub(crate) fn id_of(&self, name: &str) -> Option<StreamId> {
        self.inner.lock().names.get(name).copied()
    }

    pub(crate) fn local(&self, id: StreamId) -> Option<Arc<StreamReplica>> {
        self.inner.lock().slots.get(&id)?.replica.clone()
    }

    /// This node's replica in a Raft group.
    pub(crate) fn in_group(&self, group: GroupId) -> Option<Arc<StreamReplica>> {
        self.inner.lock().slots.values().filter_map(|s| s.replica.as_ref()).find(|r| r.spec.group == group).cloned()
    }

    /// Every replica on this node, by stream.
    pub(crate) fn all_local(&self) -> Vec<Arc<StreamReplica>> {
        let mut all: Vec<_> = self.inner.lock().slots.values().filter_map(|s| s.replica.clone()).collect();
        all.sort_by_key(|r| r.spec.stream);
        all
    }

    pub(crate) fn owner(&self, id: StreamId) -> Owner {
        let inner = self.inner.lock();
        let Some(slot) = inner.slots.get(&id) else { return Owner::Nobody };
        let replica = slot.replica.as_ref();
        if let Some(replica) = replica.filter(|r| r.leads()) {
            return Owner::Here(Arc::clone(replica));
        }
        let leader = match replica {
            // Raft at this replica knows best who leads. A new leader's claim may come before its first entry, and right behind
            // that a client that was told of the new stream.
            Some(replica) if replica.knows_its_leader() => replica.followed_leader(),
            _ => slot.only.or(slot.claim.map(|(_, node)| node)),
        };
        let here = replica.map(|r| r.context.node_id);
        leader.filter(|node| Some(*node) != here).map_or(Owner::Nobody, Owner::Node)
    }

    /// Whether the stream is being created or opened, so that a request had better wait for its leader than fail.
    pub(crate) fn is_starting(&self, id: StreamId) -> bool {
        let inner = self.inner.lock();
        let Some(slot) = inner.slots.get(&id).filter(|slot| slot.not_opened.is_none()) else { return false };
        let is_opening = match &slot.replica {
            Some(replica) if replica.is_stopped() => return false,
            Some(replica) => replica.is_replicated() && replica.raft().is_none() && slot.kept_out.is_none(),
            None => slot.kept_open,
        };
        is_opening || slot.since.elapsed() < STARTING
    }

    /// Resolves when the stream may have a new leader, configuration or read lease. `None` is a stream that is not known
    /// here yet.
    pub(crate) async fn progress(&self, id: Option<StreamId>) {
        let progress = id.and_then(|id| Some(Arc::clone(&self.inner.lock().slots.get(&id)?.progress)));
        let signalled = async {
            match progress {
                Some(progress) => progress.notified().await,
                None => self.reconciled.subscribe().changed().await.expect("self holds the sender"),
            }
        };
        let _unsignalled = tokio::time::timeout(RECHECK, signalled).await;
    }

    /// Wakes the callers of [`Streams::progress`].
    pub(crate) fn signal_progress(&self, id: StreamId) {
        if let Some(slot) = self.inner.lock().slots.get(&id) {
            slot.progress.notify_waiters();
        }
    }

    /// Resolves when the catalog is in effect here up to `index`.
    pub(crate) async fn reconciled(&self, index: LogIndex) {
        self.reconciled
            .subscribe()
            .wait_for(|done| *done >= Some(index))
            .await
            .map(drop)
            .expect("self holds the sender");
    }

    /// Whether the catalog is in effect here up to `index`.
    pub(crate) fn has_reconciled(&self, index: LogIndex) -> bool {
        *self.reconciled.borrow() >= Some(index)
    }

    pub(super) fn set_reconciled(&self, index: LogIndex) {
        self.reconciled.send_replace(Some(index));
    }

    pub(super) fn with_reads<T>(&self, id: StreamId, f: impl FnOnce(&mut FollowerReads) -> T) -> Option<T> {
        self.inner.lock().slots.get_mut(&id).map(|slot| f(&mut slot.reads))
    }

    /// Term and node of the newest leader that announced itself.
    pub(crate) fn claim(&self, id: StreamId) -> Option<(Term, NodeId)> {
        self.inner.lock().slots.get(&id)?.claim
    }

    /// A node says that it leads a stream.
    pub(crate) fn claimed(&self, id: StreamId, term: Term, node: NodeId) {
        let mut inner = self.inner.lock();
        let is_newer = |known: Option<(Term, NodeId)>| known.is_none_or(|(known, _)| known <= term);
        if let Some(slot) = inner.slots.get_mut(&id) {
            if is_newer(slot.claim) {
                slot.claim = Some((term, node));
                slot.progress.notify_waiters();
            }
        } else if is_newer(inner.early_claims.get(&id).copied()) {
            // Streams that were removed meanwhile are never asked for.
            if inner.early_claims.len() >= EARLY_CLAIMS_MAX {
                inner.early_claims.clear();
            }
            inner.early_claims.insert(id, (term, node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_may_come_before_its_stream() {
        let streams = Streams::default();
        for (term, node) in [(3, 30), (2, 20)] {
            streams.claimed(7, term, node);
        }
        assert!(matches!(streams.owner(7), Owner::Nobody));
        streams.know(StreamId::new(7), "S", None);
        assert!(matches!(streams.owner(7), Owner::Node(30)));
        streams.claimed(7, 4, 40);
        assert!(matches!(streams.owner(7), Owner::Node(40)));
    }
}
