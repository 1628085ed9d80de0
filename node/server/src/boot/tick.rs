//! The node's periodic work.

use std::sync::Arc;
use std::time::Instant;

use headwater_core::cluster::admission::WalSynced;
use headwater_replica::{Replica, TICK};
use headwater_transport::NodeTransport;

use super::wal_release::WalRelease;
use crate::cluster::members::MemberKeeper;
use crate::meta::Meta;
use crate::peer;
use crate::runtime::{Shutdown, spawn};
use crate::shard::LocalStreams;
use crate::store::Store;

const TICKS_PER_SECOND: u64 = 10;
const TICKS_PER_CHECKPOINT: u64 = 50;
const TICKS_PER_WARNING: u64 = 600;

/// One timer for all replicas.
pub(crate) struct Ticker {
    pub(super) store: Arc<Store>,
    pub(super) transport: NodeTransport,
    pub(super) wal_release: WalRelease,
    pub(super) meta: Arc<Meta>,
    pub(super) streams: Arc<LocalStreams>,
    pub(super) member_keeper: Arc<MemberKeeper>,
    pub(super) shutdown: Shutdown,
}

impl Ticker {
    /// Runs until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        self.streams.replicas().load_history().await;
        let mut timer = tokio::time::interval(TICK);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (identity, mut count, mut reported) = (self.store.identity(), 0_u64, None);
        let (mut overdue_logged, mut warns_from) = (0, 0);
        while self.shutdown.stopped.run_until_cancelled(timer.tick()).await.is_some() {
            count += 1;
            let is_full_second = count.is_multiple_of(TICKS_PER_SECOND);
            // Peers remember how far this WAL is fsynced, and ban a later boot whose WAL is shorter. An unchanged
            // position is repeated every second, for peers that have connected since.
            if let Some(end) = self.store.wal().synced_end().filter(|end| reported != Some(*end) || is_full_second) {
                let synced = WalSynced { boot_epoch: identity.boot_epoch(), segment: end.segment, offset: end.offset };
                peer::broadcast(&self.transport, &synced);
                reported = Some(end);
            }
            if let Some(state) = self.meta.state() {
                self.meta.replica().observe_phase(self.store.node_id(), &state);
            }
            let ticks = self.streams.on_each(self.streams.replicas().begin_tick(), Replica::tick);
            if self.shutdown.stopped.run_until_cancelled(ticks).await.is_none() {
                return;
            }
            self.streams.replicas().tick_history(self.meta.replica().last_recovery());
            self.streams.pauses().expire(Instant::now());
            if is_full_second {
                self.store.wal().resources().tick();
                self.store.wal().release_idle();
                self.streams.forwards().tick();
                self.wal_release.run_pass().await;
                spawn(Arc::clone(&self.member_keeper).run_pass());
            }
            if is_full_second && count >= warns_from {
                let overdue = self.store.wal().overdue_append_count();
                let appends = overdue - std::mem::replace(&mut overdue_logged, overdue);
                if appends > 0 {
                    tracing::warn!(
                        appends,
                        "acknowledgements waited for fsync: the disk is too slow for a sync interval"
                    );
                    warns_from = count + TICKS_PER_WARNING;
                }
            }
            if count.is_multiple_of(TICKS_PER_CHECKPOINT) {
                self.meta.replica().checkpoint();
            }
        }
    }
}
