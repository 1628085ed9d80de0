//! Planned leadership transfers that a fault interrupts.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::time::timeout;

use super::*;
use crate::stream::ALWAYS;

/// Whether a publish through `host` reaches a leader. Its condition fails, so nothing is stored.
async fn reaches_leader(stream: &Stream, host: usize) -> Result<bool> {
    let connection = stream.client.to(host).await.context("the node accepts no connection")?;
    let (subject, condition) = (format!("{}.a", stream.name), [("Nats-Expected-Last-Sequence", "1000000")]);
    let answer = timeout(Duration::from_millis(200), connection.request(&subject, &condition, b"")).await;
    Ok(answer.ok().flatten().and_then(|answer| answer.json()).is_some_and(|body| body["error"]["err_code"] == 10071))
}

/// Asks `leader` to step down, and gives the pause time to begin.
async fn begin_step_down(stream: &Stream, leader: usize) -> Result<()> {
    let connection = stream.client.to(leader).await.context("the leader accepts no connection")?;
    let inbox = connection.inbox();
    connection.publish(&format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", stream.name), Some(&inbox.subject), &[], b"");
    stream.world.run_for(200).await
}

#[test]
fn a_pause_ends_when_the_leader_that_began_it_restarts() {
    // Longer than an election takes, and shorter than a pause lasts if nothing ends it.
    const LIMIT_MS: u64 = 4700;
    each(5, [Crash::Kill, Crash::Power], async |world, how| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        let follower = (leader + 1) % 3;
        ensure!(reaches_leader(&stream, follower).await?, "the stream takes no publishes");
        // A node that does not acknowledge the pause prolongs it.
        let silent = world.node(4).context("it runs")?;
        let began = world.now_ms();
        silent.process.pause();
        begin_step_down(&stream, leader).await?;
        ensure!(!reaches_leader(&stream, follower).await?, "the stream is not paused");
        world.crash(leader, how);
        world.start(leader);
        silent.process.resume();
        while !reaches_leader(&stream, follower).await? {
            ensure!(world.now_ms() < began + LIMIT_MS, "the follower still holds publishes");
            world.run_for(50).await?;
        }
        world.until_healthy(RECOVERED_MS).await
    });
}

#[test]
fn changes_of_consumers_succeed_while_leadership_moves() {
    each(3, [0, 5], async |world, sync_ms| {
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = sync_ms);
        let (name, end_ms) = (&stream.name, world.now_ms() + 2_000);
        let change = async |host: usize| {
            let connection = stream.client.to(host).await.context("it runs")?;
            let create = json!({"stream_name": name, "config": {"durable_name": format!("c{host}")}});
            while world.now_ms() < end_ms {
                for (verb, body) in [("CREATE", &create), ("DELETE", &Value::Null)] {
                    let answer = connection.api(&format!("CONSUMER.{verb}.{name}.c{host}"), body).await;
                    ensure!(answer.as_ref().is_some_and(|it| it["error"].is_null()), "{verb}: {answer:?}");
                }
            }
            Ok(())
        };
        let step_downs = async {
            while world.now_ms() < end_ms {
                begin_step_down(&stream, stream.leader()?).await?;
                world.run_for(200).await?;
            }
            Ok(())
        };
        tokio::try_join!(change(0), change(1), change(2), step_downs)?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}

/// The step of a pause that a node without a replica loses, or fails to send.
#[derive(Clone, Copy, Debug)]
enum Lost {
    Pause,
    Paused,
    Resume,
}

#[test]
fn a_pause_ends_soon_after_a_link_that_lost_one_of_its_steps_is_back() {
    // Shorter than the leader waits for an acknowledgement.
    const LIMIT_MS: u64 = 1900;
    const OUTSIDER: usize = 3;
    each(5, [Lost::Pause, Lost::Paused, Lost::Resume], async |world, lost| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        let follower = (leader + 1) % 3;
        ensure!(reaches_leader(&stream, OUTSIDER).await?, "the stream takes no publishes");
        let break_link = |from, to| {
            world.net.refuse(from, to);
            world.net.reset(from, to);
        };
        // A node that does not acknowledge the pause prolongs it.
        let silent = world.node(4).context("it runs")?;
        silent.process.pause();
        match lost {
            Lost::Pause => world.node(OUTSIDER).context("it runs")?.process.pause(),
            Lost::Paused => break_link(OUTSIDER, leader),
            Lost::Resume => {}
        }
        world.run_for(20).await?;
        let began = world.now_ms();
        begin_step_down(&stream, leader).await?;
        ensure!(!reaches_leader(&stream, follower).await?, "the stream is not paused");
        match lost {
            Lost::Pause => {
                world.crash(OUTSIDER, Crash::Kill);
                world.start(OUTSIDER);
            }
            Lost::Paused => {}
            Lost::Resume => break_link(leader, OUTSIDER),
        }
        world.run_for(400).await?;
        silent.process.resume();
        world.run_for(300).await?;
        world.net.heal();
        let through = if matches!(lost, Lost::Resume) { OUTSIDER } else { follower };
        loop {
            let is_served = reaches_leader(&stream, through).await?;
            ensure!(world.now_ms() < began + LIMIT_MS, "n{through} holds publishes for too long");
            if is_served {
                break;
            }
            world.run_for(50).await?;
        }
        ensure!(stream.leader()? != leader, "leadership has not moved");
        world.until_healthy(RECOVERED_MS).await
    });
}
