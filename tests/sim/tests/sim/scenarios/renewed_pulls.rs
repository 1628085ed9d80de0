//! Pulls, deliveries and acks whose leader is replaced. The client's node makes up for it, and the client sees nothing.

use anyhow::{Context as _, ensure};

use super::puller::{Got, MS, OUTSIDER, Puller, QUIET_MS, idle, publish};
use super::*;
use crate::client::Message;

/// Clients must be served again within this time of a leader's failure.
const RENEWED_MS: u64 = 1_200;

#[derive(Clone, Copy, Debug)]
enum Change {
    Kill,
    Pause,
    Transfer,
    /// The leader stays, and its links to the client's node are reset.
    LinkReset,
}

async fn replace(stream: &Stream, change: Change, client: usize) -> Result<()> {
    let (world, leader) = (&stream.world, stream.leader()?);
    match change {
        Change::Kill => world.crash(leader, Crash::Kill),
        Change::Pause => world.node(leader).context("it runs")?.process.pause(),
        Change::Transfer => transfer(stream, (leader + 2) % 3).await?,
        Change::LinkReset => {
            [(leader, client), (client, leader)].into_iter().for_each(|(from, to)| world.net.reset(from, to))
        }
    }
    world.run_for(RENEWED_MS).await
}

fn heal(world: &Arc<World>) -> Result<()> {
    world.heal();
    world.start_all();
    Ok(())
}

/// A worker whose messages are delivered only once, unless it is told otherwise.
async fn worker(stream: &Stream, host: usize, max_deliver: i64) -> Result<Puller> {
    let config =
        json!({"durable_name": "W", "ack_policy": "explicit", "ack_wait": 30_000 * MS, "max_deliver": max_deliver});
    Puller::new(stream, host, "W", config).await
}

async fn next_delivery(puller: &mut Puller) -> Result<Message> {
    puller.inbox.next(RENEWED_MS).await.filter(|message| message.delivery().is_some()).context("no delivery")
}

fn tell(puller: &Puller, delivery: &Message, verb: &str) {
    puller.connection.publish(delivery.reply.as_deref().expect("it is a delivery"), None, &[], verb.as_bytes());
}

#[test]
fn a_pull_continues_with_the_rest_of_its_batch_and_gets_no_status() {
    use Change::*;
    let cases = pairs([Kill, Pause, Transfer, LinkReset], [Some(1), None]).chain([(Transfer, Some(0))]);
    each(4, cases, async |world, (change, offset)| {
        let (stream, leader, _) = idle(world).await?;
        let host = offset.map_or(OUTSIDER, |offset| (leader + offset) % 3);
        let mut pullers = [worker(&stream, host, 1).await?, Puller::ordered(&stream, host).await?];
        pullers.iter().for_each(|puller| puller.pull(3));
        publish(&stream, 1).await?;
        world.run_for(QUIET_MS).await?;
        replace(&stream, change, host).await?;
        world.heal();
        publish(&stream, 3).await?;
        for puller in &mut pullers {
            puller.expect(&[1, 2, 3].map(|seq| Got::Delivery(seq, seq))).await?;
        }
        heal(world)
    });
}

#[test]
fn a_renewed_pull_misses_no_heartbeat_and_expires_on_time_with_what_is_left() {
    each(3, [()], async |world, ()| {
        let (stream, leader, follower) = idle(world).await?;
        let mut puller = worker(&stream, follower, 1).await?;
        publish(&stream, 1).await?;
        let began = world.now_ms();
        puller.send(&json!({"batch": 10, "max_bytes": 5000, "expires": 4500 * MS, "idle_heartbeat": 1000 * MS}));
        let first = next_delivery(&mut puller).await?;
        let size = first.subject.len() + first.reply.map_or(0, |reply| reply.len());
        let bytes_left = (5000 - size - first.headers.len() - first.payload.len()).to_string();
        ensure!(puller.inbox.next(950).await.is_none());
        world.crash(leader, Crash::Kill);
        // SDKs give up after two intervals without a message.
        let mut message = puller.inbox.next(1000).await.context("the first heartbeat is late")?;
        while message.status() == Some(100) {
            message = puller.inbox.next(1100).await.context("a heartbeat is missing")?;
        }
        let left = (message.header("Nats-Pending-Messages"), message.header("Nats-Pending-Bytes"));
        ensure!(message.status() == Some(408) && left == (Some("9"), Some(bytes_left.as_str())), "{message:?}");
        let took = world.now_ms() - began;
        ensure!((4500..4700).contains(&took), "it expired after {took} ms");
        heal(world)
    });
}

#[test]
fn only_a_delivery_that_no_client_has_seen_returns_at_once_and_it_is_not_counted() {
    each(4, [Change::Kill, Change::Pause], async |world, change| {
        let (stream, leader, _) = idle(world).await?;
        let mut puller = worker(&stream, OUTSIDER, 1).await?;
        puller.pull(10);
        publish(&stream, 1).await?;
        next_delivery(&mut puller).await?;
        world.net.cut(leader, OUTSIDER);
        publish(&stream, 2).await?;
        world.run_for(QUIET_MS).await?;
        replace(&stream, change, OUTSIDER).await?;
        for seq in [2, 3] {
            ensure!(next_delivery(&mut puller).await?.delivery() == Some((seq, 1)));
        }
        // What the former leader has sent arrives now.
        world.heal();
        world.run_for(500).await?;
        puller.expect(&[]).await?;
        heal(world)
    });
}

#[test]
fn an_ack_and_a_nak_that_the_leader_has_missed_take_effect_once() {
    each(3, [false, true], async |world, is_missed| {
        let (stream, leader, follower) = idle(world).await?;
        let mut puller = worker(&stream, follower, -1).await?;
        puller.pull(10);
        publish(&stream, 2).await?;
        let (first, second) = (next_delivery(&mut puller).await?, next_delivery(&mut puller).await?);
        if is_missed {
            world.net.cut(follower, leader);
        }
        tell(&puller, &first, "+ACK");
        tell(&puller, &second, "-NAK");
        world.run_for(QUIET_MS).await?;
        replace(&stream, Change::Kill, follower).await?;
        puller.expect(&[Got::Delivery(2, 3)]).await?;
        let info = stream.consumer_info("W").await?;
        ensure!(info["num_ack_pending"] == 1 && info["ack_floor"]["stream_seq"] == 1, "{info}");
        heal(world)
    });
}

#[test]
fn an_ack_from_before_a_consumer_was_recreated_is_not_repeated() {
    each(3, [()], async |world, ()| {
        let (stream, _, follower) = idle(world).await?;
        publish(&stream, 1).await?;
        let mut puller = worker(&stream, follower, -1).await?;
        puller.pull(1);
        let delivery = next_delivery(&mut puller).await?;
        tell(&puller, &delivery, "+ACK");
        stream.client.api_until_done(&format!("CONSUMER.DELETE.{}.W", stream.name), &json!(null)).await?;
        let mut puller = worker(&stream, follower, -1).await?;
        puller.pull(1);
        next_delivery(&mut puller).await?;
        replace(&stream, Change::Kill, follower).await?;
        let info = stream.consumer_info("W").await?;
        ensure!(info["num_ack_pending"] == 1, "{info}");
        heal(world)
    });
}

#[test]
fn a_pull_ends_with_a_status_if_no_leader_follows() {
    each(4, [()], async |world, ()| {
        let (stream, leader, follower) = idle(world).await?;
        let mut puller = worker(&stream, OUTSIDER, 1).await?;
        puller.pull(1);
        world.run_for(QUIET_MS).await?;
        [leader, follower].into_iter().for_each(|host| world.crash(host, Crash::Kill));
        world.run_for(6_000).await?;
        puller.expect(&[Got::Status(409)]).await?;
        heal(world)
    });
}
