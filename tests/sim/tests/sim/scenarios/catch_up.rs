//! A replica that is too far behind for its leader's log catches up by snapshot.

use anyhow::{Context as _, ensure};
use headwater_admin::wire::replay::RecoveryStage;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Command, DeleteMessage, Purge};
use headwater_raft::TransferStats;
use headwater_replica::Replica;
use headwater_storage::disk::Fault;

use super::*;
use crate::disk::{Effect, Op, Rule};
use crate::faults::partition;
use crate::stream::ALWAYS;

/// At this rate a transfer takes about 20 s, in which a publisher writes more than the WAL's usual segments.
const THROTTLE: &str = "--snapshot-rate=8192";
const BYTES_PER_SECOND: u64 = 8192;
const CAUGHT_UP_MS: u64 = 120_000;
/// A replica that keeps up with a publisher is fewer entries behind than this.
const CLOSE_ENTRIES: u64 = 40;

#[derive(Clone, Copy, Debug)]
enum Absence {
    Crash,
    Partition,
    Wipe,
}

/// A stream whose follower on `away` needs a snapshot of about ten blocks.
struct Behind {
    stream: Arc<Stream>,
    leader: usize,
    away: usize,
}

fn settings(flags: &'static [&'static str]) -> Settings {
    Settings { log_entries_to_keep: 8, flags, ..Settings::quiet(3) }
}

impl Behind {
    async fn new(world: &Arc<World>, absence: Absence) -> Result<Self> {
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let leader = stream.leader()?;
        let this = Self { stream, leader, away: (leader + 1) % 3 };
        match absence {
            Absence::Crash => world.crash(this.away, Crash::Kill),
            Absence::Partition => partition(world, &[this.away], false),
            Absence::Wipe => {
                this.stream.distrust(this.away);
                world.wipe(this.away);
            }
        }
        let replica = this.replica(leader)?;
        let missed = replica.watermarks().accepted.next();
        this.publish(60).await?;
        replica.persist_all().await;
        world.until(REJOINED_MS, "the log is purged", || replica.watermarks().purged > missed).await?;
        Ok(this)
    }

    fn replica(&self, host: usize) -> Result<Replica> {
        self.stream.replica(host).context("no replica")
    }

    fn stats(&self, host: usize) -> TransferStats {
        let node = self.stream.world.node(host).expect("it runs");
        node.parts().expect("it is open").net.transfer_stats()
    }

    /// Each message is one entry.
    async fn publish(&self, messages: usize) -> Result<()> {
        for _ in 0..messages {
            self.stream.publish_now("a.0", 2000).await?;
        }
        Ok(())
    }

    /// Ends the absence, and waits until the follower reports a transfer and does not claim to have recovered.
    async fn begin_transfer(&self) -> Result<()> {
        let world = &self.stream.world;
        world.heal();
        world.start(self.away);
        let is_receiving = |replica: Replica| {
            let stage = replica.replay_details().progress.map(|progress| progress.stage);
            matches!(stage, Some(RecoveryStage::SnapshotTransfer)) && !replica.is_recovered()
        };
        world.until(REJOINED_MS, "a snapshot arrives", || self.replica(self.away).is_ok_and(is_receiving)).await
    }

    /// Waits until the follower reports that it has recovered, and checks that this is true.
    async fn until_recovered(&self) -> Result<()> {
        let is_recovered = || self.replica(self.away).is_ok_and(|replica| replica.is_recovered());
        self.stream.world.until(CAUGHT_UP_MS, "the follower has recovered", is_recovered).await?;
        let committed = self.replica(self.stream.leader()?)?.watermarks().committed;
        let lag = self.replica(self.away)?.watermarks().applied.lag_behind(committed);
        ensure!(lag < CLOSE_ENTRIES, "it reports Recovered {lag} entries behind");
        Ok(())
    }

    async fn until_unpinned(&self) -> Result<()> {
        let is_unpinned = || self.stats(self.leader).pinned_logs == 0;
        self.stream.world.until(45_000, "the pin ends", is_unpinned).await
    }
}

/// The publisher is about as fast as the transfer, so a series of snapshots would not end.
#[test]
fn one_throttled_snapshot_is_enough_under_load() {
    let newest: &[Absence] = &[Absence::Crash, Absence::Wipe];
    for (format_level, absences) in [(FormatLevel::NEWEST, newest), (FormatLevel::STREAM_FEATURES, &newest[..1])] {
        let throttled = || Settings { format_level, ..settings(&[THROTTLE]) };
        each_with(throttled, absences.iter().copied(), async |world, absence| {
            let behind = Behind::new(world, absence).await?;
            let (installed, began_ms) = (world.journal.count_of("snapshot"), world.now_ms());
            behind.begin_transfer().await?;
            behind.stream.start_publisher(100);
            behind.until_recovered().await?;
            let (stats, seconds) = (behind.stats(behind.leader), (world.now_ms() - began_ms) / 1000);
            ensure!(world.journal.count_of("snapshot") == installed + 1 && stats.broken_pins == 0, "{stats:?}");
            // The last block takes no time, and the catalog is not throttled.
            let allowed = seconds * BYTES_PER_SECOND + (32 << 10);
            ensure!((120_000..allowed).contains(&stats.sent_bytes), "{stats:?} in {seconds} s");
            behind.until_unpinned().await
        });
    }
}

/// The WAL may take a quarter of `--max-store-size`, which is less than four of its segments. Sideloaded entries
/// count only once their blocks are deleted.
#[test]
fn a_pin_gives_way_to_the_limit_of_the_wal_and_a_second_snapshot_follows() {
    [false, true].into_iter().for_each(pin_gives_way);
}

fn pin_gives_way(sideloads: bool) {
    let small = || Settings { sideloads, ..settings(&[THROTTLE, "--max-store-size=500000"]) };
    each_with(small, [Absence::Crash, Absence::Partition], async |world, absence| {
        let behind = Behind::new(world, absence).await?;
        behind.begin_transfer().await?;
        let (leader, installed) = (behind.replica(behind.leader)?, world.journal.count_of("snapshot"));
        let pinned = leader.watermarks().accepted.next();
        behind.publish(80).await?;
        if sideloads {
            world.run_for(2_500).await?;
            ensure!(behind.stats(behind.leader).broken_pins == 0, "the pin broke although it takes no space");
            ensure!(behind.stream.remove(Command::Purge(Purge::default())).await, "the stream was not purged");
            leader.persist_all().await;
        }
        world.until(RECOVERED_MS, "the pinned log is purged", || leader.watermarks().purged > pinned).await?;
        behind.until_recovered().await?;
        let stats = behind.stats(behind.leader);
        ensure!(world.journal.count_of("snapshot") == installed + 2 && stats.broken_pins > 0, "{stats:?}");
        Ok(())
    });
}

/// The pinned entries fit into the WAL's usual segments.
#[test]
fn a_pin_gives_way_to_the_memory_limit_although_the_wal_is_short() {
    let throttled = || settings(&[THROTTLE]);
    each_with(throttled, [Absence::Crash], async |world, absence| {
        let behind = Behind::new(world, absence).await?;
        behind.begin_transfer().await?;
        let leader = behind.replica(behind.leader)?;
        let pinned = leader.watermarks().accepted.next();
        behind.publish(16).await?;
        leader.persist_all().await;
        ensure!(behind.stats(behind.leader).broken_pins == 0, "the pin broke with memory to spare");
        let node = world.node(behind.leader).expect("it runs");
        let budget = &node.parts().expect("it is open").budget;
        budget.set_limit(1000 << 20);
        budget.observe(650 << 20);
        world.run_for(2_500).await?;
        ensure!(behind.stats(behind.leader).broken_pins == 0, "the pin broke although it holds next to nothing");
        budget.set_limit(100_000);
        budget.observe(65_000);
        let is_released = || behind.stats(behind.leader).broken_pins > 0 && leader.watermarks().purged > pinned;
        world.until(5_000, "the pinned log is purged", is_released).await?;
        budget.set_limit(u64::MAX);
        budget.observe(0);
        behind.until_recovered().await
    });
}

#[test]
fn an_erasure_does_not_wait_for_a_transfer() {
    let slow = || settings(&["--snapshot-rate=4096"]);
    each_with(slow, [Absence::Crash], async |world, absence| {
        let behind = Behind::new(world, absence).await?;
        behind.begin_transfer().await?;
        let (leader, installed) = (behind.replica(behind.leader)?, world.journal.count_of("snapshot"));
        let erasure = leader.watermarks().accepted.next();
        let delete = Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(60), erase: true });
        ensure!(behind.stream.remove(delete).await, "the message was not deleted");
        world.until(20_000, "the log is purged past the erasure", || leader.watermarks().purged >= erasure).await?;
        ensure!(world.journal.count_of("snapshot") == installed, "the transfer had ended");
        behind.until_recovered().await
    });
}

#[test]
fn an_interrupted_transfer_leaves_no_pin() {
    let throttled = || settings(&[THROTTLE]);
    each_with(throttled, [true, false], async |world, moves_leader| {
        let behind = Behind::new(world, Absence::Crash).await?;
        behind.begin_transfer().await?;
        world.run_for(10_000).await?;
        ensure!(behind.stats(behind.leader).pinned_logs == 1, "the log is not pinned");
        if moves_leader {
            transfer(&behind.stream, (behind.leader + 2) % 3).await?;
        } else {
            world.crash(behind.away, Crash::Kill);
        }
        behind.until_unpinned().await?;
        world.start(behind.away);
        behind.until_recovered().await
    });
}

#[test]
fn a_failing_transfer_shows_on_both_nodes_until_one_succeeds() {
    let unthrottled = || settings(&[]);
    each_with(unthrottled, [Absence::Partition], async |world, absence| {
        let behind = Behind::new(world, absence).await?;
        let (leader, away) = (behind.leader, behind.away);
        let staging: &'static str = format!("streams/{}.incoming", behind.stream.id).leak();
        world.set_rule(away, Some(Rule(Op::Write, staging, Effect::Fail(Fault::Eio))));
        world.heal();
        let has_failed = || behind.stats(away).receive_failures >= 3 && behind.stats(leader).send_failures >= 3;
        world.until(REJOINED_MS, "both nodes count failures", has_failed).await?;
        let why = |host| behind.stream.replica(host).and_then(|replica| replica.report().phase_why);
        for (host, side) in [(leader, format!("to {}", name_of(away))), (away, "from the leader".to_owned())] {
            let expected = format!("a snapshot transfer {side} failed: ");
            ensure!(why(host).is_some_and(|why| why.starts_with(&expected)), "n{host} reports {:?}", why(host));
        }
        world.set_rule(away, None);
        world.until(RECOVERED_MS, "no failure is shown", || why(leader).is_none() && why(away).is_none()).await?;
        behind.until_recovered().await
    });
}

#[test]
fn a_replica_whose_transfers_fail_at_once_is_not_recovered() {
    let unthrottled = || settings(&[]);
    each_with(unthrottled, [Absence::Partition], async |world, absence| {
        let behind = Behind::new(world, absence).await?;
        let staging: &'static str = format!("streams/{}.incoming", behind.stream.id).leak();
        world.set_rule(behind.away, Some(Rule(Op::Write, staging, Effect::Fail(Fault::Eio))));
        world.heal();
        let why = || behind.stream.replica(behind.away).and_then(|replica| replica.report().phase_why);
        let has_failed = || why().is_some_and(|why| why.starts_with("a snapshot transfer from the leader failed"));
        world.until(REJOINED_MS, "a transfer fails", has_failed).await?;
        for _ in 0..10 {
            ensure!(!behind.replica(behind.away)?.is_recovered(), "it needs a snapshot, and reports Recovered");
            world.run_for(200).await?;
        }
        world.set_rule(behind.away, None);
        behind.until_recovered().await
    });
}
