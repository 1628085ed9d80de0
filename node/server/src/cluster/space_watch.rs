//! Measures free disk space, reports it to the peers together with the memory usage and the store's limits, and
//! transfers leadership away while space is low.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::NodeId;
use headwater_core::memory::{Pressure, Reading};
use headwater_core::stream::StorageKind;
use headwater_replica::Replica;
use headwater_transport::NodeTransport;

use crate::meta::Meta;
use crate::peer;
use crate::peer::messages::LowSpace;
use crate::runtime::{Shutdown, TimeSlice, spawn};
use crate::shard::LocalStreams;
use crate::shard::advisories::Advisories;
use crate::shard::leadership::TransferError;
use crate::store::Store;
use crate::store::limits::{NodeLimits, SpaceReport};
use crate::store::memory::Memory;
use crate::store::space::Space;

/// A fast disk writes some 100 MB in this time.
const POLL: Duration = Duration::from_millis(250);
/// The report is repeated after this many polls, for peers that have connected since.
const REPEAT_POLLS: u64 = 4;

/// Keeps [`Space`] current.
pub(crate) struct SpaceWatch {
    pub(crate) store: Arc<Store>,
    pub(crate) space: Arc<Space>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) limits: Arc<NodeLimits>,
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) advisories: Arc<Advisories>,
    pub(crate) streams: Arc<LocalStreams>,
}

impl SpaceWatch {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        for count in 0_u64.. {
            let was_low = self.space.is_low();
            self.measure().await;
            let is_low = self.space.is_low();
            if is_low != was_low {
                self.announce_change();
            }
            if is_low != was_low || count.is_multiple_of(REPEAT_POLLS) {
                self.report_to_peers();
                if is_low {
                    self.transfer_leadership().await;
                }
            } else if self.memory.budget().pressure() >= Pressure::High {
                // In-memory targets can send this node only so many dead letters for each reading.
                self.report_to_peers();
            }
            if !shutdown.sleep(POLL).await {
                return;
            }
        }
    }

    pub(crate) fn report_to_peers(&self) {
        let space = LowSpace(self.space.is_low(), Some(Reading::of(self.memory.budget())));
        peer::broadcast(&self.transport, &SpaceReport(space, self.limits.own(), self.memory.budget().copy_bytes()));
    }

    pub(crate) fn on_report(&self, from: NodeId, report: SpaceReport) {
        let SpaceReport(LowSpace(is_low, reading), limits, headroom) = report;
        self.limits.set_peer(from, limits);
        // A report is cleared only when the outgoing link goes down, so one that arrives while that link is down could
        // stay forever.
        if !self.transport.is_up(from) {
            return;
        }
        self.memory.set_headroom(from, headroom);
        let pressure_changed = self.memory.set_peer(from, reading);
        if self.space.set_peer(from, is_low) || pressure_changed {
            let streams = Arc::clone(&self.streams);
            let refresh = |replica: &Replica| {
                if replica.leads() {
                    replica.refresh_capacity();
                }
            };
            spawn(async move { streams.for_each_replica(refresh).await });
        }
    }

    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        self.space.set_peer(peer, false);
        self.memory.on_peer_down(peer);
    }

    async fn measure(&self) {
        match self.memory.store_max.get() {
            Some(max) => self.memory.set_store_full(self.streams.bytes_in(StorageKind::Memory).await >= max),
            None => self.memory.set_store_full(false),
        }
        let machine = Arc::clone(self.store.machine());
        let wal_dir = self.store.wal_volume().map(Path::to_owned);
        let measure = move |dir: &Path| {
            std::io::Result::Ok((machine.volume(dir)?, wal_dir.map(|dir| machine.volume(&dir)).transpose()?))
        };
        match self.store.with_files(move |_, dir| measure(dir)).await {
            Ok((volume, wal_volume)) => {
                let stored = if self.space.max_store_size().is_some() { self.streams.stored_bytes().await } else { 0 };
                self.space.observe(volume, wal_volume, stored);
            }
            Err(error) => tracing::debug!(%error, "cannot measure the free space of the store's file system"),
        }
    }

    fn announce_change(&self) {
        let (free, floor) = self.space.status().map_or((0, 0), |space| (space.free_bytes, space.min_free_bytes));
        if let Some(why) = self.space.why() {
            self.advisories.out_of_storage();
            tracing::error!(
                free,
                floor,
                why,
                "free space is low on the store's file system, so new messages are rejected; enlarge the volume or remove messages"
            );
        } else {
            tracing::info!(free, floor, "there is enough free space on the store's file system again");
        }
    }

    /// Transfers leadership to nodes that have free space. If a group has no such follower, its leader stays here and
    /// rejects messages.
    async fn transfer_leadership(&self) {
        let has_space = |node| !self.space.is_low_at(node);
        let log = |why: TransferError| tracing::debug!(%why, "a group stays on a node that is low on space");
        let (leadership, mut slice) = (self.streams.leadership(), TimeSlice::start());
        for replica in self.streams.replicas().all() {
            if replica.leads() && replica.is_replicated() {
                leadership.transfer_where(&replica, has_space).await.unwrap_or_else(log);
            }
            slice.yield_if_spent().await;
        }
        if let Some(raft) = self.meta.raft_if_leader() {
            leadership.transfer_meta(&raft, has_space).await.unwrap_or_else(log);
        }
    }
}
