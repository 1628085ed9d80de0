//! Every kind of fault and change. A full run must have injected each of them often enough.

use std::sync::Arc;

use headwater_core::durability::SYNC_INTERVAL_KEY;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_sim::random;
use headwater_storage::disk::Fault as DiskFault;
use serde_json::{Value, json};

use super::{Fault, Inject, Nemesis, Target, partition};
use crate::stream::{MODES, Stream, set_mode};
use crate::world::{Crash, name_of};

/// An fsync of several sync intervals, as when a storage service that all nodes share is overloaded.
const STALLED_FSYNC_MS: u64 = 3000;

const fn always(name: &'static str, weight: usize, inject: fn(&mut Nemesis, Target)) -> Fault {
    Fault { name, weight, inject: Inject::Always(inject) }
}

const fn maybe(name: &'static str, weight: usize, inject: fn(&mut Nemesis, Target) -> Option<()>) -> Fault {
    Fault { name, weight, inject: Inject::IfPossible(inject) }
}

pub(crate) const FAULTS: &[Fault] = &[
    always("heal", 4, |nemesis, _| nemesis.heal_some()),
    // Processes
    maybe("kill", 3, |nemesis, at| nemesis.world.node(at.host).map(|_| nemesis.world.crash(at.host, Crash::Kill))),
    always("power", 2, |nemesis, at| nemesis.world.crash(at.host, Crash::Power)),
    always("kill-all", 1, |nemesis, _| nemesis.world.crash_all(Crash::Kill)),
    always("power-all", 1, |nemesis, _| nemesis.world.crash_all(Crash::Power)),
    maybe("stop", 2, |nemesis, at| nemesis.world.node(at.host).map(|node| node.terminate())),
    maybe("pause", 1, |nemesis, at| nemesis.world.node(at.host).map(|node| node.process.pause())),
    maybe("suspend", 2, Nemesis::suspend),
    maybe("clock-jump", 1, Nemesis::jump_clock),
    // The network
    maybe("partition", 1, |nemesis, _| {
        let side = Vec::from_iter(nemesis.world.hosts().filter(|_| random::one_in(2)));
        (1..nemesis.world.hosts().len()).contains(&side.len()).then(|| partition(&nemesis.world, &side, false))
    }),
    always("isolated", 1, |nemesis, at| partition(&nemesis.world, &[at.host], false)),
    always("one-way-partition", 1, |nemesis, at| {
        let others = Vec::from_iter(nemesis.world.hosts().filter(|host| *host != at.host));
        partition(&nemesis.world, random::pick(&[&[at.host][..], &others]), true);
    }),
    maybe("partial-partition", 1, |nemesis, at| {
        let other = Some(nemesis.world.random_host()).filter(|other| *other != at.host)?;
        nemesis.world.net.cut(at.host, other);
        nemesis.world.net.cut(other, at.host);
        Some(())
    }),
    always("dials-refused", 1, |nemesis, at| {
        let is_inbound = random::one_in(2);
        for other in nemesis.world.hosts() {
            let (from, to) = if is_inbound { (other, at.host) } else { (at.host, other) };
            nemesis.world.net.refuse(from, to);
            nemesis.world.net.reset(from, to);
        }
    }),
    // Disks
    always("cut-short", 2, |nemesis, at| nemesis.world.kill_after(at.host, random::below(40))),
    always("disk-full", 1, |nemesis, at| nemesis.world.faulty_disk(at.host).set_full(true)),
    always("disk-low", 1, |nemesis, at| nemesis.world.host(at.host).is_low_on_space = true),
    always("disk-error", 1, |nemesis, at| {
        nemesis.world.faulty_disk(at.host).fail_op(random::below(30), DiskFault::Eio)
    }),
    always("disk-slow", 1, |nemesis, at| nemesis.world.host(at.host).sync_ms = random::pick(&[10, 40, 150, 1500])),
    maybe("all-disks-slow", 4, |nemesis, _| nemesis.stall_disks()),
    maybe("disk-hung", 2, |nemesis, at| nemesis.world.node(at.host).map(|node| node.process.set_disk_hung(true))),
    maybe("wiped", 2, |nemesis, at| nemesis.damage.aim_at(at.host).wipe()),
    maybe("block-bit-flipped", 3, Nemesis::flip_block_bit),
    maybe("wal-bit-flipped", 3, |nemesis, at| nemesis.damage.aim_at(at.host).flip_wal_bit()),
    // Administrators
    always("step-down", 3, |nemesis, at| {
        let placement = random::one_in(2).then(|| json!({"preferred": name_of(at.host)}));
        nemesis.send(format!("STREAM.LEADER.STEPDOWN.{}", at.stream.name), json!({"placement": placement}));
    }),
    maybe("resize", 3, Nemesis::resize),
    maybe("node-change", 4, Nemesis::change_nodes),
    maybe("durability-change", 2, |nemesis, at| {
        let changes = at.stream.changes().durability;
        changes.then(|| nemesis.update(&at, |config| set_mode(config, random::pick(&MODES))))
    }),
    maybe("limit-change", 1, |nemesis, at| {
        at.stream.changes().limits.then(|| {
            nemesis.update(&at, |config| {
                config.max_msgs = random::pick(&[-1, -1, 20, 200]);
                config.max_bytes = random::pick(&[-1, -1, 10_000]);
                config.max_msgs_per_subject = random::pick(&[-1, -1, 1, 5]);
            });
        })
    }),
    maybe("retention-change", 1, |nemesis, at| {
        let retention = random::pick(&[Retention::Limits, Retention::Interest]);
        at.stream.changes().retention.then(|| nemesis.update(&at, |config| config.retention = retention))
    }),
];

impl Fault {
    /// Whether it is an administrator's request.
    pub(super) fn is_change(&self) -> bool {
        matches!(self.name, "step-down" | "resize") || self.name.ends_with("-change")
    }
}

impl Nemesis {
    fn heal_some(&mut self) {
        self.world.heal();
        self.world.hosts().for_each(|host| self.world.host(host).is_low_on_space = false);
        self.set_all_fsyncs(|ms| if ms == STALLED_FSYNC_MS { 0 } else { ms });
    }

    /// Mostly while a stream is in `interval`. The next fault waits until that stream's writes are overdue.
    fn stall_disks(&mut self) -> Option<()> {
        let has_interval = |stream: &Arc<Stream>| stream.config().metadata.contains_key(SYNC_INTERVAL_KEY);
        (self.world.streams().iter().any(has_interval) || random::one_in(5)).then_some(())?;
        self.set_all_fsyncs(|_| STALLED_FSYNC_MS);
        self.next_fault_ms = self.world.now_ms() + STALLED_FSYNC_MS - 500;
        Some(())
    }

    fn set_all_fsyncs(&self, change: fn(u64) -> u64) {
        for host in self.world.hosts() {
            let mut state = self.world.host(host);
            state.sync_ms = change(state.sync_ms);
        }
    }

    /// The host often wakes before its links do, so that only its clock can tell it that time has passed.
    fn suspend(&mut self, at: Target) -> Option<()> {
        self.world.node(at.host)?.process.suspend();
        if random::one_in(2) {
            partition(&self.world, &[at.host], false);
        }
        Some(())
    }

    fn jump_clock(&mut self, at: Target) -> Option<()> {
        self.world.node(at.host)?.parts()?;
        self.correct_clock();
        self.wrong_clock = Some(at.host);
        self.world.set_clock(at.host, random::pick(&[-3_600_000, -20_000, 20_000, 3_600_000]));
        Some(())
    }

    /// Sends an API request once, through any node.
    fn send(&self, subject: String, body: Value) {
        let client = Arc::clone(&self.client);
        tokio::spawn(async move { client.any().await.api(&subject, &body).await });
    }

    fn update(&self, at: &Target, change: impl FnOnce(&mut StreamConfig)) {
        let mut config = at.stream.config();
        change(&mut config);
        self.damage.on_update(&config);
        self.send(format!("STREAM.UPDATE.{}", config.name), json!(config));
    }

    fn may_resize(&self, at: &Target, replicas: usize) -> bool {
        at.stream.changes().replicas
            && replicas >= self.world.settings.replicas_min.min(self.world.settings.hosts)
            && (replicas >= 3 || self.damage.allows_shrinking())
    }

    fn resize(&mut self, at: Target) -> Option<()> {
        let replicas = random::pick(&[1, 1, 2, 3, 3, 5]).max(self.world.settings.replicas_min);
        let replicas = replicas.min(self.world.settings.hosts);
        self.may_resize(&at, replicas).then(|| self.update(&at, |config| config.num_replicas = replicas as i64))
    }

    /// Sometimes shrinks the stream to the corrupt replica, before the scrubber can find the corruption.
    fn flip_block_bit(&mut self, at: Target) -> Option<()> {
        self.damage.aim_at(at.host).flip_block_bit(&at.stream)?;
        let would_stay = at.stream.leader().is_ok_and(|leader| leader == self.damage.victim());
        if would_stay && self.may_resize(&at, 1) && random::one_in(2) {
            self.world.journal.event("shrunk-while-corrupt", &at.stream.name);
            self.update(&at, |config| config.num_replicas = 1);
        }
        Some(())
    }
}
