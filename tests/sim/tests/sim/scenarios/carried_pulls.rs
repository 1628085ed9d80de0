//! Waiting pulls during a planned leadership transfer at format level 4, where the leader carries them to its successor.
//! They continue or end with status 409, and never both.

use anyhow::{Context as _, ensure};
use headwater_core::format_level::FormatLevel;

use super::puller::{Got, MS, OUTSIDER, Puller, QUIET_MS, idle, publish};
use super::*;

fn at_level_4<C: Copy + Debug + Sync>(
    hosts: usize,
    cases: impl IntoIterator<Item = C>,
    test: impl AsyncFn(&Arc<World>, C) -> Result<()> + Sync,
) {
    each_with(|| Settings { format_level: FormatLevel::FOUR, ..Settings::quiet(hosts) }, cases, test);
}

/// Asks `leader` to step down for `successor`, and does not wait for the answer.
async fn begin_step_down(stream: &Stream, leader: usize, successor: usize) -> Result<()> {
    let connection = stream.client.to(leader).await.context("the leader accepts no connection")?;
    let subject = format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", stream.name);
    let request = json!({"placement": {"preferred": name_of(successor)}}).to_string();
    connection.publish(&subject, Some(&connection.inbox().subject), &[], request.as_bytes());
    Ok(())
}

/// Returns within a millisecond of the election.
async fn until_leads(stream: &Stream, host: usize) -> Result<()> {
    let deadline = stream.world.now_ms() + RESUMED_MS;
    while !stream.replica(host).is_some_and(|replica| replica.leads()) {
        ensure!(stream.world.now_ms() < deadline, "n{host} does not lead");
        stream.world.run_for(1).await?;
    }
    Ok(())
}

#[test]
fn pulls_on_every_node_continue_through_a_step_down_and_a_clean_stop() {
    at_level_4(4, [()], async |world, ()| {
        let (stream, leader, successor) = idle(world).await?;
        // Unlike an ordered consumer, this one logs every delivery.
        let mut pullers = vec![Puller::new(&stream, OUTSIDER, "logged", json!({"ack_policy": "none"})).await?];
        for host in world.hosts().filter(|host| *host != successor) {
            pullers.push(Puller::ordered(&stream, host).await?);
        }
        pullers.iter().for_each(|puller| puller.pull(3));
        publish(&stream, 1).await?;
        world.run_for(QUIET_MS).await?;
        transfer(&stream, successor).await?;
        publish(&stream, 1).await?;
        world.run_for(QUIET_MS).await?;
        ensure!(stream.leader()? != leader && world.stop(successor).await?, "the new leader did not stop cleanly");
        publish(&stream, 2).await?;
        for puller in &mut pullers {
            puller.expect(&[1, 2, 3].map(|seq| Got::Delivery(seq, seq))).await?;
            puller.pull(1);
            puller.expect(&[Got::Delivery(4, 4)]).await?;
        }
        world.start(successor);
        Ok(())
    });
}

#[test]
fn a_carried_pull_keeps_its_heartbeat_and_expires_on_time_with_what_is_left() {
    at_level_4(3, [()], async |world, ()| {
        let (stream, leader, successor) = idle(world).await?;
        let mut puller = Puller::ordered(&stream, leader).await?;
        publish(&stream, 1).await?;
        let began = world.now_ms();
        puller.send(&json!({"batch": 10, "max_bytes": 5000, "expires": 4500 * MS, "idle_heartbeat": 1000 * MS}));
        let first = puller.inbox.next(1000).await.context("no delivery")?;
        let size = first.subject.len() + first.reply.map_or(0, |reply| reply.len());
        let bytes_left = (5000 - size - first.headers.len() - first.payload.len()).to_string();
        world.run_for(1600).await?;
        transfer(&stream, successor).await?;
        for _ in 0..4 {
            let heartbeat = puller.inbox.next(1200).await.context("a heartbeat is missing")?;
            ensure!(heartbeat.header("Nats-Last-Consumer") == Some("1"), "{heartbeat:?}");
        }
        let end = puller.inbox.next(1000).await.context("the pull does not expire")?;
        let left = (end.header("Nats-Pending-Messages"), end.header("Nats-Pending-Bytes"));
        ensure!(end.status() == Some(408) && left == (Some("9"), Some(bytes_left.as_str())), "{end:?}");
        let took = world.now_ms() - began;
        ensure!((4500..4700).contains(&took), "it expired after {took} ms");
        Ok(())
    });
}

#[test]
fn a_pull_that_is_forwarded_as_the_pause_begins_is_carried_and_a_held_one_follows() {
    at_level_4(4, [()], async |world, ()| {
        let (stream, leader, successor) = idle(world).await?;
        let (mut near, mut far) = (Puller::ordered(&stream, leader).await?, Puller::ordered(&stream, OUTSIDER).await?);
        world.run_for(QUIET_MS).await?;
        // The outsider learns of the pause only after the leader has begun to hold its own clients' pulls.
        world.net.cut(leader, OUTSIDER);
        begin_step_down(&stream, leader, successor).await?;
        for puller in [&near, &far] {
            world.run_for(QUIET_MS).await?;
            puller.pull(2);
        }
        world.run_for(QUIET_MS).await?;
        world.net.heal();
        until_leads(&stream, successor).await?;
        publish(&stream, 1).await?;
        world.run_for(QUIET_MS).await?;
        near.expect(&[Got::Delivery(1, 1)]).await?;
        far.expect(&[Got::Delivery(1, 1)]).await
    });
}

#[test]
fn a_pull_continues_on_the_old_leader_if_the_successor_fails_during_the_pause() {
    at_level_4(5, [()], async |world, ()| {
        let (stream, leader, successor) = idle(world).await?;
        let mut puller = Puller::ordered(&stream, leader).await?;
        puller.pull(2);
        publish(&stream, 1).await?;
        // A node that does not acknowledge the pause prolongs it.
        let silent = world.node(4).context("it runs")?;
        silent.process.pause();
        begin_step_down(&stream, leader, successor).await?;
        world.run_for(200).await?;
        world.crash(successor, Crash::Kill);
        world.run_for(200).await?;
        silent.process.resume();
        publish(&stream, 2).await?;
        ensure!(stream.leader()? == leader, "leadership has moved");
        world.start(successor);
        puller.expect(&[Got::Delivery(1, 1), Got::Delivery(2, 2)]).await
    });
}

#[test]
fn a_pull_ends_if_the_new_leader_cannot_reach_its_client() {
    at_level_4(4, [()], async |world, ()| {
        let (stream, leader, successor) = idle(world).await?;
        let (mut near, mut far) = (Puller::ordered(&stream, leader).await?, Puller::ordered(&stream, OUTSIDER).await?);
        near.pull(1);
        far.pull(1);
        for (from, to) in [(successor, OUTSIDER), (OUTSIDER, successor)] {
            world.net.refuse(from, to);
            world.net.reset(from, to);
        }
        world.run_for(QUIET_MS).await?;
        begin_step_down(&stream, leader, successor).await?;
        until_leads(&stream, successor).await?;
        publish(&stream, 1).await?;
        world.run_for(QUIET_MS).await?;
        far.expect(&[Got::Status(409)]).await?;
        world.net.heal();
        near.expect(&[Got::Delivery(1, 1)]).await
    });
}

#[test]
fn a_pull_either_continues_or_ends_if_the_link_between_the_leaders_stalls() {
    // Depending on how long after the election the link stalls, it delays the offer or the release of the pulls.
    at_level_4(3, [(0, 2200), (12, 3500), (20, 3500)], async |world, (after_ms, stall_ms)| {
        let (stream, leader, successor) = idle(world).await?;
        let mut puller = Puller::ordered(&stream, (leader + 2) % 3).await?;
        puller.pull(1);
        world.run_for(QUIET_MS).await?;
        begin_step_down(&stream, leader, successor).await?;
        until_leads(&stream, successor).await?;
        world.run_for(after_ms).await?;
        world.net.cut(leader, successor);
        world.run_for(stall_ms).await?;
        world.net.heal();
        world.run_for(500).await?;
        publish(&stream, 1).await?;
        let got = puller.received().await;
        let has_ended = !got.is_empty() && got.iter().all(|got| *got == Got::Status(409));
        ensure!(has_ended || (after_ms > 0 && got == [Got::Delivery(1, 1)]), "the pull got {got:?}");
        Ok(())
    });
}

#[test]
fn a_pull_ends_if_its_consumer_takes_acks_or_the_format_level_is_too_low() {
    for (format_level, ack_policy) in [(FormatLevel::FOUR, "explicit"), (FormatLevel::STREAM_FEATURES, "none")] {
        let settings = || Settings { format_level, ..Settings::quiet(3) };
        each_with(settings, [ack_policy], async |world, ack_policy| {
            let (stream, leader, successor) = idle(world).await?;
            let config = json!({"ack_policy": ack_policy, "mem_storage": true});
            let mut puller = Puller::new(&stream, leader, "reader", config).await?;
            puller.pull(1);
            world.run_for(QUIET_MS).await?;
            transfer(&stream, successor).await?;
            publish(&stream, 1).await?;
            puller.expect(&[Got::Status(409)]).await
        });
    }
}
