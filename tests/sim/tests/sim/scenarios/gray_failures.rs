//! Nodes that keep running with a hung or slow disk, or with some of their links down.

use anyhow::{Context as _, ensure};
use headwater_core::durability::FlushMode;

use super::steady_load::SteadyLoad;
use super::*;
use crate::client::http;
use crate::stream::ALWAYS;

/// Clients of the other nodes must be served again within this time.
const HANDED_OVER_MS: u64 = 1_500;

/// The stream, its leader's host, and a publisher at the host `offset` places after that.
async fn steady(world: &Arc<World>, mode: Mode, offset: usize) -> Result<(Arc<Stream>, usize, Arc<SteadyLoad>)> {
    let stream = Stream::create(world, config(mode), 0..3).await?;
    world.until_healthy(RECOVERED_MS).await?;
    world.run_for(2_000).await?;
    let leader = stream.leader()?;
    let load = SteadyLoad::through(&stream, (leader + offset) % 3).await?;
    load.start();
    Ok((stream, leader, load))
}

/// Whether each host passes a probe, counted from `first`.
async fn passes(path: &str, first: usize) -> Result<Vec<bool>> {
    let answers = futures::future::join_all((0..3).map(|offset| http::get((first + offset) % 3, path))).await;
    answers.into_iter().map(|answer| Ok(answer.context("a probe is not answered")?.status == 200)).collect()
}

/// Fails if the stream's leader changes during this time.
async fn keeps_its_leader(stream: &Stream, ms: u64) -> Result<()> {
    let term =
        || Ok::<_, anyhow::Error>(stream.replica(stream.leader()?).and_then(|it| it.raft_state()).map(|it| it.term));
    let before = term()?;
    stream.world.run_for(ms).await?;
    ensure!(term()? == before, "leadership has moved");
    Ok(())
}

async fn heal(world: &Arc<World>) -> Result<()> {
    world.heal();
    world.hosts().for_each(|host| world.host(host).sync_ms = 0);
    world.run_for(8_000).await?;
    ensure!(passes("/healthz", 0).await? == [true; 3] && passes("/readyz", 0).await? == [true; 3]);
    Ok(())
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_and_still_forwards() {
    let modes = [ALWAYS, (SyncMode::Always, FlushMode::Sync), (SyncMode::Interval, FlushMode::Sync)];
    each(3, pairs(modes, [0, 1]), async |world, (mode, offset)| {
        let (stream, leader, load) = steady(world, mode, offset).await?;
        world.node(leader).expect("it runs").process.set_disk_hung(true);
        world.run_for(HANDED_OVER_MS).await?;
        ensure!(stream.leader()? != leader);
        keeps_its_leader(&stream, 4_000).await?;
        ensure!(passes("/readyz", leader).await? == [false, true, true]);
        ensure!(passes("/healthz", leader).await? == [false, true, true]);
        let outcome = load.stop().await?;
        ensure!(outcome.longest_gap_ms <= 1_200, "{outcome:?}");
        heal(world).await
    });
}

#[test]
fn a_follower_with_a_hung_disk_keeps_forwarding_also_to_a_new_leader() {
    each(3, [false, true], async |world, steps_down| {
        let (stream, leader, load) = steady(world, ALWAYS, 1).await?;
        world.node((leader + 1) % 3).expect("it runs").process.set_disk_hung(true);
        world.run_for(4_000).await?;
        if steps_down {
            let connection = stream.client.to(leader).await.expect("it runs");
            let subject = format!("STREAM.LEADER.STEPDOWN.{}", stream.name);
            tokio::spawn(async move { connection.api(&subject, &json!({})).await });
            world
                .until(RESUMED_MS, "the sound follower leads", || {
                    stream.leader().is_ok_and(|it| it == (leader + 2) % 3)
                })
                .await?;
        }
        world.run_for(if steps_down { 1_000 } else { 12_000 }).await?;
        let outcome = load.stop().await?;
        ensure!(outcome.longest_gap_ms < 500 && (outcome.errors, outcome.unanswered) == (0, 0), "{outcome:?}");
        heal(world).await
    });
}

#[test]
fn a_leader_with_a_crawling_disk_hands_over_and_takes_no_leadership_back() {
    each(3, [1_500], async |world, sync_ms| {
        let (stream, leader, load) = steady(world, (SyncMode::Always, FlushMode::Sync), 1).await?;
        world.host(leader).sync_ms = sync_ms;
        world.until(6_000, "another member leads", || stream.leader().is_ok_and(|now| now != leader)).await?;
        world.run_for(1_000).await?;
        let request = json!({"placement": {"preferred": name_of(leader)}});
        let answer = load.connection.api(&format!("STREAM.LEADER.STEPDOWN.{}", stream.name), &request).await;
        ensure!(answer.as_ref().is_some_and(|answer| answer["error"].is_object()), "{answer:?}");
        keeps_its_leader(&stream, 8_000).await?;
        load.stop().await?;
        heal(world).await
    });
}

#[test]
fn a_fault_of_all_disks_moves_no_leader_and_leaves_the_nodes_ready() {
    each(3, [false, true], async |world, is_hung| {
        let (stream, _, load) = steady(world, ALWAYS, 1).await?;
        for host in world.hosts() {
            world.host(host).sync_ms = 2_000;
            world.node(host).expect("it runs").process.set_disk_hung(is_hung);
        }
        keeps_its_leader(&stream, 12_000).await?;
        ensure!(passes("/readyz", 0).await? == [true; 3]);
        load.stop().await?;
        heal(world).await
    });
}

#[test]
fn with_one_link_cut_the_third_node_leads_and_serves_the_clients_of_both() {
    let cuts: [&[(usize, usize)]; 3] = [&[(0, 1), (1, 0)], &[(0, 1)], &[(1, 0)]];
    let settings = || Settings { balances: true, ..Settings::quiet(3) };
    each_with(settings, cuts, async |world, cuts| {
        let (stream, leader, load) = steady(world, ALWAYS, 1).await?;
        let at_leader = SteadyLoad::through(&stream, leader).await?;
        at_leader.start();
        cuts.iter().for_each(|(from, to)| world.net.cut((leader + from) % 3, (leader + to) % 3));
        world.run_for(HANDED_OVER_MS).await?;
        ensure!(stream.leader()? == (leader + 2) % 3);
        keeps_its_leader(&stream, 10_000).await?;
        ensure!(passes("/readyz", leader).await? == [true; 3]);
        ensure!(passes("/healthz", leader).await? == [false, false, true]);
        let (outcome, at_leader) = (load.stop().await?, at_leader.stop().await?);
        ensure!(outcome.longest_gap_ms <= HANDED_OVER_MS, "{outcome:?}");
        ensure!(
            at_leader.longest_gap_ms < 1_000 && (at_leader.errors, at_leader.unanswered) == (0, 0),
            "{at_leader:?}"
        );
        heal(world).await
    });
}

#[test]
fn a_leader_that_is_cut_off_is_replaced_fails_readiness_and_sheds_its_clients() {
    each(3, ["cannot be dialed", "cannot dial", "isolated"], async |world, fault| {
        let (stream, leader, load) = steady(world, ALWAYS, 1).await?;
        let stranded = SteadyLoad::through(&stream, leader).await?;
        for other in world.hosts().filter(|host| *host != leader) {
            let (from, to) = if fault == "cannot dial" { (leader, other) } else { (other, leader) };
            if fault == "isolated" {
                world.net.cut(from, to);
                world.net.cut(to, from);
            } else {
                world.net.refuse(from, to);
                world.net.reset(from, to);
            }
        }
        world.run_for(5_000).await?;
        let ready = passes("/readyz", leader).await?;
        ensure!(ready == [false, true, true], "{ready:?}");
        ensure!(!stranded.connection.is_closed(), "a load balancer may still send clients here");
        world.until(8_000, "its clients are disconnected", || stranded.connection.is_closed()).await?;
        let outcome = load.stop().await?;
        ensure!(outcome.longest_gap_ms <= HANDED_OVER_MS && !load.connection.is_closed(), "{outcome:?}");
        heal(world).await
    });
}

#[test]
fn the_last_running_node_keeps_its_clients() {
    each(3, [()], async |world, ()| {
        let (_, leader, load) = steady(world, ALWAYS, 1).await?;
        load.stop().await?;
        [leader, (leader + 2) % 3].into_iter().for_each(|host| world.crash(host, Crash::Kill));
        world.run_for(15_000).await?;
        ensure!(!load.connection.is_closed());
        world.start_all();
        Ok(())
    });
}
