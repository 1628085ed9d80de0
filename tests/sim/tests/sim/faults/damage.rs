//! Faults that destroy synced data. The contract covers them only on a minority of a stream's replicas, so one host
//! takes all of them in a run, and only while every stream that they hit has at least three replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_admin::ReplicaPhase;
use headwater_core::durability::SyncMode;
use headwater_core::ids::StreamId;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_replica::Replica;
use headwater_sim::random;
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk as _;
use headwater_storage::wal::{LastStop, Wal};
use parking_lot::Mutex;
use serde_json::json;

use crate::client::http;
use crate::disk::store_path;
use crate::stream::Stream;
use crate::world::{Crash, World, name_of};

/// The header of a block or a WAL segment.
const HEADER_BYTES: u64 = 4096;

pub(super) struct Damage {
    world: Arc<World>,
    victim: usize,
    /// Streams for which fewer than three replicas were requested. Such a request may take effect at any time.
    shrunk: Mutex<BTreeSet<String>>,
    forced: BTreeSet<StreamId>,
    /// The streams with a corrupt block.
    flipped: BTreeSet<StreamId>,
    has_hit_store: bool,
}

impl Damage {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self {
            world: Arc::clone(world),
            victim: 0,
            shrunk: Mutex::default(),
            forced: BTreeSet::new(),
            flipped: BTreeSet::new(),
            has_hit_store: false,
        }
    }

    pub(super) fn on_update(&self, config: &StreamConfig) {
        if config.num_replicas < 3 {
            self.shrunk.lock().insert(config.name.clone());
        }
    }

    /// A node cannot repair its WAL once a stream depends on it.
    pub(super) fn allows_shrinking(&self) -> bool {
        !self.world.host(self.victim).is_damaged
    }

    /// How long it may take until the scrubber has read every block.
    pub(super) fn time_to_find_ms(&self) -> u64 {
        if self.flipped.is_empty() { 0 } else { self.world.settings.scrub_every_s * 1000 + 3000 }
    }

    /// Makes `host` the victim, unless the run has one already.
    pub(super) fn aim_at(&mut self, host: usize) -> &mut Self {
        if !self.has_hit_store && self.flipped.is_empty() {
            self.victim = host;
        }
        self
    }

    pub(super) fn victim(&self) -> usize {
        self.victim
    }

    fn is_redundant(&self, stream: &Stream) -> bool {
        let entry = stream.entry();
        !self.shrunk.lock().contains(&stream.name) && entry.members().filter(|m| entry.votes(m.raft_id)).count() >= 3
    }

    fn is_store_redundant(&self) -> bool {
        self.world.settings.hosts >= 3 && self.world.streams().iter().all(|stream| self.is_redundant(stream))
    }

    pub(super) fn wipe(&mut self) -> Option<()> {
        let world = &self.world;
        let is_healthy =
            world.hosts().all(|host| world.is_member(host)) && world.streams().iter().all(|s| s.is_healthy());
        (is_healthy && self.is_store_redundant()).then(|| {
            self.has_hit_store = true;
            world.streams().iter().for_each(|stream| stream.audit.lock().interval.waive());
            world.wipe(self.victim);
        })
    }

    /// Follows the runbook for a node that may not repair its store, or whose peers have banned it.
    pub(super) fn replace_refused_store(&self) {
        let world = &self.world;
        let is_quarantined = || {
            world
                .node(self.victim)
                .is_some_and(|node| node.parts().is_some_and(|parts| parts.catalog.failure().is_some()))
        };
        let is_damaged = world.host(self.victim).is_damaged;
        if is_damaged && (!world.is_member(self.victim) || is_quarantined()) {
            world.journal.event("store-replaced", name_of(self.victim));
            world.streams().iter().for_each(|stream| stream.distrust(self.victim));
            world.wipe(self.victim);
        }
    }

    /// Follows the runbook for streams that wait for an administrator: one replica is damaged, and another one is
    /// quarantined or has discarded its files.
    pub(super) fn force_quorums(&mut self) {
        // An in-memory stream has no files to damage, and must recover by itself once every node is back.
        let is_hit =
            |stream: &Arc<Stream>| !stream.is_in_memory && (self.has_hit_store || self.flipped.contains(&stream.id));
        for stream in self.world.streams().into_iter().filter(is_hit) {
            let is_out = |replica: &Replica| {
                replica.report().phase == ReplicaPhase::Quarantined || !stream.entry().votes(replica.spec().raft_id)
            };
            let others = || stream.replicas().filter(|(host, _)| *host != self.victim);
            // A leader without a majority does not step down. Its group resumes by itself unless the victim is out too.
            // A member whose replica is not running is out, but a victim that is no member takes no vote away.
            let is_victim_out = stream.entry().replica_on(name_of(self.victim).as_str()).is_some()
                && stream.replicas().all(|(host, replica)| host != self.victim || is_out(&replica));
            let lacks_majority = |replica: &Replica| replica.raft_state().is_some_and(|raft| !raft.leads_a_majority());
            let mut leaders = stream.replicas().filter(|(_, replica)| replica.leads());
            let is_stuck = leaders.all(|(_, leader)| is_victim_out && lacks_majority(&leader))
                && others().any(|(_, replica)| is_out(&replica));
            let Some((host, _)) = others().next().filter(|_| is_stuck) else { continue };
            let entry = stream.entry();
            if !self.forced.insert(stream.id) {
                continue;
            }
            self.world.journal.event("quorum-forced", &stream.name);
            self.world.witness.on_loss_accepted(stream.id);
            stream.distrust(self.victim);
            let survivors = entry.members().filter(|m| m.node != name_of(self.victim));
            let (mut voters, mut learners): (Vec<_>, Vec<_>) = survivors.cloned().partition(|m| entry.votes(m.raft_id));
            let (path, journal) = (format!("/v1/groups/{}/recover", entry.group), Arc::clone(&self.world.journal));
            tokio::spawn(async move {
                loop {
                    let body = json!({"voters": Vec::from_iter(voters.iter().map(|m| &m.node)), "accept_loss": true});
                    let answer = format!("{:?}", http::request(host, "POST", &path, &body).await);
                    journal.event("forced-recovery-answered", &answer);
                    // The catalog learns of a promotion late, so the refusal may name one of its learners.
                    let newer = learners.iter().position(|m| answer.contains(&format!("{} also answers", m.node)));
                    let Some(newer) = newer else { return };
                    voters.push(learners.remove(newer));
                }
            });
        }
    }

    /// Corrupts a message that a checkpoint covers. Nothing notices until the block is read.
    pub(super) fn flip_block_bit(&mut self, stream: &Stream) -> Option<()> {
        // A shrink that begins later must verify the replicas that stay.
        (stream.entry().wanted_replicas() >= 3 && stream.is_healthy()).then_some(())?;
        let (disk, dir) = (self.world.host(self.victim).disk.clone(), store_path(&format!("streams/{}", stream.id)));
        let blocks = Checkpoint::load(&disk, &dir).ok()??.blocks;
        let block = blocks.get(random::index(blocks.len())).filter(|block| block.valid_bytes > HEADER_BYTES)?;
        let path = dir.join(format!("blocks/{:010}.blk", block.block.get()));
        let len = disk.open_read(&path).ok()?.len().ok()?.min(block.valid_bytes);
        disk.flip_bit(&path, HEADER_BYTES + random::below(len.checked_sub(HEADER_BYTES + 1)?), random::below(8) as u8);
        self.flipped.insert(stream.id);
        self.world.witness.on_corrupted(self.victim, stream.id);
        Some(())
    }

    /// Kills a node and corrupts its WAL, mostly in its last records, which can pass for a torn write.
    pub(super) fn flip_wal_bit(&mut self) -> Option<()> {
        (!self.has_hit_store && self.is_store_redundant()).then_some(())?;
        self.world.crash(self.victim, Crash::Kill);
        let disk = self.world.host(self.victim).disk.clone();
        let scan = Wal::scan(&disk, &store_path("wal"), LastStop::PowerLost).ok()?;
        let segment = scan.segments.iter().rfind(|segment| segment.records > 0)?;
        let back = random::below((segment.end - HEADER_BYTES).min(random::pick(&[100, 100, 300, u64::MAX])));
        let path = store_path(&format!("wal/{:010}.wal", segment.segment.get()));
        disk.flip_bit(&path, segment.end - 1 - back, random::below(8) as u8);
        self.has_hit_store = true;
        self.world.host(self.victim).is_damaged = true;
        self.world.expose(self.victim, SyncMode::Interval);
        self.world.streams().iter().for_each(|stream| stream.distrust(self.victim));
        Some(())
    }
}
