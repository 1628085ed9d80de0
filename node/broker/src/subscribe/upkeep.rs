//! Bulk changes to interest, done in slices: syncing peers, and cleaning up after clients and peers that have left.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;

use crate::state::Interest;
use crate::state::conn::Conn;
use crate::state::interest::index::Subscriber;
use crate::state::router::Routes;
use crate::state::subscription::cost_bytes;

/// The [`cost_bytes`] of one slice: about 500 subscriptions, or a millisecond.
pub(crate) const SLICE_BYTES: usize = 256 << 10;
/// Changes of this cost, about 30 subscriptions, are made at once, however busy the node is.
const IMMEDIATE_BYTES: usize = 16 << 10;
/// How long a slice waits for a peer that has stalled.
const PEER_TIMEOUT: Duration = Duration::from_millis(100);

impl Routes {
    /// Whether a session must call [`Routes::pace`] now. `before` is `unpaced_bytes` at the start of its turn.
    pub(crate) fn must_pace(&self, before: usize) -> bool {
        self.unpaced_bytes.load(Relaxed) >= SLICE_BYTES.max(before + IMMEDIATE_BYTES)
    }

    /// Waits until other tasks have run and the peers have applied the last slice. Interest shares its link with Raft,
    /// so a backlog of changes would delay every publish. Callers take turns.
    pub(crate) async fn pace(&self) {
        let _turn = self.pacing.lock().await;
        tokio::task::yield_now().await;
        if let Some(transport) = self.node.transport.get() {
            let pings: Vec<_> = self.interest.lock().peers.up().filter_map(|node| transport.ping(node).ok()).collect();
            join_all(pings.into_iter().map(|ping| ping.answer(PEER_TIMEOUT))).await;
        }
        self.unpaced_bytes.store(0, Relaxed);
    }

    /// Removes a closed connection's subscriptions, in the background if they are many.
    pub(crate) fn unsubscribe_all(self: &Arc<Self>, conn: &Arc<Conn>) {
        if conn.subscriptions.load(Relaxed) == 0 {
            return conn.out.lock().replies.clear();
        }
        let interest = &mut *self.interest.lock();
        self.remove_closed(interest, conn, IMMEDIATE_BYTES);
        self.touch(interest);
        self.schedule_upkeep(interest);
    }

    /// Starts the upkeep task if there is work for it.
    pub(crate) fn schedule_upkeep(self: &Arc<Self>, interest: &mut Interest) {
        if self.settle(interest) && !std::mem::replace(&mut interest.upkeep_running, true) {
            self.node.runtime.spawn(Arc::clone(self).run_upkeep());
        }
    }

    /// Updates `syncing` and returns whether work is left.
    fn settle(&self, interest: &Interest) -> bool {
        let syncing = interest.peers.unsynced().next().is_some();
        self.syncing.store(syncing, Relaxed);
        syncing || !interest.closed.is_empty() || !interest.stale.is_empty()
    }

    async fn run_upkeep(self: Arc<Self>) {
        loop {
            self.pace().await;
            let progressed = {
                let interest = &mut *self.interest.lock();
                let progressed = self.upkeep_slice(interest);
                interest.upkeep_running = self.settle(interest);
                if !interest.upkeep_running {
                    return;
                }
                progressed
            };
            if !progressed {
                tokio::time::sleep(PEER_TIMEOUT).await;
            }
        }
    }

    /// False if all that is left waits for a full send queue.
    fn upkeep_slice(self: &Arc<Self>, interest: &mut Interest) -> bool {
        let mut progressed = !interest.closed.is_empty() || !interest.stale.is_empty();
        if let Some(conn) = interest.closed.pop_front() {
            self.remove_closed(interest, &conn, SLICE_BYTES);
        }
        remove_stale(interest);
        for node in interest.peers.unsynced().collect::<Vec<_>>() {
            progressed |= self.sync_slice(interest, node);
        }
        self.touch(interest);
        progressed
    }

    fn remove_closed(self: &Arc<Self>, interest: &mut Interest, conn: &Arc<Conn>, mut budget: usize) {
        while budget > 0 {
            let Some(subscription) = interest.subscriptions_of(conn.id).next().cloned() else {
                // Cached subscriptions point back to the connection and would keep it alive.
                return conn.out.lock().replies.clear();
            };
            budget = budget.saturating_sub(subscription.cost_bytes());
            self.remove(interest, &subscription);
        }
        interest.closed.push_back(Arc::clone(conn));
    }
}

/// Removes one slice of outdated peer interest from the index.
pub(crate) fn remove_stale(interest: &mut Interest) {
    let mut spent = 0;
    while spent < SLICE_BYTES
        && let Some((remote, keys)) = interest.stale.front_mut()
    {
        let Some(key) = keys.pop_first() else {
            interest.stale.pop_front();
            continue;
        };
        spent += cost_bytes(&key.filter, key.queue.as_deref());
        interest.index.remove(&key.filter, key.queue.as_deref(), Subscriber::Peer(*remote));
    }
}
