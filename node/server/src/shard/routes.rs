//! Where a node sends the requests for each stream of the cluster.
//!
//! These routes are unrelated to nats-server's cluster routes. A node learns a stream's leader from its own replica, or
//! else from the *announcement* that a new leader sends to its peers. Either may be stale. That is safe, because a node
//! that does not lead cannot commit a publish.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::{Account, LogIndex, NodeId, StreamId};
use headwater_replica::Replica;
use headwater_replica::forward::TermFence;
use parking_lot::RwLock;
use tokio::sync::Notify;

use super::copies::Copies;
use super::tenure::Tenure;
use crate::peer::messages::LeaderAnnouncement;

/// The most announcements that are kept for unknown streams. At this limit they are all dropped.
const EARLY_ANNOUNCEMENTS_MAX: usize = 1 << 16;
/// Waiters check again after this long, because some changes are not signaled, such as a link coming up.
const RECHECK: Duration = Duration::from_millis(20);
/// Requests that find no leader this far apart belong to different outages. A silent leader returns unannounced.
const OUTAGE_GAP: Duration = Duration::from_secs(2);
/// Longer than a relay takes to replace a link, and than a leader holds a batch for which it has none.
const ONE_WAY_MAX: Duration = Duration::from_millis(2500);

/// Where a stream's leader is.
pub(crate) enum LeaderLocation {
    /// On this node.
    Here(Replica),
    /// On another node.
    Node(NodeId),
    /// No leader is known, or it cannot take requests.
    Unavailable,
}

/// When requests to a node, or its answers, may last have been lost.
#[derive(Clone, Copy, Default)]
struct LinkHistory {
    /// A link to or from the node broke.
    broke: Option<Instant>,
    /// Its process opened its first link to this node. Answers travel on that link.
    began: Option<Instant>,
    /// Since when it has been seen to be reachable, but without a link to this node.
    one_way: Option<Instant>,
}

/// The routing table. A lookup is one hash probe under a read lock.
pub(crate) struct Routes {
    own: NodeId,
    table: RwLock<Table>,
    /// The catalog index up to which the routes are current. `None` until the first reconciliation has ended.
    reconciled: tokio::sync::watch::Sender<Option<LogIndex>>,
    pub(super) copies: Copies,
    links: RwLock<BTreeMap<NodeId, LinkHistory>>,
    /// Signals a new leader or a broken link.
    disrupted: Notify,
}

#[derive(Default)]
struct Table {
    by_id: HashMap<StreamId, Route>,
    by_name: BTreeMap<Account, HashMap<String, StreamId>>,
    /// Announcements for streams that this node's catalog does not have yet. They are kept because a leader repeats its
    /// announcement only when a link comes up.
    early_announcements: HashMap<StreamId, LeaderAnnouncement>,
}

struct Route {
    account: Account,
    name: String,
    replica: Option<Replica>,
    announcement: Option<LeaderAnnouncement>,
    /// The node of an R1 stream, unless that is this one.
    r1_node: Option<NodeId>,
    /// When the first and the last request of the current outage found no leader.
    unserved: Option<(Instant, Instant)>,
    progress: Arc<Notify>,
}

impl Routes {
    pub(crate) fn new(own: NodeId) -> Arc<Self> {
        Arc::new(Self {
            own,
            table: RwLock::default(),
            reconciled: Default::default(),
            copies: Copies::default(),
            links: RwLock::default(),
            disrupted: Notify::new(),
        })
    }

    pub(crate) fn leader(&self, stream: StreamId) -> LeaderLocation {
        let table = self.table.read();
        let Some(route) = table.by_id.get(&stream) else { return LeaderLocation::Unavailable };
        let leader = match &route.replica {
            Some(replica) if replica.leads() => return LeaderLocation::Here(replica.clone()),
            // Prefer the leader that Raft knows. Otherwise use the announcement, which can arrive before the new
            // leader's first entry, closely followed by a client that has just learned of the stream.
            Some(replica) if replica.knows_its_leader() => match replica.followed_leader() {
                Some(node) => Some(NodeId::from_untyped(node)),
                // A replica whose disk hangs follows no leader, but its node can still forward.
                None => route.announcement.filter(|announced| is_in_term(replica, *announced)).map(|it| it.node),
            },
            _ => route.r1_node.or(route.announcement.map(|announcement| announcement.node)),
        };
        leader.filter(|node| *node != self.own).map_or(LeaderLocation::Unavailable, LeaderLocation::Node)
    }

    pub(crate) fn id_of(&self, account: &Account, name: &str) -> Option<StreamId> {
        self.table.read().by_name.get(account)?.get(name).copied()
    }

    /// The account of a stream. Messages from peers carry only the stream's id.
    pub(crate) fn account_of(&self, stream: StreamId) -> Option<Account> {
        self.table.read().by_id.get(&stream).map(|route| route.account.clone())
    }

    pub(crate) fn replica(&self, stream: StreamId) -> Option<Replica> {
        self.table.read().by_id.get(&stream)?.replica.clone()
    }

    pub(super) fn contains(&self, stream: StreamId) -> bool {
        self.table.read().by_id.contains_key(&stream)
    }

    pub(crate) fn known(&self) -> Vec<StreamId> {
        self.table.read().by_id.keys().copied().collect()
    }

    /// The newest leader announcement.
    pub(crate) fn announcement(&self, stream: StreamId) -> Option<LeaderAnnouncement> {
        self.table.read().by_id.get(&stream)?.announcement
    }

    pub(crate) fn record_announcement(&self, stream: StreamId, announcement: LeaderAnnouncement) {
        let mut table = self.table.write();
        let is_newer = |known: Option<LeaderAnnouncement>| known.is_none_or(|known| announcement.supersedes(known));
        if let Some(route) = table.by_id.get_mut(&stream) {
            if is_newer(route.announcement) {
                (route.announcement, route.unserved) = (Some(announcement), None);
                route.progress.notify_waiters();
                self.disrupted.notify_one();
            }
        } else if is_newer(table.early_announcements.get(&stream).copied()) {
            // The announcements of streams that were deleted meanwhile are never removed otherwise.
            if table.early_announcements.len() >= EARLY_ANNOUNCEMENTS_MAX {
                table.early_announcements.clear();
            }
            table.early_announcements.insert(stream, announcement);
        }
    }

    /// The term in which `node` leads a replicated stream, if that is known.
    pub(super) fn fence(&self, stream: StreamId, node: NodeId) -> Option<TermFence> {
        let table = self.table.read();
        let route = table.by_id.get(&stream).filter(|route| route.r1_node.is_none())?;
        if node == self.own && !route.replica.as_ref()?.is_replicated() {
            return None;
        }
        if let Some(announced) = route.announcement.filter(|announced| announced.node == node) {
            // A replica that reopens with or without a group holds the publishes of that time for its next term.
            return announced.group.filter(|_| !announced.is_r1).map(|group| TermFence { group, term: announced.term });
        }
        let replica = route.replica.as_ref().filter(|replica| replica.followed_leader() == Some(node.untyped()))?;
        Some(TermFence { group: replica.spec().group, term: replica.raft()?.role_state().term })
    }

    /// Whether another leader has taken over.
    pub(crate) fn has_ended(&self, stream: StreamId, tenure: Tenure) -> bool {
        if tenure.fence.is_some() {
            return self.announcement(stream).is_some_and(|announcement| tenure.has_ended_by(announcement));
        }
        match self.leader(stream) {
            LeaderLocation::Here(_) => tenure.node != self.own,
            LeaderLocation::Node(node) => tenure.node != node,
            LeaderLocation::Unavailable => false,
        }
    }

    pub(crate) fn note_link_break(&self, node: NodeId) {
        self.note_link_change(node, |link| link.broke = Some(Instant::now()));
    }

    pub(crate) fn note_first_link(&self, node: NodeId) {
        self.note_link_change(node, |link| link.began = Some(Instant::now()));
    }

    fn note_link_change(&self, node: NodeId, change: impl FnOnce(&mut LinkHistory)) {
        let mut links = self.links.write();
        let link = links.entry(node).or_default();
        link.one_way = None;
        change(link);
        self.disrupted.notify_one();
    }

    /// Records the `nodes` that this one can reach, but that have no link to it.
    pub(crate) fn note_one_way(&self, nodes: &[NodeId]) {
        let mut links = self.links.write();
        links.iter_mut().filter(|(node, _)| !nodes.contains(node)).for_each(|(_, link)| link.one_way = None);
        for node in nodes {
            links.entry(*node).or_default().one_way.get_or_insert_with(Instant::now);
        }
    }

    /// Whether `node` has long been without a link on which it could answer.
    fn is_one_way(&self, node: NodeId) -> bool {
        self.links.read().get(&node).and_then(|link| link.one_way).is_some_and(|at| at.elapsed() > ONE_WAY_MAX)
    }

    /// Whether a request that was passed to `node` at `sent` has waited long enough for such a link.
    fn cannot_answer(&self, node: NodeId, sent: Instant) -> bool {
        sent.elapsed() > ONE_WAY_MAX && self.is_one_way(node)
    }

    /// When `node` opened its first link, if that was after `since` and no link has broken.
    pub(crate) fn late_first_link(&self, node: NodeId, since: Instant) -> Option<Instant> {
        self.links.read().get(&node).filter(|link| link.broke < Some(since))?.began.filter(|at| *at >= since)
    }

    /// When a link to or from `node` last broke or was still missing, unless that was before `since`.
    pub(crate) fn link_break(&self, node: NodeId, since: Instant) -> Option<Instant> {
        self.links.read().get(&node).and_then(|link| link.broke.max(link.began)).filter(|at| *at >= since)
    }

    /// Whether a request that was passed on at `sent` may never be answered.
    pub(crate) fn is_in_doubt(&self, stream: StreamId, tenure: Tenure, sent: Instant) -> bool {
        self.has_ended(stream, tenure) || self.is_link_in_doubt(tenure.node, sent)
    }

    /// As [`is_in_doubt`](Self::is_in_doubt), whoever leads by now.
    pub(crate) fn is_link_in_doubt(&self, node: NodeId, sent: Instant) -> bool {
        self.link_break(node, sent).is_some() || self.cannot_answer(node, sent)
    }

    /// Whether it is futile to repeat a request, because its leader stays and cannot answer.
    pub(crate) fn is_repetition_futile(&self, stream: StreamId, tenure: Tenure) -> bool {
        self.is_one_way(tenure.node) && !self.has_ended(stream, tenure)
    }

    /// Wakes the caller of [`Routes::disrupted`].
    pub(crate) fn signal_disruption(&self) {
        self.disrupted.notify_one();
    }

    /// Resolves once requests may have fallen into doubt since the last call. For one caller.
    pub(crate) async fn disrupted(&self) {
        self.disrupted.notified().await;
    }

    /// Records that a request has found no leader. Returns for how long that has been happening.
    pub(crate) fn note_unserved(&self, stream: StreamId) -> Duration {
        let (mut table, now) = (self.table.write(), Instant::now());
        let Some(route) = table.by_id.get_mut(&stream) else { return Duration::ZERO };
        let since = route.unserved.filter(|(_, last)| now - *last < OUTAGE_GAP).map_or(now, |(first, _)| first);
        route.unserved = Some((since, now));
        now - since
    }

    /// Resolves when the stream may have a new leader, configuration or read lease. `None` is a stream that is not
    /// known here yet.
    pub(crate) async fn progress(&self, stream: Option<StreamId>) {
        let progress = stream.and_then(|id| Some(Arc::clone(&self.table.read().by_id.get(&id)?.progress)));
        let signalled = async {
            match progress {
                Some(progress) => progress.notified().await,
                None => self.reconciled.subscribe().changed().await.expect("self holds the sender"),
            }
        };
        let _unsignalled = tokio::time::timeout(RECHECK, signalled).await;
    }

    /// Resolves when the catalog is in effect up to `index`.
    pub(crate) async fn reconciled(&self, index: LogIndex) {
        let mut reconciled = self.reconciled.subscribe();
        reconciled.wait_for(|done| *done >= Some(index)).await.map(drop).expect("self holds the sender");
    }

    /// Whether the stream's creation is in effect here. A stream's id is the index of the catalog entry that created
    /// it.
    pub(crate) fn has_reconciled(&self, stream: StreamId) -> bool {
        *self.reconciled.borrow() >= Some(LogIndex::new(stream.get()))
    }

    pub(super) fn set_reconciled(&self, index: LogIndex) {
        self.reconciled.send_replace(Some(index));
    }

    /// Wakes the callers of [`Routes::progress`].
    pub(super) fn signal_progress(&self, stream: StreamId) {
        self.copies.note_change(stream);
        if let Some(route) = self.table.read().by_id.get(&stream) {
            route.progress.notify_waiters();
        }
    }

    /// Adds or updates a route. An existing route keeps its replica and its leader announcement.
    pub(super) fn upsert(&self, stream: StreamId, account: &Account, name: &str, r1_node: Option<NodeId>) {
        let mut table = self.table.write();
        let announcement = table.early_announcements.remove(&stream);
        table.by_name.entry(account.clone()).or_default().insert(name.to_owned(), stream);
        let route = table.by_id.entry(stream).or_insert_with(|| Route {
            account: account.clone(),
            name: name.to_owned(),
            replica: None,
            announcement,
            r1_node: None,
            unserved: None,
            progress: Arc::default(),
        });
        route.r1_node = r1_node.filter(|node| *node != self.own);
    }

    pub(super) fn set_replica(&self, stream: StreamId, replica: Option<Replica>) {
        let _dropped_after_unlock =
            self.table.write().by_id.get_mut(&stream).map(|route| std::mem::replace(&mut route.replica, replica));
        self.copies.note_change(stream);
    }

    /// Returns the stream's account, if it had a route.
    pub(super) fn remove(&self, stream: StreamId) -> Option<Account> {
        let route = self.table.write().by_id.remove(&stream)?;
        if let Some(names) = self.table.write().by_name.get_mut(&route.account)
            && names.get(&route.name) == Some(&stream)
        {
            names.remove(&route.name);
        }
        Some(route.account)
    }
}

/// Whether the replica knows of no election after the announced one.
fn is_in_term(replica: &Replica, announcement: LeaderAnnouncement) -> bool {
    replica.raft().is_some_and(|raft| raft.role_state().term <= announcement.term)
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::{GroupId, Term};

    use super::*;

    #[test]
    fn an_announcement_may_arrive_before_its_stream() {
        let (routes, stream) = (Routes::new(NodeId::new(1)), StreamId::new(7));
        let announce = |term, node| {
            routes.record_announcement(
                stream,
                LeaderAnnouncement { term: Term::new(term), node: NodeId::new(node), group: None, is_r1: false },
            )
        };
        announce(3, 30);
        announce(2, 20);
        assert!(matches!(routes.leader(stream), LeaderLocation::Unavailable));
        routes.upsert(stream, &Account::GLOBAL, "S", None);
        assert!(matches!(routes.leader(stream), LeaderLocation::Node(node) if node.get() == 30));
        announce(4, 40);
        assert!(matches!(routes.leader(stream), LeaderLocation::Node(node) if node.get() == 40));
    }

    #[test]
    fn the_leader_of_a_later_group_is_followed_even_in_a_lower_term() {
        let (routes, stream) = (Routes::new(NodeId::new(1)), StreamId::new(7));
        routes.upsert(stream, &Account::GLOBAL, "S", None);
        for (group, term, node, leader) in [(4, 9, 20, 20), (5, 2, 30, 30), (4, 10, 40, 30), (5, 1, 40, 30)] {
            let (term, node, group) = (Term::new(term), NodeId::new(node), Some(GroupId::new(group)));
            routes.record_announcement(stream, LeaderAnnouncement { term, node, group, is_r1: false });
            assert!(matches!(routes.leader(stream), LeaderLocation::Node(node) if node.get() == leader));
        }
    }

    #[test]
    fn a_name_belongs_to_the_newest_stream_of_its_account() {
        let (routes, other) = (Routes::new(NodeId::new(1)), Account::new("other"));
        let [old, new, foreign] = [1, 2, 3].map(StreamId::new);
        routes.upsert(old, &Account::GLOBAL, "S", None);
        routes.upsert(new, &Account::GLOBAL, "S", None);
        routes.upsert(foreign, &other, "S", None);
        routes.remove(old);
        assert_eq!((routes.id_of(&Account::GLOBAL, "S"), routes.id_of(&other, "S")), (Some(new), Some(foreign)));
        routes.remove(new);
        assert_eq!(routes.id_of(&Account::GLOBAL, "S"), None);
    }
}
