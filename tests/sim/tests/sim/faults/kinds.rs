//! Every kind of fault and change. A full run must have injected each of them often enough.

use std::sync::Arc;

use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_sim::random;
use headwater_storage::disk::Fault as DiskFault;
use serde_json::{Value, json};

use super::{Fault, Nemesis, Target, partition};
use crate::stream::{MODES, set_mode};
use crate::world::{Crash, name_of};

const fn fault(name: &'static str, weight: usize, inject: fn(&mut Nemesis, Target) -> Option<()>) -> Fault {
    Fault { name, weight, inject }
}

/// The result of a fault that always applies.
fn done<T>(_: T) -> Option<()> {
    Some(())
}

pub(crate) const FAULTS: &[Fault] = &[
    fault("heal", 4, |nemesis, _| done(nemesis.heal_some())),
    // Processes
    fault("kill", 3, |nemesis, at| done(nemesis.world.crash(at.host, Crash::Kill))),
    fault("power", 2, |nemesis, at| done(nemesis.world.crash(at.host, Crash::Power))),
    fault("kill-all", 1, |nemesis, _| done(nemesis.world.crash_all(Crash::Kill))),
    fault("power-all", 1, |nemesis, _| done(nemesis.world.crash_all(Crash::Power))),
    fault("stop", 2, |nemesis, at| nemesis.world.node(at.host).map(|node| node.terminate())),
    fault("pause", 1, |nemesis, at| nemesis.world.node(at.host).map(|node| node.process.pause())),
    fault("clock-jump", 1, Nemesis::jump_clock),
    // The network
    fault("partition", 1, |nemesis, _| {
        let side = Vec::from_iter(nemesis.world.hosts().filter(|_| random::one_in(2)));
        done(partition(&nemesis.world, &side, false))
    }),
    fault("isolated", 1, |nemesis, at| done(partition(&nemesis.world, &[at.host], false))),
    fault("one-way-partition", 1, |nemesis, at| {
        let others = Vec::from_iter(nemesis.world.hosts().filter(|host| *host != at.host));
        done(partition(&nemesis.world, random::pick(&[&[at.host][..], &others]), true))
    }),
    fault("partial-partition", 1, |nemesis, at| {
        let other = Some(random::index(nemesis.world.hosts().len())).filter(|other| *other != at.host)?;
        nemesis.world.net.cut(at.host, other);
        done(nemesis.world.net.cut(other, at.host))
    }),
    fault("dials-refused", 1, |nemesis, at| {
        let is_inbound = random::one_in(2);
        for other in nemesis.world.hosts() {
            let (from, to) = if is_inbound { (other, at.host) } else { (at.host, other) };
            nemesis.world.net.refuse(from, to);
            nemesis.world.net.reset(from, to);
        }
        Some(())
    }),
    // Disks
    fault("cut-short", 2, |nemesis, at| done(nemesis.world.faulty_disk(at.host).stop_after(random::below(40)))),
    fault("disk-full", 1, |nemesis, at| done(nemesis.world.faulty_disk(at.host).set_full(true))),
    fault("disk-low", 1, |nemesis, at| done(std::mem::replace(&mut nemesis.world.host(at.host).is_low_on_space, true))),
    fault("disk-error", 1, |nemesis, at| {
        done(nemesis.world.faulty_disk(at.host).fail_op(random::below(30), DiskFault::Eio))
    }),
    fault("disk-slow", 1, |nemesis, at| {
        done(std::mem::replace(&mut nemesis.world.host(at.host).sync_ms, random::pick(&[0, 40, 150, 1500])))
    }),
    fault("disk-hung", 2, |nemesis, at| nemesis.world.node(at.host).map(|node| node.process.set_disk_hung(true))),
    fault("wiped", 2, |nemesis, _| nemesis.damage.wipe()),
    fault("block-bit-flipped", 2, |nemesis, at| nemesis.damage.flip_block_bit(&at.stream)),
    fault("wal-bit-flipped", 3, |nemesis, _| nemesis.damage.flip_wal_bit()),
    // Administrators
    fault("step-down", 3, |nemesis, at| {
        let placement = random::one_in(2).then(|| json!({"preferred": name_of(at.host)}));
        done(nemesis.send(format!("STREAM.LEADER.STEPDOWN.{}", at.stream.name), json!({"placement": placement})))
    }),
    fault("resize", 3, Nemesis::resize),
    fault("durability-change", 2, |nemesis, at| {
        let changes = at.stream.changes().durability;
        changes.then(|| nemesis.update(&at, |config| set_mode(config, random::pick(&MODES))))
    }),
    fault("limit-change", 1, |nemesis, at| {
        at.stream.changes().limits.then(|| {
            nemesis.update(&at, |config| {
                config.max_msgs = random::pick(&[-1, -1, 20, 200]);
                config.max_bytes = random::pick(&[-1, -1, 10_000]);
                config.max_msgs_per_subject = random::pick(&[-1, -1, 1, 5]);
            });
        })
    }),
    fault("retention-change", 1, |nemesis, at| {
        let retention = random::pick(&[Retention::Limits, Retention::Interest]);
        at.stream.changes().retention.then(|| nemesis.update(&at, |config| config.retention = retention))
    }),
];

impl Nemesis {
    fn heal_some(&mut self) {
        self.world.heal();
        self.world.hosts().for_each(|host| self.world.host(host).is_low_on_space = false);
    }

    fn jump_clock(&mut self, at: Target) -> Option<()> {
        self.world.node(at.host)?.parts()?;
        self.correct_clock();
        self.wrong_clock = Some(at.host);
        done(self.world.set_clock(at.host, random::pick(&[-3_600_000, -20_000, 20_000, 3_600_000])))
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

    fn resize(&mut self, at: Target) -> Option<()> {
        let replicas = random::pick(&[1, 1, 2, 3, 3, 5]).min(self.world.hosts().len()) as i64;
        let is_allowed = at.stream.changes().replicas && (replicas >= 3 || self.damage.allows_shrinking());
        is_allowed.then(|| self.update(&at, |config| config.num_replicas = replicas))
    }
}
