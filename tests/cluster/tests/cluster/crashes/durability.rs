//! Watermarks seen from outside, and durability changed under load.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Mode};

use crate::{RECOVERED, is_long, one_node, permutations, run, run_on, sleep};

/// Samples the watermarks every 50 ms under load and kills: purged ≤ persisted ≤ stored ≤ applied ≤ committed, and the
/// log entries that an async snapshot depends on are not purged.
#[test]
fn watermarks_hold_under_load_and_kills() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(()); // nats-server has no watermarks
        }
        let mut config = Cluster::stream_config("MARKS", 3);
        config.metadata.insert("headwater.allow_async_flush".into(), "true".into());
        cluster.create_stream(config).await?;
        let (ledger, sampler) = (Ledger::new(), cluster.sample());
        // 8 MiB a second: enough for the log to be purged again and again.
        let options = LoadOptions::on("MARKS").rate(500.0).size(8192);
        let load = Load::start(cluster, "MARKS", &ledger, options).await?;
        sleep(3000).await;
        for offset in [1, 0] {
            let victim = (cluster.leader_of("MARKS").await? + offset) % 3;
            cluster.kill9(victim)?;
            sleep(500).await;
            cluster.restart(victim)?;
            cluster.wait_recovered(victim, RECOVERED).await?;
        }
        sleep(2000).await;
        // On a busy machine the load takes longer to fill the log.
        let deadline = Instant::now() + 3 * RECOVERED;
        while cluster.recovery(0).await?.stream("MARKS").is_none_or(|group| group.watermarks.purged == 0) {
            ensure!(Instant::now() < deadline, "the log was never purged");
            sleep(100).await;
        }
        load.finish().await?;
        let samples = sampler.finish().await?;
        ensure!(
            samples.violations.is_empty(),
            "{} violations, the first: {:#?}",
            samples.violations.len(),
            &samples.violations[..samples.violations.len().min(5)]
        );
        ensure!(samples.taken >= 100, "only {} samples", samples.taken);
        ensure!(
            samples.lagging > 0,
            "persisted was never behind applied: nothing asynchronous was seen in {} samples",
            samples.taken
        );
        ensure!(samples.with_async_snapshot > 0, "no snapshot was ahead of the store in {} samples", samples.taken);
        cluster.wait_replicas("MARKS").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "MARKS", &ledger).await?;
        Ok(())
    });
}

/// Snapshots are also ahead of the store after a leadership transfer, a clean stop, a catch-up and a wipe. Each time,
/// the log entries are kept until the store has caught up with the snapshot.
#[test]
fn watermarks_hold_through_transfers_stops_and_wipes_long() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(()); // nats-server has no watermarks
        }
        let mut config = Cluster::stream_config("AHEAD", 3);
        config.metadata.insert("headwater.allow_async_flush".into(), "true".into());
        cluster.create_stream(config).await?;
        let (ledger, sampler) = (Ledger::new(), cluster.sample());
        let options = LoadOptions::on("AHEAD").rate(500.0).size(8192);
        let load = Load::start(cluster, "AHEAD", &ledger, options).await?;
        sleep(2000).await;
        for node in 0..3 {
            cluster.lead("AHEAD", node).await?;
            sleep(700).await;
        }
        let follower = (cluster.leader_of("AHEAD").await? + 1) % 3;
        cluster.stop(follower)?;
        sleep(3000).await;
        cluster.restart(follower)?;
        cluster.wait_recovered(follower, RECOVERED).await?;
        cluster.kill9(follower)?;
        cluster.wipe(follower)?;
        cluster.restart(follower)?;
        cluster.wait_recovered(follower, Duration::from_secs(20)).await?;
        cluster.lead("AHEAD", follower).await?;
        sleep(1000).await;
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        sleep(1000).await;
        load.finish().await?;
        let samples = sampler.finish().await?;
        let violations = &samples.violations;
        ensure!(violations.is_empty(), "{} violations, the first: {:#?}", violations.len(), violations.first());
        ensure!(samples.with_async_snapshot > 20, "{} samples of a snapshot ahead", samples.with_async_snapshot);
        cluster.wait_replicas("AHEAD").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "AHEAD", &ledger).await?;
        Ok(())
    });
}

/// The timeout for a durability change, which is applied to one node and one stream at a time.
const CHANGED: Duration = Duration::from_secs(60);
/// A replica that may have lost acknowledged entries refetches the whole stream.
const REJOINED: Duration = Duration::from_secs(30);

/// A sync mode, and whether async flush is allowed.
pub(crate) type Setting = (Mode, bool);

/// Every setting that behaves differently. `noWait` always flushes asynchronously.
const SETTINGS: [Setting; 5] = [
    (Mode::Always, true),
    (Mode::Always, false),
    (Mode::Interval, true),
    (Mode::Interval, false),
    (Mode::NoWait, false),
];

/// A cycle through [`SETTINGS`] that contains each change from one setting to another exactly once.
fn every_change() -> Vec<Setting> {
    let pairs = (0..SETTINGS.len()).flat_map(|from| (from + 1..SETTINGS.len()).flat_map(move |to| [from, to]));
    pairs.chain([0]).map(|nth| SETTINGS[nth]).collect()
}

#[test]
fn the_cycle_of_settings_contains_each_change_once() {
    let changes = every_change();
    let pairs: HashSet<_> = changes.windows(2).map(|pair| (pair[0], pair[1])).collect();
    assert_eq!(pairs.len(), SETTINGS.len() * (SETTINGS.len() - 1));
    assert_eq!((pairs.len() + 1, changes.first()), (changes.len(), changes.last()));
    assert!(pairs.iter().all(|(from, to)| from != to));
}

/// A plain update, as any client sends it.
pub(crate) async fn change(cluster: &mut Cluster, stream: &str, (mode, async_flush): Setting) -> anyhow::Result<()> {
    let config = Cluster::durable_config(stream, Durable { mode, async_flush, replicas: 3 });
    let context = cluster.jetstream().await?;
    cluster
        .until(CHANGED, "the update is accepted", async |_: &mut Cluster| {
            context.update_stream(&config).await?;
            Ok(())
        })
        .await
}

/// Waits until the setting is in effect on every replica.
pub(crate) async fn in_force(cluster: &mut Cluster, stream: &str, (mode, flush): Setting) -> anyhow::Result<()> {
    let flushes = mode == Mode::NoWait || flush;
    cluster
        .until(CHANGED, &format!("{stream} is {mode:?}, {flush}"), async |cluster: &mut Cluster| {
            for node in 0..3 {
                let recovery = cluster.recovery(node).await?;
                let group = recovery.stream(stream).context("no replica")?;
                for reported in [&group.effective, &group.promise] {
                    let matches = reported.sync_mode == mode.name() && reported.allow_async_flush == flushes;
                    ensure!(matches, "n{}: {group:?}", node + 1);
                }
            }
            Ok(())
        })
        .await
}

/// Four streams change their durability under load, while a leader is killed. Nothing is lost, and every change takes
/// effect on every replica. The long form and the simulator make every change, each with a kill.
#[test]
fn durability_changes_under_load_take_effect_and_lose_nothing_long() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(()); // nats-server has one mode
        }
        let changes = every_change();
        for round in 0..if is_long() { 3 } else { 1 } {
            let (mut streams, mut loads) = (Vec::new(), Vec::new());
            for steps in changes.windows(6).step_by(5) {
                let name = format!("FLIP{round}{}", streams.len());
                let (mode, async_flush) = steps[0];
                cluster
                    .create_stream(Cluster::durable_config(&name, Durable { mode, async_flush, replicas: 3 }))
                    .await?;
                let ledger = Ledger::named(&name);
                let options = LoadOptions::on(&name).publishers(1).rate(25.0);
                loads.push(Load::start(cluster, &name, &ledger, options).await?);
                streams.push((name, ledger, &steps[1..]));
            }
            for step in 0..if is_long() { 5 } else { 2 } {
                for (name, _, steps) in &streams {
                    change(cluster, name, steps[step]).await?;
                }
                if is_long() || step == 1 {
                    let killed = match is_long() {
                        true => (step + round) % 3,
                        false => cluster.leader_of(&streams[0].0).await?,
                    };
                    cluster.kill9(killed)?;
                    sleep(500).await;
                    cluster.restart(killed)?;
                    cluster.wait_recovered(killed, REJOINED).await?;
                }
                for (name, _, steps) in &streams {
                    in_force(cluster, name, steps[step]).await?;
                }
            }
            for load in loads {
                load.finish().await?;
            }
            for (name, ledger, _) in &streams {
                cluster.wait_replicas(name).await?;
                cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), name, ledger).await?;
                cluster.jetstream().await?.delete_stream(name).await?;
            }
        }
        Ok(())
    });
}

/// Once an update to a stricter mode is answered, that mode covers all acknowledged messages, earlier and later.
#[test]
fn a_stricter_mode_holds_as_soon_as_the_update_is_answered() {
    run(async |cluster| {
        for (round, replicas) in permutations(2, [1, 3, 1, 3]).enumerate() {
            let name = format!("STRICT{round}");
            let mut config = Cluster::stream_config(&name, replicas);
            config.metadata.insert("headwater.sync_mode".into(), "noWait".into());
            cluster.create_stream(config.clone()).await?;
            let context = cluster.jetstream().await?;
            context.publish(format!("{name}.x"), "before".into()).await?.await?;
            config.metadata.insert("headwater.sync_mode".into(), "always".into());
            context.update_stream(&config).await?;
            context.publish(format!("{name}.x"), "after".into()).await?.await?;
            cluster.kill_all()?;
            cluster.start_all().await?;
            cluster.wait_all_recovered(RECOVERED).await?;
            let messages = cluster.stream_info(&name).await?.state.messages;
            ensure!(messages == 2, "{name}: {messages} of 2 messages");
        }
        Ok(())
    });
}

/// While a node may acknowledge in a weaker mode than `always`, its hard state must record that. Otherwise a power cut
/// would look like WAL corruption. This includes a boot that finds the mode in the replica file after the previous boot
/// was killed during startup.
#[test]
fn the_hard_state_records_a_weak_sync_mode_in_every_boot() {
    run_on(one_node(), async |cluster| {
        let mut config = Cluster::stream_config("WEAK", 1);
        config.metadata.insert("headwater.sync_mode".into(), "noWait".into());
        cluster.create_stream(config).await?;
        let hard_state = cluster.nodes()[0].store().join("hard-state");
        #[expect(clippy::disallowed_methods, reason = "the file is replaced atomically, and only read here")]
        let is_recorded = || anyhow::Ok(!std::fs::read_to_string(&hard_state)?.contains("\"weak_since\": null"));
        cluster.jetstream().await?.publish("WEAK.x", "x".into()).await?.await?;
        ensure!(is_recorded()?, "not recorded before the first message");
        cluster.stop(0)?;
        ensure!(!is_recorded()?, "still recorded when everything was synced");
        cluster.set_faults(0, "any replicas/ kill 1\n")?;
        cluster.restart(0)?;
        cluster.ended(0, RECOVERED).await?;
        cluster.no_faults(0)?;
        cluster.restart(0)?;
        cluster.wait_recovered(0, RECOVERED).await?;
        cluster.jetstream().await?.publish("WEAK.x", "x".into()).await?.await?;
        ensure!(is_recorded()?, "not recorded after an interrupted boot");
        Ok(())
    });
}
